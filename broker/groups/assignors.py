"""The server-side assignors, which distribute partitions among a group's members (KIP-848).

- `uniform` balances the number of partitions per member, while moving as few as it can.
- `range` gives each member a contiguous range of each topic's partitions, so topics with the same
  partition count are divided in the same way.
- `shared` is for share groups. It assigns a partition to several members when there are more
  members than partitions.
"""

from collections.abc import Callable, Iterable, Mapping
from hashlib import blake2b
from itertools import chain
from operator import attrgetter
from typing import NamedTuple
from uuid import UUID

TopicIdPartition = tuple[UUID, int]
"""A topic id and a partition."""

Partitions = frozenset[TopicIdPartition]

NO_PARTITIONS: Partitions = frozenset()

_ID_ORDER = attrgetter("int")
"""Sorts topic ids in their natural order, but several times faster."""


class Subscriber(NamedTuple):
    """A member, as an assignor sees it."""

    topics: frozenset[UUID]
    owned: Partitions
    """The partitions that the previous assignment gave it."""
    instance_id: str | None = None
    """The instance id, for a static member."""


Assignor = Callable[[Mapping[str, Subscriber], Mapping[UUID, int]], dict[str, Partitions]]
"""Takes the members by id and each topic's partition count, and returns each member's
partitions."""


def uniform(members: Mapping[str, Subscriber], topics: Mapping[UUID, int]) -> dict[str, Partitions]:
    """The `uniform` assignor. Topics with the same subscribers are divided together, those with few
    subscribers first."""
    assigned: dict[str, list[TopicIdPartition]] = {member: [] for member in members}
    read = _readers(members, topics)
    for readers, together in sorted(read, key=lambda pair: (len(pair[0]), pair[0])):
        partitions = [(topic, at) for topic in together for at in range(topics[topic])]
        _distribute(partitions, {reader: members[reader].owned for reader in readers}, assigned)
    return {member: frozenset(partitions) for member, partitions in assigned.items()}


def _readers(
    members: Mapping[str, Subscriber], topics: Mapping[UUID, int]
) -> list[tuple[list[str], list[UUID]]]:
    """Group topics by their subscribers. Returns pairs of sorted member ids and sorted topics."""
    alike: dict[frozenset[UUID], list[str]] = {}
    for member in sorted(members):
        alike.setdefault(members[member].topics, []).append(member)
    wanted_by: dict[UUID, list[frozenset[UUID]]] = {}
    for subscription in alike:
        for topic in subscription & topics.keys():
            wanted_by.setdefault(topic, []).append(subscription)
    together: dict[tuple[frozenset[UUID], ...], list[UUID]] = {}
    for topic in sorted(wanted_by, key=_ID_ORDER):
        together.setdefault(tuple(wanted_by[topic]), []).append(topic)
    return [
        (sorted(chain.from_iterable(alike[subscription] for subscription in subscriptions)), read)
        for subscriptions, read in together.items()
    ]


def _distribute(
    partitions: list[TopicIdPartition],
    owned: Mapping[str, Partitions],
    assigned: dict[str, list[TopicIdPartition]],
) -> None:
    """Distribute the partitions of topics that have the same subscribers, keeping the members
    balanced."""
    shared = frozenset(partitions)
    keeps = {member: sorted(had & shared) for member, had in owned.items()}
    quotas = _quotas(
        len(partitions),
        {member: len(assigned[member]) for member in owned},
        {member: len(kept) for member, kept in keeps.items()},
    )
    taken: set[TopicIdPartition] = set()
    for member, kept in keeps.items():
        kept = [partition for partition in kept if partition not in taken][: quotas[member]]
        assigned[member] += kept
        taken.update(kept)
        quotas[member] -= len(kept)
    free = (partition for partition in partitions if partition not in taken)
    for member, quota in quotas.items():
        assigned[member] += [next(free) for _ in range(quota)]


def _quotas(count: int, loads: Mapping[str, int], kept: Mapping[str, int]) -> dict[str, int]:
    """Decide how many of `count` more partitions each member gets. The least loaded members are
    filled up first, until all are equal. Any remainder goes to members that already owned some of
    these partitions."""
    rising = sorted(loads, key=lambda member: loads[member])
    total = level = left = at = 0
    for at, member in enumerate(rising, 1):
        total += loads[member]
        level, left = divmod(total + count, at)
        if at < len(rising) and level <= loads[rising[at]]:
            break
    rising = rising[:at]
    quotas = dict.fromkeys(loads, 0) | {member: level - loads[member] for member in rising}
    for member in sorted(rising, key=lambda member: -kept[member])[:left]:
        quotas[member] += 1
    return quotas


def ranges(members: Mapping[str, Subscriber], topics: Mapping[UUID, int]) -> dict[str, Partitions]:
    """The `range` assignor. Static members come first, in the order of their instance ids, which a
    restart does not change (KAFKA-16944); then the others, by member id. If a topic's partitions
    cannot be divided equally, the first members get one more."""

    def rank(member: str) -> tuple[bool, str]:
        instance_id = members[member].instance_id
        return instance_id is None, instance_id or member

    assigned: dict[str, list[TopicIdPartition]] = {member: [] for member in members}
    ranked = ((sorted(readers, key=rank), read) for readers, read in _readers(members, topics))
    shares = ((topic, readers) for readers, read in ranked for topic in read)
    for topic, readers in shares:
        each_has, more = divmod(topics[topic], len(readers))
        at = 0
        for number, member in enumerate(readers):
            end = at + each_has + (number < more)
            assigned[member] += ((topic, partition) for partition in range(at, end))
            at = end
    return {member: frozenset(partitions) for member, partitions in assigned.items()}


ASSIGNORS: Mapping[str, Assignor] = {"uniform": uniform, "range": ranges}
"""Keyed by the names that members send."""


def shared(
    members: Mapping[str, frozenset[UUID]], topics: Mapping[UUID, int]
) -> dict[str, Partitions]:
    """The partitions of each member of a share group, by the topics that it subscribes to. All
    partitions have the same number of readers, and members nearly the same number of
    partitions."""
    assigned: dict[str, set[TopicIdPartition]] = {member: set() for member in members}
    subscribers = {member: Subscriber(ids, NO_PARTITIONS) for member, ids in members.items()}
    for readers, together in _readers(subscribers, topics):
        partitions = [(topic, at) for topic in together for at in range(topics[topic])]
        if not partitions:
            continue
        count = len(partitions)
        slots = -(-len(readers) // count) * count
        readers.sort(key=lambda member: len(assigned[member]))
        for at, member in enumerate(readers):
            first = -(-slots * at // len(readers))
            end = -(-slots * (at + 1) // len(readers))
            assigned[member].update(partitions[slot % count] for slot in range(first, end))
    return {member: frozenset(partitions) for member, partitions in assigned.items()}


def metadata_hash(counts: Mapping[UUID, int]) -> int:
    """Return a hash that changes when a subscribed topic is created, deleted or given more
    partitions."""
    text = ",".join(f"{topic_id}:{counts[topic_id]}" for topic_id in sorted(counts, key=_ID_ORDER))
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), signed=True)


def by_topic(partitions: Iterable[TopicIdPartition]) -> dict[UUID, list[int]]:
    found: dict[UUID, list[int]] = {}
    for topic, partition in sorted(partitions, key=lambda pair: (pair[0].int, pair[1])):
        found.setdefault(topic, []).append(partition)
    return found
