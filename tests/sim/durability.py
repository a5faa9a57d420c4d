"""Says which part of a partition's log a power cut could take, without cutting the power.

It compares what a process sees of each file with what the simulated disk has for certain, and reads
none of the log's own flags. Each function asserts one thing that decision 57 promises.
"""

import struct
from collections.abc import Container
from pathlib import Path
from typing import Any

from broker.replica.disk.log_directory import PARTITION_METADATA, PRODUCERS_SNAPSHOT
from klamm.common.ids import Offset
from klamm.storage import epoch_checkpoint
from klamm.storage.checksummed_text import decode_json
from klamm.storage.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT
from klamm.storage.epochs import EpochChain
from klamm.storage.log import Log
from klamm.storage.record_batch import iter_batches
from klamm.storage.segment_indexes import SAVE_INTERVAL_RECORDS
from tests.sim.disk import Inode, SimFiles

_INDEX_ENTRIES = {".index": struct.Struct(">i4x"), ".timeindex": struct.Struct(">8xi")}
"""Each format reads only the relative offset of an entry."""


def check_records(disk: SimFiles, log: Log, end: Offset) -> None:
    """Assert that the records below `end` are durable, with their topic id."""
    end = min(end, log.end_offset)
    if end <= log.log_start_offset:
        return
    # Recovery would also cut the log at the end of an expired segment that is incomplete.
    expired = [segment for segment in log._segments._detached if disk.exists(segment.path)]
    for segment in (*expired, *log._segments):
        if segment.base_offset < end:
            _check_segment(disk, segment.path, end)
    if b"topic_id" not in _durable_content(disk, log.directory / PARTITION_METADATA):
        marks = [name for name in disk.list(log.directory) if name.endswith(".younger")]
        is_marked = any(disk.durable_inode(log.directory / name) for name in marks)
        assert is_marked, f"{log.directory} has no topic id on the disk"


def check_epochs(disk: SimFiles, log: Log, end: Offset, *, is_unrepaired: bool) -> None:
    """Assert that the leader epochs of the records below `end` are durable.

    Args:
        is_unrepaired: Whether the disk was too full for recovery to rewrite the checkpoint. It may
            then be unusable, as long as the next recovery notices that and rebuilds it.
    """
    end = min(end, log.end_offset)
    if end <= log.log_start_offset:
        return
    path = log.directory / LEADER_EPOCH_CHECKPOINT
    contents = epoch_checkpoint.decode(_durable_content(disk, path))
    has_start = any(offset <= log.log_start_offset for _, offset in contents.starts)
    if is_unrepaired and (contents.is_damaged or not has_start):
        return
    stored = EpochChain.from_entries(log.epochs.start, contents.starts, end)
    assert stored.entries == log.epochs.truncate(end).entries, f"{path} lacks an epoch on the disk"


def check_indexes(disk: SimFiles, log: Log, end: Offset, rebuilt: Container[Path]) -> None:
    """Assert that the written index entries are durable which a recovery from `end` would trust.

    Files that are missing as a whole do no harm. Decision 57 promises nothing for the indexes of
    the segments in `rebuilt`, nor for those whose fsync has failed.
    """
    for segment in log._segments:
        is_closed = segment is not log.active_segment and segment.end_offset < end
        trusted_end = segment.end_offset if is_closed else _tail_start(end)
        for suffix, entry in _INDEX_ENTRIES.items():
            path = segment.path.with_suffix(suffix)
            file = disk.inode(path)
            if file is None or file.dropped or segment.path in rebuilt:
                continue
            start = _durable_bytes(file) // entry.size * entry.size
            if start + entry.size <= len(file.content):
                offset = segment.base_offset + entry.unpack_from(file.content, start)[0]
                assert offset >= trusted_end, f"{path} lacks an entry on the disk"


def check_producers(disk: SimFiles, log: Log, end: Offset, start_when_opened: Offset) -> None:
    """Assert that a durable snapshot has the producers up to the tail before `end`.

    Args:
        start_when_opened: The log start offset when this process opened the log. A log without a
            snapshot needs none while it still starts there and is no more than a tail, because the
            next process can rebuild the producers just as this one did.
    """
    needed = max(log.log_start_offset, _tail_start(end))
    path = log.directory / PRODUCERS_SNAPSHOT
    if needed == start_when_opened and not disk.exists(path):
        return
    durable = _durable_content(disk, path)
    snapshot: Any = decode_json(durable) if durable else {"end_offset": 0}
    assert snapshot["end_offset"] >= needed, f"{path} ends before offset {needed} on the disk"


def _check_segment(disk: SimFiles, path: Path, end: Offset) -> None:
    """After a compaction, a power cut may leave the new file or the former one."""
    for file in (disk.inode(path), disk.durable_inode(path)):
        assert file is not None, f"the name of {path} is not on the disk"
        durable_bytes = _durable_bytes(file)
        if durable_bytes == len(file.content):
            continue
        position = 0
        for header, _ in iter_batches(bytes(file.content)):
            position += header.size_bytes
            if position > durable_bytes:
                offset = header.base_offset
                assert offset >= end, f"{path} lacks offset {offset} on the disk"
                break


def _tail_start(end: Offset) -> int:
    """Simulated records are small, so their number ends a block before their size does."""
    return end - end % SAVE_INTERVAL_RECORDS


def _durable_content(disk: SimFiles, path: Path) -> bytes:
    file = disk.durable_inode(path)
    return b"" if file is None else file.durable


def _durable_bytes(file: Inode) -> int:
    """How many of the first bytes of a file are on the disk."""
    if file.content.startswith(file.durable):
        return len(file.durable)
    pairs = enumerate(zip(file.content, file.durable, strict=False))
    return next((at for at, (seen, stored) in pairs if seen != stored), len(file.content))
