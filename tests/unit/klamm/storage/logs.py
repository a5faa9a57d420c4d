"""Small logs in simulated files, for the tests in this directory."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from klamm.common.ids import Epoch, Offset
from klamm.storage.log import Log, LogConfig
from klamm.storage.log_config import OnCorruption
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.records import NewRecord
from klamm.storage.timestamp_lookup import (
    FoundRecord,
    first_at_or_after,
    max_timestamp_batch,
    max_timestamp_record,
    next_batch,
)
from tests.sim.disk import SimFiles

DIRECTORY = Path("/data/orders-0")
SMALL = LogConfig(segment_bytes=600, index_interval_bytes=100)
"""A segment has a few batches, and each second batch has an index entry."""
REFUSE = LogConfig(segment_bytes=600, index_interval_bytes=100, on_corruption=OnCorruption.REFUSE)
NOW_MS = 1_700_000_000_000


def batch(base: int, count: int = 1, epoch: int = 0, size: int = 5, timestamp: int = 0) -> bytes:
    return build_batch(
        [NewRecord(value=bytes([97 + (base + at) % 26]) * size) for at in range(count)],
        base_offset=Offset(base),
        leader_epoch=Epoch(epoch),
        timestamp_ms=NOW_MS + (timestamp or base),
    )


def open_log(files: SimFiles, config: LogConfig = SMALL, **options: Any) -> Log:
    return Log.open(files, DIRECTORY, config, **options)


def fill(log: Log, counts: Iterable[int], epoch: int = 0) -> list[bytes]:
    """Append a batch for each of `counts`, with this number of records."""
    batches: list[bytes] = []
    for count in counts:
        batches.append(batch(log.end_offset, count, epoch))
        log.append(batches[-1])
    return batches


def everything(log: Log, max_bytes: int = 300) -> list[bytes]:
    """All batches, compared with reads of any size."""
    batches: list[bytes] = []
    offset = log.log_start_offset
    while data := log.read(offset, max_bytes):
        for header, view in iter_batches(data):
            assert header.base_offset == offset
            batches.append(bytes(view))
            offset = header.next_offset
    assert offset == log.end_offset
    return batches


def offset_for_timestamp(log: Log, timestamp_ms: int) -> FoundRecord | None:
    """Search the log as ListOffsets does for a timestamp."""
    at = log.log_start_offset
    record = None
    while record is None and at < log.end_offset:
        at, batch = next_batch(log, timestamp_ms, at)
        record = last(first_at_or_after(batch, timestamp_ms)) if batch else None
    return record


def youngest_record(log: Log) -> FoundRecord | None:
    """Search the log as ListOffsets does for the largest timestamp."""
    batch = max_timestamp_batch(log)
    return last(max_timestamp_record(batch)) if batch else None


def last(steps: Iterator[FoundRecord | None]) -> FoundRecord | None:
    """The result of a search."""
    return next((step for step in steps if step), None)


def sealed(base: int, count: int = 2, epoch: int = 3) -> bytes:
    """A batch whose checksum covers its epoch, as in the metadata log."""
    return build_batch(
        [NewRecord(value=b"v%d" % number) for number in range(base, base + count)],
        base_offset=Offset(base),
        leader_epoch=Epoch(epoch),
        timestamp_ms=NOW_MS,
        base_sequence=epoch,
    )
