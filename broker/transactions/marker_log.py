"""Appends transaction markers to the partitions that this broker leads (WriteTxnMarkers).

In `__consumer_offsets`, the group coordinator appends the markers, because they also commit or
discard the offsets of the transaction.

A coordinator resends a marker that it gets no response for. The first one may still arrive, and
must not end the producer's next transaction. See
docs/decisions/063-a-marker-ends-its-own-transaction.md.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

from broker.groups.coordinator import OFFSETS_TOPIC, GroupCoordinator
from broker.replica.manager import ReplicaManager
from broker.replica.producer_state import Marker
from broker.replica.purgatory import ParkedProduce
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, TopicId, TopicPartition
from klamm.protocol.schema import ZERO_UUID

TIMEOUT_MS = 10_000
"""How long to wait until all in-sync replicas have a marker. After that, the coordinator sends it
again."""

SENDERS_MAX = 1_000
"""The coordinator processes that a broker remembers. It forgets the one silent the longest."""

PartitionErrors = dict[TopicPartition, ErrorCode]


class MarkerRequest(NamedTuple):
    """The place of a request among those of its sender, which sends one at a time to each leader.
    Admin clients and brokers of an earlier release send zeros."""

    sender_id: UUID
    number: int


class MarkerTarget(NamedTuple):
    """What the sender took a partition's name to mean."""

    topic_id: TopicId
    leader_epoch: Epoch


class MarkerAppender:
    """Appends markers on one broker."""

    def __init__(self, replicas: ReplicaManager, groups: GroupCoordinator) -> None:
        self._replicas = replicas
        self._groups = groups
        self._latest_numbers = OrderedDict[UUID, int]()

    async def append_unless_late(
        self,
        marker: Marker,
        partitions: Sequence[TopicPartition],
        request: MarkerRequest,
        targets: Mapping[TopicPartition, MarkerTarget],
    ) -> PartitionErrors:
        """As `append`, for a marker from another broker, which may have resent it meanwhile: to
        this broker in a later request, or to the leader of another epoch."""
        if not self._is_latest(request):
            return dict.fromkeys(partitions, ErrorCode.REQUEST_TIMED_OUT)
        refused = {
            name: ErrorCode.NOT_LEADER_OR_FOLLOWER
            for name, target in targets.items()
            if not self._is_target(name, target)
        }
        current = [name for name in partitions if name not in refused]
        return refused | await self.append(marker, current)

    def _is_latest(self, request: MarkerRequest) -> bool:
        """Note a request. Returns False if its sender has already sent a later one."""
        numbers = self._latest_numbers
        if request.number < numbers.get(request.sender_id, 0):
            return False
        if request.sender_id != ZERO_UUID:
            numbers[request.sender_id] = request.number
            numbers.move_to_end(request.sender_id)
        if len(numbers) > SENDERS_MAX:
            numbers.popitem(last=False)
        return True

    def _is_target(self, name: TopicPartition, target: MarkerTarget) -> bool:
        replica = self._replicas.partition(name.topic, name.partition)
        return replica is not None and (replica.topic_id, replica.leader_epoch) == target

    async def append(self, marker: Marker, partitions: Iterable[TopicPartition]) -> PartitionErrors:
        """Append a marker to each partition. Returns an error code for each once all in-sync
        replicas have it. After an error, the marker has to be sent again."""
        codes: PartitionErrors = {}
        futures: dict[TopicPartition, asyncio.Future[ErrorCode]] = {}
        for topic_partition in partitions:
            try:
                futures[topic_partition] = self._start_append(marker, topic_partition)
            except ApiError as error:
                codes[topic_partition] = error.code
        if futures:
            await asyncio.wait(futures.values(), timeout=TIMEOUT_MS / 1_000)
        for topic_partition, future in futures.items():
            is_known = future.done() and not future.cancelled()
            codes[topic_partition] = future.result() if is_known else ErrorCode.REQUEST_TIMED_OUT
        return codes

    def _start_append(
        self, marker: Marker, topic_partition: TopicPartition
    ) -> "asyncio.Future[ErrorCode]":
        if topic_partition.topic == OFFSETS_TOPIC:
            return self._groups.partitions.for_index(topic_partition.partition).end_transaction(
                marker
            )
        partition = self._replicas.partition(topic_partition.topic, topic_partition.partition)
        if partition is None:
            raise self._replicas.missing_partition_error(topic_partition)
        end_offset = partition.end_transaction(marker).end_offset
        loop = asyncio.get_running_loop()
        if partition.high_watermark >= end_offset:
            done: asyncio.Future[ErrorCode] = loop.create_future()
            done.set_result(ErrorCode.NONE)
            return done
        parked = ParkedProduce(self._replicas.purgatory, loop, TIMEOUT_MS, lambda: wait.error)
        wait = parked.wait_for(end_offset, partition.waits)
        return parked.future
