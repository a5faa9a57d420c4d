"""Planted bugs of share groups."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from typing import Any

from broker.coordination.decision import Decision
from broker.groups.assignors import Partition
from broker.groups.share import ShareGroup
from broker.groups.share_records import DELIVERIES, DeliveriesValue, key_of
from broker.shares.deliveries import Deliveries, Run, State
from broker.shares.share_partition import SharePartition, Stored
from broker.shares.stored_state import StoredState
from tests.sim.planting import Mutant, Patch

_acknowledge = SharePartition.acknowledge
_read = StoredState.read
_readable = Deliveries._readable


def _before_it_is_stored(self: SharePartition, *given: Any) -> Coroutine[object, object, None]:
    _acknowledge(self, *given).close()
    return asyncio.sleep(0)


async def _only_the_start(self: StoredState, *partition: Any) -> Stored:
    return replace(await _read(self, *partition), runs=[])


def _of_any_leader(
    self: ShareGroup, partition: Partition, value: DeliveriesValue
) -> Decision[bool]:
    return Decision([self._record(DELIVERIES, key_of(partition), value)], response=True)


def _without_locks(self: Deliveries, *read: Any) -> Iterator[Run]:
    for run in _readable(self, *read):
        yield run._replace(state=State.AVAILABLE) if run.state is State.ACQUIRED else run


def _only_new_ones(self: Deliveries, locks_max: int) -> Iterator[tuple[int, int]]:
    yield self.runs[-1].last + 1 if self.runs else self.start, self.start + locks_max


def _all_unfinished(self: Deliveries, locks_max: int) -> Iterator[tuple[int, int]]:
    yield self.start, self.start + locks_max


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
        _patch(StoredState, "read", _only_the_start),
        LEADERS,
    ),
    Mutant(
        "old leader stores deliveries",
        "a leader that was replaced goes on, and the coordinator stores its deliveries",
        lambda: [
            (SharePartition, "check_leader", lambda self: None),
            (ShareGroup, "write_deliveries", _of_any_leader),
        ],
        LEADERS,
    ),
    Mutant(
        "locked records are delivered",
        "members get records that are with other members",
        lambda: [
            (Deliveries, "_readable", _without_locks),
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
)
