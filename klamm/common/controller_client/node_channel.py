"""The connection to a controller: its address, a channel, and the stubs of its services."""

import time
from typing import TYPE_CHECKING

import grpc.aio

from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm.v1.controller_pb2_grpc import ControllerServiceStub
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from klamm.v1.quorum_pb2_grpc import QuorumServiceStub

if TYPE_CHECKING:
    from klamm.v1.admin_pb2_grpc import AdminServiceAsyncStub
    from klamm.v1.controller_pb2_grpc import ControllerServiceAsyncStub
    from klamm.v1.metadata_pb2_grpc import MetadataServiceAsyncStub
    from klamm.v1.quorum_pb2_grpc import QuorumServiceAsyncStub


class Node:
    """Connects at the first call."""

    def __init__(self, address: str, channel: grpc.aio.Channel) -> None:
        self.address = address
        self.channel = channel
        self.opened_s = time.monotonic()
        self.admin: AdminServiceAsyncStub = AdminServiceStub(self.channel)
        self.controller: ControllerServiceAsyncStub = ControllerServiceStub(self.channel)
        self.metadata: MetadataServiceAsyncStub = MetadataServiceStub(self.channel)
        self.quorum: QuorumServiceAsyncStub = QuorumServiceStub(self.channel)

    @property
    def is_connected(self) -> bool:
        return self.channel.get_state() is grpc.ChannelConnectivity.READY

    async def close(self) -> None:
        await self.channel.close()
