"""Fake metadata, and a server, for tests of the gRPC services."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import grpc.aio
import pytest

from controller.active.decisions import MetadataStateMachine
from controller.server.grpc_server import GrpcServer
from klamm.common.errors import KlammError
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.common.persistent_map import Map
from klamm.metadata.codec import encode
from klamm.metadata.image import (
    BrokerImage,
    MetadataImage,
    PartitionImage,
    TopicImage,
    TopicsImage,
)
from klamm.metadata.records import Cause, TopicRecord
from klamm.rpc.channel import open_channel
from klamm.rpc.status import from_call
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2

LOCAL = pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL)

CAUSE = Cause(principal="User:alice", request="CreateTopics")


class FakeMetadata(MetadataStateMachine):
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
        history_id=UUID(int=0),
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


async def refused(call: object) -> KlammError:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call  # type: ignore[misc]
    return from_call(caught.value)


def a_batch(base: int, *names: str, control: bool = False) -> bytes:
    headers = (("principal", b"User:a"), ("request", b"CreateTopics"), ("request-id", b"7"))
    values = [
        records_pb2.MetadataRecord(topic=records_pb2.TopicRecord(name=name)) for name in names
    ]
    records = [
        NewRecord(value=value.SerializeToString(), headers=headers if first == 0 else ())
        for first, value in enumerate(values)
    ]
    if control:
        change = records_pb2.LeaderChangeRecord(leader_id=2)
        voters = records_pb2.VotersRecord(voters=[records_pb2.Voter(voter_id=7)])
        records = [
            NewRecord(key=b"\0\0\0\2", value=change.SerializeToString()),
            NewRecord(key=b"\0\0\0\6", value=voters.SerializeToString()),
        ]
    return build_batch(
        records, base_offset=Offset(base), leader_epoch=Epoch(4), timestamp_ms=99, control=control
    )


def decision(*numbers: int) -> tuple[NewRecord, ...]:
    """The records of a decision that creates these topics."""
    records = [
        TopicRecord(topic_id=TopicId(UUID(int=number + 1)), name=f"t{number}") for number in numbers
    ]
    return encode(tuple(records), CAUSE)


def batch_of(base: int, *decisions: tuple[NewRecord, ...]) -> bytes:
    records = [record for records in decisions for record in records]
    return build_batch(records, base_offset=Offset(base), leader_epoch=Epoch(1), timestamp_ms=1)


def created(base: int, *numbers: int) -> bytes:
    """A batch with one decision, which creates these topics."""
    return batch_of(base, decision(*numbers))


def call_context(*metadata: tuple[str, str]) -> Any:
    """The context of a call by User:ANONYMOUS with these headers."""
    return SimpleNamespace(
        invocation_metadata=lambda: metadata, auth_context=dict, peer=lambda: "ipv4:127.0.0.1:4711"
    )
