"""Reads a partition's log for a share group."""

import sys

from broker.replica.context import FetchRow
from broker.replica.partition import Partition
from broker.replica.producer_state_manager import among_aborted
from broker.shares.selection import Piece, Selection
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset
from klamm.common.log.records import CorruptBatchError


def fill(partition: Partition, selection: Selection, *, is_committed_only: bool) -> None:
    """Add batches to a selection until it is complete, or no more can be read now. A batch that is
    not in the page cache is loaded in the background, and the partition then wakes its watchers.

    Raises:
        ApiError: The next batch cannot be read.
    """
    while not selection.is_complete:
        row = FetchRow(
            fetch_offset=Offset(selection.next_offset),
            max_bytes=selection.next_bytes,
            is_committed_only=is_committed_only,
            slice_bytes_min=sys.maxsize,
        )
        fetched = partition.read(row, at_least_one_batch=True)
        if not fetched.records:
            return
        may_have_gaps = partition.log.reader_at(row.fetch_offset).segment.may_have_fillers
        records = bytes(fetched.records)
        is_aborted = among_aborted(fetched.aborted)
        try:
            selection.add(Piece(records, is_aborted, fetched.high_watermark, may_have_gaps))
        except CorruptBatchError as error:
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{partition.name}: {error}") from error
