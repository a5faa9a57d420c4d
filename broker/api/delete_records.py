"""DeleteRecords (key 21): deletes the records of a partition before an offset. Source: KIP-107.

The leader stops serving the records at once. The request succeeds when every replica that can be
elected without an unclean election has saved the new log start offset (`leader.deleted_offset`).
REQUEST_TIMED_OUT therefore means that the leader has deleted the records, but another leader may
still have them. NOT_LEADER_OR_FOLLOWER and KAFKA_STORAGE_ERROR can mean the same.

The next retention run deletes the files, even if a full disk keeps the offset from being saved.
"""

import asyncio
from dataclasses import dataclass

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import DELETE, SLOW_ELEMENTS_AT_ONCE, Api, Role, Rule, on_topic
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.replica.purgatory import ParkedProduce
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_OFFSET, Epoch, Offset, TopicPartition
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_records import (
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)

TIMEOUT_MS_MAX = 600_000
TO_HIGH_WATERMARK = -1


@dataclass(slots=True)
class _Deletion:
    """The leader's deletion of one partition's records."""

    partition: Partition
    leader_epoch: Epoch
    offset: Offset
    error: ErrorCode = ErrorCode.NONE


async def handle(
    services: BrokerServices, context: RequestContext, request: DeleteRecordsRequest
) -> DeleteRecordsResponse:
    replicas = services.replicas
    timeout_ms = max(0, min(request.timeout_ms, TIMEOUT_MS_MAX))
    deadline_ms = replicas.now_ms + timeout_ms
    outcomes = [
        _delete(replicas, TopicPartition(topic.name, requested.partition_index), requested.offset)
        for topic in request.topics
        for requested in topic.partitions
    ]
    if deletions := [outcome for outcome in outcomes if isinstance(outcome, _Deletion)]:
        await replicas.save_log_starts()
        await _wait_for_replicas(replicas, deletions, max(0, deadline_ms - replicas.now_ms))
    remaining = iter(outcomes)
    return DeleteRecordsResponse(
        topics=[
            DeleteRecordsTopicResult(
                name=topic.name,
                partitions=[
                    _result(requested.partition_index, next(remaining))
                    for requested in topic.partitions
                ],
            )
            for topic in request.topics
        ]
    )


def _delete(
    replicas: ReplicaManager, name: TopicPartition, before_offset: int
) -> _Deletion | ErrorCode:
    """Delete the leader's records before an offset, or return why nothing was deleted."""
    partition = replicas.partition(*name)
    if partition is None:
        return replicas.missing_partition_error(name).code
    try:
        partition.require_leader()
    except ApiError as error:
        return error.code
    if "delete" not in partition.config.cleanup_policy:
        return ErrorCode.POLICY_VIOLATION
    high_watermark = partition.high_watermark
    offset = high_watermark if before_offset == TO_HIGH_WATERMARK else Offset(before_offset)
    if not 0 <= offset <= high_watermark:
        return ErrorCode.OFFSET_OUT_OF_RANGE
    partition.delete_before(offset)
    return _Deletion(partition, partition.leader_epoch, offset)


async def _wait_for_replicas(
    replicas: ReplicaManager, deletions: list[_Deletion], timeout_ms: int
) -> None:
    """Wait until the deletions can no longer be undone, and set the error of the others."""
    pending = []
    for deletion in deletions:
        partition = deletion.partition
        if not partition.is_usable or partition.leader_epoch != deletion.leader_epoch:
            deletion.error = ErrorCode.NOT_LEADER_OR_FOLLOWER
        elif partition.deleted_offset < deletion.offset:
            deletion.error = ErrorCode.REQUEST_TIMED_OUT
            pending.append(deletion)
    if not pending or not replicas.purgatory.can_park_produce():
        return
    parked = ParkedProduce(replicas.purgatory, asyncio.get_running_loop(), timeout_ms, lambda: None)
    waits = [parked.wait_for(each.offset, each.partition.deletion_waits) for each in pending]
    await parked.future
    for deletion, wait in zip(pending, waits, strict=True):
        deletion.error = wait.error


def _result(index: int, outcome: _Deletion | ErrorCode) -> DeleteRecordsPartitionResult:
    low_watermark = NO_OFFSET
    if isinstance(outcome, _Deletion):
        if outcome.error is ErrorCode.NONE:
            low_watermark = max(outcome.offset, outcome.partition.deleted_offset)
        outcome = outcome.error
    return DeleteRecordsPartitionResult(
        partition_index=index, low_watermark=low_watermark, error_code=outcome
    )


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
