"""Reads and writes a share group's delivery state, which is stored by the group's coordinator.

Each group has one write request in flight at a time, and writes that queue up behind it are sent
together. An acknowledgement that covers many partitions therefore does not wait for one commit per
partition.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple
from uuid import UUID

from broker.coordination.led_partitions import coordinator_of
from broker.coordination.record_writer import resolve
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.peers import Peers
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.shares.deliveries import OffsetRun, RecordState
from broker.shares.share_partition import StoredDeliveries
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import ApiKey, Request, Response
from klamm.protocol.messages import read_share_group_state as reading
from klamm.protocol.messages import write_share_group_state as writing

PARTITIONS_MAX = 100
"""The maximum number of partitions per request, since the coordinator writes them in one step."""

RUNS_MAX = 2_000
"""A request that has this many runs takes no further partition."""


class _Write(NamedTuple):
    topic_id: UUID
    partition_data: writing.PartitionData
    result: "asyncio.Future[writing.PartitionResult]"
    """Cancelled if the share partition has ended."""


class ShareStateClient:
    """Implements `share_partition.Storage`."""

    def __init__(self, replicas: ReplicaManager, read_peers: Peers, write_peers: Peers) -> None:
        self._replicas = replicas
        self._peers = {
            ApiKey.READ_SHARE_GROUP_STATE: read_peers,
            ApiKey.WRITE_SHARE_GROUP_STATE: write_peers,
        }
        self._waiting: dict[str, deque[_Write]] = {}
        """By group. A share partition waits for at most one write."""
        self._senders: dict[str, asyncio.Task[None]] = {}

    async def read(self, group_id: str, partition: Partition) -> StoredDeliveries:
        partition_data = reading.PartitionData(
            partition=partition.name.partition, leader_epoch=partition.leader_epoch
        )
        topic = reading.ReadStateData(topic_id=partition.topic_id, partitions=[partition_data])
        request = reading.ReadShareGroupStateRequest(group_id=group_id, topics=[topic])
        response = await self._call_coordinator(group_id, request)
        result = response.results[0].partitions[0]
        _raise_on_error(result)
        runs = runs_of(result.state_batches)
        return StoredDeliveries(
            state_epoch=result.state_epoch, start=result.start_offset, runs=runs
        )

    async def write(self, group_id: str, partition: Partition, stored: StoredDeliveries) -> None:
        partition_data = writing.PartitionData(
            partition=partition.name.partition,
            state_epoch=stored.state_epoch,
            leader_epoch=partition.leader_epoch,
            start_offset=stored.start,
            state_batches=[
                writing.StateBatch(
                    first_offset=run.first,
                    last_offset=run.last,
                    delivery_state=run.state,
                    delivery_count=run.delivery_count,
                )
                for run in stored.runs
            ],
        )
        write = _Write(
            partition.topic_id, partition_data, asyncio.get_running_loop().create_future()
        )
        self._waiting.setdefault(group_id, deque()).append(write)
        if group_id not in self._senders:
            self._senders[group_id] = asyncio.create_task(self._send_waiting(group_id))
        _raise_on_error(await write.result)

    def close(self) -> None:
        """Stop sending. All share partitions must have ended."""
        for sender in self._senders.values():
            sender.cancel()

    async def _send_waiting(self, group_id: str) -> None:
        while writes := _take_for_request(self._waiting[group_id]):
            try:
                await self._send(group_id, writes)
            except Exception as error:  # Each share partition handles it as its own.
                for write in writes:
                    if not write.result.done():
                        write.result.set_exception(error)
        del self._waiting[group_id]
        del self._senders[group_id]

    async def _send(self, group_id: str, writes: list[_Write]) -> None:
        by_topic: dict[UUID, list[writing.PartitionData]] = {}
        for write in writes:
            by_topic.setdefault(write.topic_id, []).append(write.partition_data)
        topics = [
            writing.WriteStateData(topic_id=topic_id, partitions=partitions)
            for topic_id, partitions in by_topic.items()
        ]
        request = writing.WriteShareGroupStateRequest(group_id=group_id, topics=topics)
        response = await self._call_coordinator(group_id, request)
        results = {
            (topic.topic_id, result.partition): result
            for topic in response.results
            for result in topic.partitions
        }
        for write in writes:
            resolve(write.result, results[write.topic_id, write.partition_data.partition])

    async def _call_coordinator(self, group_id: str, request: Request[Response]) -> Response:
        """Send a request to the group's coordinator.

        Raises:
            ApiError: There is no response. A write may have happened.
        """
        coordinator = coordinator_of(group_id, OFFSETS_TOPIC, self._replicas.image)
        key = request.api_key
        try:
            # Both brokers run the same release.
            return await self._peers[key].send(coordinator, key.max_version, request)
        except OSError as error:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(error)) from error


def _take_for_request(waiting: deque[_Write]) -> list[_Write]:
    writes: list[_Write] = []
    run_count = 0
    while waiting and len(writes) < PARTITIONS_MAX and run_count < RUNS_MAX:
        write = waiting.popleft()
        if not write.result.cancelled():
            writes.append(write)
            run_count += len(write.partition_data.state_batches)
    return writes


def _raise_on_error(result: reading.PartitionResult | writing.PartitionResult) -> None:
    if result.error_code:
        raise ApiError(ErrorCode(result.error_code), result.error_message or "")


def runs_of(batches: Iterable[writing.StateBatch]) -> list[OffsetRun]:
    """What the coordinator has stored."""
    return [
        OffsetRun(
            batch.first_offset,
            batch.last_offset,
            RecordState(batch.delivery_state),
            batch.delivery_count,
        )
        for batch in batches
    ]
