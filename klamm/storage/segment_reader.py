"""Reads whole batches of one segment, verifies them, and steps over damaged ones.

    offset ──▶ position, by the indexes ──▶ bytes ──▶ verified? ──▶ batches
                                                         │ no: not in the last ten seconds (`trust`)
                                                         └──▶ checksums, offsets and epochs

If a batch is damaged, a partition's log returns the intact batches before it, whereas the metadata
log raises an error.
"""

import errno
import sys
from collections.abc import Callable
from functools import partial

from klamm.common.errors import CorruptLogError, LostRecordsError
from klamm.common.ids import Offset
from klamm.storage.damage import base_offset_at, find_extent, make_skippable
from klamm.storage.damaged_batch import is_lost
from klamm.storage.epochs import EpochChain
from klamm.storage.files import FileSlice
from klamm.storage.log_config import LogConfig, OnCorruption
from klamm.storage.segment import Segment, reading
from klamm.storage.segment_file import SegmentFile
from klamm.storage.verify import verify_batches

SLICE_BATCHES_MAX = 2_000
"""The most batches that one call of `slice` verifies, which takes a few milliseconds."""


class SegmentReader:
    """Reads one segment in its current state. A new reader is created for each read.

    All methods raise CorruptLogError for a damaged batch, and StorageError if the disk fails.
    """

    def __init__(self, segment: Segment, epochs: EpochChain, config: LogConfig) -> None:
        """`epochs` are the log's leader epochs."""
        self.segment = segment
        self._epochs = epochs
        self._config = config

    def read(
        self,
        start: Offset,
        max_bytes: int,
        up_to: Offset | None = None,
        min_one_batch: bool = True,
        *,
        verify: bool = False,
    ) -> bytes:
        """See `Log.read`, and for `verify`, `Log.read_verified`."""
        with reading(self.segment):
            first, end = self._find(start, max_bytes, up_to, min_one_batch)
            return self._read(first, end, start, verify=verify)

    def slice(
        self,
        start: Offset,
        max_bytes: int,
        up_to: Offset | None,
        min_one_batch: bool,
        bytes_min: int,
    ) -> bytes | FileSlice:
        """See `Log.slice`."""
        segment = self.segment
        with reading(segment):
            first, end = self._find(start, max_bytes, up_to, min_one_batch)
            if end - first < bytes_min or not segment.file.verified.covers(first, end):
                data = self._read(first, end, start, batches_max=SLICE_BATCHES_MAX)
                if len(data) < bytes_min:
                    return data
                end = first + len(data)
            guard = _SliceGuard(segment.file, first, end, partial(self._verify, first, start=start))
            return segment.slice_batches(first, end, start, self._epochs.latest_at(start), guard)

    def read_batch(self, position: int) -> bytes:
        """The batch that begins at a position in the file."""
        with reading(self.segment):
            header = self.segment.file.header_at(position)
            end = position + header.size_bytes
            return self._read(position, end, Offset(header.base_offset))

    def read_max_timestamp_batch(self) -> bytes:
        """The first batch with the largest timestamp; empty if there is none."""
        with reading(self.segment):
            position = self.segment.indexes.max_timestamp_batch()
        return b"" if position is None else self.read_batch(position)

    def mark_and_skip_damage(self, offset: Offset) -> Offset:
        """See `Log.mark_and_skip_damage`."""
        position = -1
        while True:
            try:
                self.read(offset, 1, verify=True)
                return offset
            except CorruptLogError as error:
                if error.position == position:
                    raise
                # It may be another batch, whose header hid where this one begins.
                position = error.position
                (start, end) = self._mark_damaged_batch(error)
                if start <= offset < end:
                    return end

    def _mark_damaged_batch(self, error: CorruptLogError) -> tuple[Offset, Offset]:
        """The base offset and end offset of the damaged batch that made a read fail. They are equal
        if only its header was damaged."""
        segment = self.segment
        if error.position >= segment.size_bytes:
            raise error
        with reading(segment):
            if isinstance(error, LostRecordsError):
                lost = segment.file.header_at(error.position)
                return Offset(lost.base_offset), lost.next_offset
            position = error.position
            base_offset = base_offset_at(segment, error.position)
            extent = find_extent(segment.file, position, base_offset, segment.end_offset)
            if extent is None:
                raise error
            epoch = self._epochs.latest_at(base_offset)
            header, is_whole = make_skippable(segment, position, extent, base_offset, epoch)
            return base_offset, base_offset if is_whole else header.next_offset

    def _find(
        self, start: Offset, max_bytes: int, up_to: Offset | None, min_one_batch: bool
    ) -> tuple[int, int]:
        """The start and end positions of the batches that a read returns. They are equal if there
        are none."""
        segment = self.segment
        end_offset = segment.indexes.end_offset
        stop = end_offset if up_to is None else min(up_to, end_offset)
        if start >= stop:
            return 0, 0
        first = segment.indexes.position_of(start)
        try:
            return first, self._find_end(first, start, stop, max_bytes, min_one_batch)
        except CorruptLogError:
            if self._config.on_corruption is OnCorruption.REFUSE:
                raise
            segment.indexes.forget_positions()
            # The damage may be further on: return the first batch alone.
            header = segment.file.header_at(first)
            end = first + header.size_bytes
            if header.next_offset <= stop:
                return first, end
            self._read(first, end, start, verify=True)
            return first, first

    def _find_end(
        self, first: int, start: Offset, stop: Offset, max_bytes: int, min_one_batch: bool
    ) -> int:
        """The end position of a read that starts at position `first` and may return offsets below
        `stop`."""
        segment = self.segment
        end = segment.indexes.position_of(stop)
        if end < first:
            reason = f"a batch before offset {start} claims to contain {stop}"
            raise CorruptLogError(str(segment.path), end, reason)
        if end - first > max_bytes:
            whole = segment.indexes.whole_batches_end(first, first + max(max_bytes, 0))
            return segment.file.batch_end(first) if whole == first and min_one_batch else whole
        if stop == segment.indexes.end_offset:
            segment.indexes.remember(stop, end)  # The next batch will begin there.
        if end == first:
            # This batch ends after `stop`, or its header is damaged.
            batch_end = segment.file.batch_end(first)
            self._read(first, batch_end, start, verify=True)
        return end

    def _read(
        self,
        first: int,
        end: int,
        start: Offset,
        *,
        verify: bool = False,
        batches_max: int = sys.maxsize,
    ) -> bytes:
        """Read the batches between two positions. If they need verifying, return only those before
        the first damaged one, and at most `batches_max`."""
        if first == end:
            return b""
        segment = self.segment
        data = segment.read_batches(first, end, start, self._epochs.latest_at(start))
        if not verify and segment.file.verified.covers(first, end):
            return data
        try:
            size_bytes = self._verify(first, data, start, batches_max, trusts=not verify)
        except CorruptLogError as error:
            size_bytes = error.position - first
            if size_bytes == 0 or self._config.on_corruption is OnCorruption.REFUSE:
                raise
        return data[:size_bytes]

    def _verify(
        self,
        position: int,
        data: bytes,
        start: Offset,
        batches_max: int = sys.maxsize,
        *,
        trusts: bool = True,
    ) -> int:
        """Verify batches that were read from `position` on, the first of which contains `start`.
        Returns the size of those that were verified. With `trusts`, they need no check for now."""
        segment = self.segment
        checksummed = self._config.epochs_checksummed
        verified = verify_batches(
            data,
            start,
            epochs_checksummed=checksummed,
            epochs=None if checksummed else self._epochs,
            batches_max=batches_max,
        )
        segment.file.trust.verified_batches += verified.batches
        segment.indexes.may_have_fillers |= verified.has_fillers
        end = position + verified.size_bytes
        if verified.damage is not None:
            segment.file.verified.cut(end)  # Others may trust what has just proved damaged.
        if trusts and end > position:
            segment.file.verified.add(position, end)
        if verified.damage is not None:
            segment.indexes.forget_positions()
            kind = LostRecordsError if is_lost(data[verified.size_bytes :]) else CorruptLogError
            raise kind(str(segment.path), end, verified.damage)
        return verified.size_bytes


class _SliceGuard:
    """Verifies a slice again if a slow client is still reading it when its trust expires.

    The response has begun by then, so damage closes the connection. The client's next fetch finds
    the damage in the usual way.
    """

    __slots__ = ("_end", "_file", "_start", "_trusted_period", "_verify")

    def __init__(
        self, file: SegmentFile, start: int, end: int, verify: Callable[[bytes], object]
    ) -> None:
        self._file = file
        self._start = start
        self._end = end
        self._verify = verify
        self._trusted_period = file.trust.period()
        """The last period in which the slice is known to be trusted. The file's own ranges would
        not do, because many readers can push each other's out."""

    def before_read(self, read_whole: Callable[[], bytes]) -> None:
        period = self._file.trust.period()
        if period <= self._trusted_period:
            return
        if self._file.verified.covers(self._start, self._end):
            self._trusted_period = period
            return
        try:
            self._verify(read_whole())
        except CorruptLogError as error:
            raise OSError(errno.EIO, str(error)) from error
        self._trusted_period = period + 1

    def on_unreadable(self) -> None:
        self._file.verified.clear()
