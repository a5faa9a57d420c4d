"""Explains why a reassignment cannot complete, and what the operator can do about it.

Everything here follows from the metadata. `copy_progress` reports copies that are merely slow.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto
from typing import NamedTuple

from klamm.common.formatting import join_names
from klamm.metadata.moves import Partition

NAMES_MAX = 3
"""The most partitions that one message names."""

_RERUN = "run the command that started the move again"


class Cause(Enum):
    NO_LEADER = auto()
    UNAVAILABLE_BROKER = auto()
    LAGGING_REPLICA = auto()
    """The move removes more replicas than it adds, and an old one that stays is not in sync."""
    UNCLEAN_ELECTION = auto()
    """See `Partition.is_ready_to_complete`."""


class Obstacle(NamedTuple):
    """What keeps a reassignment from completing."""

    cause: Cause
    brokers: tuple[int, ...] = ()
    """For UNAVAILABLE_BROKER and LAGGING_REPLICA, the brokers that the move waits for."""


def obstacle_of(partition: Partition, available: Collection[int]) -> Obstacle | None:
    """Return what blocks this partition's reassignment.

    The result is None if there is no reassignment, or if it only waits for copies to finish.
    `available` has the ids of the brokers that are not fenced.
    """
    if not partition.awaited_replicas:
        return None
    if not partition.has_leader:
        return Obstacle(Cause.NO_LEADER)
    if partition.is_ready_to_complete:
        return Obstacle(Cause.UNCLEAN_ELECTION)
    missing = sorted(set(partition.awaited_replicas) - set(partition.isr))
    if unavailable := tuple(broker for broker in missing if broker not in available):
        return Obstacle(Cause.UNAVAILABLE_BROKER, unavailable)
    if lagging := tuple(broker for broker in missing if broker not in partition.adding):
        return Obstacle(Cause.LAGGING_REPLICA, lagging)
    return None


def obstacles_of(
    partitions: Iterable[Partition], available: Collection[int]
) -> dict[str, Obstacle]:
    """Return `obstacle_of` for each of these partitions that has one, by partition name."""
    obstacles = {partition.name: obstacle_of(partition, available) for partition in partitions}
    return {name: obstacle for name, obstacle in obstacles.items() if obstacle is not None}


def messages(obstacles: Mapping[str, Obstacle]) -> list[str]:
    """Return one message for each distinct obstacle, with the names of the partitions."""
    blocked: dict[Obstacle, list[str]] = defaultdict(list)
    for name, obstacle in obstacles.items():
        blocked[obstacle].append(name)
    return [
        f"{join_names(names, at_most=NAMES_MAX)} cannot finish moving: {explanation(obstacle)}"
        for obstacle, names in blocked.items()
    ]


def explanation(obstacle: Obstacle) -> str:
    """Return the reason and the remedy. The text starts in lowercase, to follow a colon."""
    brokers = join_names([f"broker-{broker}" for broker in obstacle.brokers])
    verb = "is" if len(obstacle.brokers) == 1 else "are"
    match obstacle.cause:
        case Cause.NO_LEADER:
            return (
                "there is no leader to copy from. `klamm topics describe "
                "--unavailable-partitions` shows which broker to start. If it cannot come back, "
                "`kafka-leader-election --bootstrap-server … --election-type unclean --topic … "
                "--partition …` elects another replica, and any records that it lacks are lost."
            )
        case Cause.UNAVAILABLE_BROKER:
            return (
                f"{brokers} must be in sync first, but {verb} not available. Start {brokers}, or "
                f"{_RERUN}, which chooses another broker if there is one (with --to, list only "
                "available brokers). To keep the old replicas instead, run `klamm reassign "
                "TOPIC:PARTITION --cancel`."
            )
        case Cause.LAGGING_REPLICA:
            return (
                f"no replica is removed until all the remaining ones are in sync, and {brokers} "
                f"{verb} not. If that lasts, check the broker's log, or {_RERUN} without that "
                "broker (add it to --away-from, or replace it in --to)."
            )
        case Cause.UNCLEAN_ELECTION:
            return (
                "the new replicas are in sync, but as in Kafka, an unclean election does not "
                f"complete a move. To complete it, {_RERUN}."
            )
