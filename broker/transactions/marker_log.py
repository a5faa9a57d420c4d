"""Appends transaction markers to the partitions that this broker leads (WriteTxnMarkers).

In `__consumer_offsets`, the group coordinator appends the markers, because they also commit or
discard the offsets of the transaction.
"""

import asyncio
from collections.abc import Iterable

from broker.groups.coordinator import OFFSETS_TOPIC, GroupCoordinator
from broker.replica.manager import ReplicaManager
from broker.replica.producer_state import Marker
from broker.replica.purgatory import ParkedProduce
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition

TIMEOUT_MS = 10_000
"""How long to wait until all in-sync replicas have a marker. After that, the coordinator sends it
again."""

PartitionErrors = dict[TopicPartition, ErrorCode]


class MarkerAppender:
    """Appends markers on one broker."""

    def __init__(self, replicas: ReplicaManager, groups: GroupCoordinator) -> None:
        self._replicas = replicas
        self._groups = groups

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
