"""Planted bugs that let a late request take effect, or a replaced broker report an old offset."""

from collections.abc import Callable
from typing import Any

from broker.api import list_offsets
from broker.coordination import coordinated_partition, late_requests
from broker.coordination.late_requests import Committers
from broker.moments import LONG_AGO, next_moment
from broker.replica import producer_state
from broker.replica.leader_proofs import LeaderProofs
from broker.transactions import verification
from broker.transactions.marker_log import MarkerAppender
from klamm.protocol.messages.add_partitions_to_txn import AddPartitionsToTxnTopic
from tests.sim.planting import Mutant, Patch

_skips_sequences = producer_state.skips_sequences
_on_follower_fetch = LeaderProofs.on_follower_fetch


def _patch(owner: object, name: str, value: object) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


def _only_if_unknown(producers: producer_state.Producers, batch: Any) -> bool:
    return batch.producer_id not in producers and _skips_sequences(producers, batch)


def _by_name(*, name: str, partitions: list[int], topic_id: object) -> AddPartitionsToTxnTopic:
    return AddPartitionsToTxnTopic(name=name, partitions=partitions)


def _whenever_sent(self: LeaderProofs, session: Any, _sent_after: object) -> None:
    _on_follower_fetch(self, session, next_moment())


MUTANTS = (
    Mutant(
        "late EndTxn tears a transaction",
        "before transaction version 2, an EndTxn ends whichever transaction is open",
        _patch(late_requests, "check_end", lambda start, connection: None),
        "late EndTxn",
    ),
    Mutant(
        "late commit sets an offset back",
        "an OffsetCommit is accepted after its sender has moved on to another connection",
        _patch(Committers, "check_and_note", lambda self, senders, connection: None),
        "late offset commit",
    ),
    Mutant(
        "late commit outlives a failover",
        "an OffsetCommit undoes one that another coordinator has accepted meanwhile",
        _patch(coordinated_partition, "next_moment", lambda: LONG_AGO),
        "late offset commit",
    ),
    Mutant(
        "marker for the former topic",
        "a coordinator accepts a write to a topic that it does not know, and sends it no marker",
        lambda: [
            (verification, "AddPartitionsToTxnTopic", _by_name),
            (MarkerAppender, "_is_target", lambda self, name, target: True),
        ],
        "unaware coordinator",
    ),
    Mutant(
        "a gap is out of order at once",
        "librdkafka renumbers its batches, and stores one twice",
        _patch(producer_state, "skips_sequences", _only_if_unknown),
        "records",
    ),
    Mutant(
        "woken leader reports an old end",
        "ListOffsets is answered until the leader suspects that it was replaced",
        _patch(list_offsets, "_needs_proof", lambda replica_id, requested: False),
        "woken broker",
    ),
    Mutant(
        "an old fetch proves a leader",
        "a fetch that has waited in a socket counts as sent after the request",
        _patch(LeaderProofs, "on_follower_fetch", _whenever_sent),
        "woken broker",
    ),
)
