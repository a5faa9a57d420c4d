"""Planted bugs in how brokers bear slow, hanging and failed disks. Klamm has had most of them."""

from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from broker.replica import loss_verdict, manager
from broker.replica.disk_watch import DiskWatch
from broker.replica.fetch_plan import FetchPlan
from broker.replica.loss_verdict import Evidence, Leadership, LossVerdict, ReplicaStatus
from broker.replica.partition import Partition
from broker.replica.prefetch_pool import Lane, PrefetchPool
from controller.plan import partition_leaders
from klamm.common.ids import Offset
from klamm.storage import page_cache
from klamm.storage.disk_timer import DiskTimer
from klamm.storage.log import Log
from tests.sim.planting import Mutant, Patch

SICK = "sick disks"

_load = PrefetchPool.load
_is_due = loss_verdict._should_report
_change_to = partition_leaders.change_to
_begin_truncation_to = Log.begin_truncation_to


def _patch(owner: object, name: str, value: object) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


async def _in_one_lane(self: PrefetchPool, trial_read: Any, _lane: Lane) -> bool:
    return await _load(self, trial_read, Lane.REPLAYS)


async def _no_error(self: DiskWatch) -> None:
    return None


def _only_of_leaders(verdict: LossVerdict, evidence: Evidence, standing: ReplicaStatus) -> bool:
    if verdict is LossVerdict.UNUSABLE and standing.leader is not Leadership.THIS:
        return False
    return _is_due(verdict, evidence, standing)


def _in_the_same_epoch(partition: Any, update: partition_leaders.Update, *more: Any) -> Any:
    return _change_to(partition, update._replace(bumps_epoch=False), *more)


def _finishing_at_once(self: Log, offset: Offset) -> Offset:
    end_offset = _begin_truncation_to(self, offset)
    self._finish_truncations()
    return end_offset


MUTANTS = (
    Mutant(
        "old records are read on the event loop",
        "no read notices that its data is not in the page cache",
        _patch(page_cache, "is_cached_only", lambda: False),
        SICK,
    ),
    Mutant(
        "writes queue behind replays",
        "appends and in-sync followers share the threads of consumers",
        _patch(PrefetchPool, "load", _in_one_lane),
        SICK,
    ),
    Mutant(
        "loaded records wake nobody",
        "a follower whose records had to be loaded is not told that they are there",
        _patch(Partition, "_on_loaded", lambda self: None),
        "cold records",
    ),
    Mutant(
        "a hanging disk goes unnoticed",
        "a broker whose reads never end keeps its partitions",
        _patch(PrefetchPool, "stalled_ms", 0),
        SICK,
    ),
    Mutant(
        "a busy disk counts as hanging",
        "a broker is fenced whenever loads are under way, although they make progress",
        _patch(
            PrefetchPool, "stalled_ms", property(lambda self: self._running_count * manager.HANG_MS)
        ),
        SICK,
    ),
    Mutant(
        "a failed follower stays in the ISR",
        "only a leader reports that its log has failed",
        _patch(loss_verdict, "_should_report", _only_of_leaders),
        SICK,
    ),
    Mutant(
        "a failed follower rejoins",
        "the leader keeps its epoch, and counts on the last fetch of a failed follower",
        _patch(partition_leaders, "change_to", _in_the_same_epoch),
        SICK,
    ),
    Mutant(
        "a broker outlives its disk",
        "a broker whose whole disk has failed keeps running",
        _patch(DiskWatch, "_probe", _no_error),
        SICK,
    ),
    Mutant(
        "a hanging flush goes unnoticed",
        "a broker whose fsyncs never end keeps its partitions",
        _patch(DiskTimer, "stalled_ms", 0),
        SICK,
    ),
    Mutant(
        "a slow flush counts as hanging",
        "a broker is fenced although each of its fsyncs returns within a second",
        _patch(manager, "HANG_MS", 500),
        SICK,
    ),
    Mutant(
        "a truncation is finished on the event loop",
        "a follower calls fsync for each log that it truncates, and serves nothing meanwhile",
        _patch(Log, "begin_truncation_to", _finishing_at_once),
        "truncation",
    ),
    Mutant(
        "a hanging log stalls the others",
        "a follower fetches nothing from a leader until all its flushes have ended",
        _patch(FetchPlan, "flush_wait_ms", 60_000),
        SICK,
    ),
    Mutant(
        "the event loop waits for a flush",
        "retention and compaction take the lock of a log that a thread may be flushing",
        _patch(Log, "between_flushes", lambda self: nullcontext()),
        "cold records",
    ),
    Mutant(
        "a broker forgets a failed fsync",
        "a start trusts the records that it finds in the page cache to reach the disk",
        _patch(Log, "rewrite_unflushed", lambda self, durable_end: None),
        SICK,
    ),
)
