"""Requests from this broker to others."""

import asyncio
import random
from typing import Any
from unittest.mock import Mock

import pytest

from broker.peers import Peer, Peers
from klamm.common.ids import NodeId
from klamm.protocol.messages.produce import ProduceRequest
from tests.deadline import DEADLINE_S
from tests.sim.loop import SimulatedLoop


class Silent:
    """A connection to a broker that hangs."""

    async def send(self, version: int, request: object, timeout_ms: int) -> Any:
        await asyncio.get_running_loop().create_future()

    def close(self) -> None:
        return


@pytest.mark.slow
async def test_requests_that_wait_for_a_silent_broker_fail_with_the_first() -> None:
    async def connect(*_: object) -> Silent:
        return Silent()

    peer = Peer(("broker", 9092), connect)
    async with asyncio.timeout(DEADLINE_S):
        asked = [peer.send(12, ProduceRequest(), timeout_ms=10) for _ in range(3)]
        for result in await asyncio.gather(*asked, return_exceptions=True):
            with pytest.raises(ConnectionError, match="no response to PRODUCE within 10 ms"):
                raise result if isinstance(result, BaseException) else AssertionError(result)


def test_requests_fail_soon_after_their_broker_is_fenced() -> None:
    """Another broker has its roles by then, and the callers have to ask that one."""
    loop = SimulatedLoop(random.Random(0))
    broker = Mock(broker_id=2, fenced=False)
    broker.endpoint.return_value = Mock(host="broker-2", port=9092)

    async def connect(*_: object) -> Silent:
        return Silent()

    async def ask() -> None:
        config = Mock(replica_socket_timeout_ms=30_000)
        image = Mock(brokers={2: broker})
        peers = Peers(config, lambda: image, connect)
        began_s = loop.time()
        loop.call_later(3, setattr, broker, "fenced", True)
        asked = [peers.send(NodeId(2), 12, ProduceRequest()) for _ in range(3)]
        errors = await asyncio.gather(*asked, return_exceptions=True)
        assert 3 <= loop.time() - began_s < 4
        assert all(isinstance(error, ConnectionError) for error in errors)

    loop.run_world(ask())


class Machine:
    """A connection to a broker, which responds until its machine is lost."""

    def __init__(self) -> None:
        self.is_lost = False
        self.is_closed = False

    async def send(self, version: int, request: object, timeout_ms: int) -> Any:
        if self.is_lost:
            await asyncio.get_running_loop().create_future()

    def close(self) -> None:
        self.is_closed = True


@pytest.mark.parametrize("successor_id", [2, 3], ids=["same id", "new id"])
def test_a_broker_at_the_address_of_a_lost_one_gets_a_new_connection(successor_id: int) -> None:
    connections: list[Machine] = []

    async def connect(*_: object) -> Machine:
        connections.append(Machine())
        return connections[-1]

    def registration(broker_id: int, broker_epoch: int) -> dict[int, Mock]:
        broker = Mock(broker_id=broker_id, broker_epoch=broker_epoch, fenced=False)
        broker.endpoint.return_value = Mock(host="broker", port=9092)
        return {broker_id: broker}

    async def ask() -> None:
        image = Mock(brokers=registration(2, broker_epoch=10))
        peers = Peers(Mock(replica_socket_timeout_ms=30_000), lambda: image, connect)
        await peers.send(NodeId(2), 12, ProduceRequest())
        connections[0].is_lost = True
        image.brokers = registration(successor_id, broker_epoch=20)
        await peers.send(NodeId(successor_id), 12, ProduceRequest())
        await peers.send(NodeId(successor_id), 12, ProduceRequest())

    SimulatedLoop(random.Random(0)).run_world(ask())
    assert [connection.is_closed for connection in connections] == [True, False]
