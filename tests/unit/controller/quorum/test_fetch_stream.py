"""One stream of fetches: which events it posts, and what happens when it ends."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from controller.quorum.wire import peers
from controller.quorum.wire.service import _FetchStream
from controller.raft.events import StreamLost
from controller.raft.messages import FetchResponse, Refusal, Response
from klamm.common.errors import OverloadedError
from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.v1 import quorum_pb2 as pb
from tests.deadline import DEADLINE_S, wait_until

TWO = NodeId(2)
REQUEST = pb.FetchRequest(epoch=3, max_wait_ms=500)
LEADER = FetchResponse(epoch=Epoch(3), leader=NodeId(1))
NOT_LEADER = FetchResponse(epoch=Epoch(3), leader=NO_NODE, refusal=Refusal.NOT_LEADER_OR_FOLLOWER)


class StreamServer:
    """The service of the stream, and the driver with its calls."""

    def __init__(self) -> None:
        self.voter: NodeId = TWO
        self.newest = True
        self.wrong: int | None = None
        self.entered: list[bool] = []
        self.limited = 0
        self.response: Response | Exception = LEADER
        self.posted: list[object] = []
        self.calls = self
        self.state = SimpleNamespace(role=None)
        self.stream = _FetchStream(cast("Any", self), cast("Any", self))

    # ── The service ──

    def register_stream(self, caller: object, stream: object, *, first: bool) -> NodeId:
        self.entered.append(first)
        return self.voter

    def unregister_stream(self, voter: NodeId, stream: object) -> bool:
        assert voter == self.stream.voter
        return self.newest and voter != NO_NODE

    def apply_limits(self, request: pb.FetchRequest) -> None:
        self.limited += 1

    def validate(self, request: pb.FetchRequest) -> object:
        return (SimpleNamespace(node_id=TWO), request) if self.wrong is None else self.wrong

    def error_response(self, error: Any) -> pb.FetchResponse:
        return pb.FetchResponse(error=error)

    def add_leader_endpoint(self, answer: pb.FetchResponse) -> None:
        answer.leader_endpoint.host = "there"

    def is_nearly_caught_up(self, request: pb.FetchRequest) -> bool:
        return True

    async def serve_observer(self, request: pb.FetchRequest) -> pb.FetchResponse:
        return pb.FetchResponse(high_watermark=8)

    # ── The driver ──

    async def request(self, sender: object, request: object) -> Response:
        assert self.limited, "a request was not limited"
        await asyncio.sleep(0)
        if isinstance(self.response, Exception):
            raise self.response
        return self.response

    def post(self, event: object) -> None:
        self.posted.append(event)


async def test_only_a_refusal_names_the_leaders_endpoint() -> None:
    world = StreamServer()
    assert not (await world.stream.respond(REQUEST)).leader_endpoint.host
    world.response = NOT_LEADER
    assert (await world.stream.respond(REQUEST)).leader_endpoint.host == "there"


@pytest.mark.parametrize(
    ("voter", "newest", "posted"),
    [(TWO, True, [StreamLost(TWO)]), (TWO, False, []), (NO_NODE, True, [])],
    ids=["a voter's", "a voter's that has a newer one", "no voter's"],
)
async def test_the_end_of_a_voters_stream_is_reported(
    voter: NodeId, *, newest: bool, posted: list[object]
) -> None:
    world = StreamServer()
    world.voter = voter
    world.newest = newest
    await world.stream.respond(REQUEST)
    world.stream.close()
    assert world.posted == posted


async def test_the_end_of_a_stream_without_requests_is_not_reported() -> None:
    world = StreamServer()
    world.stream.close()
    assert not world.posted


async def test_a_stream_is_registered_when_its_observer_becomes_a_voter() -> None:
    world = StreamServer()
    world.voter = NO_NODE
    await world.stream.respond(REQUEST)
    world.voter = TWO
    await world.stream.respond(REQUEST)
    await world.stream.respond(REQUEST)
    assert world.entered == [True, False], (
        "the stream must be registered once its caller is a voter"
    )
    world.stream.close()
    assert world.posted == [StreamLost(TWO)]


async def test_a_refused_request_gets_a_response() -> None:
    world = StreamServer()
    world.response = OverloadedError("busy")
    assert (await world.stream.respond(REQUEST)).error == pb.QUORUM_ERROR_OVERLOADED
    world.wrong = int(pb.QUORUM_ERROR_INCONSISTENT_CLUSTER_ID)
    answer = await world.stream.respond(REQUEST)
    assert answer.error == pb.QUORUM_ERROR_INCONSISTENT_CLUSTER_ID


async def test_the_end_of_an_observers_stream_is_not_reported() -> None:
    world = StreamServer()
    answer = await world.stream.respond(pb.FetchRequest(observer=True))
    world.stream.close()
    assert (answer.high_watermark, world.entered, world.posted) == (8, [], [])


async def test_a_followers_stream_leaves_no_task_behind() -> None:
    """Even if gRPC never completes the read and the write of a cancelled call."""

    async def never(*_: object) -> None:
        await asyncio.Event().wait()

    before = asyncio.all_tasks()
    call = SimpleNamespace(read=never, write=never, cancel=lambda: False)
    stream = peers._FetchStream(NodeId(2), cast("Any", call), lambda _: None, lambda *_: None)
    stream.send(cast("Any", "a fetch"), pb.FetchRequest(), DEADLINE_S)
    await asyncio.sleep(0)
    stream.abandon()
    await wait_until(lambda: asyncio.all_tasks() <= before)
