"""Plans partition moves, copying as few replicas as possible.

Both `klamm reassign` and the controllers' ChangeReplicationFactor plan with this module.

A replica stays where it is if it can. Otherwise it moves to the rack with the fewest replicas of
its partition, and within that rack to the least loaded broker. As for new topics, the brokers
without a rack count as one rack.

If `to` is given, the plan also rebalances. It first spreads each partition over as many racks as
possible. Overloaded brokers then give up replicas, so that a new broker gets its share, but only
where that keeps the spread.

A move completes once certain replicas are in sync (see `Partition.awaited_replicas`), which takes
a leader to copy from. So the plan does not depend on an unavailable broker if it can use another
one, and it moves a partition without a leader only as far as the constraints require.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from klamm.common.errors import CommandError


class Broker(NamedTuple):
    """A registered broker."""

    broker_id: int
    rack: str = ""
    load: int = 0
    """Its number of replicas across all topics, which breaks ties between brokers."""
    is_available: bool = True
    """False if the broker is fenced."""


class Partition(NamedTuple):
    topic: str
    number: int
    replicas: tuple[int, ...]
    """The brokers that have replicas, or will have them after the current reassignment."""
    isr: tuple[int, ...] = ()
    adding: tuple[int, ...] = ()
    """The brokers in `replicas` that the current reassignment adds."""
    removing: tuple[int, ...] = ()
    """The brokers that the current reassignment removes. They are not in `replicas`."""
    has_leader: bool = True

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.number}"

    @property
    def awaited_replicas(self) -> tuple[int, ...]:
        """The replicas that must be in sync for the current reassignment to complete (KIP-455).

        These are the new replicas. If the reassignment removes more replicas than it adds, they are
        all the replicas that stay.
        """
        return self.replicas if len(self.adding) < len(self.removing) else self.adding

    @property
    def is_ready_to_complete(self) -> bool:
        """Whether the reassignment is still in progress although its awaited replicas are in sync.

        As in Kafka, the controllers check for completion before they elect a leader, so they miss
        it if the last awaited replica joins the ISR through an unclean election. Requesting the
        same replicas again completes the reassignment.
        """
        return (
            self.has_leader
            and bool(self.awaited_replicas)
            and set(self.awaited_replicas) <= set(self.isr)
        )

    def reassigned_to(self, replicas: Sequence[int]) -> "Partition":
        """Return the partition as it is once a reassignment to these replicas has started."""
        current = (*self.replicas, *self.removing)
        original = set(current) - set(self.adding)
        return self._replace(
            replicas=tuple(replicas),
            adding=tuple(replica for replica in replicas if replica not in original),
            removing=tuple(replica for replica in current if replica not in replicas),
        )


class Constraints(NamedTuple):
    to: tuple[int, ...] = ()
    """Only these brokers may have replicas; empty stands for all."""
    away_from: tuple[int, ...] = ()
    """These brokers may not have replicas."""
    factor: int | None = None
    """The new replication factor, or None to keep each partition's."""


class Move(NamedTuple):
    partition: Partition
    replicas: tuple[int, ...]


class TooFewBrokersError(CommandError):
    """A partition needs more brokers than are available. `shortage` says so without advice."""

    def __init__(self, partition: Partition, needed: int, available: int) -> None:
        self.shortage = (
            f"{partition.name} needs {needed} replicas, but only {available} brokers are available"
        )
        super().__init__(f"{self.shortage}: allow more brokers, or lower --replication-factor.")


def plan(
    partitions: Sequence[Partition], brokers: Iterable[Broker], constraints: Constraints
) -> list[Move]:
    """The partitions to reassign, with all their new replicas. The preferred leader is first.

    Raises:
        CommandError: A named broker is not available.
        TooFewBrokersError: The brokers cannot hold all replicas of a partition.
    """
    known = {broker.broker_id: broker for broker in brokers}
    for broker_id in constraints.to:
        if broker_id not in known or not known[broker_id].is_available:
            raise CommandError(
                f"broker-{broker_id} is not available. Run `klamm brokers list` to see all "
                "brokers and their states."
            )
    return _Plan(partitions, known, constraints).moves()


class _Plan:
    def __init__(
        self, partitions: Sequence[Partition], brokers: dict[int, Broker], constraints: Constraints
    ) -> None:
        self._partitions = partitions
        self._brokers = brokers
        self._constraints = constraints
        self._available = {broker.broker_id for broker in brokers.values() if broker.is_available}
        self._eligible = [
            broker_id for broker_id in sorted(self._available) if self._is_allowed(broker_id)
        ]
        """Brokers that can get replicas."""
        self._replica_counts = Counter(
            replica for partition in partitions for replica in partition.replicas
        )
        self._leader_counts = Counter(
            partition.replicas[0] for partition in partitions if partition.replicas
        )

    def moves(self) -> list[Move]:
        assignments = [self._place(partition) for partition in self._partitions]
        pairs = list(zip(self._partitions, assignments, strict=True))
        if self._constraints.to:
            movable = [assignment for partition, assignment in pairs if partition.has_leader]
            _until_nothing_changes(movable, self._spread)
            _until_nothing_changes(movable, self._balance_around_average)
            _until_nothing_changes(movable, self._balance)
            _until_nothing_changes(assignments, self._balance_leaders)
        return [
            Move(partition, tuple(assignment))
            for partition, assignment in pairs
            if tuple(assignment) != partition.replicas
        ]

    def _is_allowed(self, broker_id: int) -> bool:
        constraints = self._constraints
        return broker_id not in constraints.away_from and (
            not constraints.to or broker_id in constraints.to
        )

    def _place(self, partition: Partition) -> list[int]:
        """The replicas of a partition: those that may stay, and new ones up to the replication
        factor."""
        count = (
            len(partition.replicas)
            if self._constraints.factor is None
            else self._constraints.factor
        )
        assignment = [replica for replica in partition.replicas if self._is_allowed(replica)]
        while len(assignment) > count:
            assignment.remove(
                max(
                    assignment,
                    key=lambda broker: self._removal_order(broker, assignment, partition),
                )
            )
        self._replica_counts.subtract(set(partition.replicas) - set(assignment))
        while len(assignment) < count:
            if not self._candidates(assignment):
                raise TooFewBrokersError(partition, count, len(assignment))
            self._add(assignment, partition)
        self._replace_unavailable(assignment, partition)
        if assignment[0] != partition.replicas[0]:
            leader = min(
                assignment,
                key=lambda broker: (broker not in self._available, self._leader_counts[broker]),
            )
            self._set_preferred_leader(assignment, leader, partition.replicas[0])
        return assignment

    def _replace_unavailable(self, assignment: list[int], partition: Partition) -> None:
        """Replace the replicas that would keep the move from starting or from completing."""
        while self._candidates(assignment) and (
            blocking := self._blocking_brokers(assignment, partition)
        ):
            replaced = max(
                blocking, key=lambda broker: self._removal_order(broker, assignment, partition)
            )
            assignment.remove(replaced)
            self._replica_counts.subtract([replaced])
            self._add(assignment, partition)
        unregistered = self._rejected_brokers(assignment, partition)
        if unregistered and tuple(assignment) != partition.replicas:
            raise TooFewBrokersError(
                partition, len(assignment), len(assignment) - len(unregistered)
            )

    def _blocking_brokers(self, assignment: Sequence[int], partition: Partition) -> list[int]:
        """The brokers in `assignment` that keep a move to it from starting or from completing."""
        # Without a leader, other brokers would not help.
        awaited_replicas = (
            partition.reassigned_to(assignment).awaited_replicas if partition.has_leader else ()
        )
        unavailable = [
            broker_id for broker_id in awaited_replicas if broker_id not in self._available
        ]
        return self._rejected_brokers(assignment, partition) or unavailable

    def _rejected_brokers(self, assignment: Sequence[int], partition: Partition) -> list[int]:
        """The unregistered brokers in `assignment`, if it has to be sent to the controllers. They
        reject such a broker even if it already has a replica."""
        if tuple(assignment) == partition.replicas and not partition.is_ready_to_complete:
            return []
        return [broker_id for broker_id in assignment if broker_id not in self._brokers]

    def _candidates(self, assignment: Sequence[int]) -> list[int]:
        """The brokers that can get another replica of this partition."""
        return [broker_id for broker_id in self._eligible if broker_id not in assignment]

    def _add(self, assignment: list[int], partition: Partition) -> None:
        candidates = self._candidates(assignment)
        if not partition.has_leader:  # Nothing can be copied, so prefer the existing replicas.
            candidates = [
                broker for broker in candidates if broker in partition.removing
            ] or candidates
        assignment.append(min(candidates, key=lambda broker: self._rank(broker, assignment)))
        self._replica_counts[assignment[-1]] += 1

    def _rank(self, broker_id: int, assignment: Iterable[int]) -> tuple[int, int, int]:
        """How unsuitable a broker is for a partition with other replicas in `assignment`. Lower is
        better."""
        load = self._brokers[broker_id].load if broker_id in self._brokers else 0
        return self._replicas_in_rack(broker_id, assignment), self._replica_counts[broker_id], load

    def _removal_order(
        self, broker_id: int, assignment: Sequence[int], partition: Partition
    ) -> tuple[int, ...]:
        """Which replica to remove first: the highest value. The leader's is removed last."""
        is_unavailable = broker_id not in self._available
        return (
            broker_id not in self._brokers,
            is_unavailable and broker_id in partition.adding,
            is_unavailable,
            self._replicas_in_rack(broker_id, assignment),
            broker_id not in partition.isr,
            broker_id != assignment[0],
            self._replica_counts[broker_id],
        )

    def _replicas_in_rack(self, broker_id: int, assignment: Iterable[int]) -> int:
        """The number of other replicas in the same rack."""
        rack = self._rack(broker_id)
        return sum(self._rack(other) == rack for other in assignment if other != broker_id)

    def _rack(self, broker_id: int) -> str:
        return self._brokers[broker_id].rack if broker_id in self._brokers else ""

    def _set_preferred_leader(self, assignment: list[int], leader: int, former: int) -> None:
        self._leader_counts.subtract([former])
        self._leader_counts[leader] += 1
        assignment.remove(leader)
        assignment.insert(0, leader)

    def _spread(self, assignment: list[int]) -> bool:
        """Move a replica from the partition's fullest rack to a rack with at least two fewer."""
        source = max(
            assignment,
            key=lambda broker: (
                self._replicas_in_rack(broker, assignment),
                self._replica_counts[broker],
            ),
        )
        rest = [broker_id for broker_id in assignment if broker_id != source]
        destination = min(self._candidates(rest), key=lambda broker: self._rank(broker, rest))
        if self._replicas_in_rack(destination, rest) >= self._replicas_in_rack(source, rest):
            return False
        self._replace(assignment, source, destination)
        return True

    def _replace(self, assignment: list[int], source: int, destination: int) -> None:
        assignment[assignment.index(source)] = destination
        self._replica_counts.subtract([source])
        self._replica_counts[destination] += 1
        if assignment[0] == destination:
            self._set_preferred_leader(assignment, destination, source)

    def _balance_around_average(self, assignment: list[int]) -> bool:
        """Move a replica from a broker above the average to one below it."""
        mean = sum(self._replica_counts[broker_id] for broker_id in self._eligible) / len(
            self._eligible
        )
        return self._try_move(
            assignment,
            lambda source, destination: (
                self._replica_counts[destination] < mean < self._replica_counts[source]
            ),
        )

    def _balance(self, assignment: list[int]) -> bool:
        """The same for two brokers that are both above or both below the average, as in a small
        rack."""
        return self._try_move(assignment, lambda _source, _destination: True)

    def _try_move(self, assignment: list[int], is_allowed: Callable[[int, int], bool]) -> bool:
        for source in assignment:
            rest = [broker_id for broker_id in assignment if broker_id != source]
            destinations = [
                broker_id
                for broker_id in self._eligible
                if broker_id not in assignment
                and is_allowed(source, broker_id)
                and self._replica_counts[source] - self._replica_counts[broker_id] > 1
                and self._replicas_in_rack(broker_id, rest) <= self._replicas_in_rack(source, rest)
            ]
            if destinations:
                destination = min(destinations, key=lambda broker: self._rank(broker, rest))
                self._replace(assignment, source, destination)
                return True
        return False

    def _balance_leaders(self, assignment: list[int]) -> bool:
        """Make another replica the preferred leader if its broker leads fewer partitions."""
        least = min(assignment, key=lambda broker: self._leader_counts[broker])
        if self._leader_counts[assignment[0]] - self._leader_counts[least] < 2:
            return False
        self._set_preferred_leader(assignment, least, assignment[0])
        return True


def _until_nothing_changes(
    assignments: list[list[int]], change: Callable[[list[int]], bool]
) -> None:
    """Apply `change` to all assignments until nothing changes. This terminates, because each change
    brings two counts closer together."""
    changed = True
    while changed:
        changed = False
        for assignment in assignments:
            changed |= change(assignment)
