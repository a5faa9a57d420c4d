"""Markers reach the leaders of all partitions, whenever they are sent."""

import asyncio
from pathlib import Path
from typing import Any

from broker.peers import Peers
from broker.replica.producer_state import Marker
from broker.transactions.markers import MarkerSender
from klamm.common.ids import NodeId, TopicPartition
from klamm.protocol.messages.write_txn_markers import (
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.one_broker import OneBroker

COORDINATOR = NodeId(9)
"""Not the leader of the partition, so that markers are sent over a connection."""


class SlowLeader:
    """A connection to a leader that writes all markers, and answers when `answers` is set."""

    def __init__(self) -> None:
        self.is_asked = asyncio.Event()
        self.answers = asyncio.Event()

    async def send(self, version: int, request: object, timeout_ms: int) -> Any:
        assert isinstance(request, WriteTxnMarkersRequest)
        assert version >= 2, "earlier ones lack the transaction version"
        self.is_asked.set()
        await self.answers.wait()
        return WriteTxnMarkersResponse(
            markers=[
                WritableTxnMarkerResult(
                    producer_id=marker.producer_id,
                    topics=[
                        WritableTxnMarkerTopicResult(
                            name=topic.name,
                            partitions=[
                                WritableTxnMarkerPartitionResult(partition_index=partition_index)
                                for partition_index in topic.partition_indexes
                            ],
                        )
                        for topic in marker.topics
                    ],
                )
                for marker in request.markers
            ]
        )

    def close(self) -> None:
        return


async def send_two(one: OneBroker, steps: int) -> None:
    """Send a marker `steps` steps of the event loop before the response for another arrives."""
    leader = SlowLeader()

    async def connect(host: str, port: int) -> SlowLeader:
        return leader

    peers = Peers(one.config, lambda: one.replicas.image, connect)
    sender = MarkerSender(COORDINATOR, one.replicas, one.transactions.markers, peers)

    def send(producer_id: int) -> asyncio.Task[None]:
        marker = Marker(producer_id, epoch=0, is_commit=True, coordinator_epoch=1)
        return asyncio.create_task(sender.send(marker, [TopicPartition("t", 0)]))

    first = send(1)
    await leader.is_asked.wait()
    second = send(2)
    for _ in range(steps):
        await asyncio.sleep(0)
    leader.answers.set()
    await asyncio.gather(first, second)
    await sender.close()


async def test_no_marker_is_lost_when_others_have_been_sent(tmp_path: Path) -> None:
    """Otherwise its transaction never ends."""
    one = OneBroker(tmp_path)
    async with one.serving(), asyncio.timeout(DEADLINE_S):
        topic = pb.NewTopic(name="t", num_partitions=1, replication_factor=1)
        await one.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
        for steps in range(5):
            await send_two(one, steps)
