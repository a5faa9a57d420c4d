"""Opens the sockets that `listeners` configures."""

import asyncio
import errno
import os
import socket
from collections.abc import Iterable

from klamm.common.errors import StartError
from klamm.config.listeners import Listener, format_address, is_loopback
from klamm.net.descriptors import ListeningSocket
from klamm.telemetry.logs import logger

_log = logger(__name__)

LOOKUP_TIMEOUT_S = 10.0
"""For resolving a listener's host."""

SYSTEM_SIZE = -1
"""Keep the system's default size of a socket's buffer."""


async def open_sockets(
    listener: Listener,
    *,
    backlog: int,
    send_bytes: int = SYSTEM_SIZE,
    receive_bytes: int = SYSTEM_SIZE,
) -> list[ListeningSocket]:
    """Listening sockets for all local addresses of the listener's host, with the same port.

    The kernel queues connections from now on, until they are accepted.

    Raises:
        StartError: The host is unknown, or the port is in use or not permitted.
    """
    sockets: list[ListeningSocket] = []
    port = listener.port
    unavailable_error: OSError | None = None
    try:
        for family, address in await _addresses(listener):
            try:
                sockets.append(_bind(family, address, port, send_bytes, receive_bytes))
            except OSError as error:
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
                # In containers localhost often resolves to ::1, too, although there is no IPv6.
                unavailable_error = error
                continue
            sockets[-1].listen(backlog)
            port = sockets[-1].getsockname()[1]
        if not sockets and unavailable_error is not None:
            raise unavailable_error
    except OSError as error:
        for socket_ in sockets:
            socket_.close()
        raise StartError(_explain(listener, error)) from error
    return sockets


async def check(listener: Listener) -> None:
    """Check whether a listener's address can be used, for a server that opens its sockets itself.

    Raises:
        StartError: As `open_sockets`.
    """
    for socket_ in await open_sockets(listener, backlog=1):
        socket_.close()


def warn_of_plain_text(listeners: Iterable[Listener]) -> None:
    """Log a warning if listeners without TLS can be reached from other machines."""
    exposed = [
        f"{listener.name} on {format_address(listener.host or '*', listener.port)}"
        for listener in listeners
        if not listener.security_protocol.endswith("SSL") and not is_loopback(listener.host)
    ]
    if exposed:
        _log.warning(
            "listening without TLS: anyone who can reach these ports can read the traffic. Use "
            "the protocol SSL or SASL_SSL, or listen on localhost",
            listeners=", ".join(exposed),
        )


async def _addresses(listener: Listener) -> list[tuple[socket.AddressFamily, str]]:
    if not listener.host:
        if socket.has_dualstack_ipv6():
            return [(socket.AF_INET6, "::")]
        return [(socket.AF_INET, "0.0.0.0")]  # noqa: S104 - an empty host is every interface
    try:
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            found = await asyncio.get_running_loop().getaddrinfo(
                listener.host, listener.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
    except TimeoutError as error:
        raise socket.gaierror(socket.EAI_AGAIN, "no response from a name server") from error
    by_address = {str(info[4][0]): info[0] for info in found}
    return [(family, address) for address, family in by_address.items()]


def _bind(
    family: socket.AddressFamily, address: str, port: int, send_bytes: int, receive_bytes: int
) -> ListeningSocket:
    # With IPPROTO_TCP, asyncio disables Nagle's algorithm for accepted connections. Otherwise
    # pipelined responses would wait 40 ms for the client's acknowledgement.
    sock = ListeningSocket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        # Allows a restarted broker to reuse its port at once. Two listening sockets are still
        # refused.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            only = 0 if address == "::" else 1
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, only)
        # Accepted connections inherit both sizes.
        if send_bytes != SYSTEM_SIZE:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, send_bytes)
        if receive_bytes != SYSTEM_SIZE:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
        sock.setblocking(False)
        sock.bind((address, port))
    except OSError:
        sock.close()
        raise
    return sock


def _explain(listener: Listener, error: OSError) -> str:
    where = f"{format_address(listener.host or '*', listener.port)}, listener {listener.name}"
    match error.errno:
        case errno.EADDRINUSE:
            why = "the port is in use. Stop the process using it, or set a different port"
        case errno.EACCES:
            why = "this user is not permitted to use the port. Set a port above 1023"
        case errno.EADDRNOTAVAIL:
            why = (
                "the address does not belong to this machine. Set one of its addresses, or an "
                "empty host for all interfaces"
            )
        case socket.EAI_AGAIN if isinstance(error, socket.gaierror):
            why = (
                "the host cannot be resolved because no name server is responding. Set an IP "
                "address"
            )
        case _ if isinstance(error, socket.gaierror):
            why = "the host is unknown. Set a different host"
        case _:
            why = f"{os.strerror(error.errno) if error.errno else error}. Set a different address"
    return f"Cannot listen on {where}: {why} (see the `listeners` setting)."
