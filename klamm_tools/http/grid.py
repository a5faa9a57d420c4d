"""Builds the console's grid, which shows the state of each partition on each broker."""

from collections.abc import Iterable
from typing import Any

from klamm.common.formatting import format_count
from klamm.common.ids import NO_NODE
from klamm.v1 import metadata_pb2 as pb
from klamm_tools.admin_client.health import Severity
from klamm_tools.admin_client.history.entries import INTERNAL
from klamm_tools.admin_client.min_insync import min_insync

PARTITIONS_MAX = 2_000
"""The most partitions that the grid shows, across all topics. The rest are only counted."""

WORST_FIRST = (Severity.OUTAGE, Severity.WARNING, Severity.OK)


def of_topics(topics: Iterable[pb.Topic], brokers: Iterable[pb.Broker]) -> list[dict[str, Any]]:
    """Return the topics as JSON: the most serious problems first, and otherwise internal ones last.

    Each topic has its `name`, `severity`, `partition_count` and first `partitions`. A partition
    maps the id of each broker with a replica to "leader", "in sync", "behind" or "offline".
    `rejecting` lists the partitions that reject `acks=all` writes. An internal topic `is_collapsed`
    to its one-line `summary`, because its many partitions would push the history off the screen.
    """
    unfenced = {broker.broker_id for broker in brokers if broker.state != pb.BROKER_STATE_FENCED}
    ranked = [(_severity(topic), topic.name.startswith(INTERNAL), topic) for topic in topics]
    ranked.sort(key=lambda rank: (WORST_FIRST.index(rank[0]), rank[1]))
    topics_json = []
    capacity = PARTITIONS_MAX
    for severity, is_internal, topic in ranked:
        shown = topic.partitions[:capacity]
        capacity -= len(shown)
        topics_json.append(
            {
                "name": topic.name,
                "severity": severity,
                "is_collapsed": is_internal,
                "summary": _summary(topic),
                "partition_count": len(topic.partitions),
                "partitions": [
                    {
                        broker: _state(partition, broker, broker in unfenced)
                        for broker in partition.replicas
                    }
                    for partition in shown
                ],
                "rejecting": [
                    partition.partition for partition in shown if _rejects_writes(topic, partition)
                ],
            }
        )
    return topics_json


def _rejects_writes(topic: pb.Topic, partition: pb.Partition) -> bool:
    return partition.leader_id == NO_NODE or len(partition.isr) < min_insync(topic, partition)


def _summary(topic: pb.Topic) -> str:
    total = format_count(len(topic.partitions), "partition")
    if rejecting := sum(_rejects_writes(topic, partition) for partition in topic.partitions):
        return f"{total}, {rejecting} rejecting writes"
    if degraded := sum(
        len(partition.isr) < len(partition.replicas) for partition in topic.partitions
    ):
        return f"{total}, {degraded} under-replicated"
    return f"{total}, all in sync"


def _severity(topic: pb.Topic) -> Severity:
    if any(_rejects_writes(topic, partition) for partition in topic.partitions):
        return Severity.OUTAGE
    is_in_sync = all(
        len(partition.isr) == len(partition.replicas) for partition in topic.partitions
    )
    return Severity.OK if is_in_sync else Severity.WARNING


def _state(partition: pb.Partition, broker: int, is_unfenced: bool) -> str:
    if broker == partition.leader_id:
        return "leader"
    if not is_unfenced:  # As in Kafka, the replicas of fenced and unknown brokers are offline.
        return "offline"
    return "in sync" if broker in partition.isr else "behind"
