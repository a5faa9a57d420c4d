"""Adds to asyncio's TLS server a limit for open files, and reports of failed handshakes.

asyncio creates a connection's protocol only after a successful handshake, so the limit for open
files is checked here, when a connection is accepted. When a handshake fails, asyncio closes the
connection silently. Here the client gets the TLS alert with the reason, and the reason is logged.
"""

import asyncio
import gc
import socket
import ssl
from asyncio.sslproto import SSLProtocol
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from klamm.common.net import descriptors
from klamm.common.security.tls import ServerContext

HANDSHAKE_TIMEOUT_S = 10.0
"""Clients that have not completed the handshake by then are disconnected."""

SHUTDOWN_TIMEOUT_S = 2.0

BUFFER_BYTES = 32 * 1024
"""The buffer of a TLS connection, from its first byte until some time after its end. asyncio's
default is 256 KiB: three thousand clients that had sent nothing took a gigabyte."""

COLLECT_AFTER = 5_000
"""Connections after which garbage is collected. After a failed handshake, asyncio leaves a
connection in a reference cycle: it has 80 KB of memory, but few objects, so Python would collect it
very late."""

Failed = Callable[[str, str], None]
"""Called when a handshake has failed, with the client's address and the reason."""

_accepted: ContextVar[tuple[socket.socket, str]] = ContextVar("accepted")
"""The socket that the current task handles, and the client's address."""


class _ListeningSocket(descriptors.ListeningSocket):
    """A listening socket that accepts no connection while too many files are open."""

    _uncollected = 0

    def accept(self) -> tuple[socket.socket, Any]:
        taken, address = super().accept()
        self._uncollected += 1
        if self._uncollected >= COLLECT_AFTER:
            self._uncollected = 0
            gc.collect()
        if descriptors.is_reserved(taken.fileno()):
            taken.close()
            raise ConnectionAbortedError("too many open files")  # asyncio continues to accept.
        _accepted.set((taken, str(address[0])))
        return taken, address


class _ServerSession(ssl.SSLObject):
    """The server's side of a TLS connection, which reports a failed handshake."""

    failed: Failed
    outgoing: ssl.MemoryBIO

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            connection, host = _accepted.get()
            with suppress(OSError):  # The socket is full, or closed.
                connection.send(self.outgoing.read())
            self.failed(host, error.reason or str(error))
            raise


class ListenerContext(ServerContext):
    """The TLS context of a listener."""

    sslobject_class = _ServerSession
    failed: Failed

    # Any: as in the standard library.
    def wrap_bio(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *more: Any, **named: Any
    ) -> ssl.SSLObject:
        made = super().wrap_bio(incoming, outgoing, *more, **named)
        assert isinstance(made, _ServerSession), "the class above"
        made.failed = self.failed
        made.outgoing = outgoing
        return made


async def accept(
    make: Callable[[], asyncio.BaseProtocol],
    sock: socket.socket,
    backlog: int,
    context: ListenerContext,
    failed: Failed,
) -> asyncio.Server:
    """As `descriptors.accept`, for a listener with TLS."""
    context.failed = failed
    SSLProtocol.max_size = BUFFER_BYTES
    listening = _ListeningSocket(
        sock.family, sock.type, sock.proto, fileno=socket.dup(sock.fileno())
    )
    server = await asyncio.get_running_loop().create_server(
        make,
        sock=listening,
        backlog=descriptors.ACCEPTED_AT_ONCE,
        ssl=context,
        ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
        ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
    )
    listening.listen(backlog)
    return server
