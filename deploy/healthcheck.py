"""Ends with 0 if each role of this container's node is ready; else says why, with status 1."""

import os
import socket
import sys

TIMEOUT_S = 2.0
FIRST_BROKER_PORT = 9_644
"""Of several nodes in one container."""


def main() -> int:
    if os.environ.get("KLAMM_BROKERS"):
        return 0 if _is_ready(FIRST_BROKER_PORT) else 1
    port = int(os.environ.get("KAFKA_KLAMM_HTTP_PORT", "9464"))
    roles = os.environ.get("KAFKA_PROCESS_ROLES", "")
    ready = _is_ready(port)
    # With both roles, the controller has the next port. Without the variable, the roles are in a
    # file, and only the open port shows that there are two.
    if "," in roles or not roles:
        ready &= _is_ready(port + 1, optional=not roles)
    return 0 if ready else 1


def _is_ready(port: int, *, optional: bool = False) -> bool:
    """Ask /readyz, and print the response. An `optional` port may also be closed."""
    try:
        with _connected(port) as connection:
            connection.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            answer = b"".join(iter(lambda: connection.recv(65_536), b"")).decode()
    except OSError as error:
        if optional and isinstance(error, ConnectionRefusedError):
            return True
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
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(connection)


if __name__ == "__main__":
    sys.exit(main())
