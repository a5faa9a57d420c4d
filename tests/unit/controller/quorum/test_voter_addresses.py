"""A controller reaches a voter at any of its addresses, and none of them displaces another."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import DirectoryId, NodeId
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.tcp_proxy import tcp_proxy
from tests.unit.controller.quorum.nodes import CLUSTER, Member, members, place

VOTER = NodeId(1)


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("controller.quorum.wire.peers.ADDRESS_TIMEOUT_S", 0.1)
    monkeypatch.setattr("controller.quorum.wire.peers.ADDRESS_CHECK_S", 0.05)


@pytest.fixture
def dead_port() -> Iterator[int]:
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        yield nobody.getsockname()[1]


@pytest.fixture
async def voter(tmp_path: Path) -> AsyncIterator[Member]:
    async with members(tmp_path / "voter", 1) as group:
        yield group.all[0]


def voter_at(port: int) -> VoterSet:
    return VoterSet((Voter(node_id=VOTER, endpoint=place(port)),))


def peers_with(*, recorded_port: int, **configuration: Any) -> GrpcPeers:
    me = ReplicaKey(node_id=NodeId(9), directory_id=DirectoryId(UUID(int=9)))
    peers = GrpcPeers(
        me=me, cluster_id=CLUSTER, request_timeout_ms=DEADLINE_MS, pings=False, **configuration
    )
    peers.use(voter_at(recorded_port))
    return peers


@asynccontextmanager
async def closed_after(peers: GrpcPeers) -> AsyncIterator[None]:
    try:
        yield
    finally:
        await peers.close()


async def wait_reached(peers: GrpcPeers) -> None:
    await wait_until(lambda: not peers.unreachable())


@pytest.mark.parametrize("named", ["as in the log", "another"])
async def test_a_dead_address_that_peers_keep_naming_does_not_displace_the_configured_one(
    voter: Member, dead_port: int, named: str
) -> None:
    peers = peers_with(recorded_port=dead_port, configured=voter_at(voter.port))

    def is_reached() -> bool:
        peers.add_endpoint(VOTER, place(dead_port if named == "as in the log" else 1))
        return not peers.unreachable()

    async with closed_after(peers):
        await wait_until(is_reached)


async def test_a_voter_is_found_among_the_bootstrap_servers(voter: Member, dead_port: int) -> None:
    peers = peers_with(recorded_port=dead_port, bootstrap=[f"127.0.0.1:{voter.port}"])
    async with closed_after(peers):
        await wait_reached(peers)


async def test_a_voter_that_moves_to_its_recorded_address_is_followed(voter: Member) -> None:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        new_port = reserved.getsockname()[1]
        peers = peers_with(recorded_port=new_port, configured=voter_at(voter.port))
        await wait_reached(peers)
        await voter.kill()
        await wait_until(peers.unreachable)
    async with closed_after(peers):
        voter.port = new_port
        await voter.restart({VOTER: new_port})
        await wait_reached(peers)


async def test_the_recorded_address_is_used_again_when_it_responds(
    voter: Member, tmp_path: Path
) -> None:
    """The node at the configured address may be the voter's former disk."""
    async with members(tmp_path / "successor", 1) as group:
        (successor,) = group.all
        end = await group.write(successor, b"a record that the former disk lacks")
        await successor.kill()
        peers = peers_with(recorded_port=successor.port, configured=voter_at(voter.port))
        async with closed_after(peers), asyncio.timeout(DEADLINE_S):
            await wait_reached(peers)
            await successor.restart(group.ports)
            response = None
            while response is None or response.responder_log_end_offset < end:
                response = await peers.describe(VOTER, DEADLINE_S)


async def test_the_connection_to_the_leader_outlasts_a_dead_address_in_the_log(
    tmp_path: Path, dead_port: int
) -> None:
    async with members(tmp_path, 2) as group:
        leader = await group.active()
        await group.write(leader, b"a record that the follower has fetched")
        (follower,) = (member for member in group.all if member is not leader)
        peers = follower.node._peers
        await wait_until(lambda: peers._peers[leader.node_id].is_leader)
        peers.use(VoterSet((Voter(node_id=leader.node_id, endpoint=place(dead_port)),)))
        assert not peers.unreachable()


async def test_one_warning_names_the_voter_and_both_addresses(
    voter: Member, dead_port: int, caplog: pytest.LogCaptureFixture
) -> None:
    peers = peers_with(recorded_port=dead_port, configured=voter_at(voter.port))
    opened: list[str] = []
    open_channel = peers.connect

    def connect(address: str) -> Any:
        opened.append(address)
        return open_channel(address)

    def warnings() -> list[Any]:
        return [record for record in caplog.records if "advertised.listeners" in record.message]

    peers.connect = connect
    async with closed_after(peers):
        await wait_until(warnings)
        opened.clear()
        await wait_until(lambda: len(opened) > 2)
    (warning,) = warnings()
    assert warning.fields == {
        "voter": VOTER,
        "advertised": f"127.0.0.1:{dead_port}",
        "used": f"127.0.0.1:{voter.port}",
    }


async def test_an_unreachable_voter_is_logged_once_and_so_is_its_return(
    voter: Member, dead_port: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("controller.quorum.wire.peers.PROBE_INTERVAL_S", 0.01)
    monkeypatch.setattr("klamm.telemetry.logs.QUIET_S", 0.05)
    caplog.set_level("INFO")
    peers = peers_with(recorded_port=dead_port)
    async with closed_after(peers):
        await wait_until(lambda: "cannot reach a controller" in caplog.text)
        peers.use(voter_at(voter.port))
        await wait_until(lambda: "can reach a controller again" in caplog.text)
    (warning,) = (record for record in caplog.records if "cannot reach" in record.message)
    expected = {"peer": VOTER, "address": f"127.0.0.1:{dead_port}", "error": "connection refused"}
    assert vars(warning)["fields"] == expected


@pytest.mark.slow
async def test_a_voter_is_reached_over_a_slow_link(voter: Member) -> None:
    async with tcp_proxy([f"127.0.0.1:{voter.port}"], round_trip_s=0.6) as address:
        peers = peers_with(recorded_port=int(address.rpartition(":")[2]))
        async with closed_after(peers):
            await wait_reached(peers)
