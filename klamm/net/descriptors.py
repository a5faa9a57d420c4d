"""Keeps some file descriptors free for the log when there are many connections or partitions.

    0 ── everything ──▶ - 1.5 RESERVE ── connections, files ──▶ - RESERVE ── files ──▶ soft limit

Without a reserve, a flood of connections could leave no descriptor for the next log segment, which
would stop the node. A connection that takes one of the reserved descriptors is therefore closed.
Likewise, too many partitions could leave brokers unable to connect to each other. New partitions
are therefore held back at a lower threshold, and the broker closes idle connections to make room
for them.
"""

import asyncio
import errno
import os
import resource
import socket
import time
from collections.abc import Callable
from typing import Any

from klamm.common.errors import lacks_descriptor

RESERVE = 128
"""The number of descriptors that connections may not use, or a quarter of the limit if that is
low."""

OPEN_MAX = 10_240
"""The soft limit on macOS, where the hard limit is infinite but the soft one must not be: see
setrlimit(2) there."""

ACCEPT_BATCH_MAX = 4
"""Connections accepted in one iteration of the event loop. asyncio accepts up to `backlog`
connections before the first protocol can check `uses_reserve`."""

PAUSE_S = 0.5
"""Less than the second after which asyncio tries to accept again."""


class ListeningSocket(socket.socket):
    """A listening socket that fails only once when too many files are open.

    asyncio handles an error by retrying immediately, up to ACCEPT_BATCH_MAX times, and then once
    more per error a second later. That added up to thousands of errors within ten seconds.
    """

    _retry_at_s = 0.0

    def accept(self) -> tuple[socket.socket, Any]:
        if time.monotonic() < self._retry_at_s:
            raise BlockingIOError  # As if there were no more connections.
        try:
            return super().accept()
        except OSError as error:
            if lacks_descriptor(error):
                self._retry_at_s = time.monotonic() + PAUSE_S
            raise


async def accept(
    protocol_factory: Callable[[], asyncio.BaseProtocol], sock: ListeningSocket, backlog: int
) -> asyncio.Server:
    """Start to accept connections.

    Args:
        protocol_factory: Creates the protocol of a connection, which has to check `uses_reserve`.
        sock: A listening socket.
        backlog: How many connections the kernel queues until they are accepted.
    """
    loop = asyncio.get_running_loop()
    server = await loop.create_server(protocol_factory, sock=sock, backlog=ACCEPT_BATCH_MAX)
    sock.listen(backlog)
    return server


def is_running_low() -> bool:
    """Whether so few descriptors are free that no partition may be added."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return False
    try:
        lowest = os.dup(0)
    except OSError as error:
        return lacks_descriptor(error)  # Otherwise standard input is closed, and 0 is free.
    os.close(lowest)
    return lowest >= soft - _reserve(soft) * 3 // 2


def check_spare() -> None:
    """Check that the process has file descriptors to spare.

    Raises:
        OSError: EMFILE, if `is_running_low`.
    """
    if is_running_low():
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def raise_limit() -> None:
    """Raise the soft limit of open files to the hard limit. The soft limit is low by default for
    programs that use select(2)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = OPEN_MAX if hard == resource.RLIM_INFINITY else hard
    if soft != resource.RLIM_INFINITY and soft < highest:
        resource.setrlimit(resource.RLIMIT_NOFILE, (highest, hard))


def connections_max(wanted: int) -> int:
    """The connection limit for a server that counts its own: `wanted`, but at most half of the
    limit on open files."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return wanted if soft == resource.RLIM_INFINITY else min(wanted, soft // 2)


def uses_reserve(transport: asyncio.BaseTransport) -> bool:
    """Whether this connection has one of the reserved descriptors, and must be closed.

    The kernel assigns the lowest free number, so all lower ones are in use.
    """
    sock = transport.get_extra_info("socket")
    return sock is not None and is_reserved(sock.fileno())


def is_reserved(number: int) -> bool:
    """Whether a descriptor is one of the highest, which connections may not use."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft != resource.RLIM_INFINITY and number >= soft - _reserve(soft)


def _reserve(soft: int) -> int:
    return min(RESERVE, soft // 4)
