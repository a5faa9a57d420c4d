"""Updates partition leaders and ISRs after a broker's state changes.

A *failover* is one pass over all the partitions. It removes inactive brokers from each ISR and
elects a leader wherever there is no active one. The pass is split into *parts* of limited size. The
first part is written together with the broker's new state, and in most clusters it is the only one.
Each later part is a separate decision based on the latest metadata, so other requests are served in
between.

Until the last part, an inactive broker may still be listed as a leader or ISR member. It cannot be
elected or added to an ISR, and it cannot be unfenced or register again until it has left every ISR
(see `brokers.py`). These rules depend only on the log, so a new active controller needs no
handover. It simply scans all the partitions once.

There is no index of partitions by broker. A failover scans all partitions instead, because
maintaining an index would slow down the creation of every partition.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from controller.plan.decision import Decision
from controller.plan.partition_leaders import Changes, Update, active_brokers
from controller.plan.unclean_recovery import is_trusted_last_leader
from controller.plan.view import View
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.common.persistent_map import Map
from klamm.metadata.image import EMPTY, BrokerImage, PartitionImage
from klamm.metadata.records import MetadataRecord

CHANGES_MAX = 2_500
"""Maximum number of partitions changed in one part of a failover, to keep each part short."""

PARTITION_COST = 1 / 40
TOPIC_COST = 1 / 10
"""The costs of examining a partition and of looking up a topic, relative to changing a partition.
They count towards CHANGES_MAX, so even a part that changes nothing finishes quickly."""


class Progress(NamedTuple):
    """Where the next part of a failover starts. The default value means that no work is left."""

    brokers: Map[NodeId, BrokerImage] = EMPTY.brokers
    """The broker states that this failover is based on. If they change, it starts over."""
    topics: tuple[TopicId, ...] = ()
    """The topics that existed when the failover started. Later topics need no check, because new
    partitions have only active brokers in their ISR."""
    topic: int = 0
    """The index in `topics` of the first topic that has not been fully examined."""
    partition: int = 0
    """The first partition in the current topic that has not been examined."""

    def is_complete(self, view: View) -> bool:
        """Whether every partition has been updated for the broker states in `view`."""
        return self.brokers is view.image.brokers and self.topic == len(self.topics)


def next_part(view: View, progress: Progress) -> Decision[Progress]:
    """Decide the next part of a failover. Use the resulting progress once it is committed."""
    if progress.brokers is not view.image.brokers:
        progress = _begin(view)
    return _part(view, progress, active_brokers(view))


def first_part(view: View, active: frozenset[NodeId]) -> tuple[MetadataRecord, ...]:
    """Return the partition changes to write together with a broker state change.

    `active` is the set of brokers that will be active after that change.
    """
    return _part(view, _begin(view), active).records


def _begin(view: View) -> Progress:
    return Progress(view.image.brokers, tuple(view.image.topics.by_id))


def _part(view: View, progress: Progress, active: frozenset[NodeId]) -> Decision[Progress]:
    """Process partitions from `progress` until the CHANGES_MAX budget is spent."""
    changes = Changes(view)
    cost = 0.0
    index = progress.topic
    first_partition = progress.partition
    while index < len(progress.topics) and cost < CHANGES_MAX:
        topic_id = progress.topics[index]
        topic = view.image.topics.by_id.get(topic_id)
        partitions = () if topic is None else topic.partitions[first_partition:]
        for partition in _needing_failover(partitions, active):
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


def _needing_failover(
    partitions: Iterable[PartitionImage], active: frozenset[NodeId]
) -> Iterator[PartitionImage]:
    """Yield the partitions that have an inactive ISR member, or no leader but an active replica."""
    for partition in partitions:
        if not active.issuperset(partition.isr) or (
            partition.leader == NO_NODE and not active.isdisjoint(partition.replicas)
        ):
            yield partition


def partitions_in_sync_on(
    view: View, broker: NodeId, *, or_eligible: bool = False
) -> Iterator[tuple[TopicId, PartitionImage]]:
    """Yield the partitions that have `broker` in their ISR.

    With `or_eligible`, also yield partitions for which it is an eligible leader replica, a replica
    awaited by unclean recovery, or the trusted last leader.

    Topics are scanned in the opposite order to a failover, so partitions that the failover has not
    reached yet are found first.
    """
    for topic in reversed(list(view.image.topics.by_id.values())):
        for partition in topic.partitions:
            if broker not in partition.replicas:
                continue  # The usual case in a large cluster, and much quicker to check.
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
    """Whether an inactive broker is still in any ISR, which means its failover is incomplete.

    Given the failover's `progress`, this skips the topics that have already been processed.
    """
    if progress is None or progress.brokers is not view.image.brokers:
        return any(partitions_in_sync_on(view, broker))
    remaining_topics = map(view.image.topics.by_id.get, reversed(progress.topics[progress.topic :]))
    return any(
        broker in partition.isr
        for topic in remaining_topics
        if topic
        for partition in topic.partitions
    )
