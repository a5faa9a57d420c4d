"""Reads a partition's log for a share group: batches for fetches, and records for dead letters."""

import sys
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import partial

from broker import records_thread
from broker.replica.aborted_transactions import aborted_batch_filter
from broker.replica.context import PartitionFetchParams
from broker.replica.partition import Partition
from broker.shares.selection import LogChunk, Selection
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset
from klamm.storage.record_batch import iter_batches, walk_records
from klamm.storage.records import CorruptBatchError, NewRecord, Record
from klamm.storage.timestamp_lookup import LOOKUP_BYTES_MAX, STEP_RECORDS

READ_BYTES_MAX = 1024 * 1024
"""Limit for one read of original records; one batch can be larger."""


def fill_selection(partition: Partition, selection: Selection, *, is_read_committed: bool) -> None:
    """Add batches to a selection until it is complete, or no more can be read now. A batch that is
    not in the page cache is loaded in the background if the selection allows that, and the
    partition then wakes its watchers.

    Raises:
        ApiError: The next batch cannot be read.
    """
    while not selection.is_complete:
        params = PartitionFetchParams(
            fetch_offset=Offset(selection.next_offset),
            max_bytes=selection.next_bytes,
            is_read_committed=is_read_committed,
            slice_bytes_min=sys.maxsize,
            may_load=selection.may_load,
        )
        fetched = partition.read(params, at_least_one_batch=True)
        if not fetched.records:
            selection.is_loading = fetched.is_loading
            return
        may_have_gaps = partition.log.reader_at(
            params.fetch_offset
        ).segment.indexes.may_have_fillers
        records = bytes(fetched.records)
        is_aborted = aborted_batch_filter(fetched.aborted)
        try:
            selection.add(LogChunk(records, is_aborted, fetched.high_watermark, may_have_gaps))
        except CorruptBatchError as error:
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{partition.name}: {error}") from error


class OriginalRecords:
    """The keys and values of the records at some offsets, up to a limit of bytes."""

    def __init__(self, offsets: Sequence[int], bytes_max: int) -> None:
        """`offsets` are in ascending order."""
        self.by_offset: dict[int, NewRecord] = {}
        self.end_offset = offsets[0]
        """Every offset before this one is in `by_offset`, unless the log no longer has its
        record."""
        self._offsets = offsets
        self._bytes_left = bytes_max

    async def read(self, partition: Partition) -> None:
        """Read the records, and wait for the disk if necessary.

        Raises:
            ApiError, OSError, CorruptBatchError, StorageError: The next record cannot be read.
                `by_offset` and `end_offset` remain valid.
        """
        while not self._is_complete:
            start, data = await partition.prefetcher.read(partial(self._next_batches, partition))
            self.end_offset = start if data else self._offsets[-1] + 1
            steps = self._decode(data)
            while await records_thread.run(next, steps, False):
                pass

    @property
    def _is_complete(self) -> bool:
        return self.end_offset > self._offsets[-1] or self._bytes_left <= 0

    def _next_wanted_offset(self, offset: int) -> int:
        return self._offsets[bisect_left(self._offsets, offset)]

    def _next_batches(self, partition: Partition) -> tuple[int, bytes]:
        """An offset, and the batches from there on; none if all remaining offsets were deleted."""
        start = Offset(max(self._next_wanted_offset(self.end_offset), partition.log_start_offset))
        end = Offset(self._offsets[-1] + 1)
        if start >= end:
            return start, b""
        read = partition.log.read_verified
        # The first read omits a batch that extends past the last offset.
        return start, read(start, READ_BYTES_MAX, end) or read(start, 1)

    def _decode(self, data: bytes) -> Iterator[bool]:
        """Keep the wanted records from these batches. Yields True whenever other work should get
        the thread."""
        decoded_count = 0
        for header, batch in iter_batches(data):
            wanted_offset = self._next_wanted_offset(self.end_offset)
            if wanted_offset >= header.next_offset:
                continue
            for record in walk_records(batch, LOOKUP_BYTES_MAX, skip_headers=True):
                decoded_count += 1
                if decoded_count % STEP_RECORDS == 0:
                    yield True
                if wanted_offset <= record.offset < header.next_offset:
                    self._keep(record)
                    if self._is_complete:
                        return
                    wanted_offset = self._next_wanted_offset(self.end_offset)
            self.end_offset = header.next_offset
            if self._is_complete:
                return

    def _keep(self, record: Record) -> None:
        self.end_offset = record.offset + 1
        if record.offset == self._next_wanted_offset(min(record.offset, self._offsets[-1])):
            self.by_offset[record.offset] = NewRecord(record.value, record.key)
            self._bytes_left -= len(record.key or b"") + len(record.value or b"")
