"""Completes a transaction by sending markers to the leaders of all of its partitions.

decision ─▶ partitions by leader ─▶ WriteTxnMarkers to each ─▶ retry the failed partitions
                                    (batched with other transactions' markers)
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import count

from broker.peers import Peers
from broker.replica.manager import ReplicaManager
from broker.replica.producer_state import Marker
from broker.transactions.marker_log import (
    MarkerAppender,
    MarkerRequest,
    MarkerTarget,
    PartitionErrors,
)
from broker.transactions.state import by_topic
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, NodeId, TopicPartition, random_uuid
from klamm.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from klamm.telemetry.logs import RetryLog, logger

_log = logger(__name__)

VERSION = 2
"""The version of WriteTxnMarkers that has the transaction version."""

RETRY_S = 0.02
RETRY_S_MAX = 1.0
"""Seconds before the second attempt, and the maximum. The pause doubles each time."""

MARKERS_MAX = 1_000
"""Markers in one request."""

_FINAL_CODES = (ErrorCode.NONE, ErrorCode.INVALID_PRODUCER_EPOCH)
"""The results after which a marker is not resent. INVALID_PRODUCER_EPOCH means that the partition
knows a newer epoch or a later transaction of the producer, so this one has already ended there."""

Targets = dict[TopicPartition, MarkerTarget]


@dataclass(slots=True, eq=False)
class _QueuedMarker:
    """A marker that waits to be sent to one leader."""

    marker: Marker
    partitions: Targets
    future: "asyncio.Future[PartitionErrors]"


class MarkerSender:
    """Sends the markers of one broker's coordinator."""

    def __init__(
        self, node_id: NodeId, replicas: ReplicaManager, appender: MarkerAppender, peers: Peers
    ) -> None:
        self._node_id = node_id
        self._replicas = replicas
        self._appender = appender
        self._peers = peers
        self._sender_id = random_uuid()
        self._request_numbers = count(1)
        self._queued: defaultdict[NodeId, list[_QueuedMarker]] = defaultdict(list)
        self._send_tasks: dict[NodeId, asyncio.Task[None]] = {}

    async def send(self, marker: Marker, partitions: Iterable[TopicPartition]) -> None:
        """Send the marker until every partition has it or was deleted. There is no deadline."""
        remaining = set(partitions)
        retry_s = RETRY_S
        retries = RetryLog(_log, "write a transaction marker", producer_id=marker.producer_id)
        while remaining:
            by_leader = self._by_leader(remaining)
            sends = [
                self._send_to_leader(marker, *item)
                for item in by_leader.items()
                if item[0] != NO_NODE
            ]
            errors = dict.fromkeys(by_leader.get(NO_NODE, ()), ErrorCode.LEADER_NOT_AVAILABLE)
            for codes in await asyncio.gather(*sends):
                errors |= {
                    topic_partition: code
                    for topic_partition, code in codes.items()
                    if code not in _FINAL_CODES
                }
            remaining = set(errors)
            if remaining:
                topic_partition, code = errors.popitem()
                retries.failed(code.name, partition=topic_partition)
                await asyncio.sleep(retry_s)
                retry_s = min(2 * retry_s, RETRY_S_MAX)
        retries.succeeded()

    def _by_leader(self, partitions: set[TopicPartition]) -> dict[NodeId, Targets]:
        """The partitions by leader, without deleted ones. Those that have no leader are under
        NO_NODE."""
        by_leader: dict[NodeId, Targets] = {}
        topics = self._replicas.image.topics
        for topic_partition in sorted(partitions, key=str):
            topic = topics.named(topic_partition.topic)
            if topic is not None and topic_partition.partition < len(topic.partitions):
                partition = topic.partitions[topic_partition.partition]
                target = MarkerTarget(topic.topic_id, partition.leader_epoch)
                by_leader.setdefault(partition.leader, {})[topic_partition] = target
        return by_leader

    async def _send_to_leader(
        self, marker: Marker, leader: NodeId, partitions: Targets
    ) -> PartitionErrors:
        if leader == self._node_id:
            return await self._appender.append(marker, partitions)
        future: asyncio.Future[PartitionErrors] = asyncio.get_running_loop().create_future()
        self._queued[leader].append(_QueuedMarker(marker, partitions, future))
        if leader not in self._send_tasks:
            self._send_tasks[leader] = asyncio.create_task(
                self._send_all(leader), name=f"markers to {leader}"
            )
        return await future

    async def _send_all(self, leader: NodeId) -> None:
        try:
            await self._send_queued(leader)
        # Do this here rather than in a done callback, or a marker added before the callback would
        # be lost.
        finally:
            del self._send_tasks[leader]

    async def _send_queued(self, leader: NodeId) -> None:
        """Send waiting markers to this leader until there are none."""
        while waiting := self._queued[leader][:MARKERS_MAX]:
            del self._queued[leader][:MARKERS_MAX]
            request = _request(waiting, MarkerRequest(self._sender_id, next(self._request_numbers)))
            try:
                response = await self._peers.send(leader, VERSION, request)
                by_producer = {
                    marker.producer_id: _error_codes(marker) for marker in response.markers
                }
            except OSError:  # `Peers` has logged it.
                by_producer = {}
            for marker in waiting:
                timed_out = dict.fromkeys(marker.partitions, ErrorCode.REQUEST_TIMED_OUT)
                if (
                    not marker.future.done()
                ):  # Cancelled if this broker is no longer the coordinator.
                    codes = by_producer.get(marker.marker.producer_id, {})
                    marker.future.set_result(timed_out | codes)

    async def close(self) -> None:
        tasks = list(self._send_tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._peers.close()


def _request(waiting: Iterable[_QueuedMarker], order: MarkerRequest) -> WriteTxnMarkersRequest:
    return WriteTxnMarkersRequest(
        sender_id=order.sender_id,
        request_number=order.number,
        markers=[
            WritableTxnMarker(
                producer_id=marker.marker.producer_id,
                producer_epoch=marker.marker.epoch,
                transaction_result=marker.marker.is_commit,
                coordinator_epoch=marker.marker.coordinator_epoch,
                transaction_version=marker.marker.transaction_version,
                topics=list(_topics(marker.partitions)),
            )
            for marker in waiting
        ],
    )


def _topics(partitions: Targets) -> Iterator[WritableTxnMarkerTopic]:
    for topic, indexes in by_topic(partitions).items():
        targets = [partitions[TopicPartition(topic, index)] for index in indexes]
        yield WritableTxnMarkerTopic(
            name=topic,
            partition_indexes=indexes,
            topic_id=targets[0].topic_id,
            leader_epochs=[target.leader_epoch for target in targets],
        )


def _error_codes(result: WritableTxnMarkerResult) -> PartitionErrors:
    return {
        TopicPartition(topic.name, partition.partition_index): ErrorCode(partition.error_code)
        for topic in result.topics
        for partition in topic.partitions
    }
