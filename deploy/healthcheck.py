"""The container's health check. Exits with 0 if every role is ready, or prints why and exits 1.

With KLAMM_BROKERS, one ready broker is enough, because tests kill the others on purpose.
"""

import os
import socket
import sys

TIMEOUT_S = 2.0
FIRST_BROKER_PORT = 9_644
"""Of several nodes in one container."""


def main() -> int:
    if os.environ.get("KLAMM_BROKERS"):
        return 0 if any(map(_is_ready, _broker_ports())) else 1
    port = int(os.environ.get("KAFKA_KLAMM_HTTP_PORT", "9464"))
    roles = os.environ.get("KAFKA_PROCESS_ROLES", "")
    # A controller has the next port if the node has both roles, or is in ZooKeeper's place. Without
    # the variable, only the open ports show which roles there are.
    ports = (port, port + 1) if "," in roles or not roles else (port,)
    answers = {_is_ready(each, optional=not roles) for each in ports} - {None}
    if not answers and _only_waits():
        return 0
    if not answers:
        sys.stdout.write(f"no node listens on port {port} or {port + 1}\n")
    return 0 if answers == {True} else 1


def _broker_ports() -> list[int]:
    """The brokers' health ports. `klamm up` assigns ports to brokers and controllers in turn."""
    brokers = int(os.environ["KLAMM_BROKERS"])
    controllers = int(os.environ.get("KLAMM_CONTROLLERS") or 3)
    return [FIRST_BROKER_PORT + index + min(index, controllers) for index in range(brokers)]


def _only_waits() -> bool:
    """Whether the container is there for `docker exec`, with `tail -f /dev/null` or the like. It
    must not make `docker compose up --wait` fail."""
    with open("/proc/1/comm") as name:
        return name.read().strip() in ("tail", "sleep", "cat")


def _is_ready(port: int, *, optional: bool = False) -> bool | None:
    """Ask /readyz, and print the response. None if the port is `optional` and closed."""
    try:
        with _connected(port) as connection:
            connection.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            answer = b"".join(iter(lambda: connection.recv(65_536), b"")).decode()
    except OSError as error:
        if optional and isinstance(error, ConnectionRefusedError):
            return None
        sys.stdout.write(f"no answer on port {port}: {error}\n")
        return False
    sys.stdout.write(answer.partition("\r\n\r\n")[2])
    return answer.startswith("HTTP/1.1 200 ")


def _connected(port: int) -> socket.socket:
    """To this container itself, whose certificate need not name it."""
    connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
    if os.environ.get("KAFKA_KLAMM_HTTP_TLS", "").lower() != "true":
        return connection
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(connection)


if __name__ == "__main__":
    sys.exit(main())
