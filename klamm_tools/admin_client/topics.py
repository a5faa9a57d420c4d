"""Creates, describes, changes and deletes topics.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.request_limits import PARTITIONS_MAX
from klamm.protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from klamm.protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreatableTopicResult,
    CreateTopicsRequest,
)
from klamm.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from klamm.protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
    TopicRequest,
)
from klamm.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from klamm_tools.admin_client.job import PART_ITEMS_MAX
from klamm_tools.admin_client.kafka_client import (
    RETRY_PAUSE_S,
    KafkaClient,
    Result,
    check,
    error_in,
)

Topic = DescribeTopicPartitionsResponseTopic
Partition = DescribeTopicPartitionsResponsePartition

BROKERS_DEFAULT = -1
"""For the number of partitions, and for the replication factor."""

TIMEOUT_MS = 30_000
"""How long a broker may take for a change."""

CREATION_WAIT_S = 3.0
"""How long to wait for a topic that the brokers may auto-create."""

PARTITIONS_PER_RESPONSE = 2_000


async def names(client: KafkaClient) -> list[str]:
    """The names of all topics, in alphabetical order."""
    response = await client.metadata()
    return sorted(topic.name for topic in response.topics if topic.name is not None)


async def partitions_for_producer(client: KafkaClient, topic: str) -> list[int]:
    """The numbers of a topic's partitions. As for a producer, a missing topic is created if the
    brokers have `auto.create.topics.enable`.

    Raises:
        ApiError: UNKNOWN_TOPIC_OR_PARTITION, if the topic is still missing after CREATION_WAIT_S.
    """
    requested = [MetadataRequestTopic(name=topic)]
    request = MetadataRequest(topics=requested, allow_auto_topic_creation=True)
    end_s = time.monotonic() + CREATION_WAIT_S
    while True:
        (topic_metadata,) = (await client.any(request)).topics
        # Apache Kafka also returns the first of these errors while it is creating the topic.
        retriable_errors = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.LEADER_NOT_AVAILABLE
        if topic_metadata.error_code not in retriable_errors or time.monotonic() >= end_s:
            check(topic_metadata)
            return sorted(partition.partition_index for partition in topic_metadata.partitions)
        await asyncio.sleep(RETRY_PAUSE_S)


async def describe(
    client: KafkaClient,
    topics: Sequence[str],
    partitions_per_response: int = PARTITIONS_PER_RESPONSE,
) -> list[Topic]:
    """Topics with all of their partitions, in the order of their names.

    Apache Kafka supports this API from version 3.9. With older brokers, the partitions' eligible
    leader replicas are None.
    """
    return [
        topic
        for part in client.job.parts(sorted(topics), "describing topics")
        for topic in await _describe(client, part, partitions_per_response)
    ]


async def _describe(
    client: KafkaClient, topics: Sequence[str], partitions_per_response: int
) -> list[Topic]:
    request = DescribeTopicPartitionsRequest(
        topics=[TopicRequest(name=name) for name in topics],
        response_partition_limit=partitions_per_response,
    )
    topics_by_name: dict[str, Topic] = {}
    while True:
        try:
            response = await client.any(request)
        except ApiError as error:
            if error.code is not ErrorCode.UNSUPPORTED_VERSION:
                raise
            return await _describe_by_metadata(client, topics)
        for topic in response.topics:
            check(topic)
            # A topic that continues from the previous page appears again.
            first = topics_by_name.setdefault(topic.name or "", topic)
            if first is not topic:
                first.partitions += topic.partitions
        if response.next_cursor is None:
            return list(topics_by_name.values())
        request.cursor = response.next_cursor


async def _describe_by_metadata(client: KafkaClient, topics: Sequence[str]) -> list[Topic]:
    response = await client.metadata(topics)
    for topic in response.topics:
        check(topic)
    return [
        Topic(
            name=topic.name,
            topic_id=topic.topic_id,
            is_internal=topic.is_internal,
            partitions=[
                Partition(
                    partition_index=partition.partition_index,
                    leader_id=partition.leader_id,
                    leader_epoch=partition.leader_epoch,
                    replica_nodes=partition.replica_nodes,
                    isr_nodes=partition.isr_nodes,
                    offline_replicas=partition.offline_replicas,
                )
                for partition in topic.partitions
            ],
        )
        for topic in response.topics
    ]


async def create(
    client: KafkaClient,
    name: str,
    *,
    partitions: int = BROKERS_DEFAULT,
    replication_factor: int = BROKERS_DEFAULT,
    assignment: Sequence[Sequence[int]] = (),
    configs: Mapping[str, str | None] | None = None,
    validate_only: bool = False,
) -> CreatableTopicResult:
    """Create a topic, and return its description.

    Args:
        client: The cluster.
        name: The topic's name.
        partitions: How many. BROKERS_DEFAULT with an assignment.
        replication_factor: How many replicas of each partition. BROKERS_DEFAULT with an assignment.
        assignment: The brokers of each partition, the preferred leader first.
        configs: What differs from the brokers' defaults.
        validate_only: Only check whether it is possible.
    """
    topic = CreatableTopic(
        name=name,
        num_partitions=partitions,
        replication_factor=replication_factor,
        assignments=[
            CreatableReplicaAssignment(partition_index=index, broker_ids=list(brokers))
            for index, brokers in enumerate(assignment)
        ],
        configs=[
            CreatableTopicConfig(name=key, value=value) for key, value in (configs or {}).items()
        ],
    )
    request = CreateTopicsRequest(
        topics=[topic], timeout_ms=TIMEOUT_MS, validate_only=validate_only
    )
    response = await client.any(request)
    result: CreatableTopicResult = response.topics[0]
    check(result)
    return result


async def add_partitions(
    client: KafkaClient, counts: Mapping[str, int], assignment: Sequence[Sequence[int]] = ()
) -> None:
    """Increase topics to this many partitions. If one is refused, the others still change.

    Args:
        client: The cluster.
        counts: The new number for each topic.
        assignment: The brokers of each new partition; by default, the controller chooses them.
    """
    assignments = [CreatePartitionsAssignment(broker_ids=list(brokers)) for brokers in assignment]
    size = max(1, min(PART_ITEMS_MAX, PARTITIONS_MAX // max([1, *counts.values()])))
    results: list[Result] = []
    for part in client.job.parts(counts, "adding partitions to topics", size):
        request = CreatePartitionsRequest(
            topics=[
                CreatePartitionsTopic(
                    name=name, count=counts[name], assignments=assignments or None
                )
                for name in part
            ],
            timeout_ms=TIMEOUT_MS,
        )
        for added in (await client.any(request)).results:
            client.job.record(added.name, error_in(added))
            results.append(added)
    for result in results:
        check(result)


async def delete(client: KafkaClient, topics: Iterable[str]) -> None:
    """Delete topics. If one is refused, the others are still deleted."""
    results: list[Result] = []
    for part in client.job.parts(topics, "deleting topics"):
        request = DeleteTopicsRequest(
            topics=[DeleteTopicState(name=name) for name in part],
            topic_names=part,
            timeout_ms=TIMEOUT_MS,
        )
        for deleted in (await client.any(request)).responses:
            client.job.record(deleted.name, error_in(deleted))
            results.append(deleted)
    for result in results:
        check(result)
