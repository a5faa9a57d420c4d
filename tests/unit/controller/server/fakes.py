"""Fake metadata, and a server, for tests of the gRPC services."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from uuid import UUID

import grpc.aio

from controller.active.decisions import DecisionLog
from controller.server.grpc_server import GrpcServer
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.common.metadata.image import (
    BrokerImage,
    MetadataImage,
    PartitionImage,
    TopicImage,
    TopicsImage,
)
from klamm.common.persistent_map import Map
from klamm.common.rpc.channel import open_channel


class FakeMetadata(DecisionLog):
    image = MetadataImage()
    last_timestamp_ms = 77

    def __init__(self) -> None:
        self._changed = asyncio.Event()

    def set_image(self, image: MetadataImage) -> None:
        self.image = image
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_applied(self, offset: Offset, timeout_ms: int) -> None:
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                while self.image.provenance.offset < offset:
                    await self._changed.wait()
        except TimeoutError:
            return


def an_image(offset: int, topics: tuple[str, ...] = (), brokers: int = 0) -> MetadataImage:
    """Topics with two partitions on brokers 1 and 2. The second partition has no leader."""
    images = [
        TopicImage(
            topic_id=TopicId(UUID(int=number + 1)),
            name=name,
            partitions=(_partition(0, 1), _partition(1, NO_NODE)),
        )
        for number, name in enumerate(topics)
    ]
    return MetadataImage(
        provenance=OffsetAndEpoch(Epoch(1), Offset(offset)),
        topics=TopicsImage(
            Map({image.topic_id: image for image in images}),
            Map({image.name: image.topic_id for image in images}),
        ),
        brokers=Map({NodeId(node): _broker(node) for node in range(1, brokers + 1)}),
    )


def _partition(number: int, leader: int) -> PartitionImage:
    replicas = (NodeId(1), NodeId(2))
    return PartitionImage(
        partition=number,
        replicas=replicas,
        isr=replicas if leader != NO_NODE else (NodeId(2),),
        leader=NodeId(leader),
        leader_epoch=Epoch(0),
        partition_epoch=0,
    )


def _broker(node: int) -> BrokerImage:
    return BrokerImage(
        broker_id=NodeId(node),
        broker_epoch=Offset(node),
        incarnation_id=UUID(int=node),
        endpoints=(),
        fenced=node % 2 == 0,
    )


@asynccontextmanager
async def serving(
    name: str, register: Callable[[grpc.aio.Server], None]
) -> AsyncIterator[grpc.aio.Channel]:
    """Returns a channel to a real server with one service."""
    server = GrpcServer("127.0.0.1", 0)
    server.add(name, register)
    await server.start()
    channel = open_channel(f"127.0.0.1:{server.port}")
    try:
        yield channel
    finally:
        await channel.close()
        await server.stop(grace_ms=0)
