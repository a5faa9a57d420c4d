"""How quickly a search finds a new leader, and how many requests it takes, in simulated time."""

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, cast

import grpc
import grpc.aio
import pytest

from klamm.common.errors import HandshakeError
from klamm.common.ids import NO_NODE
from klamm.controller_client.client import ControllerClient
from klamm.rpc.transport import Transport
from klamm.v1 import metadata_pb2 as pb
from tests.sim.driver.transport import rpc_error
from tests.sim.loop import SimulatedLoop, run
from tests.unit.klamm.controller_client.fakes import Leadership

ADDRESSES = {node_id: f"10.0.0.{node_id}:9093" for node_id in (1, 2, 3)}
LATENCY_S = 0.001

Fault = Literal["killed", "paused", "bad certificate"]


class StubQuorum(Transport):
    """Three controllers that only answer FindController."""

    def __init__(self) -> None:
        super().__init__()
        self.leadership = Leadership()
        self.faults: dict[int, Fault] = {}
        self.requests: Counter[int] = Counter()

    def open_channel(self, address: str) -> grpc.aio.Channel:
        [node_id] = (node_id for node_id in ADDRESSES if ADDRESSES[node_id] == address)
        return cast("grpc.aio.Channel", StubChannel(self, node_id))

    async def explain(self, address: str) -> str:
        faults = {ADDRESSES[node_id]: fault for node_id, fault in self.faults.items()}
        return "its certificate has expired" if faults.get(address) == "bad certificate" else ""


@dataclass(eq=False)
class StubChannel:
    quorum: StubQuorum
    node_id: int

    def unary_unary(self, path: str, **_: Any) -> Callable[..., Any]:
        return self._find_controller

    unary_stream = unary_unary
    stream_stream = unary_unary

    def get_state(self) -> grpc.ChannelConnectivity:
        return grpc.ChannelConnectivity.READY

    async def _find_controller(
        self, request: pb.FindControllerRequest, **options: Any
    ) -> pb.FindControllerResponse:
        self.quorum.requests[self.node_id] += 1
        await asyncio.sleep(LATENCY_S)
        match self.quorum.faults.get(self.node_id):
            case "killed" | "bad certificate":
                raise rpc_error(grpc.StatusCode.UNAVAILABLE, "connection refused")
            case "paused":
                await asyncio.sleep(options["timeout"])
                raise rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "no response")
        leadership = self.quorum.leadership
        await leadership.wait_leader(request.after_epoch, request.max_wait_ms)
        header = pb.ResponseHeader(
            leader_id=leadership.leader, epoch=leadership.epoch, responder_id=self.node_id
        )
        await asyncio.sleep(LATENCY_S)
        voters = [pb.Controller(node_id=node_id, grpc=ADDRESSES[node_id]) for node_id in ADDRESSES]
        return pb.FindControllerResponse(header=header, controllers=voters)


@dataclass(frozen=True)
class Failover:
    delay_s: float
    """From the election until the client knows the new leader."""
    requests: Counter[int]


def fail_over(
    faults: dict[int, Fault], *, election_s: float, is_node: bool, seed: int = 0
) -> Failover:
    """Lose leader 1, apply `faults`, and elect controller 2 after `election_s`."""

    async def scenario(loop: SimulatedLoop) -> Failover:
        quorum = StubQuorum()
        quorum.leadership.elect(1)
        client = ControllerClient(list(ADDRESSES.values()), transport=quorum, is_node=is_node)
        client.controllers.leader_lost(await client.controllers.find(1_000))
        quorum.leadership.elect(NO_NODE)
        quorum.faults = faults
        quorum.requests.clear()
        election = loop.call_later(election_s, quorum.leadership.elect, 2)
        assert (await client.controllers.find(60_000)).node_id == 2
        return Failover(loop.time() - election.when(), quorum.requests)

    return run(seed, scenario)


@pytest.mark.parametrize("is_node", [True, False], ids=["node", "application"])
@pytest.mark.parametrize("fault", ["killed", "paused"])
def test_new_leader_is_known_one_message_after_the_election(fault: Fault, is_node: bool) -> None:
    failover = fail_over({1: fault}, election_s=0.3, is_node=is_node)
    assert failover.delay_s == pytest.approx(LATENCY_S)


def test_node_asks_each_controller_once_per_second_even_if_one_is_dead() -> None:
    failover = fail_over({1: "killed"}, election_s=9.9, is_node=True)
    assert max(failover.requests.values()) <= 10


def test_node_follows_a_hint_without_waiting_for_the_leaders_response() -> None:
    failover = fail_over({1: "killed", 2: "paused"}, election_s=0.3, is_node=True)
    assert failover.delay_s == pytest.approx(LATENCY_S)


def test_silent_address_does_not_delay_an_applications_other_requests() -> None:
    """The election comes after the first long polls return, but before address 1 times out."""
    failover = fail_over({1: "paused"}, election_s=1.2, is_node=False)
    assert failover.delay_s == pytest.approx(LATENCY_S)


@pytest.mark.parametrize("is_node", [True, False], ids=["node", "application"])
def test_tls_errors_of_an_earlier_search_do_not_end_the_next_one(is_node: bool) -> None:
    async def scenario(_: SimulatedLoop) -> None:
        quorum = StubQuorum()
        quorum.leadership.elect(2)
        quorum.faults = dict.fromkeys(ADDRESSES, "bad certificate")
        client = ControllerClient(list(ADDRESSES.values()), transport=quorum, is_node=is_node)
        with pytest.raises(HandshakeError):
            await client.controllers.find(1_000)
        quorum.faults = {1: "bad certificate"}
        assert (await client.controllers.find(1_000)).node_id == 2

    run(0, scenario)
