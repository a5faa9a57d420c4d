"""A voter that has moved reports its new endpoint, and the leader writes it to the log."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from uuid import UUID

import pytest

from controller.active.voter_changes import VoterChanges
from controller.active.voter_updater import UPDATE_INTERVAL_MS, VoterUpdater
from controller.quorum.endpoint_directory import ENDPOINTS_MAX, EndpointDirectory
from controller.quorum.quorum import Quorum
from controller.quorum.quorum_config import QuorumConfig
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from controller.server.grpc_server import GrpcServer
from klamm.common.clock import SystemClock
from klamm.common.errors import NotControllerError
from klamm.common.ids import DirectoryId, Epoch, NodeId
from klamm.config.controller import ControllerConfig
from klamm.v1.quorum_pb2 import ReplicaState
from tests.deadline import DEADLINE_S
from tests.unit.controller.quorum.nodes import Member, changes, place
from tests.unit.controller.quorum.nodes import VoterChanges as Group

ONE = NodeId(1)
TWO = NodeId(2)


def key(node_id: NodeId, disk: int = 0) -> ReplicaKey:
    return ReplicaKey(node_id=node_id, directory_id=DirectoryId(UUID(int=100 * disk + node_id)))


class UpdatingLeader:
    """A leader that gets endpoints, and what it writes."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.written: list[tuple[NodeId, int]] = []
        self.refuses = False
        self.heard = EndpointDirectory()
        self.quorum = SimpleNamespace(
            node_id=ONE,
            leader=ONE,
            epoch=Epoch(1),
            endpoint_directory=self.heard,
            voters=self._set(1, 2),
        )
        clock = SimpleNamespace(monotonic_ms=lambda: self.now_ms)
        quorum = cast("Quorum", self.quorum)
        members = cast("VoterChanges", self)
        self.voter_updater = VoterUpdater(quorum, members, clock)

    def _set(self, *ports: int) -> VoterSet:
        return VoterSet(
            tuple(
                Voter(
                    node_id=NodeId(node_id),
                    directory_id=key(NodeId(node_id)).directory_id,
                    endpoint=place(port),
                )
                for node_id, port in enumerate(ports, 1)
            )
        )

    async def update_endpoint(self, voter: Voter, timeout_ms: int) -> None:
        """Of `VoterChanges`."""
        if self.refuses:
            raise NotControllerError(TWO, Epoch(3))
        assert voter.endpoint is not None
        self.written.append((voter.node_id, voter.endpoint.port))
        self.quorum.voters = self.quorum.voters.with_updated(voter)

    async def receives(self, who: ReplicaKey, port: int) -> None:
        self.heard.add(who, place(port))
        await self.voter_updater.run_once()


async def test_only_changed_endpoints_are_written() -> None:
    world = UpdatingLeader()
    await world.receives(key(TWO), 2)
    assert world.written == []
    await world.receives(key(TWO), 7)
    await world.receives(key(TWO), 7)
    assert world.written == [(TWO, 7)]


async def test_only_the_leader_writes_endpoints_and_only_those_of_voters() -> None:
    world = UpdatingLeader()
    await world.receives(key(NodeId(3)), 9)
    await world.receives(key(TWO, disk=1), 9)
    world.quorum.leader = TWO
    await world.receives(key(TWO), 9)
    assert world.written == []


async def test_an_operators_later_change_is_not_overwritten() -> None:
    """The voter is down, and an operator has set its next address."""
    world = UpdatingLeader()
    await world.receives(key(TWO), 2)
    world.quorum.voters = world.quorum.voters.with_updated(Voter(node_id=TWO, endpoint=place(8)))
    await world.voter_updater.run_once()
    assert world.written == []


async def test_contradicting_endpoints_are_written_only_from_time_to_time() -> None:
    world = UpdatingLeader()
    for port in range(7, 20):
        await world.receives(key(TWO), port)
    assert world.written == [(TWO, 7)]
    world.now_ms += UPDATE_INTERVAL_MS
    await world.receives(key(TWO), 20)
    assert world.written == [(TWO, 7), (TWO, 20)]


async def test_a_refused_update_is_repeated_when_the_endpoint_is_reported_again() -> None:
    world = UpdatingLeader()
    world.refuses = True
    await world.receives(key(TWO), 7)
    world.refuses = False
    world.now_ms += UPDATE_INTERVAL_MS
    await world.voter_updater.run_once()
    assert world.written == [], "a refused update was repeated without a new message"
    await world.receives(key(TWO), 7)
    assert world.written == [(TWO, 7)]


def test_the_number_of_remembered_endpoints_is_limited() -> None:
    heard = EndpointDirectory()
    for node in range(ENDPOINTS_MAX + 5):
        heard.add(key(NodeId(node)), place(node))
    heard.add(key(ONE), place(99))
    said = dict(heard.take())
    assert len(said) == ENDPOINTS_MAX
    assert said[key(ONE)] == place(99), "the last endpoint of each disk must count"
    assert heard.take() == ()


def test_a_disk_that_was_replaced_is_not_found_as_its_own_replacement() -> None:
    """A node's disk was lost twice in two seconds, and `replace` was called twice. The second disk
    replaced the third, which was removed (simulator, seed 536 of profile `wiped`)."""
    heard = EndpointDirectory()
    old = key(ONE)
    between = key(ONE, disk=1)
    last = key(ONE, disk=2)
    for replica in (old, between, old, last, last):
        heard.add(replica, place(7))
    assert [found_key for found_key, _ in heard.find(ONE)] == [last, between, old]
    assert [found_key for found_key, _ in heard.find(ONE, since=last)] == [last]
    assert [found_key for found_key, _ in heard.find(ONE, since=between)] == [last, old]
    heard.add(old, place(7))
    assert [found_key for found_key, _ in heard.find(ONE, since=last)] == [last, old], (
        "both disks must be found"
    )
    nobody = key(ONE, disk=3)
    assert len(heard.find(ONE, since=nobody)) == 3, (
        "a disk that this leader has not heard from must not exclude others"
    )


@pytest.mark.parametrize(
    ("keys", "host"),
    [
        ({}, "127.0.0.1"),
        ({"advertised.listeners": "CONTROLLER://told.example:9093"}, "told.example"),
        (
            {
                "process.roles": "broker,controller",
                "listeners": "PLAINTEXT://:9092,CONTROLLER://:9093",
                "advertised.listeners": "PLAINTEXT://of-the-broker.example:9092",
            },
            "127.0.0.1",
        ),
        ({"node.id": "9", "listeners": "CONTROLLER://new.example:9093"}, "new.example"),
    ],
)
def test_a_node_reports_its_advertised_listener_or_its_configured_voter_address(
    keys: dict[str, str], host: str
) -> None:
    given = {"listeners": "CONTROLLER://0.0.0.0:9093", **keys}
    if keys.get("node.id"):
        given["controller.quorum.bootstrap.servers"] = "127.0.0.1:9093"
        given["controller.quorum.voters"] = ""
    config = ControllerConfig.for_tests(**given)
    endpoint = QuorumConfig.from_config(config, DirectoryId(UUID(int=1))).raft.endpoint
    assert endpoint is not None
    assert endpoint.host == host


@pytest.mark.slow
async def test_a_follower_that_restarts_at_another_address_is_found(tmp_path: Path) -> None:
    """With real connections. Only the follower's own configuration has the new address."""
    group = Group(tmp_path)
    try:
        for member in group.all:
            member.reports_endpoint = True
            await member.start(group.ports)
        active = await group.active()
        await group.write(active, b"before")
        follower = next(member for member in group.all if member is not active)
        await follower.kill()
        await _restart_at_another_port(group, follower)
        voter_updater = VoterUpdater(active.node, changes(active), SystemClock())
        async with asyncio.timeout(DEADLINE_S):
            while _port(active, follower) != follower.port:
                await voter_updater.run_once()
                await asyncio.sleep(0.001)
        end = await group.write(active, b"after")
        await follower.machine.until(lambda: follower.machine.end >= end)
        assert _port(follower, follower) == follower.port, "the log has another port"
    finally:
        for member in group.all:
            await member.kill()


async def test_the_first_leader_soon_writes_all_disks_to_the_log(tmp_path: Path) -> None:
    """So a wiped disk does not count as a voter, whoever leads next."""
    group = Group(tmp_path)
    try:
        for member in group.all:
            member.reports_endpoint = True
            await member.start(group.ports)
        await group.active()
        async with asyncio.timeout(DEADLINE_S):
            for member in group.all:
                while not all(row.directory_id for row in await _rows(member)):
                    await asyncio.sleep(0.001)
    finally:
        for member in group.all:
            await member.kill()


async def _rows(member: Member) -> Sequence[ReplicaState]:
    return (await member.node.describe(0)).current_voters


async def _restart_at_another_port(group: Group, member: Member) -> None:
    """Restart it at another port. Only its own configuration has this port."""
    member.server = GrpcServer("127.0.0.1", 0)
    member.port = member.server.port
    await member.start({**group.ports, member.node_id: member.port})


def _port(asked: Member, of: Member) -> int:
    voter = asked.node.voters.find(of.node_id)
    assert voter is not None
    assert voter.endpoint is not None
    return voter.endpoint.port
