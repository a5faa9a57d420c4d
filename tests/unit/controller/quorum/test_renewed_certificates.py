"""A voter that accepts only new certificates gets a new channel; calls on the former one fail."""

import asyncio
import socket

import grpc.aio
import pytest

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import NodeId
from klamm.rpc.transport import Transport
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


@pytest.mark.parametrize("call", ["read_index", "describe"])
async def test_a_call_fails_without_cancelling_its_caller_if_the_channel_is_replaced(
    call: str,
) -> None:
    me = ReplicaKey(node_id=NodeId(1), directory_id=None)
    peers = GrpcPeers(me=me, cluster_id="c", request_timeout_ms=500)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        peers.use(VoterSet((Voter(node_id=NodeId(2), endpoint=place(silent.getsockname()[1])),)))
        moved = VoterSet((Voter(node_id=NodeId(2), endpoint=place(1)),))
        asyncio.get_running_loop().call_soon(peers.use, moved)
        assert await getattr(peers, call)(NodeId(2), DEADLINE_S) is None
    await peers.close()
