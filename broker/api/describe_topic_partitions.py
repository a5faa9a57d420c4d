"""DescribeTopicPartitions (key 75): describes topics, with pagination. Source: KIP-966.

The response always includes the authorized operations, because the request cannot opt out.
"""

from broker import records_thread
from broker.api.authorization import authorized_operations, is_authorized
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import Api, Rule
from broker.api.metadata_entries import TopicEntryBuilder
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata.access import AclOperation, AclResourceType
from klamm.metadata.image import MetadataImage, PartitionImage
from klamm.metadata.topic_names import INTERNAL_TOPICS
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
)

PARTITIONS_MAX = 2_000
"""Limit for one response; Kafka's default of `max.request.partition.size.limit`."""

_METADATA_VERSION = 13
"""Partitions have the same error codes as in this version of Metadata."""


async def handle(
    services: BrokerServices, context: RequestContext, request: DescribeTopicPartitionsRequest
) -> DescribeTopicPartitionsResponse:
    """Return the requested topics, or all if none are named, beginning at the cursor."""
    image = services.metadata.image
    cursor = request.cursor
    if cursor is not None and cursor.partition_index < 0:
        raise ApiError(ErrorCode.INVALID_REQUEST, "the cursor's partition must not be negative")
    remaining = max(1, min(request.response_partition_limit, PARTITIONS_MAX))
    response = DescribeTopicPartitionsResponse()
    builder = TopicEntryBuilder(image, _METADATA_VERSION, context.listener)
    time_slices = services.long_work.time_slices
    for name in await records_thread.run(_names, image, request):
        await time_slices.wait()
        topic = image.topics.named(name)
        code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if topic is None else ErrorCode.NONE
        if not is_authorized(services, context, AclOperation.DESCRIBE, AclResourceType.TOPIC, name):
            code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        if topic is None or code:
            if request.topics:  # If all topics are requested, only visible ones are returned.
                entry = DescribeTopicPartitionsResponseTopic(name=name, error_code=code)
                response.topics.append(entry)
            continue
        first = cursor.partition_index if cursor and cursor.topic_name == name else 0
        if remaining == 0:
            response.next_cursor = Cursor(topic_name=name, partition_index=first)
            break
        page = topic.partitions[first : first + remaining]
        response.topics.append(
            DescribeTopicPartitionsResponseTopic(
                name=name,
                topic_id=topic.topic_id,
                is_internal=name in INTERNAL_TOPICS,
                partitions=[_partition(builder, index) for index in page],
            )
        )
        remaining -= len(page)
        if first + len(page) < len(topic.partitions):
            next_index = first + len(page)
            response.next_cursor = Cursor(topic_name=name, partition_index=next_index)
            break
    for topic_result in response.topics:
        await time_slices.wait()
        if (
            topic_result.name is not None
            and topic_result.error_code != ErrorCode.TOPIC_AUTHORIZATION_FAILED
        ):
            operations = authorized_operations(
                services, context, AclResourceType.TOPIC, topic_result.name
            )
            topic_result.topic_authorized_operations = operations
    return response


def _names(image: MetadataImage, request: DescribeTopicPartitionsRequest) -> list[str]:
    names = {topic.name for topic in request.topics} or set(image.topics.by_name)
    start = "" if request.cursor is None else request.cursor.topic_name
    return sorted(name for name in names if name >= start)


def _partition(
    builder: TopicEntryBuilder, partition: PartitionImage
) -> DescribeTopicPartitionsResponsePartition:
    entry = builder.partition(partition)
    last_known_elr: tuple[NodeId, ...] = ()
    if partition.last_known_leader >= 0:
        last_known_elr = (partition.last_known_leader,)
    return DescribeTopicPartitionsResponsePartition(
        error_code=entry.error_code,
        partition_index=entry.partition_index,
        leader_id=entry.leader_id,
        leader_epoch=entry.leader_epoch,
        replica_nodes=entry.replica_nodes,
        isr_nodes=entry.isr_nodes,
        eligible_leader_replicas=list(partition.elr),
        last_known_elr=list(last_known_elr),
        offline_replicas=entry.offline_replicas,
    )


# The handler checks the ACLs itself.
APIS = (Api(ApiKey.DESCRIBE_TOPIC_PARTITIONS, handle, Rule(), has_large_responses=True),)
