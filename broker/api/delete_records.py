"""DeleteRecords (key 21): deletes the records of a partition before an offset. Source: KIP-107.

The broker waits until the replicas on all active brokers have advanced their log start offsets, or
until the timeout. It also saves its own log start offset to disk before responding. If that write
fails, it is retried later and the request still succeeds, so that DeleteRecords can be used to free
a full disk. The next retention run deletes the files.
"""

import asyncio

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import DELETE, SLOW_ELEMENTS_AT_ONCE, Api, Role, Rule, on_topic
from broker.replica.partition import Partition
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset, TopicPartition
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)

TIMEOUT_MS_MAX = 600_000
TO_HIGH_WATERMARK = -1


async def handle(
    services: BrokerServices, context: RequestContext, request: DeleteRecordsRequest
) -> DeleteRecordsResponse:
    """Delete records in all partitions concurrently."""
    timeout_ms = max(0, min(request.timeout_ms, TIMEOUT_MS_MAX))
    deadline_s = asyncio.get_running_loop().time() + timeout_ms / 1_000
    deletions = [
        _partition_result(services, topic.name, partition, deadline_s)
        for topic in request.topics
        for partition in topic.partitions
    ]
    results = iter(await asyncio.gather(*deletions))
    await services.replicas.save_log_starts()
    return DeleteRecordsResponse(
        topics=[
            DeleteRecordsTopicResult(
                name=topic.name, partitions=[next(results) for _ in topic.partitions]
            )
            for topic in request.topics
        ]
    )


async def _partition_result(
    services: BrokerServices, topic: str, requested: DeleteRecordsPartition, deadline_s: float
) -> DeleteRecordsPartitionResult:
    low_watermark = Offset(-1)
    code = ErrorCode.NONE
    try:
        name = TopicPartition(topic, requested.partition_index)
        partition = services.replicas.partition(topic, requested.partition_index)
        if partition is None:
            raise services.replicas.missing_partition_error(name)
        low_watermark = await _delete(partition, requested.offset, deadline_s)
    except ApiError as error:
        code = error.code
    return DeleteRecordsPartitionResult(
        partition_index=requested.partition_index, low_watermark=low_watermark, error_code=code
    )


async def _delete(partition: Partition, before_offset: int, deadline_s: float) -> Offset:
    """Delete the records before an offset, and return the low watermark.

    Raises:
        ApiError: With REQUEST_TIMED_OUT, the leader has deleted the records but some replicas have
            not. NOT_LEADER_OR_FOLLOWER can mean the same. With any other code, nothing was deleted.
    """
    partition.require_leader()
    if "delete" not in partition.config.cleanup_policy:
        raise ApiError(ErrorCode.POLICY_VIOLATION, "the topic's cleanup.policy is not delete")
    offset = (
        partition.high_watermark if before_offset == TO_HIGH_WATERMARK else Offset(before_offset)
    )
    if not 0 <= offset <= partition.high_watermark:
        why = f"offset {before_offset} is beyond the high watermark {partition.high_watermark}"
        raise ApiError(ErrorCode.OFFSET_OUT_OF_RANGE, why)
    partition.delete_before(offset)
    try:
        async with asyncio.timeout_at(deadline_s):
            while (low_watermark := partition.low_watermark) < offset:
                await partition.retention.follower_start_changed.wait()
                partition.require_leader()  # Only a leader knows where the followers' logs begin.
    except TimeoutError:
        raise ApiError(
            ErrorCode.REQUEST_TIMED_OUT, "not every replica has deleted the records yet"
        ) from None
    return low_watermark


APIS = (
    Api(
        ApiKey.DELETE_RECORDS,
        handle,
        Rule(element_checks={"topics": on_topic(DELETE)}),
        is_change=True,
        is_divisible=True,
        elements_at_once=SLOW_ELEMENTS_AT_ONCE,
        role=Role.LEADER,
    ),
)
