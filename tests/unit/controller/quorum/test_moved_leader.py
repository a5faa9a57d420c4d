"""A controller with an empty disk finds a leader that is not at its configured address."""

import asyncio
import socket
from uuid import UUID

import pytest

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import DirectoryId, NodeId
from klamm.common.metadata.records import Endpoint
from tests.deadline import DEADLINE_S

NOBODY = Endpoint(name="CONTROLLER", host="127.0.0.1", port=1)
LEADER = NodeId(2)


@pytest.mark.slow
async def test_the_address_that_another_controller_sends_is_tried() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    server.setblocking(False)
    port = server.getsockname()[1]
    me = ReplicaKey(node_id=NodeId(1), directory_id=DirectoryId(UUID(int=1)))
    configured = VoterSet((Voter(node_id=LEADER, endpoint=NOBODY),))
    peers = GrpcPeers(me=me, cluster_id="c", request_timeout_ms=1_000, configured=configured)
    peers.use(configured)
    peers.add_endpoint(LEADER, Endpoint(name="CONTROLLER", host="127.0.0.1", port=port))
    async with asyncio.timeout(DEADLINE_S):
        connection, _ = await asyncio.get_running_loop().sock_accept(server)
    await peers.close()
    connection.close()
    server.close()
