"""The .log file of a segment: consecutive batches, which are read and written by position.

    ACTIVE ── seal ──▶ SEALED        either ── close ──▶ CLOSED
       ▲───── unseal ────┘

To find the position of an offset or a timestamp, see `segment_indexes`. Methods raise OSError if
the disk fails, and CorruptLogError if data is damaged.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Protocol

from klamm.common.errors import CorruptLogError
from klamm.common.ids import Offset
from klamm.storage.damaged_batch import is_placeholder
from klamm.storage.files import Buffer, File, Files, FileSlice, SliceGuard
from klamm.storage.index import (
    NO_TIMESTAMP,
    RELATIVE_OFFSET_MAX,
    OffsetEntry,
)
from klamm.storage.record_batch import (
    HEADER_BYTES,
    BatchHeader,
    peek_header,
    verify_checksum,
)
from klamm.storage.records import CorruptBatchError
from klamm.storage.trust import TrustedRanges

WALK_BYTES = 4_096 + HEADER_BYTES
"""How much is read at a time from an index entry on, which is about the distance between two
entries."""


class SegmentBytes(Protocol):
    """What is needed to check a segment's batches, without using its indexes or changing it."""

    @property
    def base_offset(self) -> Offset: ...

    @property
    def size_bytes(self) -> int: ...

    def read_some(self, start: int, size: int) -> bytes: ...


class FileState(Enum):
    ACTIVE = auto()
    """The file keeps its descriptor, and may be appended to."""
    SEALED = auto()
    """Nothing is appended, so the descriptor can be released. A read opens the file again."""
    CLOSED = auto()
    """The file is not used again."""


class SegmentFile:
    """A file of batches, the first of which starts at `base_offset`."""

    def __init__(
        self, files: Files, path: Path, base_offset: Offset, size_bytes: int | None
    ) -> None:
        """If `size_bytes` is given, the file exists with this size or awaits `create`, and is
        opened when it is needed. Otherwise it is opened or created now."""
        self.path = path
        self.base_offset = base_offset
        self.state = FileState.ACTIVE
        self.end_unsynced = False
        """Whether this process has changed the file since the last sync."""
        self.trust = files.trust
        self.verified = TrustedRanges(files.trust)
        """Positions of batches that this process has recently verified or written."""
        self.is_damaged = False
        """Whether this process has found a damaged batch in this file. It stays true even if
        only the batch's header was damaged, and the header has been repaired."""
        self._files = files
        self._file = files.open(path) if size_bytes is None else files.open_later(path, size_bytes)
        self._on_use: Callable[[], None] | None = None
        self._hidden_from: int | None = None

    @property
    def size_bytes(self) -> int:
        hidden_from = self._hidden_from  # Another thread may reset it.
        return self._file.size if hidden_from is None else hidden_from

    @property
    def has_records(self) -> bool:
        """False if the segment is empty, or compaction has left only empty batches."""
        return any(header.records_count for _, header in self.walk(0))

    @property
    def modified_ms(self) -> int:
        """When the segment was written last.

        Raises:
            OSError.
        """
        found = self._files.stat(self.path)
        return NO_TIMESTAMP if found is None else found[1] // 1_000_000

    def set_modified(self, modified_ms: int) -> None:
        """Change `modified_ms`. Durable after the next `sync`."""
        self._files.set_modified(self.path, modified_ms * 1_000_000)

    # Reads.

    def read(self, start: int, end: int) -> bytes:
        """Bytes of the file between two positions."""
        data = self._use_file().read_at(start, end - start)
        if len(data) != end - start:
            raise CorruptLogError(
                str(self.path), start + len(data), f"the file ends before byte {end}"
            )
        return data

    def read_some(self, start: int, size: int) -> bytes:
        """Up to `size` bytes from `start`; fewer only at the end of the file."""
        return self._use_file().read_at(start, size)

    def slice(self, start: int, end: int, guard: SliceGuard) -> bytes | FileSlice:
        """As `read`, for a socket; see `File.slice`."""
        return self._use_file().slice(start, end - start, guard)

    def header_at(self, position: int) -> BatchHeader:
        """The header of the batch at `position`.

        Raises:
            CorruptLogError: As `walk`, or the file ends before.
        """
        for _, header in self.walk(position):
            return header
        raise CorruptLogError(str(self.path), position, f"the file has {self.size_bytes} bytes")

    def header_of(self, entry: OffsetEntry) -> BatchHeader | None:
        """The header of the batch that an index entry describes; None if there is no such batch at
        its position. No checksum covers an entry, so it may point anywhere."""
        try:
            header = self.header_at(entry.position)
        except CorruptLogError:
            return None
        return header if header.last_offset == entry.last_offset else None

    def batch_end(self, position: int) -> int:
        """The position after the batch at `position`."""
        for _, header in self.walk(position):
            return position + header.size_bytes
        return position

    def check_batch(self, position: int, header: BatchHeader) -> None:
        """Set `is_damaged` if the checksum of the batch with this position and header is wrong."""
        if not verify_checksum(self.read(position, position + header.size_bytes)):
            self.is_damaged = True

    def walk(
        self, position: int, window_bytes: int = WALK_BYTES
    ) -> Iterator[tuple[int, BatchHeader]]:
        """Yield the position and header of each batch from `position` on. Records are not read.

        Raises:
            CorruptLogError: A batch is truncated, or its header is damaged, or its base offset is
                not the end offset of the batch before it. The error has the position at which the
                damaged batch begins.
        """
        end = self.size_bytes
        expected = None if position else self.base_offset
        window = b""
        window_start = position
        previous_position = position
        while position < end:
            at = position - window_start
            if len(window) < at + HEADER_BYTES:
                window = self.read_some(position, window_bytes)
                window_start = position
                at = 0
            if len(window) < HEADER_BYTES:
                raise self._damage_at(position, previous_position, "a header is truncated")
            try:
                header = peek_header(window, at)
            except CorruptBatchError as error:
                raise self._damage_at(position, previous_position, str(error)) from error
            if position + header.size_bytes > end:
                reason = f"the file contains only part of the batch's {header.size_bytes} bytes"
                raise self._damage_at(position, previous_position, reason)
            if not 0 <= header.last_offset - self.base_offset <= RELATIVE_OFFSET_MAX:
                raise self._damage_at(
                    position, previous_position, f"unexpected offset {header.last_offset}"
                )
            if expected is not None and header.base_offset != expected:
                reason = f"a batch starts at offset {header.base_offset}, expected {expected}"
                raise self._damage_at(position, previous_position, reason)
            yield position, header
            previous_position = position
            position = position + header.size_bytes
            expected = header.next_offset

    def _damage_at(self, position: int, previous_position: int, reason: str) -> CorruptLogError:
        """Build the error for an invalid header. We got here by following the length and offsets of
        the batch at `previous_position`, so if that batch fails its checksum, it is the damaged
        one."""
        data = self.read_some(previous_position, position - previous_position)
        if data and not verify_checksum(data) and not is_placeholder(data):
            return CorruptLogError(
                str(self.path), previous_position, "the checksum does not match the data"
            )
        return CorruptLogError(str(self.path), position, reason)

    # Writes.

    def append(self, data: Buffer) -> int:
        """Append whole batches in a single write, and return the position of the first one. Durable
        after the next `sync`."""
        position = self._file.size
        self._file.append(data)
        self.end_unsynced = True
        self.verified.add(position, position + len(data))
        return position

    def rollback_append(self, size_bytes: int) -> None:
        """Delete what a failed `append` has left after `size_bytes`. Durable after the next
        `sync`."""
        self._file.truncate(size_bytes)
        self.verified.cut(size_bytes)
        self.end_unsynced = True

    def overwrite(self, position: int, header: bytes) -> None:
        """Give the batch at `position` another header. Durable after the next `sync`."""
        self._use_file().overwrite(position, header)
        self.end_unsynced = True

    def rewrite_from(self, position: int) -> None:
        """Write everything from `position` on again. Durable after the next `sync`."""
        modified_ms = self.modified_ms
        self._use_file().rewrite(position, self.size_bytes - position)
        if self.modified_ms != modified_ms:  # Records without timestamps take their age from it.
            with suppress(PermissionError):  # Only the file's owner may set it.
                self.set_modified(modified_ms)

    def hide_from(self, position: int) -> None:
        """Let the file end at `position` for its readers. Nothing may be appended until `truncate`
        has followed."""
        self._hidden_from = position
        self.verified.cut(position)

    def truncate(self, position: int) -> None:
        """Durably delete everything from `position` on. If the file has readers, call `hide_from`
        first; this call may then be made in another thread."""
        self._file.truncate(position)
        self._file.sync()
        if self._hidden_from == position:
            self._hidden_from = None

    def create(self) -> None:
        """Create the empty file, if that was put off because another file had its name."""
        file = self._files.open(self.path)
        if self.state is FileState.CLOSED:
            file.close()
        else:
            self._file = file

    def sync(self) -> None:
        """Make the batches written so far, and the file's size, durable."""
        file = self._file
        self.end_unsynced = False
        file.sync()
        self.release()

    def rename(self, path: Path) -> None:
        """Move the file to `path`, replacing any file there."""
        self._files.rename(self.path, path)
        self.path = path

    # The file descriptor.

    def seal(self, on_use: Callable[[], None]) -> None:
        """Allow `release`. From now on, call `on_use` before each access that may open the file
        again, so that the caller can limit the number of open files."""
        self.state = FileState.SEALED
        self._on_use = on_use

    def unseal(self) -> None:
        """Undo `seal`, because the log is being truncated and this file becomes its last one."""
        if self.state is FileState.SEALED:
            self.state = FileState.ACTIVE
            self._on_use = None

    def release(self) -> None:
        """Give up the descriptor, if the file is sealed and synced."""
        if self.state is FileState.SEALED and not self.end_unsynced:
            # The file is not closed, since another thread or a slice may be using it. Its
            # descriptor is closed with the last reference.
            self._file = self._files.open_later(self.path, self._file.size)

    def close(self) -> None:
        self.state = FileState.CLOSED
        self._on_use = None
        self._file.close()

    def _use_file(self) -> File:
        """The file, for an access in the log's own thread."""
        on_use = self._on_use  # Another thread may close an expired segment meanwhile.
        if on_use is not None:
            on_use()
        return self._file
