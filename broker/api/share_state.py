"""ReadShareGroupState (key 84) and WriteShareGroupState (key 85).

Partition leaders use these APIs to store a share group's delivery state on the group's coordinator
(see `broker/shares`). Each write contains the partition's complete state, whereas Kafka sends only
the changes.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any
from uuid import UUID

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import CLUSTER_ACTION, Api, Limit, Role, Rule, on_cluster
from broker.api.group_confirmation import with_confirmation
from broker.coordination.confirmation import FINAL_SHARE_STATE_ERRORS
from broker.coordination.result import CoordinatorResult
from broker.groups.share import ShareGroup
from broker.groups.share_records import SharePartitionStateValue
from broker.shares.stored_state import PARTITIONS_MAX
from klamm.common.errors import ApiError
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import read_share_group_state as reading
from klamm.protocol.messages import write_share_group_state as writing

ELEMENTS_MAX = 2_000
"""Limit for the topics and partitions of one request. Brokers send at most PARTITIONS_MAX each."""


async def read(
    services: BrokerServices,
    context: RequestContext,
    request: reading.ReadShareGroupStateRequest,
) -> reading.ReadShareGroupStateResponse:
    """Return the group's stored state to a broker that has started serving it as these partitions'
    leader."""
    results = []
    for topic in request.topics:
        topic_result = reading.ReadStateResult(topic_id=topic.topic_id)
        results.append(topic_result)
        for partition_data in topic.partitions:
            await services.long_work.time_slices.wait()
            partition = (topic.topic_id, partition_data.partition)
            epoch = partition_data.leader_epoch
            result = reading.PartitionResult(partition=partition_data.partition)
            topic_result.partitions.append(result)
            try:
                value: SharePartitionStateValue = await execute_operation(
                    services, request.group_id, ShareGroup.read_deliveries, partition, epoch
                )
            except ApiError as error:
                result.error_code = error.code
                result.error_message = error.message
                continue
            result.state_epoch = value.state_epoch
            result.start_offset = value.start_offset
            result.state_batches = value.state_batches
    return reading.ReadShareGroupStateResponse(results=results)


async def write(
    services: BrokerServices,
    context: RequestContext,
    request: writing.WriteShareGroupStateRequest,
) -> writing.WriteShareGroupStateResponse:
    """Store the group's progress in these partitions, and wait for all the writes to commit."""
    requested = [
        (topic.topic_id, partition_data)
        for topic in request.topics
        for partition_data in topic.partitions
    ]
    partition_results: deque[writing.PartitionResult] = deque()
    for begin in range(0, len(requested), PARTITIONS_MAX):
        writes = (
            _write_partition(services, request.group_id, topic_id, partition_data)
            for topic_id, partition_data in requested[begin : begin + PARTITIONS_MAX]
        )
        partition_results.extend(await asyncio.gather(*writes))
    results = [
        writing.WriteStateResult(
            topic_id=topic.topic_id,
            partitions=[partition_results.popleft() for _ in topic.partitions],
        )
        for topic in request.topics
    ]
    return writing.WriteShareGroupStateResponse(results=results)


async def _write_partition(
    services: BrokerServices, group_id: str, topic_id: UUID, partition_data: writing.PartitionData
) -> writing.PartitionResult:
    value = SharePartitionStateValue(
        state_epoch=partition_data.state_epoch,
        leader_epoch=partition_data.leader_epoch,
        start_offset=partition_data.start_offset,
        state_batches=partition_data.state_batches,
    )
    partition = (topic_id, partition_data.partition)
    result = writing.PartitionResult(partition=partition_data.partition)
    try:
        await execute_operation(services, group_id, ShareGroup.write_deliveries, partition, value)
    except ApiError as error:
        result.error_code = error.code
        result.error_message = error.message
    return result


async def execute_operation(
    services: BrokerServices,
    group_id: str,
    operation: Callable[..., CoordinatorResult[Any]],
    *arguments: object,
) -> Any:
    """Carry out a share group's decision, and return its response once it is committed.

    Raises:
        ApiError.
    """
    coordinated = services.groups.partitions.for_key(group_id)
    group = coordinated.find(group_id, ShareGroup)
    group_context = coordinated.context(group_id)
    response = coordinated.execute(
        coordinated.groups[group_id], operation(group, *arguments), group_context
    )
    return await response if isinstance(response, Awaitable) else response


_ELEMENTS_LIMIT = Limit(ELEMENTS_MAX, "topics and partitions", ["topics", "topics.partitions"])
_FOR_BROKERS = Rule(on_cluster(CLUSTER_ACTION))

APIS = (
    Api(
        ApiKey.READ_SHARE_GROUP_STATE,
        with_confirmation(read, FINAL_SHARE_STATE_ERRORS),
        _FOR_BROKERS,
        limits=[_ELEMENTS_LIMIT],
        role=Role.GROUP_COORDINATOR,
    ),
    Api(
        ApiKey.WRITE_SHARE_GROUP_STATE,
        with_confirmation(write, FINAL_SHARE_STATE_ERRORS),
        _FOR_BROKERS,
        limits=[_ELEMENTS_LIMIT],
        role=Role.GROUP_COORDINATOR,
    ),
)
