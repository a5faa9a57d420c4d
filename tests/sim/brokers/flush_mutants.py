"""Planted bugs that call something flushed which is not. `claims` finds them with no power cut."""

from broker.replica import recovery_points
from broker.replica.disk.log_directory import LogDirectory, OpenedPartition
from broker.replica.partition import Partition
from klamm.common.ids import Offset
from klamm.storage.epoch_checkpoint import EpochCheckpoint
from klamm.storage.log import Log
from klamm.storage.segments import Segments
from tests.sim.planting import Mutant

_checkpoint = recovery_points._checkpoint


async def _despite_appends(partition: Partition, log_directory: LogDirectory) -> Offset:
    log = partition.log
    changes, _ = log.version
    durable = await _checkpoint(partition, log_directory)
    if partition.is_usable and log.version[0] == changes:
        stored = OpenedPartition(partition.topic_id, log, partition.producers)
        log_directory.record_flushed(partition.name, stored)
    return durable


def _all_of_a_member(self: Partition) -> Offset:
    return self.log.end_offset if self.is_in_isr else self.log.flushed_offset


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
        "a follower trusts its own metadata",
        "after a pause it takes itself for in sync, and joins with its backlog in memory",
        lambda: [(Partition, "flushed_offset", property(_all_of_a_member))],
        "unaware follower",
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
