"""The server-side assignors, which distribute partitions among a group's members (KIP-848).

- `uniform` balances the number of partitions per member, while moving as few as it can.
- `range` gives each member a contiguous range of each topic's partitions, so topics with the same
  partition count are divided in the same way.
- `assign_shared` is for share groups. It assigns a partition to several members when there are more
  members than partitions.
"""

from collections.abc import Callable, Iterable, Mapping
from hashlib import blake2b
from itertools import chain
from operator import attrgetter
from typing import NamedTuple
from uuid import UUID

from klamm.common.ids import TopicIdPartition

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


def assign_uniform(
    members: Mapping[str, Subscriber], topics: Mapping[UUID, int]
) -> dict[str, Partitions]:
    """The `uniform` assignor. Topics with the same subscribers are divided together, those
    with few subscribers first."""
    assigned: dict[str, list[TopicIdPartition]] = {member: [] for member in members}
    topic_sets = _group_by_subscribers(members, topics)
    for member_ids, topic_ids in sorted(topic_sets, key=lambda pair: (len(pair[0]), pair[0])):
        partitions = [(topic, index) for topic in topic_ids for index in range(topics[topic])]
        _distribute(
            partitions, {member_id: members[member_id].owned for member_id in member_ids}, assigned
        )
    return {member: frozenset(partitions) for member, partitions in assigned.items()}


def _group_by_subscribers(
    members: Mapping[str, Subscriber], topics: Mapping[UUID, int]
) -> list[tuple[list[str], list[UUID]]]:
    """Group topics by their subscribers. Returns pairs of sorted member ids and sorted topics."""
    members_by_subscription: dict[frozenset[UUID], list[str]] = {}
    for member in sorted(members):
        members_by_subscription.setdefault(members[member].topics, []).append(member)
    subscriptions_by_topic: dict[UUID, list[frozenset[UUID]]] = {}
    for subscription in members_by_subscription:
        for topic in subscription & topics.keys():
            subscriptions_by_topic.setdefault(topic, []).append(subscription)
    topics_by_subscriptions: dict[tuple[frozenset[UUID], ...], list[UUID]] = {}
    for topic in sorted(subscriptions_by_topic, key=_ID_ORDER):
        topics_by_subscriptions.setdefault(tuple(subscriptions_by_topic[topic]), []).append(topic)
    return [
        (
            sorted(
                chain.from_iterable(
                    members_by_subscription[subscription] for subscription in subscriptions
                )
            ),
            topic_ids,
        )
        for subscriptions, topic_ids in topics_by_subscriptions.items()
    ]


def _distribute(
    partitions: list[TopicIdPartition],
    owned: Mapping[str, Partitions],
    assigned: dict[str, list[TopicIdPartition]],
) -> None:
    """Distribute the partitions of topics that have the same subscribers, keeping the members
    balanced."""
    partition_set = frozenset(partitions)
    kept_by_member = {
        member: sorted(previous & partition_set) for member, previous in owned.items()
    }
    quotas = _quotas(
        len(partitions),
        {member: len(assigned[member]) for member in owned},
        {member: len(kept) for member, kept in kept_by_member.items()},
    )
    claimed: set[TopicIdPartition] = set()
    for member, kept in kept_by_member.items():
        kept = [partition for partition in kept if partition not in claimed][: quotas[member]]
        assigned[member] += kept
        claimed.update(kept)
        quotas[member] -= len(kept)
    free = (partition for partition in partitions if partition not in claimed)
    for member, quota in quotas.items():
        assigned[member] += [next(free) for _ in range(quota)]


def _quotas(count: int, loads: Mapping[str, int], kept: Mapping[str, int]) -> dict[str, int]:
    """Decide how many of `count` more partitions each member gets. The least loaded members are
    filled up first, until all are equal. Any remainder goes to members that already owned some of
    these partitions."""
    by_load = sorted(loads, key=lambda member: loads[member])
    total = level = remainder = filled_count = 0
    for filled_count, member in enumerate(by_load, 1):
        total += loads[member]
        level, remainder = divmod(total + count, filled_count)
        if filled_count < len(by_load) and level <= loads[by_load[filled_count]]:
            break
    by_load = by_load[:filled_count]
    quotas = dict.fromkeys(loads, 0) | {member: level - loads[member] for member in by_load}
    for member in sorted(by_load, key=lambda member: -kept[member])[:remainder]:
        quotas[member] += 1
    return quotas


def assign_range(
    members: Mapping[str, Subscriber], topics: Mapping[UUID, int]
) -> dict[str, Partitions]:
    """The `range` assignor. Static members come first, in the order of their instance ids, which a
    restart does not change (KAFKA-16944); then the others, by member id. If a topic's partitions
    cannot be divided equally, the first members get one more."""

    def rank(member: str) -> tuple[bool, str]:
        instance_id = members[member].instance_id
        return instance_id is None, instance_id or member

    assigned: dict[str, list[TopicIdPartition]] = {member: [] for member in members}
    ranked = (
        (sorted(member_ids, key=rank), topic_ids)
        for member_ids, topic_ids in _group_by_subscribers(members, topics)
    )
    subscribers_by_topic = (
        (topic, member_ids) for member_ids, topic_ids in ranked for topic in topic_ids
    )
    for topic, member_ids in subscribers_by_topic:
        quota, remainder = divmod(topics[topic], len(member_ids))
        start = 0
        for number, member in enumerate(member_ids):
            end = start + quota + (number < remainder)
            assigned[member] += ((topic, partition) for partition in range(start, end))
            start = end
    return {member: frozenset(partitions) for member, partitions in assigned.items()}


ASSIGNORS: Mapping[str, Assignor] = {"uniform": assign_uniform, "range": assign_range}
"""Keyed by the names that members send."""


def assign_shared(
    members: Mapping[str, frozenset[UUID]], topics: Mapping[UUID, int]
) -> dict[str, Partitions]:
    """The partitions of each member of a share group, by the topics that it subscribes to. All
    partitions have the same number of readers, and members nearly the same number of
    partitions."""
    assigned: dict[str, set[TopicIdPartition]] = {member: set() for member in members}
    subscriber_by_id = {member: Subscriber(ids, NO_PARTITIONS) for member, ids in members.items()}
    for member_ids, topic_ids in _group_by_subscribers(subscriber_by_id, topics):
        partitions = [(topic, index) for topic in topic_ids for index in range(topics[topic])]
        if not partitions:
            continue
        count = len(partitions)
        slots = -(-len(member_ids) // count) * count
        member_ids.sort(key=lambda member: len(assigned[member]))
        for index, member in enumerate(member_ids):
            first = -(-slots * index // len(member_ids))
            end = -(-slots * (index + 1) // len(member_ids))
            assigned[member].update(partitions[slot % count] for slot in range(first, end))
    return {member: frozenset(partitions) for member, partitions in assigned.items()}


def metadata_hash(counts: Mapping[UUID, int]) -> int:
    """Return a hash that changes when a subscribed topic is created, deleted or given more
    partitions."""
    text = ",".join(f"{topic_id}:{counts[topic_id]}" for topic_id in sorted(counts, key=_ID_ORDER))
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), signed=True)


def by_topic(partitions: Iterable[TopicIdPartition]) -> dict[UUID, list[int]]:
    indexes_by_topic: dict[UUID, list[int]] = {}
    for topic, partition in sorted(partitions, key=lambda pair: (pair[0].int, pair[1])):
        indexes_by_topic.setdefault(topic, []).append(partition)
    return indexes_by_topic
