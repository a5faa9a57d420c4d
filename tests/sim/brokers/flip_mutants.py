"""Planted bugs in which a broker acts on a value that no checksum confirms. Klamm has had most of
them. `flips` must find each."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from broker.replica import partition_log, retention
from broker.replica.disk import log_directory
from broker.replica.disk.marks import Mark
from broker.replica.partition_log import _whole_batches
from klamm.common.errors import CorruptLogError
from klamm.common.ids import Offset
from klamm.storage import checkpoint, damage
from klamm.storage.epoch_checkpoint import Contents, EpochCheckpoint
from klamm.storage.index import OffsetEntry
from klamm.storage.log import Log
from klamm.storage.record_batch import BatchHeader, iter_batches
from klamm.storage.segment_file import SegmentFile
from klamm.storage.segment_reader import SegmentReader
from tests.sim.planting import Mutant, Patch

_close = log_directory.LogDirectory._close


def _with_any_epochs(records: memoryview, at: Offset) -> Any:
    end = 0
    batches = []
    for _, batch in iter_batches(records):
        batches += _whole_batches(batch, at)[1]
        end = end + len(batch)
        at = batches[-1][0].next_offset
    return end, batches


def _end_of_the_log(self: partition_log.PartitionLog, _fetch_offset: Offset) -> Offset:
    return self.log.end_offset


def _only_certain_losses(log: Log) -> Mark | None:
    return Mark.LOST if log.recovery.lost_something else None


def _with_a_snapshot(
    self: log_directory.LogDirectory, name: Any, stored: log_directory.OpenedPartition
) -> bool:
    log_directory.write_producers(stored.log, stored.producers.snapshot(stored.log.epochs))
    return _close(self, name, stored)


def _as_in_the_headers(reader: SegmentReader, _now_ms: int) -> int:
    return reader.segment.indexes.max_timestamp_ms


def _without_the_checksum(data: bytes) -> bytes:
    return data.partition(b"checksum")[0]


def _wherever_it_points(self: SegmentFile, entry: OffsetEntry) -> BatchHeader | None:
    with suppress(CorruptLogError):
        _, header = next(self.walk(entry.position))
        return header if header.last_offset == entry.last_offset else None
    return None


def _nothing(*_: Any) -> None:
    return None


def _patches(*patches: Patch) -> Callable[[], list[Patch]]:
    return lambda: list(patches)


MUTANTS = (
    Mutant(
        "epochs come from the batches",
        "a follower with a damaged epoch reports that whole leaders have lost records",
        _patches((EpochCheckpoint, "read", lambda _: Contents(is_damaged=True))),
        "killed/follower/last epoch",
    ),
    Mutant(
        "followers copy any epoch",
        "a follower takes the epochs of all batches in a response, of which the leader checks one",
        _patches((partition_log, "_whole_batches", _with_any_epochs)),
        "running/leader/plain epoch",
    ),
    Mutant(
        "responses span epochs",
        "a follower copies a batch whose damaged epoch is that of the batch before it",
        _patches((partition_log.PartitionLog, "end_of_response", _end_of_the_log)),
        "running/leader/last epoch",
    ),
    Mutant(
        "longer batch is a torn write",
        "a last batch whose length is too large is cut off, and the replica counts as complete",
        _patches(
            (damage, "extent_of_last", _nothing),
            (log_directory.LogDirectory, "_mark_truncated", _nothing),
        ),
        "all killed/leader/last length",
    ),
    Mutant(
        "damaged replica is elected",
        "a replica with a damaged abort marker leads, although others are complete",
        _patches((log_directory, "_loss_mark_of", _only_certain_losses)),
        "all killed/leader/middle payload",
    ),
    Mutant(
        "snapshot of a damaged log",
        "the producer state of a damaged log is saved, and used again after the repair",
        _patches((log_directory.LogDirectory, "_close", _with_a_snapshot)),
        "all killed/leader/middle payload",
    ),
    Mutant(
        "topic id without a checksum",
        "a log with a damaged topic id is deleted, as if its topic had been",
        _patches((log_directory, "_intact_copy", _without_the_checksum)),
        "killed/only replica/partition.metadata",
    ),
    Mutant(
        "damaged last batch is cut off",
        "the only replica deletes a damaged last batch, and stays offline",
        _patches((damage, "extent_of_last", _nothing)),
        "killed/only replica/last payload",
    ),
    Mutant(
        "checkpoints without checksums",
        "records are deleted because of a damaged log start offset",
        _patches((checkpoint, "decode_lines", _without_the_checksum)),
        "all killed/leader/log-start-offset-checkpoint",
    ),
    Mutant(
        "damaged timestamps expire",
        "a segment is deleted because its largest timestamp is damaged",
        _patches((retention, "_newest_ms", _as_in_the_headers)),
        "killed/only replica/first max timestamp",
    ),
    Mutant(
        "index entries point into the log",
        "a broker does not start, because an entry of an index points beyond its segment",
        _patches((SegmentFile, "header_of", _wherever_it_points)),
        f"all killed/leader/{4:020d}.index",
    ),
)
