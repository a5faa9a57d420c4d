"""Completes a transaction by sending markers to the leaders of all of its partitions.

decision ─▶ partitions by leader ─▶ WriteTxnMarkers to each ─▶ retry the failed partitions
                                    (batched with other transactions' markers)
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from broker.peers import Peers
from broker.replica.manager import ReplicaManager
from broker.replica.producer_state import Marker
from broker.transactions.marker_log import MarkerLog, Outcomes
from broker.transactions.state import by_topic
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, NodeId, TopicPartition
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


@dataclass(slots=True, eq=False)
class _Waiting:
    """A marker that waits to be sent to one leader."""

    marker: Marker
    partitions: list[TopicPartition]
    outcomes: "asyncio.Future[Outcomes]"


class MarkerSender:
    """Sends the markers of one broker's coordinator."""

    def __init__(
        self, node_id: NodeId, replicas: ReplicaManager, markers: MarkerLog, peers: Peers
    ) -> None:
        self._node_id = node_id
        self._replicas = replicas
        self._markers = markers
        self._peers = peers
        self._waiting: defaultdict[NodeId, list[_Waiting]] = defaultdict(list)
        self._sending: dict[NodeId, asyncio.Task[None]] = {}

    async def send(self, marker: Marker, partitions: Iterable[TopicPartition]) -> None:
        """Send the marker until every partition has it or was deleted. There is no deadline."""
        left = set(partitions)
        retry_s = RETRY_S
        retries = RetryLog(_log, "write a transaction marker", producer_id=marker.producer_id)
        while left:
            by_leader = self._by_leader(left)
            sends = [
                self._send_to_leader(marker, *item)
                for item in by_leader.items()
                if item[0] != NO_NODE
            ]
            errors = dict.fromkeys(by_leader.get(NO_NODE, ()), ErrorCode.LEADER_NOT_AVAILABLE)
            for outcomes in await asyncio.gather(*sends):
                errors |= {
                    name: code for name, code in outcomes.items() if code not in _FINAL_CODES
                }
            left = set(errors)
            if left:
                name, code = errors.popitem()
                retries.failed(code.name, partition=name)
                await asyncio.sleep(retry_s)
                retry_s = min(2 * retry_s, RETRY_S_MAX)
        retries.succeeded()

    def _by_leader(self, partitions: set[TopicPartition]) -> dict[NodeId, list[TopicPartition]]:
        """The partitions by leader, without deleted ones. Those that have no leader are under
        NO_NODE."""
        found: dict[NodeId, list[TopicPartition]] = {}
        topics = self._replicas.image.topics
        for name in sorted(partitions, key=str):
            topic = topics.named(name.topic)
            if topic is not None and name.partition < len(topic.partitions):
                found.setdefault(topic.partitions[name.partition].leader, []).append(name)
        return found

    async def _send_to_leader(
        self, marker: Marker, leader: NodeId, partitions: list[TopicPartition]
    ) -> Outcomes:
        if leader == self._node_id:
            return await self._markers.append(marker, partitions)
        outcomes: asyncio.Future[Outcomes] = asyncio.get_running_loop().create_future()
        self._waiting[leader].append(_Waiting(marker, partitions, outcomes))
        if leader not in self._sending:
            self._sending[leader] = asyncio.create_task(
                self._send_all(leader), name=f"markers to {leader}"
            )
        return await outcomes

    async def _send_all(self, leader: NodeId) -> None:
        try:
            await self._send_waiting(leader)
        # Do this here rather than in a done callback, or a marker added before the callback would
        # be lost.
        finally:
            del self._sending[leader]

    async def _send_waiting(self, leader: NodeId) -> None:
        """Send waiting markers to this leader until there are none."""
        while waiting := self._waiting[leader][:MARKERS_MAX]:
            del self._waiting[leader][:MARKERS_MAX]
            try:
                response = await self._peers.send(leader, VERSION, _request(waiting))
                by_producer = {marker.producer_id: _outcomes(marker) for marker in response.markers}
            except OSError:  # `Peers` has logged it.
                by_producer = {}
            for marker in waiting:
                lost = dict.fromkeys(marker.partitions, ErrorCode.REQUEST_TIMED_OUT)
                if (
                    not marker.outcomes.done()
                ):  # Cancelled if this broker is no longer the coordinator.
                    outcomes = by_producer.get(marker.marker.producer_id, {})
                    marker.outcomes.set_result(lost | outcomes)

    async def close(self) -> None:
        tasks = list(self._sending.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._peers.close()


def _request(waiting: Iterable[_Waiting]) -> WriteTxnMarkersRequest:
    return WriteTxnMarkersRequest(
        markers=[
            WritableTxnMarker(
                producer_id=marker.marker.producer_id,
                producer_epoch=marker.marker.epoch,
                transaction_result=marker.marker.is_commit,
                coordinator_epoch=marker.marker.coordinator_epoch,
                transaction_version=marker.marker.transaction_version,
                topics=[
                    WritableTxnMarkerTopic(name=topic, partition_indexes=indexes)
                    for topic, indexes in by_topic(marker.partitions).items()
                ],
            )
            for marker in waiting
        ]
    )


def _outcomes(result: WritableTxnMarkerResult) -> Outcomes:
    return {
        TopicPartition(topic.name, partition.partition_index): ErrorCode(partition.error_code)
        for topic in result.topics
        for partition in topic.partitions
    }
