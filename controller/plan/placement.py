"""Chooses brokers for new replicas, so that leaders and replicas are spread over racks and brokers.

    racks  A: 1 2   B: 3 4   C: 5 6          partition 0 takes 1 3 5, and 1 leads
    taken in turn:  1 3 5 2 4 6 1 3 …        partition 1 takes 2 4 6, and 4 leads

Each partition takes the next brokers in turn, alternating between racks. Whichever of them leads
the fewest new partitions so far becomes the first replica, and so the leader. The second replica
takes over if the leader fails, so that place goes to the broker that has backed up this leader
least often. With n unfenced brokers, the racks and brokers are reshuffled every n partitions.

With no racks or equally sized racks, replica counts and leader counts each differ by at most one
between brokers. Kafka's StripedReplicaPlacer follows the same rules for racks and fenced brokers,
but does not count leaders. With three racks of three brokers, it gives the leadership of nine
partitions to just three brokers.
"""

from collections import defaultdict, deque
from collections.abc import Iterator, MutableSequence, Sequence
from dataclasses import dataclass, field
from itertools import chain, count, islice
from typing import TypeVar

from controller.plan.decision import RandRange
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.common.request_limits import REPLICAS_MAX

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class UsableBroker:
    """A broker that can take new replicas. A fenced broker can, but is not made the leader."""

    broker_id: NodeId
    rack: str | None
    fenced: bool
    is_stopping: bool = False
    """Whether it is shutting down. It then counts as fenced, and is used only as a last resort."""


def place(
    brokers: Sequence[UsableBroker], partitions: int, replication_factor: int, randrange: RandRange
) -> list[tuple[NodeId, ...]]:
    """Choose the replicas for new partitions. Each partition's leader is listed first.

    Raises:
        ApiError: INVALID_REPLICATION_FACTOR.
    """
    unfenced = {broker.broker_id: broker.rack for broker in brokers if not broker.fenced}
    _check(len(brokers), len(unfenced), replication_factor)
    staying = [broker for broker in brokers if not broker.is_stopping]
    racks = _Racks(staying if len(staying) >= replication_factor else brokers)
    leader_counts: dict[NodeId, int] = defaultdict(int)
    rack_leader_counts: dict[str | None, int] = defaultdict(int)
    backup_counts: dict[tuple[NodeId, NodeId], int] = defaultdict(int)
    placed: list[tuple[NodeId, ...]] = []
    for number in range(partitions):
        if number % len(unfenced) == 0:
            racks.shuffle(randrange)
        taken = racks.take(replication_factor)
        leader = min(
            (broker for broker in taken if broker in unfenced),
            key=lambda broker: (leader_counts[broker], rack_leader_counts[unfenced[broker]]),
        )
        leader_counts[leader] += 1
        rack_leader_counts[unfenced[leader]] += 1
        taken.remove(leader)
        taken.sort(
            key=lambda other: (
                other not in unfenced,
                backup_counts[leader, other],
                leader_counts[other],
            )
        )
        if taken:
            backup_counts[leader, taken[0]] += 1
        placed.append((leader, *taken))
    return placed


def _check(usable: int, unfenced: int, replication_factor: int) -> None:
    if replication_factor <= 0:
        raise ApiError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"the replication factor must be positive, got {replication_factor}",
        )
    if replication_factor > usable:
        raise ApiError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"Unable to replicate the partition {replication_factor} time(s): The target "
            f"replication factor of {replication_factor} cannot be reached because only {usable} "
            "broker(s) are registered.",
        )
    if replication_factor > REPLICAS_MAX:
        raise ApiError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"the replication factor must be at most {REPLICAS_MAX}, got {replication_factor}",
        )
    if unfenced == 0:
        raise ApiError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "all brokers are fenced or shutting down, so none can be the leader",
        )


@dataclass(slots=True)
class _Rack:
    """The brokers of one rack, in the order in which they will receive replicas."""

    unfenced: deque[NodeId] = field(default_factory=deque)
    fenced: deque[NodeId] = field(default_factory=deque)


class _Racks:
    """Picks brokers for new replicas in round-robin order, alternating between racks."""

    def __init__(self, brokers: Sequence[UsableBroker]) -> None:
        racks: dict[str | None, _Rack] = defaultdict(_Rack)
        for broker in sorted(brokers, key=lambda broker: broker.broker_id):
            rack = racks[broker.rack]
            (rack.fenced if broker.fenced else rack.unfenced).append(broker.broker_id)
        self._up = deque(rack for rack in racks.values() if rack.unfenced)
        self._down = deque(rack for rack in racks.values() if not rack.unfenced)
        """Racks with only fenced brokers. They get a replica before any rack gets its second."""

    def shuffle(self, randrange: RandRange) -> None:
        for racks in (self._up, self._down):
            _shuffle(racks, randrange)
            for rack in racks:
                _shuffle(rack.unfenced, randrange)
                _shuffle(rack.fenced, randrange)

    def take(self, replicas: int) -> list[NodeId]:
        """Pick `replicas` brokers from as many racks as possible. The first is unfenced."""
        taken = list(islice(self._round_robin(), replicas))
        self._up.rotate(-replicas)
        return taken

    def _round_robin(self) -> Iterator[NodeId]:
        """Yield one broker from each rack, then a second from each, and so on.

        Within a rack, unfenced brokers come first, and each broker that is taken moves to the back
        of its queue.
        """
        for nth in count():
            for rack in chain(self._up, self._down):
                if nth < len(rack.unfenced) + len(rack.fenced):
                    queue = rack.unfenced if nth < len(rack.unfenced) else rack.fenced
                    queue.rotate(-1)
                    yield queue[-1]


def _shuffle(items: MutableSequence[T], randrange: RandRange) -> None:
    """Fisher-Yates shuffle with the given source of random numbers."""
    for at in range(len(items) - 1, 0, -1):
        other = randrange(at + 1)
        items[at], items[other] = items[other], items[at]
