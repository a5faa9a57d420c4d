"""Splits the bytes of one connection into frames, each in a bytearray of its own.

    │ size int32 │ frame, `size` bytes │ size │ frame │ si…

Bytes are received into a scratch buffer that all connections share, so that idle connections need
no memory. Small frames are copied from there. The rest of a large frame is received into the
frame's own buffer. Handlers use that buffer without copying: they write offsets into the batches,
and keep slices.

A large frame's buffer grows as bytes arrive, because the declared size cannot be trusted. A frame
larger than FIRST_BUFFER_BYTES must first reserve memory for its full size (a *lease*, see
`queued`). Smaller frames need a lease too when many clients have incomplete frames.

Unauthenticated clients cannot take leases. They use a small separate budget instead. Their
complete frames keep counting against it until they have authenticated or disconnected, because a
login may be held for a while: the response to a wrong password is delayed, for example.
"""

import struct

from broker.listener.queued import Lease
from klamm.protocol.errors import MalformedFrameError

SCRATCH_BYTES = 64 * 1024

FIRST_BUFFER_BYTES = 128 * 1024
"""The initial buffer size for a frame that did not arrive in one piece."""

FIRST_BUFFER_DIVISOR = 128
"""The initial buffer is at most 1/128 of the client's frame size limit. That limit is low before
authentication, so clients that announce a request and then send nothing cost little memory."""

UNLEASED_BYTES_MAX = 64 * 1024 * 1024
"""The limit on the total buffer size of incomplete frames that have no lease."""

SHORT_SCRATCH_BYTES = 4 * 1024
"""Above that limit, only this much of a frame is read before it has a lease."""

LOGIN_SCRATCH_BYTES = 512
"""How much to read at a time from an unauthenticated client, between frames. A full scratch buffer
can contain 16,384 empty frames, and splitting those takes 10 ms."""

LOGIN_BYTES = 16 * 1024
"""The total buffer size that an unauthenticated client is always allowed. Logins are smaller,
except for very large tokens."""

UNAUTHENTICATED_BYTES_MAX = 16 * 1024 * 1024
"""It is allowed more as long as all unauthenticated clients together stay below this."""

GROWTH_FACTOR = 4
"""Factor by which a full buffer grows. The bytes are copied to a new buffer, which is faster than
resizing the old one (0.05 ms instead of 1 ms for 1 MB): the allocator reuses memory for common
sizes, but a resized block gets new pages."""

TLS_HANDSHAKE = 0x1603
"""First two bytes of a TLS connection: a handshake record. Frames begin with their size."""

_SIZE = struct.Struct(">i")

SIZE_BYTES = _SIZE.size
"""The length of the size field before each frame."""


class LargeFrame(bytearray):
    """A frame that did not arrive in one piece."""

    lease: Lease | None = None
    """Covers the whole frame, and is released together with it."""


class Scratch:
    """The state that all of a thread's connections share: a temporary receive buffer, and the total
    size of their incomplete frames."""

    __slots__ = (
        "buffer",
        "login_buffer",
        "short_buffer",
        "unauthenticated_bytes",
        "unleased_bytes",
    )

    def __init__(self) -> None:
        self.buffer = memoryview(bytearray(SCRATCH_BYTES))
        self.short_buffer = self.buffer[:SHORT_SCRATCH_BYTES]
        self.login_buffer = self.buffer[:LOGIN_SCRATCH_BYTES]
        self.unleased_bytes = 0
        """Buffers of frames that have not arrived completely, and have no lease."""
        self.unauthenticated_bytes = 0
        """The buffers of unauthenticated clients, including their complete frames. These do not
        count towards `unleased_bytes`."""

    @property
    def is_low_on_memory(self) -> bool:
        return self.unleased_bytes >= UNLEASED_BYTES_MAX


class FrameReader:
    """Collects the bytes of one connection. Write bytes into `buffer()`, call `on_received` with
    their number, and repeat."""

    __slots__ = (
        "_filled_bytes",
        "_frame",
        "_frame_size",
        "_is_unauthenticated",
        "_login_bytes",
        "_needs_lease",
        "_partial_size_field",
        "_scratch",
        "_unleased_bytes",
        "frame_bytes_max",
    )

    def __init__(self, scratch: Scratch, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        self._scratch = scratch
        self._partial_size_field = b""
        """The first bytes of a size, if it has not arrived completely."""
        self._frame: LargeFrame | None = None
        """The frame that is being received; None between frames."""
        self._frame_size = 0
        self._filled_bytes = 0
        self._needs_lease = False
        self._unleased_bytes = 0
        """This frame's contribution to `Scratch.unleased_bytes`."""
        self._is_unauthenticated = False
        self._login_bytes = 0
        """The size of the complete frames that count against the budget for unauthenticated
        clients."""

    def set_limits(self, frame_bytes_max: int, *, is_unauthenticated: bool) -> None:
        """Set the size of the largest frame, and whether the client still has to authenticate."""
        self.frame_bytes_max = frame_bytes_max
        size_bytes = self._unleased_bytes
        self._count_unleased(0)
        self._release_login_bytes()
        self._is_unauthenticated = is_unauthenticated
        self._count_unleased(size_bytes)

    @property
    def is_over_budget(self) -> bool:
        """Whether the client is unauthenticated, and its frames exceed their budget."""
        return (
            self._is_unauthenticated
            and self._login_bytes + self._unleased_bytes > LOGIN_BYTES
            and self._scratch.unauthenticated_bytes > UNAUTHENTICATED_BYTES_MAX
        )

    @property
    def leased_bytes(self) -> int:
        """Memory leased for the frame that is being received; 0 if none."""
        frame = self._frame
        return 0 if frame is None or frame.lease is None else frame.lease.size_bytes

    @property
    def bytes_to_lease(self) -> int:
        """Memory that must be leased before more is received; 0 if none."""
        frame = self._frame
        if frame is None or frame.lease is not None or not self._needs_lease:
            return 0
        return self._frame_size

    def set_lease(self, lease: Lease) -> None:
        """Set the lease for the frame that is being received."""
        assert self._frame is not None, "a frame has begun"
        self._frame.lease = lease
        self._count_unleased(0)

    def abandon(self) -> None:
        """Discard the frame that is being received: no more requests are accepted."""
        self._frame = None
        self._count_unleased(0)

    def close(self) -> None:
        """Release the buffers, once the connection is closed and none of its requests is in
        progress."""
        self.abandon()
        self._release_login_bytes()

    def buffer(self) -> memoryview:
        """Returns the buffer for the next bytes; it is never empty."""
        frame = self._frame
        if frame is None:
            if self._is_unauthenticated:
                return self._scratch.login_buffer
            return (
                self._scratch.short_buffer
                if self._scratch.is_low_on_memory
                else self._scratch.buffer
            )
        if self._filled_bytes == len(frame):
            larger = LargeFrame(min(len(frame) * GROWTH_FACTOR, self._frame_size))
            larger[: self._filled_bytes] = frame
            larger.lease = frame.lease
            self._frame = frame = larger
            if frame.lease is None:
                self._count_unleased(len(frame))
        return memoryview(frame)[self._filled_bytes :]

    def on_received(self, count: int) -> list[bytearray]:
        """Process `count` bytes that were written to the buffer. Returns the frames that are now
        complete, in order.

        Raises:
            FrameSizeError: A size is negative or over the limit; nothing can be read after it.
        """
        frame = self._frame
        if frame is None:
            return self._split_frames(count)
        self._filled_bytes += count
        if self._filled_bytes < self._frame_size:
            return []
        self._frame = None
        self._count_unleased(0)
        if self._is_unauthenticated:
            self._login_bytes += len(frame)
            self._scratch.unauthenticated_bytes += len(frame)
        return [frame]

    def _split_frames(self, count: int) -> list[bytearray]:
        """Split the contents of the scratch buffer. An incomplete frame is kept for the next
        call."""
        data: memoryview = self._scratch.buffer[:count]
        if self._partial_size_field:
            data = memoryview(self._partial_size_field + bytes(data))
            self._partial_size_field = b""
            count = len(data)
        frames: list[bytearray] = []
        position = 0
        while count - position >= _SIZE.size:
            (size,) = _SIZE.unpack_from(data, position)
            if not 0 <= size <= self.frame_bytes_max:
                raise FrameSizeError(size, self.frame_bytes_max, frames)
            position += _SIZE.size
            end = position + size
            if end > count:
                self._begin_frame(size, data[position:])
                return frames
            frames.append(bytearray(data[position:end]))
            position = end
        self._partial_size_field = bytes(data[position:])
        return frames

    def _begin_frame(self, size: int, head: memoryview) -> None:
        is_low_on_memory = self._scratch.is_low_on_memory
        self._needs_lease = not self._is_unauthenticated and (
            is_low_on_memory or size > FIRST_BUFFER_BYTES
        )
        first_bytes = min(FIRST_BUFFER_BYTES, self.frame_bytes_max // FIRST_BUFFER_DIVISOR)
        capacity = min(size, max(1, len(head), 0 if is_low_on_memory else first_bytes))
        self._frame = LargeFrame(capacity)
        self._count_unleased(capacity)
        self._frame[: len(head)] = head
        self._frame_size = size
        self._filled_bytes = len(head)

    def _release_login_bytes(self) -> None:
        self._scratch.unauthenticated_bytes -= self._login_bytes
        self._login_bytes = 0

    def _count_unleased(self, size_bytes: int) -> None:
        if self._is_unauthenticated:
            self._scratch.unauthenticated_bytes += size_bytes - self._unleased_bytes
        else:
            self._scratch.unleased_bytes += size_bytes - self._unleased_bytes
        self._unleased_bytes = size_bytes


class FrameSizeError(MalformedFrameError):
    """The size of a frame is not allowed. `frames` are the complete frames before it."""

    def __init__(self, size: int, frame_bytes_max: int, frames: list[bytearray]) -> None:
        why = f"frame of {size} bytes exceeds socket.request.max.bytes={frame_bytes_max}"
        if size < 0:
            why = f"invalid frame size of {size} bytes"
        if size >> 16 == TLS_HANDSHAKE:
            why = "the client uses TLS, but this listener does not"
        super().__init__(why)
        self.size = size
        self.frames = frames
