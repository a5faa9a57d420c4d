"""Reads the records in a partition's directory, for `klamm produce --from-log`.

    first pass:   batches and gaps ──▶ which batches belong to transactions without a commit
    second pass:  the other batches ──▶ their records from the log start offset on

Batches are verified, and damage is skipped, by the same rules as in broker recovery (`scan`,
`damage`). The module avoids opening a `Log`, which would repair the files. A stray directory may
hold the only copy of its records, so it must not be modified.
"""

import os
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import CommandError
from klamm.common.ids import LOG_START, NO_EPOCH, Epoch, Offset, TopicPartition
from klamm.storage import checkpoint, epoch_checkpoint
from klamm.storage.damage import find_extent
from klamm.storage.damaged_batch import header_to_skip
from klamm.storage.record_batch import (
    HEADER_BYTES,
    BatchHeader,
    peek_header,
    verify_checksum,
    walk_records,
)
from klamm.storage.records import ControlType, CorruptBatchError, Record, control_type
from klamm.storage.scan import Scan
from klamm.storage.segment import base_offset_of

_PARTITION_DIRECTORY = re.compile(r"(?P<topic>.+)-(?P<partition>[0-9]+)")
_LABELLED_STRAY = re.compile(rf".+{re.escape(checkpoint.LOG_START_LABEL)}(?P<start>[0-9]+)-stray")


class SkippedRange(NamedTuple):
    """Offsets whose records are not returned, although a consumer may have seen them."""

    start: Offset
    end: Offset | None
    """Exclusive. None means all following offsets, however many there were."""
    reason: str

    def __str__(self) -> str:
        if self.end is None:
            return f"offsets from {self.start} on: {self.reason}"
        if self.end == self.start + 1:
            return f"offset {self.start}: {self.reason}"
        return f"offsets {self.start} to {self.end - 1}: {self.reason}"


class _Batch(NamedTuple):
    header: BatchHeader
    data: bytes


class PartitionFiles:
    """The files of one partition, as they were when this object was made."""

    def __init__(self, directory: Path) -> None:
        """Read all segments once, to learn the outcome of each transaction.

        Raises:
            CommandError: There are no segments, a file cannot be read, or the one with the log
                start offset is damaged.
        """
        self._directory = directory
        self._segments = _find_segments(directory)
        self.log_start_offset = _log_start_offset(directory)
        """Earlier records were deleted, even if they are still in the segments."""
        self._skipped: set[SkippedRange] = set()
        self._uncommitted: set[Offset] = set()
        """The base offsets of batches whose transactions were aborted, or are undecided."""
        self._follow_transactions()

    def records(self) -> Iterator[Record]:
        """The committed records that were not deleted, in the order of their offsets.

        Raises:
            CommandError: A segment can no longer be read.
        """
        for item in self._batches_and_gaps():
            if isinstance(item, SkippedRange):
                self._skipped.add(item)
                continue
            header = item.header
            if header.is_control or header.base_offset in self._uncommitted:
                continue
            try:
                records = list(walk_records(item.data))
            except CorruptBatchError as error:
                reason = f"a producer has stored invalid records ({error})"
                self._skipped.add(
                    SkippedRange(Offset(header.base_offset), header.next_offset, reason)
                )
            else:
                yield from (record for record in records if record.offset >= self.log_start_offset)

    def skipped_ranges(self) -> list[SkippedRange]:
        """What is damaged, missing or undecided from the log start offset on, in the order of the
        offsets. Complete once `records` has ended."""
        start = self.log_start_offset
        kept = (part for part in self._skipped if part.end is None or part.end > start)
        ordered = sorted(kept, key=lambda part: (part.start, part.reason))
        return [part._replace(start=max(part.start, start)) for part in ordered]

    def _follow_transactions(self) -> None:
        open_by_producer: dict[int, list[BatchHeader]] = {}
        for item in self._batches_and_gaps():
            if isinstance(item, SkippedRange):
                # The gap may have contained abort markers, in which case a later commit belongs to
                # another transaction.
                self._mark_uncommitted(
                    open_by_producer, "may have ended in the offsets that are lost"
                )
                continue
            header = item.header
            if not header.is_transactional or not header.records_count:
                continue  # Compaction keeps a producer's last batch without its records.
            if not header.is_control:
                open_by_producer.setdefault(header.producer_id, []).append(header)
                continue
            ended = open_by_producer.pop(header.producer_id, [])
            if not _is_commit(item.data):
                self._uncommitted.update(Offset(batch.base_offset) for batch in ended)
        self._mark_uncommitted(open_by_producer, "is still open")

    def _mark_uncommitted(self, open_by_producer: dict[int, list[BatchHeader]], why: str) -> None:
        """Count all open transactions as not committed, and forget them."""
        for producer_id, headers in open_by_producer.items():
            self._uncommitted.update(Offset(header.base_offset) for header in headers)
            reason = f"the records of producer {producer_id}, whose transaction {why}"
            start = Offset(headers[0].base_offset)
            self._skipped.add(SkippedRange(start, headers[-1].next_offset, reason))
        open_by_producer.clear()

    def _batches_and_gaps(self) -> Iterator[_Batch | SkippedRange]:
        """All whole batches, and what is missing between them, in the order of the offsets."""
        bases = [segment.base_offset for segment in self._segments]
        end = min(bases[0], _first_segment_kept(self._directory, default=bases[0]))
        for segment, next_base in zip(self._segments, [*bases[1:], None], strict=True):
            if segment.base_offset < end:
                continue  # Compaction had replaced it, but has not removed it.
            if segment.base_offset > end:
                yield SkippedRange(end, segment.base_offset, "no segment has them")
            end = segment.base_offset
            with closing(segment):
                for item in _read_segment(segment, next_base):
                    yield item
                    if isinstance(item, _Batch):
                        end = item.header.next_offset
                    elif item.end is not None:
                        end = item.end


class _SegmentFile:
    """A read-only segment, limited to its initial size. Its file is open from the first read until
    `close`."""

    def __init__(self, path: Path, base_offset: Offset) -> None:
        self.path = path
        self.base_offset = base_offset
        self._descriptor: int | None = None
        with self._reading():
            self.size_bytes = path.stat().st_size

    def read_some(self, start: int, size: int) -> bytes:
        """Up to `size` bytes from `start`; fewer only at the end.

        Raises:
            CommandError.
        """
        size = min(size, self.size_bytes - start)
        with self._reading():
            if self._descriptor is None:
                self._descriptor = os.open(self.path, os.O_RDONLY)
            data = os.pread(self._descriptor, size, start)
        if len(data) < size:
            raise CommandError(f"{self.path} has become shorter. Stop the broker that uses it.")
        return data

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise CommandError(
                f"Cannot read {self.path}: {error.strerror}. Check its permissions and the disk. "
                "To skip its records, move it out of the directory."
            ) from error


def _read_segment(
    segment: _SegmentFile, next_base: Offset | None
) -> Iterator[_Batch | SkippedRange]:
    """As `_batches_and_gaps`, for one segment. `next_base` is None for the last one."""
    position = 0
    offset = segment.base_offset
    while True:
        scan = Scan(segment, position, offset, NO_EPOCH, epochs_checksummed=False)
        for batch_position, header in scan:
            if scan.is_lost:
                reason = "all replicas had lost them"
                yield SkippedRange(Offset(header.base_offset), header.next_offset, reason)
            else:
                yield _Batch(header, segment.read_some(batch_position, header.size_bytes))
        if scan.damage is None:
            return
        position = scan.position
        offset = scan.offset
        reason = f"{segment.path} is damaged at byte {position} ({scan.damage.reason})"
        has_header = segment.size_bytes - position >= HEADER_BYTES
        extent = find_extent(segment, position, offset, next_base) if has_header else None
        if extent is None:
            if next_base is None or next_base > offset:
                yield SkippedRange(offset, next_base, reason)
            return
        damaged = segment.read_some(position, extent.size_bytes)
        repaired = header_to_skip(damaged, extent, offset, Epoch(0)) + damaged[HEADER_BYTES:]
        if verify_checksum(repaired):
            yield _Batch(peek_header(repaired), repaired)
        else:
            yield SkippedRange(offset, extent.next_offset, reason)
        position += extent.size_bytes
        offset = extent.next_offset


def _is_commit(control_batch: bytes) -> bool:
    with suppress(CorruptBatchError):
        markers = walk_records(control_batch)
        return all(control_type(marker.key) == ControlType.COMMIT for marker in markers)
    return False


def _find_segments(directory: Path) -> list[_SegmentFile]:
    """The segments in the order of their offsets.

    Raises:
        CommandError: There are none.
    """
    bases = {name: base_offset_of(name) for name in _list(directory)}
    segments = [
        _SegmentFile(directory / name, base) for name, base in bases.items() if base is not None
    ]
    if not segments:
        raise CommandError(
            f"{directory} contains no log segments. Specify the directory of one partition."
        )
    return segments


def _list(directory: Path) -> list[str]:
    try:
        return sorted(path.name for path in directory.iterdir())
    except OSError as error:
        raise CommandError(
            f"Cannot read {directory}: {error.strerror}. Specify a partition directory that this "
            "user can read."
        ) from error


def _log_start_offset(directory: Path) -> Offset:
    """Return the offset before which DeleteRecords or retention has deleted all records. A stray
    keeps the DeleteRecords offset in its own file or in its name. Any other partition has it in the
    broker's file beside it."""
    starts = list(_read_log_starts(directory).values())
    starts.append(_first_segment_kept(directory, default=LOG_START))
    absolute = Path(os.path.abspath(directory))  # Not resolved: the name of a link counts.
    if labelled := _LABELLED_STRAY.fullmatch(absolute.name):
        starts.append(Offset(int(labelled["start"])))
    match = _PARTITION_DIRECTORY.fullmatch(absolute.name)
    is_recreated = any(name.endswith(checkpoint.RECREATED_SUFFIX) for name in _list(directory))
    if match is not None and not is_recreated:
        name = TopicPartition(match["topic"], int(match["partition"]))
        starts.append(_read_log_starts(absolute.parent).get(name, LOG_START))
    return max(starts, default=LOG_START)


def _read_log_starts(directory: Path) -> dict[TopicPartition, Offset]:
    path = directory / checkpoint.LOG_START_CHECKPOINT
    advice = (
        "Only this file says which records were deleted. To produce all records, including "
        "deleted ones, copy the partition's *.log files to an empty directory and use that "
        "instead."
    )
    try:
        return checkpoint.decode_offsets(path, path.read_bytes())
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise CommandError(f"Cannot read {path}: {error.strerror}. {advice}") from error
    except checkpoint.CorruptCheckpointError as error:
        raise CommandError(f"{error}. {advice}") from error


def _first_segment_kept(directory: Path, default: Offset) -> Offset:
    """Return where the log started after the broker last deleted segments, or `default` if that is
    unknown. The broker writes this before it removes the files."""
    with suppress(OSError):
        data = (directory / epoch_checkpoint.LEADER_EPOCH_CHECKPOINT).read_bytes()
        contents = epoch_checkpoint.decode(data)
        if not contents.is_damaged:
            return contents.log_start_offset
    return default
