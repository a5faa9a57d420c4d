"""A voter that accepts only new certificates gets a new channel."""

import asyncio

import grpc.aio

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import NodeId
from klamm.common.rpc.transport import Transport
from tests.deadline import DEADLINE_S
from tests.unit.controller.quorum.nodes import place


class Renewed(Transport):
    """A transport whose first channel has old certificates."""

    def __init__(self) -> None:
        super().__init__()
        self.opened: list[grpc.aio.Channel] = []
        self.replaced = asyncio.Event()

    def open_channel(self, address: str) -> grpc.aio.Channel:
        self.opened.append(super().open_channel(address))
        if len(self.opened) > 1:
            self.replaced.set()
        return self.opened[-1]

    def is_outdated(self, opened: grpc.aio.Channel) -> bool:
        return opened is self.opened[0]


async def test_the_channel_is_replaced_after_a_renewal() -> None:
    transport = Renewed()
    me = ReplicaKey(node_id=NodeId(1), directory_id=None)
    peers = GrpcPeers(me=me, cluster_id="c", request_timeout_ms=500, transport=transport)
    peers.use(VoterSet((Voter(node_id=NodeId(2), endpoint=place(1)),)))
    async with asyncio.timeout(DEADLINE_S):
        await transport.replaced.wait()
    await peers.close()
    assert len(transport.opened) == 2
