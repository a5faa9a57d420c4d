"""Sends one connection's responses, while limiting how much data its transport buffers.

An asyncio transport copies whatever the socket does not accept immediately. The outbox therefore
joins small buffers, and feeds large ones to the transport in chunks. A 50 MB response is held in
memory only once, however slowly the client reads.

Large reads from a log segment bypass memory altogether. Whenever the transport's buffer is empty,
the kernel sends them straight from the file with `sendfile`. If the socket is full, the next few
bytes go through the transport, which signals when there is room again. With TLS, the file is read
in chunks so that it can be encrypted, and also if its file system lacks `sendfile`.
"""

from collections import deque
from collections.abc import Iterable
from typing import Protocol

from klamm.protocol.schema import Buffer, Outgoing
from klamm.storage.files import FileSlice, SendfileError

JOINED_BYTES_MAX = 64 * 1024
"""Small buffers are joined up to this size, to save system calls."""

PIECE_BYTES_MAX = 256 * 1024
"""Large buffers are passed on in chunks of this size, which is about the size of a socket
buffer."""

FLUSH_BYTES_MAX = 4 * 1024 * 1024
"""The most that is sent in one iteration of the event loop. Otherwise a fast client with a large
response would block others."""

FULL_SOCKET_WRITE_BYTES = 4 * 1024
"""Bytes of a file that are passed to the transport when the socket is full."""


class Sink(Protocol):
    """The methods of a transport that are used here."""

    def write(self, data: Buffer) -> None: ...


class Outbox:
    """Buffers and file ranges that wait to be sent. `is_blocked` while the transport's buffer is
    full."""

    __slots__ = ("_buffers", "is_blocked", "socket", "waiting_bytes")

    def __init__(self) -> None:
        self.is_blocked = False
        self.waiting_bytes = 0
        self.socket: int | None = None
        """The socket's file descriptor, if files may be sent without changes."""
        self._buffers: deque[Outgoing] = deque()

    def put(self, buffers: Iterable[Outgoing]) -> None:
        for buffer in buffers:
            self._buffers.append(buffer)
            self.waiting_bytes += len(buffer)

    def flush(self, sink: Sink) -> None:
        """Send until nothing is left, the transport is full (`is_blocked`), or FLUSH_BYTES_MAX are
        sent.

        Raises:
            OSError: A file cannot be read, or the connection is closed. The rest cannot be sent.
        """
        buffers = self._buffers
        stop_at_bytes = self.waiting_bytes - FLUSH_BYTES_MAX
        while buffers and not self.is_blocked and self.waiting_bytes > stop_at_bytes:
            if self.waiting_bytes <= JOINED_BYTES_MAX:
                piece: Buffer = _join(buffers)
                buffers.clear()
            else:
                piece = self._next_piece()
            self.waiting_bytes -= len(piece)
            if len(piece):
                sink.write(piece)

    def clear(self) -> None:
        self._buffers.clear()
        self.waiting_bytes = 0

    def _next_piece(self) -> Buffer:
        buffers = self._buffers
        first = buffers.popleft()
        if isinstance(first, FileSlice):
            return self._next_file_piece(first)
        if len(first) > PIECE_BYTES_MAX:
            view = memoryview(first)
            buffers.appendleft(view[PIECE_BYTES_MAX:])
            return view[:PIECE_BYTES_MAX]
        small_buffers: list[Outgoing] = [first]
        size = len(first)
        while buffers and size + len(buffers[0]) <= JOINED_BYTES_MAX:
            next_buffer = buffers.popleft()
            size += len(next_buffer)
            small_buffers.append(next_buffer)
        return first if len(small_buffers) == 1 else _join(small_buffers)

    def _next_file_piece(self, first: FileSlice) -> bytes:
        """Send as much of the file as the socket accepts. Returns bytes for the transport, if the
        socket is full."""
        size = PIECE_BYTES_MAX
        if self.socket is not None:
            try:
                self.waiting_bytes -= first.send(self.socket)
                size = FULL_SOCKET_WRITE_BYTES
            except SendfileError:
                self.socket = None
        piece = first.read(size) if len(first) else b""
        if len(first):
            self._buffers.appendleft(first)
        return piece


def _join(buffers: Iterable[Outgoing]) -> bytes:
    return b"".join(
        [bytes(buffer) if isinstance(buffer, FileSlice) else buffer for buffer in buffers]
    )
