"""Planted bugs of brokers, which the simulator must find.

This module has those of transactions, and a list of all. Those of groups, share groups,
replication, storage, failover and quotas have modules of their own.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any
from unittest import mock

from broker.api import group_offsets
from broker.coordination.coordinated_partition import CoordinatedPartition
from broker.coordination.led_partitions import LedPartitions
from broker.coordination.record_writer import RecordWriter, WriteCallback
from broker.groups.group_partition import GroupPartition
from broker.replica import producer_state
from broker.replica.aborted_transactions import AbortedTxn
from broker.replica.partition import Partition
from broker.replica.producer_state import Marker, ProducerEpoch
from broker.replica.producer_state_manager import ProducerStateManager
from broker.transactions import state
from broker.transactions.markers import MarkerSender
from broker.transactions.state import Transaction, TransactionStatus
from broker.transactions.transaction_partition import Change, TransactionEntry, TransactionPartition
from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset, TopicPartition
from klamm.storage.cleaner import Cleaner
from klamm.storage.record_batch import BatchHeader
from tests.sim.brokers import (
    failover_mutants,
    flush_mutants,
    group_mutants,
    late_mutants,
    mismatch_mutants,
    power_mutants,
    replication_mutants,
    resignation_mutants,
    share_mutants,
    sick_disk_mutants,
    storage_mutants,
    throttle_mutants,
)
from tests.sim.planting import Mutant, Patch

Send = Callable[..., Any]

_send = MarkerSender.send
_aborted_between = ProducerStateManager.aborted_between
_on_ended = GroupPartition._replay_marker
_commit = GroupPartition.commit_in_transaction
_begun = state.init_producer
_write = TransactionPartition.write
_at = LedPartitions.for_index


def _those_that_begin_there(
    self: ProducerStateManager, start: Offset, end: Offset
) -> list[AbortedTxn]:
    return [
        transaction
        for transaction in _aborted_between(self, start, end)
        if transaction.first_offset >= start
    ]


def _always_commit(self: MarkerSender, marker: Marker, partitions: Iterable[TopicPartition]) -> Any:
    return _send(self, marker._replace(is_commit=True), partitions)


def _all_but_one(self: MarkerSender, marker: Marker, partitions: Iterable[TopicPartition]) -> Any:
    ordered = sorted(partitions, key=str)
    return _send(self, marker, ordered[:-1] if len(ordered) > 1 else ordered)


async def _nobody_is_waited_for(
    self: MarkerSender, marker: Marker, partitions: Iterable[TopicPartition]
) -> None:
    """Sends markers only once."""
    by_leader = self._by_leader(set(partitions))
    await asyncio.gather(
        *(
            self._send_to_leader(marker, *leader_and_partitions)
            for leader_and_partitions in by_leader.items()
            if leader_and_partitions[0] >= 0
        )
    )


def _same_epoch(known: Transaction | None, *more: Any) -> Transaction:
    made = _begun(known, *more)
    return made if known is None else replace(made, epoch=known.epoch)


def _forgotten(known: Transaction, new_id: int, now_ms: int) -> Transaction:
    return replace(
        known,
        status=TransactionStatus.COMPLETE_ABORT,
        epoch=known.epoch + 1,
        partitions=frozenset(),
    )


def _at_once(
    self: GroupPartition,
    group_id: str,
    producer: ProducerEpoch,
    offsets: Any,
    verification_guard: Any,
) -> Any:
    answer = _commit(self, group_id, producer, offsets, verification_guard)
    self.entry(group_id).offsets.update(offsets)
    return answer


def _hold_anyway(self: GroupPartition, marker: Marker) -> None:
    _on_ended(self, marker._replace(is_commit=True))


def _before_it_is_committed(self: RecordWriter, end_offset: Offset, outcome: WriteCallback) -> None:
    self._loop.call_soon(outcome, ErrorCode.NONE)


def _markers_go(self: Cleaner, header: BatchHeader, batch: memoryview) -> bytes:
    return b""


def _without_markers(
    self: ProducerStateManager, header: BatchHeader, batch: bytes | memoryview, now_ms: int
) -> None:
    """Updates the state only with records, and not with markers."""
    if not header.is_control:
        self.on_appended(header, Offset(header.base_offset), now_ms)


def _replayed_late(
    self: TransactionPartition,
    entry: TransactionEntry,
    changes: Sequence[Change],
    spare_bytes: int = 0,
) -> None:
    """Adds partitions only when the record is committed, and lets others decide meanwhile."""
    is_addition = entry.transaction is not None and any(
        to is not None and to.status is TransactionStatus.ONGOING for _, to in changes
    )
    if not is_addition:
        _write(self, entry, changes, spare_bytes)
        return
    end_offset = self._writer.append([self.encode(change) for change in changes])
    self._writer.on_committed(end_offset, lambda code: self.replay(changes))


async def _without_asking(*_: object) -> None:
    """Takes itself for the coordinator."""


def _at_any_time(self: LedPartitions[Any], index: int) -> Any:
    with mock.patch.object(Partition, "may_be_replaced", False):
        return _at(self, index)


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


MUTANTS = (
    *replication_mutants.MUTANTS,
    *storage_mutants.MUTANTS,
    *group_mutants.MUTANTS,
    Mutant(
        "open transactions are read",
        "read_committed consumers read up to the high watermark",
        _patch(Partition, "last_stable_offset", property(lambda self: self.high_watermark)),
    ),
    Mutant(
        "aborted transactions are read",
        "fetch responses do not list aborted transactions",
        _patch(ProducerStateManager, "aborted_between", lambda *_: []),
    ),
    Mutant(
        "earlier aborted transactions are read",
        "aborted transactions that begin before the fetch offset are not listed",
        _patch(ProducerStateManager, "aborted_between", _those_that_begin_there),
    ),
    Mutant(
        "aborts write commit markers",
        "the markers of aborted transactions say that they are committed",
        _patch(MarkerSender, "send", _always_commit),
    ),
    Mutant(
        "partition without a marker",
        "one partition of a transaction gets no marker",
        _patch(MarkerSender, "send", _all_but_one),
    ),
    Mutant(
        "markers are sent once",
        "markers are not sent again after a failure",
        _patch(MarkerSender, "send", _nobody_is_waited_for),
    ),
    Mutant(
        "producers are not fenced",
        "InitProducerId does not raise the producer epoch",
        _patch(state, "init_producer", _same_epoch),
        "rivals",
    ),
    Mutant(
        "open transaction is not aborted",
        "a new producer's transactional id loses the open transaction of the last one",
        _patch(state, "fence_producer", _forgotten),
    ),
    Mutant(
        "transactions are not verified",
        "a late batch begins a transaction that nobody ends",
        _patch(producer_state, "check_transaction", lambda *_: ErrorCode.NONE),
        "early aborts",
    ),
    Mutant(
        "pending offsets are valid at once",
        "offsets take effect before their transaction is committed",
        _patch(GroupPartition, "commit_in_transaction", _at_once),
    ),
    Mutant(
        "aborted offsets are valid",
        "offsets take effect even if their transaction is aborted",
        _patch(GroupPartition, "_replay_marker", _hold_anyway),
    ),
    Mutant(
        "unstable offsets are returned",
        "requests for stable offsets ignore open transactions (KIP-447)",
        _patch(GroupPartition, "unstable_partitions", lambda *_: set()),
        "heirs",
    ),
    Mutant(
        "unfinished transactions are left",
        "the next coordinator does not complete transactions whose end was decided",
        _patch(TransactionPartition, "on_loaded", lambda self: 0),
    ),
    Mutant(
        "timed-out transactions stay open",
        "the coordinator aborts no transaction because of its timeout",
        _patch(state, "is_timed_out", lambda *_: False),
    ),
    Mutant(
        "coordinators answer too early",
        "coordinators respond before their records are replicated",
        _patch(RecordWriter, "on_committed", _before_it_is_committed),
        "lost coordinator",
    ),
    Mutant(
        "replaced coordinators refuse",
        "a coordinator sends fatal errors for as long as its metadata says that it leads",
        lambda: [
            (CoordinatedPartition, "confirm", _without_asking),
            (LedPartitions, "for_index", _at_any_time),
        ],
    ),
    Mutant(
        "refusals are not confirmed",
        "a coordinator sends fatal errors until it suspects that it was replaced",
        _patch(CoordinatedPartition, "confirm", _without_asking),
        "old coordinators",
    ),
    Mutant(
        "woken coordinator rewinds offsets",
        "a coordinator returns offsets until it suspects that it was replaced",
        _patch(group_offsets, "confirm_read", _without_asking),
    ),
    Mutant(
        "markers are compacted away",
        "compaction deletes a marker while records of its transaction remain",
        _patch(Cleaner, "_clean_marker", _markers_go),
        "compacted transaction",
    ),
    Mutant(
        "aborted records hide others",
        "compaction keeps the last record of a key although it was aborted",
        _patch(ProducerStateManager, "aborted_predicate", lambda self: lambda header: False),
    ),
    Mutant(
        "concurrent changes of a transaction",
        "partitions that are added at the same time do not know of each other, and one is lost",
        _patch(TransactionPartition, "write", _replayed_late),
        "hurry",
    ),
    Mutant(
        "followers ignore markers",
        "followers do not know how transactions have ended",
        _patch(ProducerStateManager, "apply_batch", _without_markers),
    ),
    *share_mutants.MUTANTS,
    *failover_mutants.MUTANTS,
    *resignation_mutants.MUTANTS,
    *sick_disk_mutants.MUTANTS,
    *mismatch_mutants.MUTANTS,
    *throttle_mutants.MUTANTS,
    *power_mutants.MUTANTS,
    *flush_mutants.MUTANTS,
    *late_mutants.MUTANTS,
)
