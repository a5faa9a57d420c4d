"""Counts the connections to a controller's port, and warns before they reach their limit.

grpcio silently closes connections beyond the limit, even those from brokers and voters, and does
not expose a connection count. This module therefore inspects the process's sockets.
"""

import asyncio
import os
import socket
from collections import Counter
from contextlib import suppress

import grpc

from klamm.config.listeners import normalize_address
from klamm.telemetry.logs import logger

_log = logger(__name__)

INTERVAL_S = 1.0

WARN_RATIO = 0.8
"""The fraction of the limit at which a warning is logged, as in etcd."""

CLEAR_RATIO = 0.7
"""The fraction of the limit below which the warning is cleared."""


def by_host(port: int) -> Counter[str]:
    """The number of this process's accepted connections on a port, by the peer's IP address.

    Raises:
        OSError: Counting needs a file descriptor too, and there is none left.
    """
    hosts = Counter[str]()
    for descriptor in _descriptors():
        with suppress(OSError):  # Not a socket, not connected, or just closed.
            borrowed = socket.socket(fileno=descriptor)
            try:
                is_ip = borrowed.family in (socket.AF_INET, socket.AF_INET6)
                if is_ip and borrowed.getsockname()[1] == port:
                    hosts[borrowed.getpeername()[0]] += 1
            finally:
                borrowed.detach()
    return hosts


async def warn_near_limit(port: int, limit: int) -> None:
    """Log when the connection count nears `limit` and when it drops again, until cancelled."""
    if tuple(map(int, grpc.__version__.split(".")[:2])) < (1, 63):
        _log.warning(
            "the number of connections has no limit: that needs grpcio 1.63 or later",
            installed=grpc.__version__,
        )
    is_near = False
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            if not is_near and len(_descriptors()) < WARN_RATIO * limit:
                continue
            hosts = by_host(port)
        except OSError:  # The count is unknown, so a warning stays in force.
            continue
        if not is_near and hosts.total() >= WARN_RATIO * limit:
            is_near = True
            ((host, count),) = hosts.most_common(1)
            _log.warning(
                "close to the connection limit, which will also lock out brokers and voters; "
                "check whether an application is leaking gRPC channels",
                connections=hosts.total(),
                limit=limit,
                busiest_host=normalize_address(host),
                from_that_host=count,
            )
        elif is_near and hosts.total() < CLEAR_RATIO * limit:
            is_near = False
            _log.info("no longer close to the connection limit", connections=hosts.total())


def _descriptors() -> list[int]:
    return [int(name) for name in os.listdir("/dev/fd")]
