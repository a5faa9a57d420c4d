"""Plans partition moves for `klamm reassign`, copying as few replicas as possible.

A replica stays where it is if it can. Otherwise it moves to the rack with the fewest replicas of
its partition, and within that rack to the least loaded broker. If `to` is given, overloaded brokers
also give up replicas, so that a new broker gets its share.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from klamm.common.errors import CommandError


class Broker(NamedTuple):
    """A broker that is available."""

    broker_id: int
    rack: str = ""
    load: int = 0
    """Its number of replicas across all topics, which breaks ties between brokers."""


class Partition(NamedTuple):
    topic: str
    number: int
    replicas: tuple[int, ...]
    """The brokers that have replicas, or will have them after the current reassignment."""

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.number}"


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


def plan(
    partitions: Sequence[Partition], brokers: Iterable[Broker], constraints: Constraints
) -> list[Move]:
    """The partitions to reassign, with all their new replicas. The preferred leader is first.

    Raises:
        CommandError: A named broker is not available, or there are too few brokers.
    """
    known = {broker.broker_id: broker for broker in brokers}
    for broker_id in constraints.to:
        if broker_id not in known:
            raise CommandError(
                f"Broker {broker_id} is not available. Run `klamm brokers list` to see all "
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
        self._free = [broker_id for broker_id in sorted(brokers) if self._may(broker_id)]
        """Brokers that can get replicas."""
        self._held = Counter(replica for row in partitions for replica in row.replicas)
        self._led = Counter(row.replicas[0] for row in partitions if row.replicas)

    def moves(self) -> list[Move]:
        rows = [self._placed(partition) for partition in self._partitions]
        if self._constraints.to:
            _until_nothing_changes(rows, self._balanced_by_average)
            _until_nothing_changes(rows, self._balanced)
            _until_nothing_changes(rows, self._leader_balanced)
        pairs = zip(self._partitions, rows, strict=True)
        return [
            Move(partition, tuple(row))
            for partition, row in pairs
            if tuple(row) != partition.replicas
        ]

    def _may(self, broker_id: int) -> bool:
        constraints = self._constraints
        return broker_id not in constraints.away_from and (
            not constraints.to or broker_id in constraints.to
        )

    def _placed(self, partition: Partition) -> list[int]:
        """The replicas of a partition: those that may stay, and new ones up to the replication
        factor."""
        count = (
            len(partition.replicas)
            if self._constraints.factor is None
            else self._constraints.factor
        )
        row = [replica for replica in partition.replicas if self._may(replica)]
        while len(row) > count:
            row.remove(max(row, key=lambda broker: self._removal_order(broker, row)))
        self._held.subtract(set(partition.replicas) - set(row))
        while len(row) < count:
            others = [broker_id for broker_id in self._free if broker_id not in row]
            if not others:
                raise CommandError(
                    f"{partition.name} needs {count} replicas, but only {len(row)} brokers are "
                    "available: allow more brokers, or lower --replication-factor."
                )
            row.append(min(others, key=lambda broker: self._rank(broker, row)))
            self._held[row[-1]] += 1
        if row[0] != partition.replicas[0]:
            self._lead(row, min(row, key=lambda broker: self._led[broker]), partition.replicas[0])
        return row

    def _rank(self, broker_id: int, row: Iterable[int]) -> tuple[int, int, int]:
        """How unsuitable a broker is for a partition with other replicas in `row`. Lower is
        better."""
        load = self._brokers[broker_id].load if broker_id in self._brokers else 0
        return self._replicas_in_rack(broker_id, row), self._held[broker_id], load

    def _removal_order(self, broker_id: int, row: Sequence[int]) -> tuple[int, bool, int]:
        """Which replica to remove first: the highest value. The leader's is removed last."""
        in_rack = self._replicas_in_rack(broker_id, row)
        return in_rack, broker_id != row[0], self._held[broker_id]

    def _replicas_in_rack(self, broker_id: int, row: Iterable[int]) -> int:
        """The number of other replicas in the same rack."""
        rack = self._rack(broker_id)
        return sum(self._rack(other) == rack for other in row if other != broker_id)

    def _rack(self, broker_id: int) -> str:
        return self._brokers[broker_id].rack if broker_id in self._brokers else ""

    def _lead(self, row: list[int], leader: int, former: int) -> None:
        self._led.subtract([former])
        self._led[leader] += 1
        row.remove(leader)
        row.insert(0, leader)

    def _balanced_by_average(self, row: list[int]) -> bool:
        """Move a replica from a broker above the average to one below it."""
        mean = sum(self._held[broker_id] for broker_id in self._free) / len(self._free)
        return self._moved(row, lambda giver, taker: self._held[taker] < mean < self._held[giver])

    def _balanced(self, row: list[int]) -> bool:
        """The same for two brokers that are both above or both below the average, as in a small
        rack."""
        return self._moved(row, lambda _giver, _taker: True)

    def _moved(self, row: list[int], may: Callable[[int, int], bool]) -> bool:
        for place, giver in enumerate(row):
            rest = [broker_id for broker_id in row if broker_id != giver]
            takers = [
                broker_id
                for broker_id in self._free
                if broker_id not in row
                and may(giver, broker_id)
                and self._held[giver] - self._held[broker_id] > 1
                and self._replicas_in_rack(broker_id, rest) <= self._replicas_in_rack(giver, rest)
            ]
            if takers:
                taker = min(takers, key=lambda broker: self._rank(broker, rest))
                row[place] = taker
                self._held.subtract([giver])
                self._held[taker] += 1
                if place == 0:
                    self._lead(row, taker, giver)
                return True
        return False

    def _leader_balanced(self, row: list[int]) -> bool:
        """Make another replica the preferred leader if its broker leads fewer partitions."""
        least = min(row, key=lambda broker: self._led[broker])
        if self._led[row[0]] - self._led[least] < 2:
            return False
        self._lead(row, least, row[0])
        return True


def _until_nothing_changes(rows: list[list[int]], change: Callable[[list[int]], bool]) -> None:
    """Apply `change` to all rows until nothing changes. This terminates, because each change brings
    two counts closer together."""
    changed = True
    while changed:
        changed = False
        for row in rows:
            changed |= change(row)
