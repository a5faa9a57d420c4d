"""Snapshots of a log's state, in files beside the log (KIP-630).

    00000000000000004711-0000000007.checkpoint         complete, durable, and never changed
    00000000000000004711-0000000007.checkpoint.part    being written or downloaded
    00000000000000004711-0000000007.checkpoint.deleted being deleted
    00000000000000004711-0000000007.checkpoint.damaged found to be damaged, and set aside

                        end offset ─┘          └─ epoch of the record before it

The format is that of a log, with offsets from 0 on: a control batch that begins with
SnapshotHeader, the state, and a control batch with SnapshotFooter. Each batch has its checksum, and
the footer shows that the snapshot is complete.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from klamm.common.errors import KlammError
from klamm.common.ids import EPOCH_MAX, Epoch, Offset, OffsetAndEpoch
from klamm.storage.files import Buffer, File, Files
from klamm.storage.record_batch import (
    HEADER_BYTES,
    OFFSET_MAX,
    BatchHeader,
    is_epoch_intact,
    peek_header,
    read_records,
    verify_checksum,
)
from klamm.storage.records import ControlType, CorruptBatchError, control_type

SUFFIX = ".checkpoint"
PART_SUFFIX = ".checkpoint.part"
DELETED_SUFFIX = ".checkpoint.deleted"

VERIFY_BYTES = 1024 * 1024
"""Bytes that are read at a time."""

_NAME = re.compile(r"(\d{20})-(\d{10})\.checkpoint", re.ASCII)


class CorruptSnapshotError(KlammError):
    """A snapshot file is incomplete or damaged."""


class PartFile:
    """A snapshot that is being written. Methods may raise OSError."""

    def __init__(self, files: Files, path: Path) -> None:
        self._files = files
        self._path = path
        self._file = files.open(path)

    @property
    def position(self) -> int:
        """The number of bytes so far."""
        return self._file.size

    def append(self, data: Buffer) -> None:
        self._file.append(data)

    def read(self, position: int, max_bytes: int) -> bytes:
        return self._file.read_at(position, max_bytes)

    def verify(self) -> None:
        """Verify the whole file.

        Raises:
            CorruptSnapshotError: It is incomplete or damaged.
        """
        for _ in _verify_batches(self._file, self._path):
            pass

    def sync(self) -> None:
        """Flush the file to the disk. It does not have the name of a snapshot yet."""
        self._file.sync()
        self._files.sync_directory(self._path.parent)

    def finish(self) -> None:
        """Give the file the name of a snapshot, atomically and durably."""
        self._file.sync()
        self._file.close()
        self._files.rename(self._path, self._path.with_suffix(""))
        self._files.sync_directory(self._path.parent)

    def abandon(self) -> None:
        """Delete the file."""
        self._file.close()
        if self._files.exists(self._path):
            self._files.remove(self._path)


class SnapshotFiles:
    """The snapshots in the directory of one log. Methods may raise OSError."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._directory = directory

    def list(self) -> tuple[OffsetAndEpoch, ...]:
        """The complete snapshots, ordered by offset."""
        names = self._files.list(self._directory)
        found = (parse_name(name) for name in names)
        return tuple(
            sorted((snapshot_id for snapshot_id in found if snapshot_id is not None), key=_order)
        )

    def clean(self) -> None:
        """Delete the files that an earlier process left unfinished. Call this at startup."""
        for name in self._files.list(self._directory):
            if name.endswith((PART_SUFFIX, DELETED_SUFFIX)):
                self._files.remove(self._directory / name)

    def size(self, snapshot_id: OffsetAndEpoch) -> int:
        """Size in bytes; 0 if the snapshot does not exist."""
        file = self._open(snapshot_id)
        if file is None:
            return 0
        try:
            return file.size
        finally:
            file.close()

    def read(self, snapshot_id: OffsetAndEpoch, position: int, max_bytes: int) -> bytes:
        """Read from `position` on. Empty at the end, or if the snapshot does not exist."""
        file = self._open(snapshot_id)
        if file is None:
            return b""
        try:
            return file.read_at(position, max_bytes)
        finally:
            file.close()

    def create(self, snapshot_id: OffsetAndEpoch) -> PartFile:
        """Begin to write a snapshot. An unfinished one with the same id is deleted."""
        path = self._directory / f"{format_name(snapshot_id)}.part"
        if self._files.exists(path):
            self._files.remove(path)
        return PartFile(self._files, path)

    def resume(self, snapshot_id: OffsetAndEpoch) -> PartFile | None:
        """Continue an unfinished snapshot; None if there is none."""
        path = self._directory / f"{format_name(snapshot_id)}.part"
        return PartFile(self._files, path) if self._files.exists(path) else None

    def verify(self, snapshot_id: OffsetAndEpoch) -> None:
        """Verify a snapshot.

        Raises:
            CorruptSnapshotError: It does not exist, or is incomplete or damaged.
        """
        verify_file(self._files, self._directory / format_name(snapshot_id))

    def verify_in_steps(self, snapshot_id: OffsetAndEpoch) -> Iterator[int]:
        """As `verify`, batch by batch. Yields the number of bytes that were verified so far."""
        return verify_file_in_steps(self._files, self._directory / format_name(snapshot_id))

    def set_aside(self, snapshot_id: OffsetAndEpoch) -> None:
        """Rename a damaged snapshot, so that it is not used, and an administrator can examine
        it."""
        path = self._directory / format_name(snapshot_id)
        self._files.rename(path, path.with_name(path.name + ".damaged"))
        self._files.sync_directory(self._directory)

    def delete(self, snapshot_id: OffsetAndEpoch) -> None:
        """Delete a snapshot, if it exists."""
        path = self._directory / format_name(snapshot_id)
        if not self._files.exists(path):
            return
        deleted_path = path.with_name(path.name + ".deleted")
        self._files.rename(path, deleted_path)
        self._files.sync_directory(self._directory)
        self._files.remove(deleted_path)

    def _open(self, snapshot_id: OffsetAndEpoch) -> File | None:
        return self._files.open_existing(self._directory / format_name(snapshot_id))


def verify_file(files: Files, path: Path) -> None:
    """Verify a snapshot in any file. May raise OSError.

    Raises:
        CorruptSnapshotError: It does not exist, or is incomplete or damaged.
    """
    for _ in verify_file_in_steps(files, path):
        pass


def verify_file_in_steps(files: Files, path: Path) -> Iterator[int]:
    """As `verify_file`, batch by batch. Yields the number of bytes that were verified so far."""
    file = files.open_to_read(path)
    if file is None:
        raise CorruptSnapshotError(f"{path} does not exist")
    try:
        yield from _verify_batches(file, path)
    finally:
        file.close()


def format_name(snapshot_id: OffsetAndEpoch) -> str:
    return f"{snapshot_id.offset:020d}-{snapshot_id.epoch:010d}{SUFFIX}"


def parse_name(name: str) -> OffsetAndEpoch | None:
    """The snapshot id in a file name, or None if the name is not that of a complete snapshot."""
    match = _NAME.fullmatch(name)
    if match is None:
        return None
    epoch = int(match[2])
    offset = int(match[1])
    if epoch > EPOCH_MAX or offset > OFFSET_MAX:
        return None
    return OffsetAndEpoch(epoch=Epoch(epoch), offset=Offset(offset))


def _order(snapshot_id: OffsetAndEpoch) -> tuple[int, int]:
    return snapshot_id.offset, snapshot_id.epoch


def _verify_batches(file: File, path: Path) -> Iterator[int]:
    offset: int = 0
    checked = 0
    kind: int | None = None
    try:
        for header, batch in _batches(file):
            if header.base_offset != offset:
                raise CorruptBatchError(
                    f"a batch starts at offset {header.base_offset}, expected {offset}"
                )
            if not verify_checksum(batch) or not is_epoch_intact(header):
                raise CorruptBatchError(f"the batch at offset {offset} has an invalid checksum")
            if kind == ControlType.SNAPSHOT_FOOTER:
                raise CorruptBatchError("there is a batch after the footer")
            kind = _kind(header, batch)
            if (kind == ControlType.SNAPSHOT_HEADER) != (offset == 0):
                raise CorruptBatchError("a snapshot must begin with a header")
            offset = header.next_offset
            checked += header.size_bytes
            yield checked
    except CorruptBatchError as error:
        raise CorruptSnapshotError(f"{path} is not a valid snapshot: {error}") from error
    if kind != ControlType.SNAPSHOT_FOOTER:
        raise CorruptSnapshotError(f"{path} is incomplete: it has no footer")


def _kind(header: BatchHeader, batch: memoryview) -> int | None:
    """The type of the first record in a control batch; None for other batches."""
    if not header.is_control:
        return None
    records = read_records(batch, limit=len(batch))  # Snapshots are not compressed.
    return control_type(records[0].key) if records else None


def _batches(file: File) -> Iterator[tuple[BatchHeader, memoryview]]:
    position = 0
    window = b""
    begin = 0
    while position < file.size:
        if begin + len(window) - position < HEADER_BYTES:
            window = file.read_at(position, VERIFY_BYTES)
            begin = position
        if len(window) - (position - begin) < HEADER_BYTES:
            raise CorruptBatchError(f"{file.size - position} bytes at the end are not a batch")
        header = peek_header(window, position - begin)
        end = position + header.size_bytes
        if end > file.size:
            raise CorruptBatchError(f"the batch at byte {position} is truncated")
        if end > begin + len(window):
            window = file.read_at(position, max(header.size_bytes, VERIFY_BYTES))
            begin = position
        yield header, memoryview(window)[position - begin : end - begin]
        position = end
