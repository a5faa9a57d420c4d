"""Planted bugs of consumer groups."""

from collections.abc import Callable
from typing import Any

from broker.api import fetch
from broker.coordination.record_writer import WriteCallback
from broker.groups.classic import ClassicGroup
from broker.groups.consumer import ConsumerGroup
from broker.groups.group_partition import GroupPartition
from klamm.common.errors import ErrorCode
from tests.sim.planting import Mutant, Patch

_reconcile = ConsumerGroup.reconcile
_commit = GroupPartition.commit
_on_loaded = GroupPartition.on_loaded


def _free_at_once(self: ConsumerGroup, *more: Any) -> Any:
    owners = self._owners
    self._owners = {}
    try:
        return _reconcile(self, *more)
    finally:
        self._owners = owners


def _before_it_is_committed(
    self: GroupPartition, group_id: str, offsets: Any, outcome: WriteCallback
) -> None:
    self.entry(group_id).offsets.update(offsets)
    outcome(ErrorCode.NONE)
    _commit(self, group_id, offsets, _nothing)


async def _only_offsets(self: GroupPartition) -> int:
    for group_id, entry in self.groups.items():
        entry.group = ClassicGroup(group_id)
    return await _on_loaded(self)


def _nothing(*_: Any, **__: Any) -> None:
    return None


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


GROUPS = "groups"
CROWDS = "crowds"

MUTANTS = (
    Mutant(
        "woken leader resets consumers",
        "a leader sends OFFSET_OUT_OF_RANGE until it suspects that it was replaced",
        _patch(
            fetch._ReadPass,
            "_needs_proof",
            lambda self, partition, entry: partition.may_be_replaced,
        ),
        GROUPS,
    ),
    Mutant(
        "partitions with two owners",
        "a partition is assigned before its owner has given it up (KIP-848)",
        _patch(ConsumerGroup, "reconcile", _free_at_once),
        CROWDS,
    ),
    Mutant(
        "removed members commit",
        "offsets of members that the group has removed are accepted (KIP-848)",
        _patch(ConsumerGroup, "check_commit", _nothing),
        CROWDS,
    ),
    Mutant(
        "offsets are acknowledged early",
        "an offset commit is acknowledged before it is replicated",
        _patch(GroupPartition, "commit", _before_it_is_committed),
        GROUPS,
    ),
    Mutant(
        "new coordinator forgets groups",
        "the next coordinator loads offsets, but no groups",
        _patch(GroupPartition, "on_loaded", _only_offsets),
        GROUPS,
    ),
)
