"""Planted bugs that call something flushed which is not. `claims` finds them with no power cut."""

from dataclasses import replace
from typing import Any

from broker.replica import leader, recovery_points
from broker.replica.disk.log_directory import LogDirectory, OpenedPartition
from broker.replica.partition import Partition
from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset
from klamm.storage.epoch_checkpoint import EpochCheckpoint
from klamm.storage.log import Log
from klamm.storage.segments import Segments
from tests.sim.planting import Mutant

_checkpoint = recovery_points._checkpoint
_on_appended = leader.on_appended
_on_flushed = leader.on_flushed
_on_lease = Partition.on_lease


async def _despite_appends(partition: Partition, log_directory: LogDirectory) -> Offset:
    log = partition.log
    changes, _ = log.version
    durable = await _checkpoint(partition, log_directory)
    if partition.is_usable and log.version[0] == changes:
        stored = OpenedPartition(partition.topic_id, log, partition.producers)
        log_directory.record_flushed(partition.name, stored)
    return durable


def _all_counts_as_flushed(
    state: leader.LeaderState, end_offset: Offset, *more: Any
) -> leader.Step:
    return _on_appended(replace(state, flushed_offset=end_offset), end_offset, *more)


def _whatever_has_arrived(state: leader.LeaderState, _offset: Offset, *more: Any) -> leader.Step:
    return _on_flushed(state, state.end_offset, *more)


def _only_as_leader(self: Partition) -> bool:
    return self.leader is not None and self.is_usable and not self.log.is_flushed


def _acknowledging_all(self: Partition) -> None:
    if not self.is_resigning:
        self.copy_waits.complete_all(ErrorCode.NONE)
    _on_lease(self)


def _without_snapshot(log: Log, _: object) -> object:
    return log.checkpoint


MUTANTS = (
    Mutant(
        "an append during a flush counts as flushed",
        "a log that then goes idle is never flushed, although its recovery point is its end",
        lambda: [(recovery_points, "_checkpoint", _despite_appends)],
        "records",
    ),
    Mutant(
        "a leader skips its flush",
        "records are committed once the followers have them, although the leader's are in memory",
        lambda: [(leader, "on_appended", _all_counts_as_flushed)],
        "records",
    ),
    Mutant(
        "a follower skips its flush",
        "a follower fetches again while the last records are only in memory",
        lambda: [(Partition, "needs_flush", property(_only_as_leader))],
        "records",
    ),
    Mutant(
        "a flush covers later records",
        "a leader commits the records that it has appended during its flush",
        lambda: [(leader, "on_flushed", _whatever_has_arrived)],
        "records",
    ),
    Mutant(
        "acks=1 does not wait for its flush",
        "a lease acknowledges all waiting writes, even those that are only in memory",
        lambda: [(Partition, "on_lease", _acknowledging_all)],
        "records",
    ),
    Mutant(
        "a flush leaves out the leader epochs",
        "after a power failure, flushed records are cut because their epoch is unknown",
        lambda: [(EpochCheckpoint, "sync", lambda _: None)],
        "leaders",
    ),
    Mutant(
        "a checkpoint leaves out the indexes",
        "recovery trusts index entries that a power failure may have taken",
        lambda: [(Segments, "sync_indexes", lambda _: None)],
        "leaders",
    ),
    Mutant(
        "a checkpoint leaves out the producers",
        "a start has to read the whole of a log that is noted as flushed",
        lambda: [(recovery_points, "producers_saver", _without_snapshot)],
        "leaders",
    ),
)
