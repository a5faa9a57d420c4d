"""The grid of the page: the state of each partition's replica on each broker. Pure."""

from collections.abc import Iterable
from typing import Any

from klamm.admin_client.changes import INTERNAL
from klamm.v1 import metadata_pb2 as pb

PARTITIONS_MAX = 2_000
"""The grid has so many partitions of all topics together. The others are only counted."""


def of_topics(topics: Iterable[pb.Topic], brokers: Iterable[pb.Broker]) -> list[dict[str, Any]]:
    """The topics as JSON, internal topics last.

    Each has its `name`, its `partition_count`, and its first `partitions`. Each of these maps the
    ids of the brokers that have a replica to "leader", "in sync", "behind" or "offline".
    """
    serving = {broker.broker_id for broker in brokers if broker.state != pb.BROKER_STATE_FENCED}
    found = []
    room = PARTITIONS_MAX
    for topic in sorted(topics, key=lambda topic: topic.name.startswith(INTERNAL)):
        shown = [
            {broker: _state(partition, broker, broker in serving) for broker in partition.replicas}
            for partition in topic.partitions[:room]
        ]
        room -= len(shown)
        found.append(
            {"name": topic.name, "partition_count": len(topic.partitions), "partitions": shown}
        )
    return found


def _state(partition: pb.Partition, broker: int, is_serving: bool) -> str:
    if broker == partition.leader_id:
        return "leader"
    if not is_serving:  # As in Kafka, the replicas of fenced and unknown brokers are offline.
        return "offline"
    return "in sync" if broker in partition.isr else "behind"
