"""Planted bugs of share groups."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from typing import Any

from broker.coordination.result import CoordinatorResult
from broker.groups.share import ShareGroup
from broker.groups.share_records import SHARE_PARTITION_STATE, SharePartitionStateValue, key_of
from broker.replica.partition import Partition as Replica
from broker.shares import reading, share_partition
from broker.shares.deliveries import Deliveries, OffsetRun, RecordState
from broker.shares.partition_manager import SharePartitions
from broker.shares.selection import Selection
from broker.shares.share_partition import SharePartition, StoredDeliveries
from broker.shares.stored_state import ShareStateClient
from klamm.common.ids import TopicIdPartition
from klamm.storage.record_batch import BatchHeader, peek_header
from tests.sim.planting import Mutant, Patch

_acknowledge = SharePartition.acknowledge
_read = ShareStateClient.read
_readable = Deliveries._runs_in_read_range
_examine = Selection._examine
_acquire = SharePartition.acquire
_begin_session = SharePartitions.begin_session
_fill = reading.fill_selection


def _before_it_is_stored(self: SharePartition, *given: Any) -> Coroutine[object, object, None]:
    _acknowledge(self, *given).close()
    return asyncio.sleep(0)


async def _only_the_start(self: ShareStateClient, *partition: Any) -> StoredDeliveries:
    return replace(await _read(self, *partition), runs=[])


def _of_any_leader(
    self: ShareGroup, partition: TopicIdPartition, value: SharePartitionStateValue
) -> CoordinatorResult[bool]:
    return CoordinatorResult(
        [self._record(SHARE_PARTITION_STATE, key_of(partition), value)], response=True
    )


def _without_locks(self: Deliveries, *read: Any) -> Iterator[OffsetRun]:
    for run in _readable(self, *read):
        yield (
            run._replace(state=RecordState.AVAILABLE) if run.state is RecordState.ACQUIRED else run
        )


def _only_new_ones(self: Deliveries, locks_max: int) -> Iterator[tuple[int, int]]:
    yield self.runs[-1].last + 1 if self.runs else self.start, self.start + locks_max


def _all_unfinished(self: Deliveries, locks_max: int) -> Iterator[tuple[int, int]]:
    yield self.start, self.start + locks_max


def _also_selecting(is_selected: Callable[[BatchHeader], bool]) -> Callable[[], list[Patch]]:
    def examine(self: Selection, first: int, last: int, batch: Any, *, has_records: bool) -> None:
        has_records |= is_selected(peek_header(batch))
        _examine(self, first, last, batch, has_records=has_records)

    return _patch(Selection, "_examine", examine)


def _only_with_records(self: SharePartition, member: str, selection: Selection, wanted: Any) -> Any:
    return _acquire(self, member, selection, wanted) if selection.batches else []


def _nothing_is_a_gap(partition: Replica, selection: Selection, **isolation: bool) -> None:
    _fill(partition, selection, **isolation)
    if selection.is_loading:
        selection.last = selection.next_offset
        selection.examined_batches += 1


def _after_releasing(self: SharePartitions, member: Any, *session: Any) -> Any:
    self.end_session(member)
    return _begin_session(self, member, *session)


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


SHARES = "shares"
LEADERS = "share leaders"

MUTANTS = (
    Mutant(
        "records are accepted early",
        "an acknowledgement is confirmed before the group's coordinator has stored it",
        _patch(SharePartition, "acknowledge", _before_it_is_stored),
        LEADERS,
    ),
    Mutant(
        "new leader forgets accepted records",
        "the next leader knows only where the group continues, not what is finished after that",
        _patch(ShareStateClient, "read", _only_the_start),
        LEADERS,
    ),
    Mutant(
        "old leader stores deliveries",
        "a leader that was replaced goes on, and the coordinator stores its deliveries",
        lambda: [
            (SharePartition, "check_leader", lambda self: None),
            (ShareGroup, "write_deliveries", _of_any_leader),
        ],
        "unaware leaders",
    ),
    Mutant(
        "locked records are delivered",
        "members get records that are with other members",
        lambda: [
            (Deliveries, "_runs_in_read_range", _without_locks),
            (Deliveries, "available", _all_unfinished),
        ],
        SHARES,
    ),
    Mutant(
        "released records are skipped",
        "members get no records that others have released",
        _patch(Deliveries, "available", _only_new_ones),
        SHARES,
    ),
    Mutant(
        "locks never expire",
        "records of members that were killed are locked for ever",
        _patch(SharePartition, "expire", lambda self: None),
        SHARES,
    ),
    Mutant(
        "markers are acquired",
        "members get the offsets of transaction markers",
        _also_selecting(lambda header: header.is_control),
        SHARES,
    ),
    Mutant(
        "empty batches are acquired",
        "members get the offsets of batches that compaction has emptied",
        _also_selecting(lambda header: not header.records_count),
        SHARES,
    ),
    Mutant(
        "aborted records are acquired",
        "a group with read_committed gets the records of aborted transactions",
        _patch(reading, "aborted_batch_filter", lambda _: lambda header: False),
        SHARES,
    ),
    Mutant(
        "share group stalls at a gap",
        "offsets without records are only archived together with a record",
        _patch(SharePartition, "acquire", _only_with_records),
        SHARES,
    ),
    Mutant(
        "cold records are archived",
        "a read that returns nothing, because it needs the disk, is taken for a gap",
        _patch(share_partition, "fill_selection", _nothing_is_a_gap),
        "cold shares",
    ),
    Mutant(
        "new session loses locks",
        "a member that begins a new share session loses what it has acquired",
        _patch(SharePartitions, "begin_session", _after_releasing),
        SHARES,
    ),
)
