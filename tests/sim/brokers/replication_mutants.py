"""Planted bugs of replication: ISRs, elections, high watermarks and truncations."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from broker.api import list_offsets, produce, stale_leader
from broker.replica import follower, leader, producer_state
from broker.replica.context import AppendInfo, PartitionFetchParams, PartitionFetchResult
from broker.replica.follower import FollowerState
from broker.replica.leader import AdvanceHighWatermark, LeaderState, Step
from broker.replica.partition import Partition
from broker.replica.partition_log import PartitionLog
from controller.plan import election, losses, partition_leaders
from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.metadata.image import PartitionImage
from klamm.metadata.records import PartitionChange
from klamm.storage.log import LogBusyError
from tests.sim.planting import Mutant, Patch

_advanced = leader._maybe_advance_high_watermark
_propose = leader._propose_isr
_rules_of = partition_leaders.rules_of
_change_to = partition_leaders.change_to
_report = losses.report
_become_follower = Partition.become_follower
_read = Partition.read
_end_of_epoch = Partition.end_of_epoch
_acknowledge_again = Partition._acknowledge_duplicate


def _all_but_the_slowest(state: LeaderState, now_ms: int, active: leader.ActiveBrokers) -> Step:
    epoch_state = state.epoch_state
    if len(epoch_state.isr) < epoch_state.min_insync:
        return state, ()
    ends = [
        one_follower.end_offset
        for one_follower in state.followers
        if one_follower.broker_id in epoch_state.maximal_isr
    ]
    least = sorted([*ends, state.end_offset])[1 if ends else 0]
    if least <= state.high_watermark:
        return state, ()
    return replace(state, high_watermark=least), (AdvanceHighWatermark(least),)


def _shrunk_at_once(
    state: LeaderState, isr_: tuple[NodeId, ...], active: leader.ActiveBrokers
) -> Step:
    state, effects = _propose(state, isr_, active)
    state = replace(state, epoch_state=replace(state.epoch_state, maximal_isr=frozenset(isr_)))
    state, advanced = leader._maybe_advance_high_watermark(state, 0, active)
    return state, effects + advanced


def _alone(state: LeaderState, now_ms: int, active: leader.ActiveBrokers) -> Step:
    whole = replace(state, epoch_state=replace(state.epoch_state, min_insync=1))
    after, effects = _advanced(whole, now_ms, active)
    return replace(after, epoch_state=state.epoch_state), effects


def _cut_to_high_watermark(self: Partition, image: PartitionImage) -> bool:
    new = _become_follower(self, image)
    if new:
        with suppress(LogBusyError):
            self.storage.begin_truncation_to(self.high_watermark)
    return new


def _drop_in_any_epoch(self: Partition, image: PartitionImage) -> bool:
    if self.log.damaged_from is not None:
        self.follower = None
    return _become_follower(self, image)


def _in_the_same_epoch(
    partition: PartitionImage, update: partition_leaders.Update, *rest: Any
) -> PartitionChange | None:
    return _change_to(partition, update._replace(lost=(), bumps_epoch=False), *rest)


def _without_producers(self: Partition, image: PartitionImage) -> bool:
    self.producers.table = producer_state.NO_PRODUCERS
    return _become_follower(self, image)


def _at_its_start(self: Partition, epoch: Epoch) -> OffsetAndEpoch | None:
    found = _end_of_epoch(self, epoch)
    chain = self.log.epochs
    if found is None or found.epoch not in chain.epochs:
        return found
    return replace(found, offset=chain.starts[chain.epochs.index(found.epoch)])


def _up_to_the_end(
    self: Partition, row: PartitionFetchParams, at_least_one_batch: bool
) -> PartitionFetchResult:
    state = self.leader
    high_watermark = self.high_watermark
    if state is None or row.replica_id >= 0:
        return _read(self, row, at_least_one_batch)
    self.leader = replace(state, high_watermark=state.end_offset)
    self.high_watermark = state.end_offset
    try:
        return _read(self, row, at_least_one_batch)
    finally:
        self.leader = state
        self.high_watermark = high_watermark


def _followers_up_to_the_end(
    self: Partition, row: PartitionFetchParams, at_least_one_batch: bool
) -> PartitionFetchResult:
    high_watermark = self.high_watermark
    if self.follower is not None:
        self.high_watermark = self.log.end_offset
    try:
        return _read(self, row, at_least_one_batch)
    finally:
        self.high_watermark = high_watermark


def _as_the_leader_says(
    state: FollowerState, end_offset: Offset, leader_high_watermark: Offset
) -> FollowerState:
    return follower.with_high_watermark(state, min(leader_high_watermark, end_offset))


def _only_what_is_sure(
    view: View, broker: NodeId, epoch: Offset, rows: Any, ends: Any = ()
) -> Decision[None]:
    return _report(view, broker, epoch, tuple(row for row in rows if not row.perhaps), ends)


def _eligible_for_ever(*of: Any) -> partition_leaders.ElectionRules:
    return _rules_of(*of)._replace(min_insync=4)


def _anybody(partition: PartitionImage, may_lead: election.MayLead) -> NodeId:
    return next((replica for replica in partition.replicas if may_lead(replica)), NO_NODE)


def _one_offset_too_few(self: Partition, duplicate: producer_state.Duplicate) -> AppendInfo:
    last_offset = Offset(duplicate.last_offset - 1)
    return _acknowledge_again(self, replace(duplicate, last_offset=last_offset))


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


RECORDS = "records"
DISKS = "disks"
RELEASED = "released version"
LEADERS = "leaders"
DECAY = "decay"

MUTANTS = (
    Mutant(
        "replaced disks are not reported",
        "the controllers do not learn that a disk was replaced",
        _patch(losses, "report", lambda view, *_: Decision((), None)),
        DISKS,
    ),
    Mutant(
        "possible losses are ignored",
        "replicas that may have lost unsynced records stay eligible",
        _patch(losses, "report", _only_what_is_sure),
        RELEASED,
    ),
    Mutant(
        "dropped records count as fetched",
        "a damaged follower drops records in a leader epoch in which it has acknowledged them",
        lambda: [
            (Partition, "become_follower", _drop_in_any_epoch),
            (partition_leaders, "change_to", _in_the_same_epoch),
        ],
        DECAY,
    ),
    Mutant(
        "no new epoch after a loss",
        "the leader adds a damaged follower to the ISR again, which never drops its records",
        _patch(partition_leaders, "change_to", _in_the_same_epoch),
        DECAY,
    ),
    Mutant(
        "replicas stay eligible",
        "replicas stay eligible when the ISR is large enough to commit without them",
        _patch(partition_leaders, "rules_of", _eligible_for_ever),
        DISKS,
    ),
    Mutant(
        "replicas out of sync are elected",
        "the first active replica is elected, in sync or not",
        _patch(election, "_complete_leader", _anybody),
        RECORDS,
    ),
    Mutant(
        "slowest replica is ignored",
        "the high watermark does not wait for the slowest replica in the ISR",
        _patch(leader, "_maybe_advance_high_watermark", _all_but_the_slowest),
        RECORDS,
    ),
    Mutant(
        "smaller ISR before the decision",
        "a smaller ISR counts before the controllers have accepted it",
        _patch(leader, "_propose_isr", _shrunk_at_once),
        RECORDS,
    ),
    Mutant(
        "commits below min.insync.replicas",
        "the high watermark advances although too few replicas are in sync",
        _patch(leader, "_maybe_advance_high_watermark", _alone),
        RECORDS,
    ),
    Mutant(
        "truncation to the high watermark",
        "a new follower truncates its log to its own high watermark (KIP-101)",
        _patch(Partition, "become_follower", _cut_to_high_watermark),
        RECORDS,
    ),
    Mutant(
        "diverging logs are not truncated",
        "the leader does not compare its epochs with those of followers",
        _patch(PartitionLog, "divergence", lambda self, row: None),
        RECORDS,
    ),
    Mutant(
        "high watermark goes down",
        "a follower takes over the lower high watermark of a new leader",
        _patch(follower, "on_caught_up_to", _as_the_leader_says),
        LEADERS,
    ),
    Mutant(
        "end offset before the first commit",
        "a new leader returns a high watermark that may be too low (KIP-207)",
        _patch(list_offsets, "knows_high_watermark", lambda state: True),
        RECORDS,
    ),
    Mutant(
        "wrong end offsets of epochs",
        "the leader returns the start offset of an epoch as its end (KIP-320)",
        _patch(Partition, "end_of_epoch", _at_its_start),
        RECORDS,
    ),
    Mutant(
        "uncommitted records are returned",
        "consumers get records above the high watermark",
        _patch(Partition, "read", _up_to_the_end),
        RECORDS,
    ),
    Mutant(
        "followers return uncommitted records",
        "consumers get records above the high watermark from followers (KIP-392)",
        _patch(Partition, "read", _followers_up_to_the_end),
        "near",
    ),
    Mutant(
        "acks=all as acks=1",
        "produce requests with acks=all do not wait for followers",
        _patch(produce, "_park", lambda replicas, timeout_ms, response, waits: response),
        RECORDS,
    ),
    Mutant(
        "retries are appended",
        "batches that an idempotent producer repeats are appended again",
        _patch(producer_state, "check", lambda producers, batch, **__: ErrorCode.NONE),
        RECORDS,
    ),
    Mutant(
        "retries are acknowledged early",
        "a repeated batch does not wait until the last record of its first copy is replicated",
        _patch(Partition, "_acknowledge_duplicate", _one_offset_too_few),
        LEADERS,
    ),
    Mutant(
        "first batch is overtaken",
        "a partition accepts any sequence number from a producer that it does not know",
        _patch(producer_state, "skips_sequences", lambda producers, batch: False),
        "overtaken batch",
    ),
    Mutant(
        "followers forget producers",
        "a new leader does not know the state of idempotent producers",
        _patch(Partition, "become_follower", _without_producers),
        RECORDS,
    ),
    Mutant(
        "deserted leader serves",
        "a leader without a session and followers serves clients",
        lambda: [
            (Partition, "_may_be_replaced", lambda self, state: False),
            (stale_leader, "may_have_lost_leadership", lambda replicas, partitions: False),
        ],
        "leases",
    ),
)
