"""Controllers find a voter that is not at the address that they know."""

import asyncio
import logging
import socket
from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import pytest

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.effects import SendRequest
from controller.raft.messages import VoteRequest
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.metadata.records import Endpoint
from klamm.rpc.transport import Transport
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import members, place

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


@pytest.mark.slow
async def test_a_voter_with_a_shorter_log_moves_while_its_vote_is_needed(tmp_path: Path) -> None:
    """It cannot win, and has no leader to fetch from, so only its pre-votes tell where it is."""
    async with members(tmp_path) as group:
        leader = await group.active()
        await wait_until(lambda: all(member.machine.end for member in group.all))
        mover, other = (member for member in group.all if member is not leader)
        with socket.socket() as reserved:
            reserved.bind(("127.0.0.1", 0))
            await mover.kill()
            await group.write(leader, b"a record that the mover lacks")
            await leader.kill()
            mover.port = reserved.getsockname()[1]
        mover.reports_endpoint = True
        await mover.restart({**group.ports, mover.node_id: mover.port})
        assert await group.active(but=leader.node_id) is other


@pytest.mark.slow
async def test_all_voters_take_over_each_others_addresses(tmp_path: Path) -> None:
    """Each one knows only outdated addresses, so every pre-vote reaches the wrong voter."""
    async with members(tmp_path) as group:
        await group.active()
        await wait_until(lambda: all(member.machine.end for member in group.all))
        await group.kill_all_but()
        ports = [member.port for member in group.all]
        for member, port in zip(group.all, (*ports[1:], ports[0]), strict=True):
            member.port = port
            member.reports_endpoint = True
            await member.restart({**group.ports, member.node_id: port})
        await group.active()


@pytest.mark.slow
async def test_reconnecting_to_the_wrong_node_is_not_logged_each_time(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ping_forever(
        _transport: Transport, _address: str, _channel: object, on_connected: Callable[[], None]
    ) -> None:
        on_connected()
        await asyncio.Event().wait()

    monkeypatch.setattr(Transport, "wait_lost", ping_forever)
    caplog.set_level(logging.INFO)
    async with members(tmp_path) as group:
        active = await group.active()
        dead = NodeId(7)
        me = ReplicaKey(node_id=NodeId(9), directory_id=DirectoryId(UUID(int=9)))
        peers = GrpcPeers(me=me, cluster_id=active.node.cluster_id, request_timeout_ms=DEADLINE_MS)
        peers.bind(lambda event: None)
        peers.use(VoterSet((Voter(node_id=dead, endpoint=place(active.port)),)))
        log_end = OffsetAndEpoch(Epoch(0), Offset(0))
        request = VoteRequest(epoch=active.node.epoch, log_end=log_end, pre_vote=True)

        async def be_refused() -> None:
            before = peers._peers[dead]
            peers.send(SendRequest(dead, request))
            await wait_until(lambda: peers._peers[dead] is not before)

        try:
            for _ in range(3):
                await wait_until(lambda: dead in peers.links().responsive)
                await be_refused()
        finally:
            await peers.close()
    began = [vars(row)["fields"] for row in caplog.records if row.message == "pings began"]
    assert began.count({"peer": dead}) == 1
