"""Brings the partitions in line with the brokers, in parts of a limited size.

    a broker's state changes ──▶ 1. elect leaders where the leader is not active, or there is none
                                 2. remove brokers that are not active from the other ISRs

The first part is written together with the broker's new state; in most clusters, it is the only
one. Each later part is a decision of its own, on the metadata as they are then, so other requests
are served in between.

Until the last part, an inactive broker may still be listed as a leader or in an ISR. It is not
elected or added to an ISR, since it is inactive; and it is not unfenced or registered again while
it is in an ISR (`brokers.py`). All of that follows from the log, so a new active controller needs
to know nothing of its predecessor: it examines all partitions once.

There is no index of partitions by broker. To examine a million partitions takes a tenth of a
second, and to keep an index cost more than all the rest of creating them.
"""

from collections.abc import Iterator
from typing import NamedTuple

from controller.plan.decision import Decision
from controller.plan.partition_leaders import Changes, Update, active_brokers
from controller.plan.view import View
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.common.metadata.image import EMPTY, BrokerImage, PartitionImage
from klamm.common.metadata.records import MetadataRecord
from klamm.common.persistent_map import Map

CHANGES_MAX = 2_500
"""The most partitions that one part changes. That takes the active controller up to 0.1 s."""

EXAMINED_MAX = 100_000
"""A part also ends when it has examined this many partitions."""

TOPIC_COST = 4
"""How many examined partitions it counts for to look up a topic."""


class Progress(NamedTuple):
    """Where the next part of a failover begins. The default is a failover that is complete."""

    brokers: Map[NodeId, BrokerImage] = EMPTY.brokers
    """The brokers for which the failover was begun. If they change, it begins again."""
    topics: tuple[TopicId, ...] = ()
    """The topics at that time. Partitions that are created later have only active brokers in their
    ISR."""
    step: int = 0
    """Each topic has two steps: first those of all topics for leaders, then those for ISRs."""
    partition: int = 0
    """The first partition that this step has not examined."""

    def is_complete(self, view: View) -> bool:
        """Whether all partitions are in line with the brokers of `view`."""
        return self.brokers is view.image.brokers and self.step == 2 * len(self.topics)


def next_part(view: View, progress: Progress) -> Decision[Progress]:
    """Decide the next part. The result is the progress that holds once it is committed."""
    if progress.brokers is not view.image.brokers:
        progress = _begin(view)
    return _part(view, progress, active_brokers(view))


def first_part(view: View, active: frozenset[NodeId]) -> tuple[MetadataRecord, ...]:
    """The changes to write together with those after which the `active` brokers are active."""
    return _part(view, _begin(view), active).records


def _begin(view: View) -> Progress:
    return Progress(view.image.brokers, tuple(view.image.topics.by_id))


def _part(view: View, progress: Progress, active: frozenset[NodeId]) -> Decision[Progress]:
    _, topics, step, first = progress
    changes, left, examined = Changes(view), CHANGES_MAX, 0
    all_active = active.issuperset
    while step < 2 * len(topics) and left and examined < EXAMINED_MAX:
        topic_id = topics[step % len(topics)]
        topic = view.image.topics.by_id.get(topic_id)
        partitions = topic.partitions if topic else ()
        some = partitions[first : first + EXAMINED_MAX]
        if step < len(topics):
            found = [it for it in some if it.leader not in active and _may_change(it, active)]
        else:
            done = changes.of(topic_id)
            found = [it for it in some if not all_active(it.isr) and it.partition not in done]
        rules = changes.rules(topic_id) if found else None
        for partition in found[:left]:
            isr = tuple([replica for replica in partition.isr if replica in active])
            changes.add(topic_id, partition, Update(isr), active.__contains__, rules)
        first = found[left].partition if len(found) > left else first + len(some)
        if first >= len(partitions):
            step, first = step + 1, 0
        left -= min(left, len(found))
        examined += len(some) + TOPIC_COST
    return Decision(changes.records(), progress._replace(step=step, partition=first))


def _may_change(partition: PartitionImage, active: frozenset[NodeId]) -> bool:
    """Whether an election may have a result: there is a leader to remove, or a replica to elect."""
    return partition.leader != NO_NODE or not active.isdisjoint(partition.replicas)


def in_sync_on(
    view: View, broker: NodeId, *, or_eligible: bool = False
) -> Iterator[tuple[TopicId, PartitionImage]]:
    """The partitions that have `broker` in their ISR, or among their eligible replicas.

    Topics come in the reverse order of a failover, so that one that it has left is found at once.
    """
    for topic in reversed(list(view.image.topics.by_id.values())):
        for partition in topic.partitions:
            if broker in partition.isr or (or_eligible and broker in partition.elr):
                yield topic.topic_id, partition


def is_in_an_isr(view: View, broker: NodeId) -> bool:
    """Whether the broker is in any ISR. For one that is not active: its failover is incomplete."""
    return any(in_sync_on(view, broker))
