"""Memory for large requests is shared by all clients of a broker."""

import asyncio
import gc
import struct
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.listener import connection
from broker.listener.queued import Lease, QueuedRequests
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.one_broker import RawClient
from tests.unit.broker.listener.live import (
    COORDINATOR,
    DelayedHandler,
    ask,
    connect,
    hosts,
    listening,
)

BUDGET = 8 * 1024 * 1024
VERSION = 9


class Loop:
    """An event loop that runs callbacks at once."""

    def call_soon(self, call: Any, *args: Any) -> None:
        call(*args)

    call_soon_threadsafe = call_soon


def queued_requests() -> QueuedRequests:
    return QueuedRequests(1, 1_000, cast("asyncio.AbstractEventLoop", Loop()))


@pytest.mark.slow
@given(st.lists(st.integers(1, 2_000), max_size=30), st.data())
def test_requests_that_have_begun_fit_into_the_memory(
    sizes: list[int], data: st.DataObject
) -> None:
    """In whatever order memory is released. All requests get some in the end."""
    queued = queued_requests()
    held: list[Lease] = []
    for size in sizes:
        queued.lease(size, held.append)
    served = 0
    while held:
        assert sum(lease.size_bytes for lease in held) <= 1_000 or len(held) == 1
        held.pop(data.draw(st.integers(0, len(held) - 1)))
        served += 1
    assert served == len(sizes)
    assert not queued.is_short_of_memory


def test_memory_is_granted_in_order() -> None:
    queued = queued_requests()
    held: list[Lease] = []
    gone: list[Lease] = []
    for size, to in ((900, held), (200, gone), (400, held), (700, held)):
        queued.lease(size, to.append)
    assert [lease.size_bytes for lease in held] == [900]
    queued.cancel_lease(gone.append)
    held.clear()
    gc.collect()
    assert ([lease.size_bytes for lease in held], gone) == ([400], [])


def produce(size: int) -> ProduceRequest:
    rows = [PartitionProduceData(index=0, records=bytes(size))]
    return ProduceRequest(topic_data=[TopicProduceData(name="t", partition_data=rows)])


def taking(sizes: list[int]) -> Any:
    def handle(services: Any, context: Any, request: ProduceRequest) -> ProduceResponse:
        sizes.append(len(request.topic_data[0].partition_data[0].records or b""))
        return ProduceResponse()

    return handle


async def test_all_waiting_requests_are_served_in_the_end() -> None:
    sizes: list[int] = []
    keys = {"queued.max.request.bytes": str(BUDGET)}
    async with listening({ApiKey.PRODUCE: taking(sizes)}, **keys) as listeners:
        clients = [await connect(listeners) for _ in range(10)]
        size = BUDGET // 3
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.gather(
                *(client.ask(ApiKey.PRODUCE, VERSION, produce(size)) for client in clients)
            )
        assert sizes == [size] * 10
        for client in clients:
            await client.close()


async def test_a_client_that_stops_sending_is_disconnected_if_others_wait_for_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "receive_s_max", lambda size: 0.05)
    monkeypatch.setattr("broker.listener.listeners.SWEEP_INTERVAL_MS_MAX", 10)
    sizes: list[int] = []
    keys = {"queued.max.request.bytes": str(BUDGET)}
    async with listening({ApiKey.PRODUCE: taking(sizes)}, **keys) as listeners:
        slow = await connect(listeners)
        slow.writer.write(struct.pack(">i", BUDGET) + bytes(200_000))
        client = await connect(listeners)
        for size in (1, BUDGET // 4):  # After the first response, the slow one has all memory.
            await client.ask(ApiKey.PRODUCE, VERSION, produce(size))
        assert sizes == [1, BUDGET // 4]
        assert await slow.is_closed()
        await client.close()


@pytest.mark.slow
@pytest.mark.parametrize("most", ["1", "500"])
async def test_many_concurrent_requests_are_answered_in_turns(most: str) -> None:
    async with listening(
        {COORDINATOR: DelayedHandler().handle}, **{"queued.max.requests": most}
    ) as it:
        clients: list[RawClient] = [await connect(it) for _ in range(5)]
        for client in clients:
            client.writer.write(
                b"".join(client.frame(COORDINATOR, 1, ask("in")) for _ in range(1_000))
            )
        for client in clients:
            assert await hosts(client, 1_000) == ["in"] * 1_000
            await client.close()
