"""The service that counts faults, and a broker that only sends lines."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from klamm.common.errors import CommandError, StartError
from klamm.faults import messages
from klamm.faults.fault import Fault, InvalidFaultError
from klamm.faults.messages import Done, Hello
from klamm_tools.local_cluster.processes import fault_service
from klamm_tools.local_cluster.processes.fault_service import FAULTS_MAX, FaultService
from klamm_tools.local_cluster.processes.state import socket_path
from tests.deadline import DEADLINE_S

LOST = Fault(api="Produce", then="request lost")


class FakeBroker:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def connect(cls, service: FaultService, name: str) -> "FakeBroker":
        broker = cls(*await asyncio.open_unix_connection(service.socket))
        await broker.send(Hello(name))
        return broker

    async def send(self, message: messages.ToService) -> None:
        self._writer.write(messages.encode(message))
        await self._writer.drain()

    async def receive(self) -> Any:
        async with asyncio.timeout(DEADLINE_S):
            return messages.decode(await self._reader.readline())

    def close(self) -> None:
        self._writer.close()


@pytest.fixture
def paused() -> set[str]:
    """The names of paused brokers."""
    return set()


@pytest.fixture
async def service(tmp_path: Path, paused: set[str]) -> AsyncIterator[FaultService]:
    with socket_path(tmp_path, "faults.sock") as path:
        made = FaultService(path, paused.__contains__, AsyncMock())
        await made.start()
        yield made
        await made.close()


async def test_a_fault_is_in_force_when_all_brokers_say_so(service: FaultService) -> None:
    one, two = [await FakeBroker.connect(service, f"broker-{number}") for number in (1, 2)]
    for broker in (one, two):
        assert (await broker.receive()).faults == {}
    adding = asyncio.create_task(service.add(LOST))
    state = await one.receive()
    assert state.faults == {1: LOST}
    await one.send(Done(state.number))
    assert await two.receive() == state
    assert not adding.done()
    two.close()  # It is killed.
    assert (await adding).fault == LOST
    one.close()


async def test_who_does_not_respond_is_named(
    service: FaultService, paused: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = await FakeBroker.connect(service, "broker-1")
    await broker.receive()
    monkeypatch.setattr(fault_service, "APPLY_TIMEOUT_S", 0.01)
    with pytest.raises(TimeoutError, match="broker-1 did not apply the faults"):
        await service.add(LOST)
    paused.add("broker-1")  # It will read the change when it goes on.
    await service.add(LOST)
    broker.close()


async def test_time_is_added_when_all_brokers_have_done_what_is_due(
    service: FaultService, paused: set[str]
) -> None:
    with pytest.raises(CommandError, match="No broker is running"):
        await service.advance(5, clients=False)
    one, hung = [await FakeBroker.connect(service, f"broker-{number}") for number in (1, 2)]
    for broker in (one, hung):
        await broker.receive()
    paused.add("broker-2")
    advancing = asyncio.create_task(service.advance(5, clients=True))
    first = await one.receive()
    assert (first.by_ms, first.stored.total_ms, first.clients.total_ms) == (0, 0, 5)
    await one.send(Done(first.number))
    second = await one.receive()
    assert (second.by_ms, second.stored.total_ms, second.clients) == (5, 5, first.clients)
    assert not advancing.done()
    await one.send(Done(second.number))
    await advancing
    assert [await hung.receive(), await hung.receive()] == [first, second]
    restarted = await FakeBroker.connect(service, "broker-1")
    again = await restarted.receive()
    # It has restarted, so the sum counts.
    assert (again.by_ms, again.stored, again.clients) == (None, second.stored, second.clients)
    for broker in (one, hung, restarted):
        broker.close()


async def test_there_are_limits(service: FaultService, tmp_path: Path) -> None:
    for _ in range(FAULTS_MAX):
        await service.add(LOST)
    with pytest.raises(InvalidFaultError, match="at most 100 can be active"):
        await service.add(LOST)
    await service.clear()
    await service.add(LOST)
    with pytest.raises(StartError, match="Cannot create the socket"):
        await FaultService(
            tmp_path / "missing" / "faults.sock", lambda _: False, AsyncMock()
        ).start()
