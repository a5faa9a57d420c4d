"""Limits for many, idle and slow connections, while other clients are served."""

import asyncio
import socket
import struct
from typing import Any

import pytest

from broker.listener import listeners
from broker.listener.intake import UNSENT_BYTES_MAX
from broker.listener.listeners import Listeners
from klamm.common.errors import StartError
from klamm.config.broker import BrokerConfig
from klamm.net import descriptors
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.listener.live import (
    COORDINATOR,
    VERSION,
    DelayedHandler,
    answer,
    ask,
    connect,
    hosts,
    listening,
)


@pytest.mark.parametrize("key", ["max_connections", "max_connections_per_ip"])
async def test_connections_over_the_limit_are_closed(
    key: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with listening({COORDINATOR: DelayedHandler().handle}, **{key: "2"}) as it:
        first, second, third = [await connect(it) for _ in range(3)]
        assert await third.is_closed()
        for client in (first, second):
            assert (await client.ask(COORDINATOR, VERSION, ask("in"))).host == "in"
        (line,) = [
            record for record in caplog.records if record.getMessage() == "connections refused"
        ]
        assert key.replace("_", ".") in str(vars(line)["fields"]["reason"])
        # A closed connection makes room for another one.
        await first.close()
        while True:
            again = await connect(it)
            again.writer.write(again.frame(COORDINATOR, VERSION, ask("in")))
            try:
                assert await hosts(again, 1) == ["in"]
                break
            except (asyncio.IncompleteReadError, ConnectionResetError):
                continue
        await again.close()
        await second.close()


async def test_many_refused_connections_are_logged_in_one_line(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(listeners, "REFUSAL_LOG_INTERVAL_MS", 3_600_000)
    async with listening({COORDINATOR: DelayedHandler().handle}, max_connections="0") as it:
        for _ in range(50):
            assert await (await connect(it)).is_closed()
        lines = [
            record for record in caplog.records if record.getMessage() == "connections refused"
        ]
        assert len(lines) == 1


@pytest.mark.parametrize(
    "data",
    [b"", b"\0\0", struct.pack(">i", 100) + b"half a frame"],
    ids=["silent", "half a size", "half a frame"],
)
async def test_idle_connections_are_closed(data: bytes) -> None:
    async with listening(
        {COORDINATOR: DelayedHandler().handle}, connections_max_idle_ms="60"
    ) as it:
        client = await connect(it)
        client.writer.write(data)
        assert await client.is_closed()


async def test_idle_connections_are_closed_early_when_descriptors_are_few(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise they would keep other clients and brokers away."""
    monkeypatch.setattr(listeners, "IDLE_S_MIN", 0.0)
    monkeypatch.setattr(descriptors, "is_running_low", lambda: True)
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}, connections_max_idle_ms="100") as it:
        client = await connect(it)
        silent = await connect(it)
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("later")))
        await handler.asked.wait()
        assert await silent.is_closed()
        assert "idle connections closed" in caplog.text
        handler.answer("later")
        assert await hosts(client, 1) == ["later"]
        await client.close()


async def test_connections_that_send_single_bytes_count_as_idle() -> None:
    async with listening(
        {COORDINATOR: DelayedHandler().handle}, connections_max_idle_ms="60"
    ) as it:
        client = await connect(it)
        client.writer.write(struct.pack(">i", 5_000))
        closed = asyncio.create_task(client.is_closed())
        while not closed.done():
            client.writer.write(b"x")
            await asyncio.wait([closed], timeout=0.005)
        assert await closed


async def test_connections_that_wait_for_a_response_do_not_count_as_idle() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}, connections_max_idle_ms="60") as it:
        client = await connect(it)
        silent = await connect(it)
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("later")))
        await handler.asked.wait()
        assert await silent.is_closed()
        handler.answer("later")
        assert await hosts(client, 1) == ["later"]
        await client.close()


async def test_a_client_that_reads_no_responses_takes_limited_memory_and_is_disconnected() -> None:
    big = "x" * 30_000
    handled = 0

    def handle(services: Any, context: Any, request: Any) -> Any:
        nonlocal handled
        handled += 1
        return answer(big)

    async with listening({COORDINATOR: handle}, connections_max_idle_ms="200") as it:
        client = await connect(it)
        client.writer.transport.pause_reading()  # type: ignore[attr-defined]
        frame = client.frame(COORDINATOR, VERSION, ask("more"))
        client.writer.write(frame * 5_000)
        await wait_until(lambda: not it.count)
        # The buffers of the sockets and of the broker, but not the 150 MB that were requested.
        assert handled * len(big) < UNSENT_BYTES_MAX + 16_000_000


async def test_a_slow_client_gets_a_complete_large_response() -> None:
    text = "".join(chr(ord("a") + number % 26) for number in range(32_000))

    async with listening({COORDINATOR: lambda *_: answer(text)}) as it:
        client = await connect(it)
        count = 400
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("more")) * count)
        assert await hosts(client, count) == [text] * count
        await client.close()


async def test_stopping_answers_pending_requests() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as it:
        busy = await connect(it)
        idle = await connect(it)
        busy.writer.write(busy.frame(COORDINATOR, VERSION, ask("later")))
        await handler.asked.wait()
        port = it.ports["PLAINTEXT"]
        stopping = asyncio.create_task(it.stop(timeout_ms=10_000))
        assert await idle.is_closed()
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", port)
        handler.answer("later")
        assert await hosts(busy, 1) == ["later"]
        assert await busy.is_closed()
        await stopping


async def test_stopping_has_a_timeout() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as it:
        client = await connect(it)
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("later")))
        await handler.asked.wait()
        await it.stop(timeout_ms=20)
        assert await client.is_closed()


async def test_the_error_for_a_port_in_use_names_the_configuration_key() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        listeners = Listeners(BrokerConfig.for_tests(listeners=f"PLAINTEXT://127.0.0.1:{port}"))
        with pytest.raises(StartError, match=rf"127.0.0.1:{port}, listener PLAINTEXT.*in use"):
            await listeners.bind()


@pytest.mark.parametrize(
    ("address", "says"),
    [
        ("192.0.2.1:0", "does not belong to this machine"),
        ("no.such.host.invalid:0", "unknown"),
    ],
)
async def test_the_error_for_an_invalid_address_names_it(address: str, says: str) -> None:
    listeners = Listeners(BrokerConfig.for_tests(listeners=f"PLAINTEXT://{address}"))
    with pytest.raises(StartError, match=says):
        await listeners.bind()


async def test_if_one_listener_fails_the_others_are_closed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        both = f"PLAINTEXT://127.0.0.1:0,OTHER://127.0.0.1:{port}"
        protocols = "PLAINTEXT:PLAINTEXT,OTHER:PLAINTEXT"
        config = BrokerConfig.for_tests(listeners=both, listener_security_protocol_map=protocols)
        listeners = Listeners(config)
        with pytest.raises(StartError, match="OTHER"):
            await listeners.bind()
        assert listeners.ports == {}


async def test_connections_from_before_the_start_are_served() -> None:
    async with listening({COORDINATOR: DelayedHandler().handle}, listeners="PLAINTEXT://:0") as it:
        client = await connect(it)
        assert (await client.ask(COORDINATOR, VERSION, ask("any address"))).host == "any address"
        await client.close()


async def test_small_responses_are_sent_at_once() -> None:
    """Nagle's algorithm is switched off."""
    async with listening({COORDINATOR: DelayedHandler().handle}) as it:
        client = await connect(it)
        await client.ask(COORDINATOR, VERSION, ask("x"))
        (connection,) = it._connections
        assert connection._transport is not None
        accepted = connection._transport.get_extra_info("socket")
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        await client.close()


async def test_the_start_does_not_wait_forever_for_a_name_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def silent(*_: object, **__: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr("klamm.net.listening.LOOKUP_TIMEOUT_S", 0.01)
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", silent)
    listeners = Listeners(BrokerConfig.for_tests(listeners="PLAINTEXT://db.example:0"))
    with pytest.raises(StartError, match=r"db.example:0.*no name server is responding"):
        await asyncio.wait_for(listeners.bind(), DEADLINE_S)


async def test_ipv4_clients_have_ipv4_addresses() -> None:
    """On a socket for all interfaces, the system reports ::ffff:127.0.0.1, which no ACL would
    match."""
    found = []

    def handle(_: Any, context: Any, request: Any) -> Any:
        found.append(context.requester.host)
        return answer("")

    async with listening({COORDINATOR: handle}, listeners="PLAINTEXT://:0") as listeners:
        client = await connect(listeners)
        await client.ask(COORDINATOR, VERSION, ask("x"))
        await client.close()
    assert found == ["127.0.0.1"]


async def test_brokers_can_connect_although_clients_use_all_connections() -> None:
    """Only with a listener of their own; max.connections does not apply to it."""
    async with listening(
        {COORDINATOR: DelayedHandler().handle},
        listeners="PLAINTEXT://127.0.0.1:0,BROKERS://127.0.0.1:0",
        listener_security_protocol_map="PLAINTEXT:PLAINTEXT,BROKERS:PLAINTEXT",
        inter_broker_listener_name="BROKERS",
        max_connections="1",
    ) as it:
        client, other, broker = [
            await connect(it, name) for name in ("PLAINTEXT", "PLAINTEXT", "BROKERS")
        ]
        assert await other.is_closed()
        assert (await broker.ask(COORDINATOR, VERSION, ask("in"))).host == "in"
        await client.close()
        await broker.close()


async def test_large_requests_do_not_delay_small_ones_of_other_clients() -> None:
    later = DelayedHandler()
    many = 2_000
    async with listening({COORDINATOR: later.handle}, queued_max_requests="1") as it:
        greedy = await connect(it)
        modest = await connect(it)
        greedy.writer.write(greedy.frame(COORDINATOR, VERSION, ask("many")) * many)
        await later.asked.wait()
        for key in ("one", "two"):
            assert (await modest.ask(COORDINATOR, VERSION, ask(key))).host == key
        assert later.seen.count("many") < many
        await modest.close()
        await greedy.close()
