"""Says which part of a partition's log a power cut could take, without cutting the power.

It compares what a process sees of each file with what the simulated disk has for certain, and reads
none of the log's own flags. Each function asserts one thing that decision 57 promises.
"""

import struct
from pathlib import Path

from broker.replica.disk.log_directory import PARTITION_METADATA, PRODUCERS_SNAPSHOT
from klamm.common.ids import Offset
from klamm.common.log import epoch_checkpoint
from klamm.common.log.checksummed_text import decode_json
from klamm.common.log.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT
from klamm.common.log.log import Log
from klamm.common.log.record_batch import iter_batches
from klamm.common.log.segment_indexes import BLOCK_RECORDS
from tests.sim.disk import SimFiles

_INDEX_ENTRIES = {".index": struct.Struct(">i4x"), ".timeindex": struct.Struct(">8xi")}
"""Each format reads only the relative offset of an entry."""


def check_records(disk: SimFiles, log: Log, end: Offset) -> None:
    """Assert that the records below `end` are durable, with their leader epochs and topic id."""
    end = min(end, log.end_offset)
    if end <= log.log_start_offset:
        return
    for segment in log._segments:
        if segment.base_offset < end:
            _check_segment(disk, segment.file.path, end)
    path = log.directory / LEADER_EPOCH_CHECKPOINT
    for content, durable in disk.unsynced_versions(path):
        assert _epochs(durable, end) == _epochs(content, end), f"{path} lacks an epoch on the disk"
    if disk.unsynced_versions(log.directory / PARTITION_METADATA):
        marks = [name for name in disk.list(log.directory) if name.endswith(".younger")]
        is_marked = any(not disk.unsynced_versions(log.directory / name) for name in marks)
        assert is_marked, f"{log.directory} has no topic id on the disk"


def check_indexes(disk: SimFiles, log: Log, end: Offset) -> None:
    """Assert that the index entries which a recovery from `end` would trust are durable."""
    for segment in log._segments:
        is_closed = segment is not log.active_segment and segment.end_offset < end
        trusted_end = segment.end_offset if is_closed else _tail_start(end)
        trusted = trusted_end - segment.base_offset
        for suffix, entry in _INDEX_ENTRIES.items():
            path = segment.file.path.with_suffix(suffix)
            for content, durable in disk.unsynced_versions(path):
                start = _common_bytes(content, durable) // entry.size * entry.size
                if start + entry.size <= len(content):
                    (offset,) = entry.unpack_from(content, start)
                    assert offset >= trusted, f"{path} lacks an entry on the disk"


def check_producers(disk: SimFiles, log: Log, end: Offset) -> None:
    """Assert that a durable snapshot has the producers up to the tail before `end`."""
    needed = max(log.log_start_offset, _tail_start(end))
    path = log.directory / PRODUCERS_SNAPSHOT
    durable = disk.durable_content(path)
    snapshot = decode_json(durable) if durable else {"end_offset": 0}
    assert isinstance(snapshot, dict)
    assert snapshot["end_offset"] >= needed, f"{path} ends before offset {needed} on the disk"


def _check_segment(disk: SimFiles, path: Path, end: Offset) -> None:
    for content, durable in disk.unsynced_versions(path):
        durable_bytes = _common_bytes(content, durable)
        position = 0
        for header, _ in iter_batches(content):
            if header.base_offset >= end:
                break
            position += header.size_bytes
            assert position <= durable_bytes, (
                f"{path} lacks offset {header.base_offset} on the disk"
            )


def _epochs(checkpoint: bytes, end: Offset) -> list[tuple[int, int]]:
    return [start for start in epoch_checkpoint.decode(checkpoint).starts if start[1] < end]


def _tail_start(end: Offset) -> int:
    """Simulated records are small, so their number ends a block before their size does."""
    return end - end % BLOCK_RECORDS


def _common_bytes(content: bytes, durable: bytes) -> int:
    """The length of the beginning that both have in common."""
    if content.startswith(durable):
        return len(durable)
    pairs = enumerate(zip(content, durable, strict=False))
    return next((at for at, (seen, stored) in pairs if seen != stored), len(content))
