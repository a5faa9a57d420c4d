"""Knows what is committed for each transactional id, and so whether a fatal error is justified.

Compaction removes earlier states from `__transaction_state`, so this records them as coordinators
write or load them. It only looks: it draws no random number, and reads no file.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple
from unittest import mock

from broker.replica.leader import LeaderState
from broker.replica.partition import Partition
from broker.replica.producer_state import ProducerEpoch
from broker.transactions.state import Transaction, TransactionStatus
from broker.transactions.transaction_partition import Change, TransactionPartition
from klamm.common.errors import KlammError
from klamm.common.ids import Epoch, Offset

COMMITS = TransactionStatus.PREPARE_COMMIT, TransactionStatus.COMPLETE_COMMIT


class _Pending(NamedTuple):
    """Changes that a coordinator has replayed, and the end of its log at that time."""

    leader_epoch: Epoch
    end: Offset
    changes: Sequence[Change]


class TransactionLog:
    def __init__(self) -> None:
        self._pending: dict[Partition, list[_Pending]] = {}
        self._committed: dict[str, list[Transaction | None]] = {}
        """Every committed state of each transactional id. None means that it was deleted."""

    @contextmanager
    def installed(self) -> Iterator[None]:
        replay = TransactionPartition.replay
        advance = Partition._on_high_watermark

        def record_and_replay(coordinator: TransactionPartition, changes: Sequence[Change]) -> None:
            replica = coordinator.partition
            pending = _Pending(coordinator.leader_epoch, replica.log.end_offset, changes)
            self._pending.setdefault(replica, []).append(pending)
            self._commit(replica)
            replay(coordinator, changes)

        def advance_and_record(replica: Partition, state: LeaderState, to: Offset) -> None:
            advance(replica, state, to)
            if replica in self._pending:
                self._commit(replica)

        with (
            mock.patch.object(TransactionPartition, "replay", record_and_replay),
            mock.patch.object(Partition, "_on_high_watermark", advance_and_record),
        ):
            yield

    def _commit(self, replica: Partition) -> None:
        """If changes from an earlier epoch have survived, the next coordinator loads them."""
        current = [
            pending
            for pending in self._pending[replica]
            if pending.leader_epoch == replica.leader_epoch
        ]
        while current and current[0].end <= replica.high_watermark:
            for transactional_id, state in current.pop(0).changes:
                self._committed.setdefault(transactional_id, []).append(state)
        self._pending[replica] = current

    def check_refusal(
        self, name: str, producer: ProducerEpoch, error: KlammError, *, is_aborting: bool
    ) -> None:
        """Check an error that has ended a producer with transaction version 2.

        A committed change must have taken the transactional id away from it: a timeout, an expiry,
        or another InitProducerId, which may be a delayed one of its own.

        Args:
            is_aborting: The producer has asked for an abort, so an abort justifies no error.
        """
        states = self._committed[name]
        assert any(_is_taken_from(producer, state, is_aborting) for state in states), (
            f"nothing committed justifies {error} for {name!r} with {producer}"
        )


def _is_taken_from(producer: ProducerEpoch, state: Transaction | None, is_aborting: bool) -> bool:
    if state is None:
        return True
    if state.previous_producer == producer and state.status is not TransactionStatus.EMPTY:
        return state.status not in COMMITS and not is_aborting
    return state.producer > producer
