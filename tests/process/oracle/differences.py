"""Recognises the differences that docs/reference/kafka-apis.md lists, each by its name there."""

from collections.abc import Callable
from itertools import takewhile

from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE
from tests.process.oracle.histories import Difference, Partition


def _pairs(found: Difference) -> list[tuple[Partition, Partition]]:
    """Klamm's and Kafka's states of the partitions that differ; empty if anything else differs."""
    ours = found.klamm
    theirs = found.kafka
    if ours.code != theirs.code or len(ours.partitions) != len(theirs.partitions):
        return []
    return [
        pair for pair in zip(ours.partitions, theirs.partitions, strict=True) if pair[0] != pair[1]
    ]


def _each(found: Difference, kind: str, holds: Callable[[Partition, Partition], bool]) -> bool:
    pairs = _pairs(found)
    return found.event.kind == kind and bool(pairs) and all(holds(*pair) for pair in pairs)


def _removed_replica(found: Difference) -> bool:
    def holds(ours: Partition, theirs: Partition) -> bool:
        added = set(ours.replicas) - set(found.before[found.event.partition].replicas)
        return theirs.leader in added or ours == theirs._replace(eligible=theirs.eligible - added)

    return _each(found, "reassign", holds)


def _only_klamm_elects(found: Difference) -> bool:
    pairs = _pairs(found)
    return bool(pairs) and all(theirs.leader == NO_NODE != ours.leader for ours, theirs in pairs)


def _numbers(found: Difference, kind: str) -> list[int]:
    """The numbers of all events of this kind since the topic was created."""
    since = takewhile(lambda event: event.kind != "delete and create", reversed(found.events))
    return [event.number for event in since if event.kind == kind][::-1]


def _min_insync(found: Difference) -> bool:
    kind = "set min.insync.replicas"
    if found.event.kind == "unfence":  # Kafka has forgotten the last known leader.
        return bool(_numbers(found, kind)) and _only_klamm_elects(found)
    return _each(found, kind, lambda ours, theirs: ours._replace(eligible=set()) == theirs)


def _unclean(found: Difference) -> bool:
    set_to = _numbers(found, "set unclean.leader.election.enable")
    has_failed = (
        found.event.kind == "reassign" and found.kafka.code == ErrorCode.UNKNOWN_SERVER_ERROR
    )
    return bool(set_to) and set_to[-1] > 1 and (has_failed or _only_klamm_elects(found))


def _completed(found: Difference) -> bool:
    kind = found.event.kind
    return kind.startswith("set ") and _each(
        found, kind, lambda ours, theirs: theirs.moves and not ours.moves
    )


def _new_target(found: Difference) -> bool:
    if found.klamm.code != found.kafka.code:
        may_end_it = found.event.kind in ("cancel", "expand", "shrink")
        return may_end_it and found.event.partition in found.retargeted
    pairs = enumerate(zip(found.klamm.partitions, found.kafka.partitions, strict=True))
    return all(number in found.retargeted for number, (ours, theirs) in pairs if ours != theirs)


def _cancel(found: Difference) -> bool:
    if found.event.kind != "cancel":
        return False
    number = found.event.partition
    return found.before[number].isr.isdisjoint(found.kafka.partitions[number].isr)


def _added_partition(found: Difference) -> bool:
    is_refused = ErrorCode.INVALID_REPLICA_ASSIGNMENT in (found.klamm.code, found.kafka.code)
    return found.event.kind == "add a partition" and is_refused and found.before[0].moves


def _other_size(found: Difference) -> bool:
    """Kafka's `getTopicEffectiveMinIsr` reads partition 0, whichever partition changes."""
    sizes = {len(state[0].replicas) for state in (found.before, found.kafka.partitions) if state}

    def holds(ours: Partition, theirs: Partition) -> bool:
        is_other_size = sizes != {len(ours.replicas)}
        return is_other_size and ours._replace(eligible=theirs.eligible) == theirs

    return _each(found, found.event.kind, holds)


def _older_disk(found: Difference) -> bool:
    restored = {event.broker for event in found.events if event.kind == "restart with an old disk"}

    def holds(ours: Partition, theirs: Partition) -> bool:
        return theirs.leader in restored and theirs.leader not in (ours.leader, *ours.eligible)

    were_complete = [{*partition.isr, *partition.eligible} for partition in found.before]
    pairs = zip(found.klamm.partitions, found.kafka.partitions, were_complete, strict=False)
    is_incomplete = all(ours == theirs or theirs.leader not in were for ours, theirs, were in pairs)
    return is_incomplete and _each(found, found.event.kind, holds)


KNOWN: dict[str, Callable[[Difference], bool]] = {
    "a removed replica": _removed_replica,
    "a new `min.insync.replicas`": _min_insync,
    "unclean elections are enabled": _unclean,
    "a reassignment is cancelled while no old replica is in sync": _cancel,
    "a partition is added during a reassignment": _added_partition,
    "a reassignment could end, and a config changes": _completed,
    "a reassignment gets a new target": _new_target,
    "a partition has more or fewer replicas than partition 0": _other_size,
    "the last leader returns with an older disk": _older_disk,
}


def name_of(found: Difference) -> str | None:
    """The name of a known difference; None if it is not known."""
    return next((name for name, is_this in KNOWN.items() if is_this(found)), None)
