"""Triggers partition leader elections."""

from collections.abc import Iterable
from enum import IntEnum

from klamm.common.errors import ApiError
from klamm.common.ids import TopicPartition
from klamm.protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from klamm_tools.admin_client.kafka_client import KafkaClient, check, error_of

TIMEOUT_MS = 30_000


class ElectionType(IntEnum):
    PREFERRED = 0
    """The first replica becomes the leader, if it is in sync."""
    UNCLEAN = 1
    """A leaderless partition gets a leader that may be missing records."""


async def elect(
    client: KafkaClient,
    election_type: ElectionType,
    partitions: Iterable[TopicPartition] | None = None,
) -> dict[TopicPartition, ApiError | None]:
    """Elect leaders, and return each partition's result: None if it has a new leader, or
    ELECTION_NOT_NEEDED if it already has the right one. Raises the errors of `KafkaClient.any`.

    Args:
        client: The cluster.
        election_type: Which replicas may become the leader.
        partitions: By default, all of them. The result then omits those that need no election.
    """
    if partitions is None:
        return await _elect(client, election_type, None)
    results: dict[TopicPartition, ApiError | None] = {}
    for part in client.job.parts(partitions, "electing leaders"):
        results |= await _elect(client, election_type, part)
        for partition in results.keys() & part:
            client.job.record(partition, results[partition])
    return results


async def _elect(
    client: KafkaClient, election_type: ElectionType, partitions: list[TopicPartition] | None
) -> dict[TopicPartition, ApiError | None]:
    topics: dict[str, list[int]] = {}
    for topic, partition in partitions or ():
        topics.setdefault(topic, []).append(partition)
    topic_partitions = [
        TopicPartitions(topic=name, partitions=indexes) for name, indexes in topics.items()
    ]
    request = ElectLeadersRequest(
        election_type=election_type,
        topic_partitions=None if partitions is None else topic_partitions,
        timeout_ms=TIMEOUT_MS,
    )
    response = await client.any(request)
    check(response)
    return {
        TopicPartition(topic.topic, partition.partition_id): (
            error_of(partition.error_code, partition.error_message)
            if partition.error_code
            else None
        )
        for topic in response.replica_election_results
        for partition in topic.partition_result
    }
