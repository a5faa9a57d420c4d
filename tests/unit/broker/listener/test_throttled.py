"""Clients over a quota get their response at once, and then are not served for a while
(KIP-219)."""

import asyncio
import socket
from typing import Any

import pytest

from broker.quotas.clients import ClientQuotas
from broker.quotas.connections import ConnectionQuotas
from broker.quotas.rate import Windows
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY
from klamm.metadata.quotas import entity
from klamm.metadata.records import ClientQuotaRecord
from tests.unit.broker.api.one_broker import RawClient
from tests.unit.broker.listener.live import COORDINATOR, VERSION, answer, ask, connect, listening

WAIT_MS = 120
QUICK = Windows(1, WAIT_MS)
"""A single short window, in which `ONE_A_WINDOW` allows one connection."""
ONE_A_WINDOW = 1_000 / WAIT_MS


def with_quota(*, ip: str | None = None) -> tuple[ClientQuotas, ConnectionQuotas]:
    delta = MetadataDelta(EMPTY)
    delta.replay(ClientQuotaRecord(entity(user=""), "request_percentage", 1e9), Offset(0))
    if ip is not None:
        new = ClientQuotaRecord(entity(ip=ip), "connection_creation_rate", ONE_A_WINDOW)
        delta.replay(new, Offset(1))
    image = delta.apply(OffsetAndEpoch(Epoch(1), Offset(2)))
    clients = ClientQuotas()
    connections = ConnectionQuotas(QUICK)
    clients.publish(delta, image)
    connections.publish(delta, image)
    return clients, connections


def slow_down(_services: Any, _context: Any, request: Any) -> Any:
    """A handler that throttles the client after a request for "slow"."""
    said = answer(request.key)
    said.throttle_time_ms = WAIT_MS if request.key == "slow" else 0
    return said


async def exchange(client: RawClient, key: str) -> None:
    """Send a request, and wait for its response."""
    assert (await client.ask(COORDINATOR, VERSION, ask(key))).host == key


async def test_a_throttled_client_has_to_wait_and_others_do_not() -> None:
    clients, _ = with_quota()
    async with listening({COORDINATOR: slow_down}, clients) as it:
        slow = await connect(it)
        other = await connect(it)
        began_s = asyncio.get_running_loop().time()
        told = await slow.ask(COORDINATOR, VERSION, ask("slow"))
        assert told.throttle_time_ms == WAIT_MS
        waits = asyncio.create_task(exchange(slow, "next"))
        while not waits.done():
            assert (await other.ask(COORDINATOR, VERSION, ask("other"))).throttle_time_ms == 0
        await waits
        assert asyncio.get_running_loop().time() - began_s > 0.9 * WAIT_MS / 1_000
        assert (await slow.ask(COORDINATOR, VERSION, ask("free"))).throttle_time_ms == 0


async def test_later_requests_of_a_throttled_client_wait_too() -> None:
    clients, _ = with_quota()
    async with listening({COORDINATOR: slow_down}, clients) as it:
        client = await connect(it)
        frames = [client.frame(COORDINATOR, VERSION, ask(key)) for key in ("slow", "one", "two")]
        began_s = asyncio.get_running_loop().time()
        client.writer.write(b"".join(frames))
        for _ in frames:
            await client.receive()
        assert asyncio.get_running_loop().time() - began_s > 0.9 * WAIT_MS / 1_000


async def test_a_throttled_client_can_disconnect() -> None:
    clients, _ = with_quota()

    def for_days(_services: Any, _context: Any, request: Any) -> Any:
        said = answer(request.key)
        said.throttle_time_ms = 2**31 - 1
        return said

    async with listening({COORDINATOR: for_days}, clients) as it:
        client = await connect(it)
        await client.ask(COORDINATOR, VERSION, ask("slow"))
        assert it.count == 1
    assert it.count == 0


@pytest.mark.parametrize("ip", ["127.0.0.1", ""])
async def test_addresses_with_too_many_new_connections_are_throttled(ip: str) -> None:
    """The second connection is accepted, but closed after a while without being served. Later ones
    are accepted again."""
    _, connections = with_quota(ip=ip)
    async with listening({COORDINATOR: slow_down}, None, connections) as it:
        # Both are in the listener's backlog before it accepts one, so they are in the same window.
        address = "127.0.0.1", it.ports["PLAINTEXT"]
        sockets = [socket.create_connection(address) for _ in range(2)]
        first, second = [RawClient(*await asyncio.open_connection(sock=one)) for one in sockets]
        await exchange(first, "first")
        second.writer.write(second.frame(COORDINATOR, VERSION, ask("second")))
        assert await second.is_closed()
        await exchange(await connect(it), "third")


async def test_new_connections_over_the_total_limit_wait() -> None:
    connections = ConnectionQuotas(QUICK)
    rate = str(round(ONE_A_WINDOW))
    limit = {"max_connection_creation_rate": rate}
    async with listening({COORDINATOR: slow_down}, None, connections, **limit) as it:
        began_s = asyncio.get_running_loop().time()
        await exchange(await connect(it), "first")
        await exchange(await connect(it), "second")
        assert asyncio.get_running_loop().time() - began_s > 0.5 * WAIT_MS / 1_000


async def test_an_address_can_have_its_own_limit_of_connections() -> None:
    limits = {"max_connections_per_ip": "1", "max_connections_per_ip_overrides": "127.0.0.1:2"}
    async with listening({COORDINATOR: slow_down}, **limits) as it:
        first, second, third = [await connect(it) for _ in range(3)]
        assert await third.is_closed()
        for client in (first, second):
            await exchange(client, "in")
