"""OffsetForLeaderEpoch (key 23): tells consumers where an epoch ends, to detect truncation.

Source: KIP-101, KIP-320.
"""

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import CLUSTER_ACTION, DESCRIBE, TOPIC, Api, Caller, Role, Rule
from broker.replica.manager import ReplicaManager
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, TopicPartition
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
    OffsetForLeaderTopicResult,
)


def handle(
    services: BrokerServices, context: RequestContext, request: OffsetForLeaderEpochRequest
) -> OffsetForLeaderEpochResponse:
    """Return end offsets for partitions that this broker leads."""
    topics = [
        OffsetForLeaderTopicResult(
            topic=topic.topic,
            partitions=[
                _partition_result(services.replicas, topic.topic, partition)
                for partition in topic.partitions
            ],
        )
        for topic in request.topics
    ]
    return OffsetForLeaderEpochResponse(topics=topics)


def _partition_result(
    replicas: ReplicaManager, topic: str, requested: OffsetForLeaderPartition
) -> EpochEndOffset:
    try:
        partition = replicas.partition(topic, requested.partition)
        if partition is None:
            raise replicas.missing_partition_error(TopicPartition(topic, requested.partition))
        partition.require_leader(Epoch(requested.current_leader_epoch))
    except ApiError as error:
        return EpochEndOffset(error_code=error.code, partition=requested.partition)
    end = partition.end_of_epoch(Epoch(requested.leader_epoch))
    if end is None:
        return EpochEndOffset(partition=requested.partition)
    return EpochEndOffset(
        partition=requested.partition, leader_epoch=end.epoch, end_offset=end.offset
    )


def _may_read(caller: Caller, topic: OffsetForLeaderTopic) -> ErrorCode:
    return caller.check(CLUSTER_ACTION) and caller.check(DESCRIBE, TOPIC, topic.topic)


APIS = (
    Api(
        ApiKey.OFFSET_FOR_LEADER_EPOCH,
        handle,
        Rule(element_checks={"topics": _may_read}),
        is_divisible=True,
        role=Role.LEADER,
    ),
)
