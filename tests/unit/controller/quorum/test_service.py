"""QuorumService over real connections: invalid requests, and fetches of observers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from controller.quorum.control_records import describe_batches
from controller.quorum.wire import service
from klamm.common.errors import StorageError
from klamm.common.ids import Offset
from klamm.rpc.channel import open_channel
from klamm.storage.records import NewRecord
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import quorum_pb2_grpc as pb_grpc
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import CLUSTER, Member, members


@asynccontextmanager
async def calling(member: Member) -> AsyncIterator["pb_grpc.QuorumServiceAsyncStub"]:
    channel = open_channel(f"127.0.0.1:{member.port}")
    stub: pb_grpc.QuorumServiceAsyncStub = pb_grpc.QuorumServiceStub(channel)
    try:
        yield stub
    finally:
        await channel.close()


def caller() -> pb.Caller:
    return pb.Caller(cluster_id=CLUSTER, node_id=9, receiver_id=-1)


def observing(offset: int = 0, epoch: int = -1, wait_ms: int = 0) -> pb.FetchRequest:
    return pb.FetchRequest(
        caller=caller(),
        log_end=pb.OffsetAndEpoch(offset=offset, epoch=epoch),
        high_watermark=offset,
        max_bytes=1_000_000,
        max_wait_ms=wait_ms,
        observer=True,
    )


async def fetch(
    call: "grpc.aio.StreamStreamCall[pb.FetchRequest, pb.FetchResponse]", request: pb.FetchRequest
) -> pb.FetchResponse:
    await call.write(request)
    answer = await call.read()
    assert isinstance(answer, pb.FetchResponse)
    return answer


async def test_invalid_requests_are_refused_and_change_nothing(tmp_path: Path) -> None:
    async with members(tmp_path, count=1) as group, calling(group.all[0]) as stub:
        await group.active()
        epoch = group.all[0].node.epoch
        bad = pb.OffsetAndEpoch(offset=-5, epoch=3)
        answers: list[Any] = [
            await stub.Vote(pb.VoteRequest(caller=caller(), epoch=99, log_end=bad)),
            await stub.BeginQuorumEpoch(pb.BeginQuorumEpochRequest(caller=caller(), epoch=-1)),
            await fetch(stub.Fetch(), pb.FetchRequest(caller=caller(), epoch=1, log_end=bad)),
            await fetch(stub.Fetch(), pb.FetchRequest(caller=caller(), observer=True, log_end=bad)),
        ]
        for answer in answers:
            assert answer.error == pb.QUORUM_ERROR_INVALID_REQUEST
        assert group.all[0].node.epoch == epoch


async def test_observers_get_committed_records_from_the_leader_only(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        standby = next(member for member in group.all if member is not active)
        end = await group.write(active, b"a")
        await standby.machine.until(lambda: standby.machine.end == end)
        async with calling(standby) as stub:
            refusal = await fetch(stub.Fetch(), observing())
            assert (refusal.error, refusal.batches) == (pb.QUORUM_ERROR_NOT_LEADER_OR_FOLLOWER, b"")
        async with calling(active) as stub:
            call = stub.Fetch()
            answer = await fetch(call, observing())
            assert answer.high_watermark == end
            assert sum(batch.count for batch in describe_batches(answer.batches)) == end
            # There are no new records, so the response waits.
            await call.write(observing(end, active.node.epoch, wait_ms=20_000))
            waiting = asyncio.ensure_future(call.read())
            later = await group.write(active, b"b")
            news = await waiting
            assert isinstance(news, pb.FetchResponse)
            assert news.high_watermark == later
            (batch,) = describe_batches(news.batches)
            assert (batch.base_offset, batch.count) == (end, 1)


async def test_a_leader_that_resigns_refuses_the_observers_that_wait(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        async with calling(active) as stub:
            request = observing(end, active.node.epoch, wait_ms=30_000)
            waiting = asyncio.create_task(fetch(stub.Fetch(), request))
            await active.node.resign(DEADLINE_MS)
            assert (await waiting).error == pb.QUORUM_ERROR_NOT_LEADER_OR_FOLLOWER


async def test_observers_get_no_uncommitted_records(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        await group.kill_all_but(active)
        epoch = active.machine.epoch
        assert epoch is not None
        await active.node.propose(epoch, end, [NewRecord(value=b"uncommitted")])
        async with calling(active) as stub:
            answer = await fetch(stub.Fetch(), observing(end, epoch))
            assert (answer.batches, answer.high_watermark) == (b"", end)


async def test_an_observer_with_a_diverging_log_gets_the_point_of_divergence(
    tmp_path: Path,
) -> None:
    async with members(tmp_path, count=1) as group, calling(group.all[0]) as stub:
        end = await group.write(await group.active(), b"a")
        answer = await fetch(stub.Fetch(), observing(end, epoch=0))
        assert answer.HasField("diverging")
        assert answer.diverging.offset == 0
        # An observer that is ahead of this controller may be right, so it waits.
        ahead = await fetch(stub.Fetch(), observing(end + 10, epoch=9))
        assert not ahead.HasField("diverging")
        assert ahead.batches == b""


async def test_an_observer_gets_several_commits_in_one_response(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first commit after an idle time is sent at once. Those that follow soon are sent together
    after a pause."""
    monkeypatch.setattr(service, "OBSERVER_PAUSE_MS", 60_000)
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        epoch = active.node.epoch
        async with calling(active) as stub:
            close = stub.Fetch()
            behind = stub.Fetch()
            assert (await fetch(close, observing(end - 1, epoch))).high_watermark == end
            assert (await fetch(behind, observing())).high_watermark == end
            await close.write(observing(end, epoch, wait_ms=1))
            told = asyncio.ensure_future(close.read())
            end = await group.write(active, b"b")
            monkeypatch.setattr(service, "CAUGHT_UP_LAG_MAX", 0)
            assert (await fetch(behind, observing())).high_watermark == end, (
                "an observer that is behind must get a response at once"
            )
            assert not told.done()
            told.cancel()


async def test_an_observer_can_fetch_again_after_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(*_: object) -> bytes:
        raise StorageError("EIO")

    async with members(tmp_path, count=1) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        async with calling(active) as stub, asyncio.timeout(DEADLINE_S):
            call = stub.Fetch()
            with monkeypatch.context() as patched:
                patched.setattr(active.node._driver, "read_committed", broken)
                assert (await fetch(call, observing())).error == pb.QUORUM_ERROR_OVERLOADED
            assert "an observer's fetch failed" in caplog.text
            assert (await fetch(call, observing())).high_watermark == end


async def test_the_pause_between_responses_is_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        epoch = active.node.epoch
        async with calling(active) as stub, asyncio.timeout(DEADLINE_S):
            close = stub.Fetch()
            for _ in range(20):
                answer = await fetch(close, observing(end - 1, epoch))
                assert answer.high_watermark == end
                end = await group.write(active, b"b")


async def test_only_the_leader_answers_read_index(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        standby = next(member for member in group.all if member is not active)
        async with calling(active) as stub:
            answer = await stub.ReadIndex(pb.ReadIndexRequest(caller=caller()))
            assert (answer.error, answer.offset) == (pb.QUORUM_ERROR_UNSPECIFIED, end)
        await wait_until(lambda: standby.node.leader == active.node_id)
        async with calling(standby) as stub:
            answer = await stub.ReadIndex(pb.ReadIndexRequest(caller=caller()))
            assert answer.error == pb.QUORUM_ERROR_NOT_LEADER_OR_FOLLOWER
            assert answer.leader_id == active.node_id


async def test_a_controller_describes_its_log_and_whom_it_hears(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        standby, stopped = (member for member in group.all if member is not active)
        await standby.machine.until(lambda: standby.machine.end == end)
        request = pb.DescribeQuorumRequest(include_log=True)
        async with calling(standby) as stub, asyncio.timeout(DEADLINE_S):
            first, *_, last = (await stub.DescribeQuorum(request)).responder_log.runs
            assert (first.start_offset, first.kind) == (0, pb.LOG_RUN_KIND_LEADER_CHANGE)
            assert (last.end_offset, last.kind) == (end, pb.LOG_RUN_KIND_DATA)

            async def until_it_hears(expected: dict[int, bool]) -> None:
                while dict((await stub.DescribeQuorum(request)).responder_hears) != expected:
                    pass

            await until_it_hears({active.node_id: True})  # These servers have no port for pings.
            await stopped.kill()
            await until_it_hears({active.node_id: True, stopped.node_id: False})


async def test_describe_quorum(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        end = await group.write(active, b"a")
        for member in group.all:
            await member.machine.until(lambda member=member: member.machine.end == end)  # type: ignore[misc]
        async with calling(active) as stub:
            await fetch(stub.Fetch(), observing(Offset(end), epoch=active.node.epoch))
            async with asyncio.timeout(DEADLINE_S):
                answer = await stub.DescribeQuorum(pb.DescribeQuorumRequest())
                while min(voter.log_end_offset for voter in answer.current_voters) < end:
                    answer = await stub.DescribeQuorum(pb.DescribeQuorumRequest())
            with_events = await stub.DescribeQuorum(pb.DescribeQuorumRequest(include_events=True))
        assert not answer.responder_events
        kinds = [event.kind for event in with_events.responder_events]
        assert pb.RAFT_EVENT_KIND_BECAME_LEADER in kinds
        assert (answer.leader_id, answer.high_watermark) == (active.node_id, end)
        assert answer.responder_role == "leader"
        assert not answer.HasField("responder_log")
        assert [voter.node_id for voter in answer.current_voters] == [1, 2, 3]
        assert all(voter.last_caught_up_timestamp_ms > 0 for voter in answer.current_voters)
        assert [observer.node_id for observer in answer.observers] == [9]
        assert answer.observers[0].is_reader
        assert {voter.endpoint.port for voter in answer.voters} == set(group.ports.values())
        standby = next(member for member in group.all if member is not active)
        asked = await standby.node.describe(DEADLINE_MS)
        assert asked.responder_id == active.node_id, (
            "a standby must forward the question to the leader"
        )
        own = await standby.node.describe(0)
        assert own.responder_role == "follower"
        assert {voter.log_end_offset for voter in own.current_voters} == {-1, end}


async def test_a_bootstrap_server_that_leads_sends_its_address_without_an_error(
    tmp_path: Path,
) -> None:
    """A controller that restarts during its first download knows the epoch, but no address."""
    async with members(tmp_path, count=1) as group, calling(group.all[0]) as stub:
        leader = await group.active()
        request = observing()
        request.observer = False
        request.epoch = leader.node.epoch
        response = await fetch(stub.Fetch(), request)
        assert not response.error
        assert response.leader_endpoint.port == leader.port
