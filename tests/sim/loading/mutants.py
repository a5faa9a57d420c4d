"""Planted bugs that the comparison of loaded and live state must find.

A mutant's `profile` names its subject in `search.SUBJECTS`.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from broker.groups import group_partition, group_records
from broker.groups.classic import ClassicGroup
from broker.groups.group import GroupKey
from broker.groups.group_partition import GroupEntry, GroupPartition
from broker.replica.producer_state_manager import ProducerStateManager
from broker.transactions import transaction_records
from broker.transactions.state import Transaction
from broker.transactions.transaction_partition import Change, TransactionPartition
from klamm.common.ids import Offset
from klamm.storage.record_batch import NO_PRODUCER_ID
from tests.sim.planting import Mutant, Patch

_replay_group = GroupPartition._replay_group
_decode_transaction = transaction_records._transaction
_replay_transactions = TransactionPartition.replay
_restore = ProducerStateManager.restore


def _keep_known_members(self: GroupPartition, key: GroupKey, value: Any) -> None:
    entry = self.groups.get(key.group_id)
    is_classic = key.record_type == group_records.CLASSIC_GROUP and value is not None
    if is_classic and entry is not None and isinstance(entry.group, ClassicGroup):
        self._deleted_group_ids.discard(key.group_id)
        entry.group.replay(key, value)
    else:
        _replay_group(self, key, value)


def _only_write_tombstones(self: GroupPartition, entry: GroupEntry) -> None:
    entry.end_offset = self._writer.append([*map(group_records.encode, entry.group.tombstones())])

    def on_committed(_: object) -> None:
        if not entry.group.members and not self.topic_partitions(entry):
            self.groups.pop(entry.group.group_id, None)

    self._writer.on_committed(entry.end_offset, on_committed)


def _without_next_id(value: bytes) -> Transaction | None:
    transaction = _decode_transaction(value)
    return transaction and replace(transaction, next_producer_id=NO_PRODUCER_ID)


def _skip_loaded_tombstones(self: TransactionPartition, changes: Sequence[Change]) -> None:
    _replay_transactions(self, [change for change in changes if self.is_loaded or change[1]])


def _restore_without_aborts(self: ProducerStateManager, *arguments: Any) -> Offset:
    end_offset = _restore(self, *arguments)
    self.forget_aborted(end_offset)
    return end_offset


def _restore_only_last_batches(self: ProducerStateManager, *arguments: Any) -> Offset:
    end_offset = _restore(self, *arguments)
    self.table = self.table.update(
        {id_: replace(known, batches=known.batches[-1:]) for id_, known in self.table.items()}
    )
    return end_offset


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


MUTANTS = (
    Mutant(
        "loaded members are stale",
        "a classic member keeps the protocol and subscription of an earlier generation",
        _patch(GroupPartition, "_replay_group", _keep_known_members),
        "groups",
    ),
    Mutant(
        "deleted groups linger",
        "a group keeps its state until its tombstones are committed",
        _patch(GroupPartition, "_delete_group", _only_write_tombstones),
        "groups",
    ),
    Mutant(
        "loaded offsets stay pending",
        "a load skips the markers that end transactional offset commits",
        _patch(group_partition, "read_marker", lambda *_: None),
        "groups",
    ),
    Mutant(
        "next producer id is not loaded",
        "a transaction that has used up its epochs forgets its new producer id",
        _patch(transaction_records, "_transaction", _without_next_id),
        "transactions",
    ),
    Mutant(
        "expired ids return",
        "a load skips the tombstones of transactional ids",
        _patch(TransactionPartition, "replay", _skip_loaded_tombstones),
        "transactions",
    ),
    Mutant(
        "snapshots lack aborts",
        "aborted records from before a snapshot are delivered after a restart",
        _patch(ProducerStateManager, "restore", _restore_without_aborts),
        "producers",
    ),
    Mutant(
        "snapshots lack earlier batches",
        "after a restart, only a producer's last batch is recognized as a duplicate",
        _patch(ProducerStateManager, "restore", _restore_only_last_batches),
        "producers",
    ),
)
