"""Planted bugs that show only if one message between brokers is late. Most were real ones. The
profile of each is its story."""

from collections.abc import Callable
from typing import Any

from broker.api import produce, transactions
from broker.api.context import BrokerServices
from broker.api.group_offsets import check_commit
from broker.groups.pending_offsets import PendingOffsets
from broker.replica import producer_state
from broker.transactions import markers
from broker.transactions.marker_log import MarkerAppender
from klamm.common.errors import ErrorCode
from tests.sim.offsets.mutants import in_order_of_markers
from tests.sim.planting import Mutant, Patch

_check = producer_state.check


def _check_once() -> list[Patch]:
    checked: list[object] = []

    def check(services: BrokerServices, request: Any, *more: Any, **options: Any) -> Any:
        if any(request is earlier for earlier in checked):
            return services.groups.partitions.for_key(request.group_id)
        checked.append(request)
        return check_commit(services, request, *more, **options)

    return [(transactions, "check_commit", check)]


def _in_any_order() -> list[Patch]:
    return [(MarkerAppender, "_is_latest", lambda self, request: True)]


def _any_epoch(
    producers: producer_state.Producers, batch: producer_state.IncomingBatch, **more: Any
) -> Any:
    verdict = _check(producers, batch, **more)
    return ErrorCode.NONE if verdict is ErrorCode.INVALID_PRODUCER_EPOCH else verdict


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


MUTANTS = (
    Mutant(
        "late marker commits",
        "a marker that was given up commits the producer's next transaction (KIP-1228)",
        lambda: [(markers, "VERSION", 1), *_in_any_order()],
        "commit then abort",
    ),
    Mutant(
        "late marker of an older producer commits",
        "before transaction version 2, a marker that was given up ends the next transaction",
        _in_any_order,
        "commit then abort before version 2",
    ),
    Mutant(
        "slow marker sets an offset back",
        "transactional offsets take effect in the order of their markers",
        _patch(PendingOffsets, "commit", in_order_of_markers),
        "pool",
    ),
    Mutant(
        "replaced member commits",
        "TxnOffsetCommit checks its member only before it asks the transaction coordinator",
        _check_once,
        "takeover",
    ),
    Mutant(
        "batch for a former topic",
        "a batch that has waited for its verification is appended to the next topic of that name",
        _patch(produce, "_replaced_replica_errors", lambda *_: {}),
        "given up",
    ),
    Mutant(
        "fenced producers write",
        "partitions accept batches with any producer epoch",
        lambda: [
            (producer_state, "check", _any_epoch),
            (producer_state, "check_transaction", lambda *_: ErrorCode.NONE),
        ],
        "zombie",
    ),
)
