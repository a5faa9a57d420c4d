"""Messages of another cluster, for another node, or of a second node with the same id are refused.

Each call of QuorumService is sent over a real connection, to a leader and to a follower. A refused
message changes neither epoch nor leader nor log. See tests/unit/controller/raft/test_raft_epochs.py
for the consensus code in each role and epoch.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, TypeAlias
from uuid import UUID

import grpc.aio
import pytest
import pytest_asyncio

from controller.quorum.wire.messages import response_from_wire
from klamm.rpc.channel import open_channel
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import quorum_pb2_grpc as pb_grpc
from tests.deadline import DEADLINE_MS
from tests.unit.controller.quorum.nodes import CLUSTER, Member, VoterChanges, members
from tests.unit.klamm.rpc.raw_calls import stream_stream, unary_unary

SERVICE = "/klamm.v1.QuorumService"
FAR = pb.OffsetAndEpoch(offset=99, epoch=98)
STRANGER = 9
"""A node that has no vote."""

Stub: TypeAlias = "pb_grpc.QuorumServiceAsyncStub"
Call = Callable[[Stub, pb.Caller, int], Awaitable[object]]


async def vote(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    end = pb.OffsetAndEpoch(offset=99, epoch=epoch - 1)
    return await stub.Vote(pb.VoteRequest(caller=caller, epoch=epoch, log_end=end))


async def pre_vote(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    end = pb.OffsetAndEpoch(offset=99, epoch=epoch - 1)
    return await stub.Vote(pb.VoteRequest(caller=caller, epoch=epoch, log_end=end, pre_vote=True))


async def begin(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    return await stub.BeginQuorumEpoch(pb.BeginQuorumEpochRequest(caller=caller, epoch=epoch))


async def end(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    return await stub.EndQuorumEpoch(pb.EndQuorumEpochRequest(caller=caller, epoch=epoch))


async def first_response(call: Any, request: object) -> object:
    await call.write(request)
    try:
        return await call.read()
    finally:
        call.cancel()


async def fetch(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    request = pb.FetchRequest(caller=caller, epoch=epoch, log_end=FAR)
    return await first_response(stub.Fetch(), request)


async def observe(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    request = pb.FetchRequest(caller=caller, epoch=epoch, observer=True)
    return await first_response(stub.Fetch(), request)


async def fetch_snapshot(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    request = pb.FetchSnapshotRequest(caller=caller, epoch=epoch)
    return await first_response(stub.FetchSnapshot(), request)


async def read_index(stub: Stub, caller: pb.Caller, epoch: int) -> object:
    return await stub.ReadIndex(pb.ReadIndexRequest(caller=caller))


CALLS: dict[str, Call] = {
    "Vote": vote,
    "pre-vote": pre_vote,
    "Begin": begin,
    "End": end,
    "Fetch": fetch,
    "observer's Fetch": observe,
    "FetchSnapshot": fetch_snapshot,
    "ReadIndex": read_index,
}
OF_VOTERS = ("Vote", "pre-vote", "Begin", "End", "Fetch", "ReadIndex")
"""Requests that only controllers send. Brokers, which fetch as observers, may have the same ids."""


class Quorum:
    """Three voters, and requests of any kind to each of them."""

    def __init__(self, group: VoterChanges, leader: Member, follower: Member) -> None:
        self.group = group
        self.leader = leader
        self.follower = follower
        self._channels: list[grpc.aio.Channel] = []

    def stub(self, member: Member) -> Stub:
        self._channels.append(open_channel(f"127.0.0.1:{member.port}"))
        return pb_grpc.QuorumServiceStub(self._channels[-1])

    @property
    def standing(self) -> tuple[object, ...]:
        """The state that a refused message must not change."""
        nodes = (self.leader.node, self.follower.node)
        return tuple((node.epoch, node.leader, node.log_end) for node in nodes)

    async def close(self) -> None:
        for channel in self._channels:
            await channel.close()


@pytest_asyncio.fixture
async def quorum(tmp_path: Path) -> AsyncIterator[Quorum]:
    async with members(tmp_path) as group:
        leader = await group.active()
        log_end = await group.write(leader, b"a")
        for member in group.all:
            await member.machine.until(lambda member=member: member.machine.end == log_end)  # type: ignore[misc]
        follower = next(member for member in group.all if member is not leader)
        quorum = Quorum(group, leader, follower)
        yield quorum
        await quorum.close()


def caller(
    node: int, receiver: int = -1, *, cluster: str = CLUSTER, disk: bytes = b""
) -> pb.Caller:
    return pb.Caller(cluster_id=cluster, node_id=node, receiver_id=receiver, directory_id=disk)


async def test_a_wrong_or_missing_cluster_id_and_a_wrong_receiver_are_refused(
    quorum: Quorum,
) -> None:
    before = quorum.standing
    for member in (quorum.leader, quorum.follower):
        peer = quorum.follower if member is quorum.leader else quorum.leader
        stub = quorum.stub(member)
        me = peer.node_id
        you = member.node_id
        for name, ask in CALLS.items():
            for who, expected in (
                (caller(me, you, cluster="other"), "INCONSISTENT_CLUSTER_ID"),
                (caller(me, you, cluster=""), "INCONSISTENT_CLUSTER_ID"),
                (caller(me, me), "INVALID_VOTER_KEY"),
                (caller(me, STRANGER), "INVALID_VOTER_KEY"),
            ):
                answer = await ask(stub, who, 99)
                assert error_of(answer) == expected, (name, who)
    assert quorum.standing == before


async def test_two_nodes_with_the_same_id_are_both_told(
    quorum: Quorum, caplog: pytest.LogCaptureFixture
) -> None:
    """They reach each other only because of a wrong address."""
    before = quorum.standing
    caplog.set_level(logging.WARNING)
    for member in (quorum.leader, quorum.follower):
        stub = quorum.stub(member)
        for disk in (b"", UUID(int=77).bytes, UUID(int=int(member.node_id)).bytes):
            for name in OF_VOTERS:
                answer = await CALLS[name](stub, caller(member.node_id, disk=disk), 99)
                assert error_of(answer) == "DUPLICATE_VOTER", name
    assert quorum.standing == before
    told = [message for message in caplog.messages if "uses this node's id" in message]
    assert len(told) == 6, "the warning must come once for each node and disk"


async def test_a_sender_without_an_id_does_not_count_as_voter(quorum: Quorum) -> None:
    before = quorum.standing
    for member in (quorum.leader, quorum.follower):
        for name in OF_VOTERS:
            answer = await CALLS[name](quorum.stub(member), caller(-1), 99)
            assert error_of(answer) == "INVALID_REQUEST", name
    assert quorum.standing == before


async def test_a_leader_with_an_invalid_host_is_refused(quorum: Quorum) -> None:
    """Otherwise its endpoint would replace the one at which the node has been reachable."""
    before = quorum.standing
    sender = caller(quorum.leader.node_id)
    sender.endpoint.port = 9093
    assert error_of(await begin(quorum.stub(quorum.follower), sender, 99)) == "INVALID_REQUEST"
    assert quorum.standing == before


async def test_an_invalid_directory_id_is_refused(quorum: Quorum) -> None:
    before = quorum.standing
    for name in ("Vote", "pre-vote", "Begin", "End", "Fetch", "observer's Fetch"):
        answer = await CALLS[name](quorum.stub(quorum.leader), caller(STRANGER, disk=b"short"), 99)
        assert error_of(answer) == "INVALID_REQUEST", name
    assert quorum.standing == before


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Vote", "pre-vote", "Begin", "End", "Fetch"])
async def test_messages_of_an_earlier_epoch_are_refused(quorum: Quorum, name: str) -> None:
    before = quorum.standing
    for member in (quorum.leader, quorum.follower):
        for sender in (*quorum.group.ports, STRANGER):
            if sender != member.node_id:
                answer = await CALLS[name](quorum.stub(member), caller(sender), 0)
                assert error_of(answer) == "FENCED_LEADER_EPOCH", sender
    assert quorum.standing == before


async def test_a_second_leader_of_the_epoch_is_refused(quorum: Quorum) -> None:
    """Votes and EndQuorumEpoch of this epoch have no effect either."""
    before = quorum.standing
    epoch = quorum.leader.node.epoch
    third = next(
        member for member in quorum.group.all if member not in (quorum.leader, quorum.follower)
    )
    for member in (quorum.leader, quorum.follower):
        stub = quorum.stub(member)
        for sender in (third.node_id, STRANGER):
            assert error_of(await begin(stub, caller(sender), epoch)) == "INVALID_REQUEST"
            voted = await vote(stub, caller(sender), epoch)
            assert isinstance(voted, pb.VoteResponse)
            assert not voted.vote_granted
            asked = await pre_vote(stub, caller(sender), epoch)
            assert isinstance(asked, pb.VoteResponse)
            assert not asked.vote_granted
            assert error_of(await end(stub, caller(sender), epoch)) == ""
    assert error_of(await fetch(quorum.stub(quorum.follower), caller(third.node_id), epoch)) == (
        "NOT_LEADER_OR_FOLLOWER"
    )
    assert quorum.standing == before


@pytest.mark.slow
@pytest.mark.parametrize("method", ["Vote", "BeginQuorumEpoch", "EndQuorumEpoch", "ReadIndex"])
async def test_invalid_bytes_are_refused_with_a_status(quorum: Quorum, method: str) -> None:
    channel = open_channel(f"127.0.0.1:{quorum.leader.port}")
    try:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await unary_unary(channel, f"{SERVICE}/{method}")(b"\xff\xff\xff garbage")
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    finally:
        await channel.close()


@pytest.mark.slow
@pytest.mark.parametrize(("method", "before"), [("Fetch", 0), ("Fetch", 1), ("FetchSnapshot", 0)])
async def test_invalid_bytes_on_a_stream_are_refused_with_a_status(
    quorum: Quorum, method: str, before: int
) -> None:
    """Also after valid messages. Otherwise, the stream would end as if the caller had closed it."""
    channel = open_channel(f"127.0.0.1:{quorum.leader.port}")
    try:
        call = stream_stream(channel, f"{SERVICE}/{method}")()
        for _ in range(before):
            good = pb.FetchRequest(caller=caller(STRANGER), observer=True)
            await call.write(good.SerializeToString())
            answer = await call.read()
            assert isinstance(answer, bytes)
            assert pb.FetchResponse.FromString(answer).error == 0
        await call.write(b"\xff\xff\xff garbage")
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            assert await call.read() is not grpc.aio.EOF
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert "is invalid" in str(refused.value.details())
    finally:
        await channel.close()


async def test_the_end_of_a_stream_with_a_voters_id_and_another_disk_is_ignored(
    quorum: Quorum, caplog: pytest.LogCaptureFixture
) -> None:
    """The voter still counts as connected. Many such ids on one stream take no memory."""
    service = quorum.leader.node._service
    streams = dict(service._streams)
    call = quorum.stub(quorum.leader).Fetch()
    for node in (quorum.follower.node_id, *range(1_000, 1_050)):
        who = caller(node, disk=UUID(int=70 + node).bytes)
        await call.write(pb.FetchRequest(caller=who, epoch=quorum.leader.node.epoch))
        assert isinstance(await call.read(), pb.FetchResponse)
        assert service._streams == streams
    call.cancel()
    told = [message for message in caplog.messages if "a different disk" in message]
    assert len(told) == 1
    end_offset = await quorum.group.write(quorum.leader, b"still")
    await quorum.follower.machine.until(lambda: quorum.follower.machine.end == end_offset)


@pytest.mark.slow
async def test_a_second_process_with_a_voters_id_becomes_an_observer(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """It has another directory. The leader logs a warning, and the process says why it has no
    vote."""
    caplog.set_level(logging.WARNING)
    async with members(tmp_path) as group:
        first = await group.active()
        await first.node.resign(DEADLINE_MS)  # The next leader writes all disks to the log.
        active = await group.active(but=first.node_id)
        await group.write(active, b"x")
        epoch = active.machine.epoch
        twin = next(member for member in group.all if member is not active)
        second = Member(twin.node_id, tmp_path / "second")
        await second.start(group.ports, disk=7)
        try:
            await second.machine.until(lambda: second.machine.values == [b"x"])
            assert not second.node._driver.state.may_be_candidate
            assert "its disk is new" in second.node.no_vote_reason
            await group.write(active, b"y")
            await twin.machine.until(lambda: twin.machine.values == [b"x", b"y"])
            assert active.machine.epoch == epoch
        finally:
            await second.kill()
    messages = "\n".join(caplog.messages)
    assert "a node has a voter's id but a different disk; it cannot vote" in messages


def error_of(answer: object) -> str:
    """The short name of the refusal; empty if there is none."""
    assert isinstance(
        answer,
        pb.VoteResponse
        | pb.BeginQuorumEpochResponse
        | pb.EndQuorumEpochResponse
        | pb.FetchResponse
        | pb.FetchSnapshotResponse
        | pb.ReadIndexResponse,
    ), answer
    if not isinstance(answer, pb.FetchSnapshotResponse | pb.ReadIndexResponse):
        response_from_wire(answer)
    name = pb.QuorumError.Name(answer.error).removeprefix("QUORUM_ERROR_")
    return "" if name == "UNSPECIFIED" else name
