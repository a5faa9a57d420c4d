"""Brings the partitions in line with the brokers, in parts of a limited size.

    a broker's state changes ──▶ one pass over all partitions: remove brokers that are not active
                                 from the ISR, and elect a leader where none is active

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

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from controller.plan.decision import Decision
from controller.plan.partition_leaders import Changes, Update, active_brokers
from controller.plan.unclean_recovery import is_trusted_last_leader
from controller.plan.view import View
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.common.metadata.image import EMPTY, BrokerImage, PartitionImage
from klamm.common.metadata.records import MetadataRecord
from klamm.common.persistent_map import Map

CHANGES_MAX = 2_500
"""The most partitions that one part changes. That takes the active controller up to 0.1 s."""

PARTITION_COST = 1 / 40
TOPIC_COST = 1 / 10
"""What it costs to examine a partition and to look up a topic, in changes. This counts towards
CHANGES_MAX, so that a part which finds nothing to change is short, too."""


class Progress(NamedTuple):
    """Where the next part of a failover begins. The default is a failover that is complete."""

    brokers: Map[NodeId, BrokerImage] = EMPTY.brokers
    """The brokers for which the failover was begun. If they change, it begins again."""
    topics: tuple[TopicId, ...] = ()
    """The topics at that time. Partitions that are created later have only active brokers in their
    ISR."""
    topic: int = 0
    """The index of the first of `topics` that has not been examined completely."""
    partition: int = 0
    """The first partition of that topic that has not been examined."""

    def is_complete(self, view: View) -> bool:
        """Whether all partitions are in line with the brokers of `view`."""
        return self.brokers is view.image.brokers and self.topic == len(self.topics)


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
    """Go through the partitions from `progress` on, until CHANGES_MAX is used up."""
    changes = Changes(view)
    cost = 0.0
    index = progress.topic
    first_partition = progress.partition
    while index < len(progress.topics) and cost < CHANGES_MAX:
        topic_id = progress.topics[index]
        topic = view.image.topics.by_id.get(topic_id)
        partitions = () if topic is None else topic.partitions[first_partition:]
        for partition in _out_of_line(partitions, active):
            if cost >= CHANGES_MAX:
                rest = progress._replace(topic=index, partition=partition.partition)
                return Decision(changes.records(), rest)
            isr = tuple([replica for replica in partition.isr if replica in active])
            changes.add(topic_id, partition, Update(isr), active.__contains__)
            cost += 1
        cost += TOPIC_COST + PARTITION_COST * len(partitions)
        index += 1
        first_partition = 0
    return Decision(changes.records(), progress._replace(topic=index, partition=0))


def _out_of_line(
    partitions: Iterable[PartitionImage], active: frozenset[NodeId]
) -> Iterator[PartitionImage]:
    """The partitions with an inactive broker in their ISR, and those without a leader that have an
    active replica, which might be elected."""
    for partition in partitions:
        if not active.issuperset(partition.isr) or (
            partition.leader == NO_NODE and not active.isdisjoint(partition.replicas)
        ):
            yield partition


def in_sync_on(
    view: View, broker: NodeId, *, or_eligible: bool = False
) -> Iterator[tuple[TopicId, PartitionImage]]:
    """The partitions that have `broker` in their ISR; with `or_eligible`, also those that have it
    among their eligible replicas, whose recovery awaits it, or that trust it as their last leader.

    Topics come in the reverse order of a failover, so that one that it has left is found at once.
    """
    for topic in reversed(list(view.image.topics.by_id.values())):
        for partition in topic.partitions:
            if broker in partition.isr or (
                or_eligible
                and (
                    broker in partition.elr
                    or broker in partition.recovery.awaited
                    or is_trusted_last_leader(partition, broker)
                )
            ):
                yield topic.topic_id, partition


def is_in_an_isr(view: View, broker: NodeId, progress: Progress | None = None) -> bool:
    """Whether a broker that is not active is in any ISR, so that its failover is incomplete. With
    the `progress` of that failover, only the topics that it has left are examined."""
    if progress is None or progress.brokers is not view.image.brokers:
        return any(in_sync_on(view, broker))
    left = map(view.image.topics.by_id.get, reversed(progress.topics[progress.topic :]))
    return any(broker in partition.isr for topic in left if topic for partition in topic.partitions)
