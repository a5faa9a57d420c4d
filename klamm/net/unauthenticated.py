"""Limits the number of connections that have not yet authenticated.

    accept ──▶ TLS handshake ──▶ login ──▶ served
    └──────── unauthenticated ───────┘

At the limit, an old connection is closed to make room for the new one. Otherwise a few idle
connections could lock out all clients and health checks. Each server also enforces its own
deadline.

Anyone can open and close connections quickly, so a closed one must be freed immediately. It must
not end up in a reference cycle, because the garbage collector may not get to it for a long time.
"""

import asyncio
import os
import ssl
from asyncio.sslproto import SSLProtocol, SSLProtocolState
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress

from klamm.net import descriptors

TLS_BUFFER_BYTES = 32 * 1024
"""The size of a TLS connection's buffer, which is allocated immediately. With asyncio's default of
256 KiB, three thousand clients that had sent nothing took a gigabyte."""

TLS_UNSENT_BYTES_MAX = 512 * 1024
"""Limit for encrypted bytes that wait for a full socket. Servers stop writing at half of this, but
OpenSSL does not: it responds to every attempt to renegotiate with an alert."""

TLS_SHUTDOWN_TIMEOUT_S = 2.0

SCARCE_COUNT_MAX = 8
"""How many unauthenticated connections a server allows while only reserved descriptors are left:
enough for health checks."""


class UnauthenticatedConnections:
    """Tracks one server's unauthenticated connections. The server calls `on_closed` for each
    connection that it closes or loses."""

    def __init__(self, count_max: int) -> None:
        """If the limit on open files is low, these connections get at most a quarter of it."""
        self._count_max = descriptors.connections_max(2 * count_max) // 2
        self._hosts: dict[asyncio.Transport, object] = {}
        """The client address of each connection, oldest first."""

    def add(self, transport: asyncio.BaseTransport) -> None:
        """Count a connection that was just accepted."""
        assert isinstance(transport, asyncio.Transport), "it is a TCP connection"
        count_max = self._count_max
        if descriptors.uses_reserve(transport):
            count_max = min(count_max, SCARCE_COUNT_MAX)
        if len(self._hosts) >= count_max:
            self._forget_closed()
        while len(self._hosts) >= count_max:
            self.close_one()
        self._hosts[transport] = (transport.get_extra_info("peername") or ("?",))[0]

    def remove(self, transport: asyncio.Transport) -> None:
        """The client has logged in."""
        self._hosts.pop(transport, None)

    def on_closed(self, transport: asyncio.Transport) -> None:
        """Let go of a closed TCP connection, whether or not it had authenticated."""
        self.remove(transport)
        # asyncio's transport stores one of its own methods, which is a reference cycle.
        vars(transport).pop("_read_ready_cb", None)

    def close_one(self) -> bool:
        """Close the oldest connection from the host that has the most, so that a flood displaces
        only itself. Returns False if there is none."""
        self._forget_closed()
        if not self._hosts:
            return False
        ((busiest, _),) = Counter(self._hosts.values()).most_common(1)
        oldest = next(transport for transport, host in self._hosts.items() if host == busiest)
        del self._hosts[oldest]
        oldest.abort()
        return True

    def _forget_closed(self) -> None:
        for closed in [transport for transport in self._hosts if transport.is_closing()]:
            del self._hosts[closed]


class UnauthenticatedStream(asyncio.StreamReaderProtocol):
    """A connection to a port at which nobody logs in. As with `asyncio.start_server`, a coroutine
    serves it through a reader and a writer."""

    def __init__(
        self,
        connections: UnauthenticatedConnections,
        serve: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
        line_bytes_max: int,
    ) -> None:
        super().__init__(asyncio.StreamReader(line_bytes_max), serve)
        self._connections = connections
        self._socket: asyncio.Transport | None = None

    def on_accepted(self, socket: asyncio.BaseTransport) -> None:
        """Count the TCP connection. With TLS, this is called before the handshake."""
        assert isinstance(socket, asyncio.Transport), "it is a TCP connection"
        self._socket = socket
        self._connections.add(socket)

    def on_socket_closed(self, _error: BaseException | None) -> None:
        """The TCP connection has ended, possibly during a TLS handshake."""
        if self._socket is not None:
            self._connections.on_closed(self._socket)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if self._socket is None:
            self.on_accepted(transport)
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        # Report a reset as the end of the stream. The reader would store the exception and raise
        # it, and its traceback would then refer back to the reader and its buffer.
        super().connection_lost(None)
        self.on_socket_closed(exc)


class TlsServerProtocol(SSLProtocol):
    """The server's side of TLS, around another protocol, for a server without `ssl=`.

    With `ssl=`, a server learns of a connection only after a successful handshake, and one whose
    handshake fails is closed silently. Here the client gets the TLS alert with the reason.
    """

    max_size = TLS_BUFFER_BYTES
    _incoming: ssl.MemoryBIO
    """From the base class: data that the socket has received but OpenSSL has not read yet."""
    _outgoing: ssl.MemoryBIO
    """From the base class: data that OpenSSL has written but the socket has not taken yet."""
    _state: SSLProtocolState
    _ssl_reading_paused: bool
    """From the base class: whether it has paused the socket because `_incoming` is full."""

    def __init__(
        self,
        inner: asyncio.BaseProtocol,
        context: ssl.SSLContext,
        handshake_timeout_s: float,
        on_accepted: Callable[[asyncio.BaseTransport], None],
        on_closed: Callable[[BaseException | None], None],
        schedule: Callable[[Callable[[], None]], None],
        is_unauthenticated: Callable[[], bool] = lambda: True,
    ) -> None:
        """
        Args:
            inner: Gets the connection after the handshake.
            on_accepted: Gets the TCP connection before the handshake, and may abort it.
            on_closed: Gets the error that ended it, even if `inner` never received it.
            schedule: Runs one step of TLS, now or later. A step can take milliseconds, even after
                the handshake: one read can contain a thousand key updates.
            is_unauthenticated: Whether the steps after the handshake still have to take turns."""
        super().__init__(
            asyncio.get_running_loop(),
            inner,
            context,
            None,  # type: ignore[arg-type]  # Nobody waits for the handshake.
            server_side=True,
            ssl_handshake_timeout=handshake_timeout_s,  # type: ignore[arg-type]  # Not only int.
            ssl_shutdown_timeout=TLS_SHUTDOWN_TIMEOUT_S,
        )
        self._on_accepted = on_accepted
        self._on_closed = on_closed
        self._schedule = schedule
        self._is_unauthenticated = is_unauthenticated
        self._step_is_due = False
        self._socket: asyncio.Transport | None = None
        """The TCP connection, while it is open."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport), "it is a TCP connection"
        self._socket = transport
        self._on_accepted(transport)
        super().connection_made(transport)

    def _do_handshake(self) -> None:
        """The base class calls this at the start, and whenever more of the handshake arrives."""
        if self._incoming.pending:
            self._schedule_step()

    def _do_read(self) -> None:
        """The base class calls this to decrypt what has arrived."""
        if self._socket is not None and self._outgoing.pending > TLS_UNSENT_BYTES_MAX:
            self._socket.abort()
        elif self._incoming.pending and self._is_unauthenticated():
            self._schedule_step()
        else:
            super()._do_read()  # type: ignore[misc]  # The type stubs lack these methods.

    def _do_shutdown(self) -> None:
        """The base class calls this to close TLS. Closing also decrypts any pending input."""
        if self._incoming.pending and self._is_unauthenticated():
            self._schedule_step()
        else:
            super()._do_shutdown()  # type: ignore[misc]

    def _schedule_step(self) -> None:
        if self._socket is not None and not self._step_is_due:
            self._step_is_due = True
            self._socket.pause_reading()
            self._schedule(self._step)

    def _step(self) -> None:
        """Process what has arrived. The state may have changed while this waited for its turn."""
        self._step_is_due = False
        socket = self._socket
        if socket is None or socket.is_closing():
            return
        if not self._ssl_reading_paused:
            socket.resume_reading()
        try:
            if self._state is SSLProtocolState.DO_HANDSHAKE:
                super()._do_handshake()  # type: ignore[misc]
            elif self._state is SSLProtocolState.SHUTDOWN:
                super()._do_shutdown()  # type: ignore[misc]
            else:
                super()._do_read()  # type: ignore[misc]
        except Exception:
            socket.abort()  # `inner` may have failed to identify the client.
            raise

    def resume_writing(self) -> None:
        # Later, because the base class writes to the socket. If that fails during this call,
        # asyncio closes the connection twice.
        asyncio.get_running_loop().call_soon(self._resume_writing_now)

    def _resume_writing_now(self) -> None:
        if self._socket is not None:
            super().resume_writing()

    def connection_lost(self, exc: BaseException | None) -> None:
        if isinstance(exc, ssl.SSLError) and self._socket is not None:
            # The socket is closed after this call. It may be full.
            with suppress(OSError):
                os.write(self._socket.get_extra_info("socket").fileno(), self._outgoing.read())
        self._socket = None
        super().connection_lost(exc)
        self._on_closed(exc)
        if exc is not None:
            # A handshake error forms a reference cycle with this object, which holds 80 KB of
            # memory in only a few objects, so Python would collect it very late.
            exc.__traceback__ = None
