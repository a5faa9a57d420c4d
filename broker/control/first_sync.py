"""Keeps a newly started broker unready until it has rejoined its ISRs.

A rolling restart stops the next broker as soon as this one reports ready. If this broker were not
back in sync by then, partitions could drop below `min.insync.replicas` or lose their last complete
replica. The broker does not wait for partitions that have no leader.
"""

from klamm.common.ids import NO_NODE, NodeId
from klamm.common.not_ready import NotReady, WaitReason
from klamm.metadata.image import TopicsImage


class FirstSync:
    """Remembers that the broker was in sync, so that later lag does not make it unready."""

    def __init__(self, broker_id: NodeId) -> None:
        self._broker_id = broker_id
        self._is_done = False

    def not_ready(self, topics: TopicsImage) -> list[NotReady]:
        """Return why the broker is not ready. Once a call finds the broker in the ISR of all its
        partitions that have a leader, the list is always empty. Leaderless partitions have nothing
        to copy.

        Args:
            topics: From an image that includes this process's registration.
        """
        if self._is_done:
            return []
        out_of_sync = [
            f"{topic.name}-{partition.partition}"
            for topic in topics
            for partition in topic.partitions
            if self._broker_id in partition.replicas
            and self._broker_id not in partition.isr
            and partition.leader != NO_NODE
        ]
        self._is_done = not out_of_sync
        suffix = f" and {len(out_of_sync) - 1} more" if len(out_of_sync) > 1 else ""
        if not out_of_sync:
            return []
        text = (
            "the broker has not been in sync since it started: it is not in the ISR of "
            f"{out_of_sync[0]}{suffix}"
        )
        return [NotReady(text, WaitReason.REPLICATION)]
