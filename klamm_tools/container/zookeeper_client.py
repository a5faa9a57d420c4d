"""Sends `membership` messages and four-letter commands to ZooKeeper's client port."""

import asyncio
from contextlib import closing, suppress

from klamm.common.errors import StartError
from klamm.config.listeners import format_address
from klamm.telemetry.logs import RetryLog, logger
from klamm_tools.container import membership
from klamm_tools.container.membership import COMMAND, MESSAGE_BYTES_MAX, Request, Response
from klamm_tools.container.plan import ZooKeeperConnect

PROBE_TIMEOUT_S = 0.5
TIMEOUT_S = 5.0
"""How long to wait for a member, which may first have to ask its controller."""
RETRY_S = 0.2
WATCH_S = 2.0
"""Between two checks whether a running broker's cluster still exists."""

_log = logger(__name__)


async def send(host: str, port: int, data: bytes) -> bytes:
    """Return everything that the server sends before it closes the connection, or nothing if it
    cannot be reached or does not close the connection in time."""
    received = b""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port)
            with closing(writer):
                writer.write(data)
                while len(received) < MESSAGE_BYTES_MAX and (more := await reader.read(4_096)):
                    received += more
    except (OSError, UnicodeError):
        return b""
    return received


async def is_open(host: str, port: int) -> bool:
    """Whether the port accepts a connection within PROBE_TIMEOUT_S."""
    with suppress(OSError, UnicodeError):
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            (await asyncio.open_connection(host, port))[1].close()
            return True
    return False


async def send_request(host: str, port: int, request: Request) -> Response | None:
    """Returns None if no Klamm container responds there."""
    with suppress(ValueError):
        data = await send(host, port, COMMAND + membership.encode(request))
        response = membership.decode(Response, data)
        return response if response.cluster_id else None
    return None


async def find_cluster(
    connect: ZooKeeperConnect, directory: str, timeout_ms: int
) -> tuple[Response, str]:
    """Wait until a server of zookeeper.connect lets the broker start.

    Returns:
        Its response, and host:port of its controller.

    Raises:
        StartError: The server is a real ZooKeeper or belongs to a different cluster from the
            broker's `directory`, or no server let the broker start in time.
    """
    where = f"{connect.entry.text} ({connect.entry.origin})"
    obstacle = f"Nothing responded at {where}"
    advice = "start the ZooKeeper service with Klamm's image, on the same network"
    _log.info("looking up the controllers that replace ZooKeeper", at=connect.entry.text)
    retries = RetryLog(_log, "find the controllers", at=connect.entry.text)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_ms / 1_000):
            while True:
                for host, port in connect.addresses:
                    response = await send_request(host, port, connect.request)
                    if response is None:
                        await _check_not_real_zookeeper(host, port, connect)
                        continue
                    membership.check_response(connect.request, response, connect.entry, directory)
                    if response.controllers:
                        retries.succeeded()
                        _warn_of_settings(connect.request, response)
                        return response, format_address(host, response.own_port)
                    obstacle = f"The controllers at {where} did not elect a leader"
                    advice = "start all ZooKeeper services with Klamm's image, and check their logs"
                retries.failed(obstacle, advice=advice)
                await asyncio.sleep(RETRY_S)
    raise StartError(f"{obstacle} within {timeout_ms / 1_000:g} s: {advice}.")


def _warn_of_settings(request: Request, response: Response) -> None:
    if keys := membership.ineffective_keys(request.settings, response.settings):
        _log.warning(
            "some of this broker's settings do not reach the controllers: set them on the "
            "ZooKeeper services too, or with kafka-configs if they can be changed at runtime",
            keys=", ".join(keys),
        )


async def _check_not_real_zookeeper(host: str, port: int, connect: ZooKeeperConnect) -> None:
    """Check that the server at this address is not a real ZooKeeper.

    Raises:
        StartError: A real ZooKeeper listens there.
    """
    # Each version answers `srvr`: with its state, or by saying that the command is not allowed.
    response = (await send(host, port, b"srvr")).lower()
    if b"controller" in response:
        return  # Klamm has this word in its response, and ZooKeeper does not.
    if b"zookeeper" in response or response.startswith(b"srvr "):
        raise StartError(
            f"{format_address(host, port)} ({connect.entry.origin}) is a real ZooKeeper, which "
            "Klamm cannot use: switch that service to Klamm's image too, and it will become the "
            "controller."
        )


async def watch_cluster(connect: ZooKeeperConnect, cluster_id: str, directory: str) -> None:
    """Run until the servers in zookeeper.connect report that they no longer have the cluster.

    Raises:
        StartError: They have lost the cluster.
    """
    request = Request(cluster_id=cluster_id)
    while True:
        for host, port in connect.addresses:
            await asyncio.sleep(WATCH_S)
            if response := await send_request(host, port, request):
                membership.check_response(request, response, connect.entry, directory)
