"""A controller with an empty disk finds a leader that is not at its configured address."""

import asyncio
import socket
from pathlib import Path
from uuid import UUID

import pytest

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.effects import SendRequest
from controller.raft.messages import VoteRequest
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.common.metadata.records import Endpoint
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import members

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


@pytest.mark.slow
async def test_a_refused_pre_vote_leads_to_the_new_address_of_the_leader(tmp_path: Path) -> None:
    """No leader announces itself to a removed voter, which may not know of its removal."""
    async with members(tmp_path) as group:
        active = await group.active()
        standby = next(member for member in group.all if member is not active)
        await wait_until(lambda: standby.node.leader == active.node_id)
        voters = standby.node.voters
        outdated = voters.with_updated(Voter(node_id=active.node_id, endpoint=NOBODY))
        me = ReplicaKey(node_id=NodeId(9), directory_id=DirectoryId(UUID(int=9)))
        peers = GrpcPeers(me=me, cluster_id=active.node.cluster_id, request_timeout_ms=DEADLINE_MS)
        peers.bind(lambda event: None)
        peers.use(outdated)
        log_end = OffsetAndEpoch(Epoch(0), Offset(0))
        request = VoteRequest(epoch=active.node.epoch, log_end=log_end, pre_vote=True)
        try:
            await wait_until(lambda: standby.node_id not in peers.unreachable())
            peers.send(SendRequest(standby.node_id, request))
            await wait_until(lambda: not peers.unreachable())
        finally:
            await peers.close()
