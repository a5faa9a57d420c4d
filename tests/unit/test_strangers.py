"""A stranger costs little, on each port that Python serves, with and without TLS.

Strangers connect, send a few bytes or none, and stay. The port keeps only a few of them, and none
beyond its deadline; and meanwhile it serves its real clients.
"""

import asyncio
import base64
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest
from fastapi import APIRouter

from broker.listener import frames, listeners
from klamm.common.config.broker import BrokerConfig
from klamm.common.config.security import tls_config
from klamm.common.net import descriptors, health
from klamm.common.net.strangers import SCARCE_COUNT_MAX, Strangers
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.metadata import MetadataRequest
from klamm.common.security import tls
from klamm.container import zookeeper_server
from klamm.container.ensemble import Ensemble, Member
from klamm.container.plan import ZooKeeper
from klamm.http import server
from klamm.http.listening import HttpListener
from klamm.local_cluster.processes import relay
from klamm.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_S, wait_until
from tests.process.running import free_port
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import OneBroker, RawClient, write_topic
from tests.unit.broker.api.worlds import batch
from tests.unit.broker.listener.live import SASL_KEYS, log_in

COUNT_MAX = 8
NEVER_S = 10 * DEADLINE_S

LIMITS = (
    (listeners, "STRANGERS_MAX"),
    (health, "CONNECTIONS_MAX"),
    (zookeeper_server, "CONNECTIONS_MAX"),
    (server, "STRANGERS_MAX"),
    (relay, "STRANGERS_MAX"),
)
DEADLINES = (
    (listeners, "HANDSHAKE_TIMEOUT_S"),
    (listeners, "AUTHENTICATE_S_MAX"),
    (health, "REQUEST_TIMEOUT_S"),
    (zookeeper_server, "REQUEST_TIMEOUT_S"),
    (server, "STRANGER_S_MAX"),
    (relay, "REQUEST_TIMEOUT_S"),
)

AUTHORITY = Authority.new("tests")


class Port(NamedTuple):
    number: int
    check: Callable[[], Awaitable[None]]
    """Asserts that real clients are served."""


def keystore(directory: Path) -> str:
    issued = AUTHORITY.issue("CN=node", ("127.0.0.1",))
    (directory / "node.pem").write_bytes(issued.key + issued.certificate)
    return str(directory / "node.pem")


async def connect(port: int, *, has_tls: bool = False) -> RawClient:
    trusted = AUTHORITY.pem.certificate.decode()
    context = ssl.create_default_context(cadata=trusted) if has_tls else None
    return RawClient(*await asyncio.open_connection("127.0.0.1", port, ssl=context))


async def expect(client: RawClient, request: bytes, response: bytes) -> None:
    client.writer.write(request)
    await asyncio.wait_for(client.reader.readuntil(response), DEADLINE_S)


@asynccontextmanager
async def kafka(protocol: str, directory: Path, **more: str) -> AsyncIterator[Port]:
    keys = {**SASL_KEYS, "listeners": f"{protocol}://127.0.0.1:0", **more}
    (directory / "data").mkdir()
    made = OneBroker(directory / "data", ssl_keystore_location=keystore(directory), **keys)
    async with made.serving() as broker:
        write_topic(broker, "orders")
        port = broker.listeners.ports[protocol]

        async def logged_in() -> RawClient:
            client = await connect(port, has_tls=protocol.endswith("SSL"))
            if protocol.startswith("SASL"):
                assert await log_in(client, b"secret") == 0
            assert (await client.ask(ApiKey.METADATA, 9, MetadataRequest(topics=[]))).brokers
            return client

        earlier = await logged_in()

        async def check() -> None:
            rows = [{"index": 0, "records": batch(bytes(600_000))}]
            fields = {"acks": 1, "topic_data": [{"name": "orders", "partition_data": rows}]}
            later = await logged_in()
            for client in (earlier, later):
                response = await client.ask(ApiKey.PRODUCE, 8, message(ApiKey.PRODUCE, fields))
                assert response.responses[0].partition_responses[0].error_code == 0
            await later.close()

        yield Port(port, check)
        await earlier.close()


@asynccontextmanager
async def health_port(directory: Path, *, has_tls: bool) -> AsyncIterator[Port]:
    settings = BrokerConfig.for_tests(ssl_keystore_location=keystore(directory)).settings
    config = tls_config(settings, "HTTP")
    context = tls.server_context(config, tls.load(config)) if has_tls else None
    pages = health.Pages(
        not_alive=list, not_ready=list, metrics=lambda: bytes, metrics_content_type="text/plain"
    )
    serving = health.HealthServer(pages)
    port = await serving.start("127.0.0.1", 0, context)

    async def check() -> None:
        client = await connect(port, has_tls=has_tls)
        await expect(client, b"GET /livez HTTP/1.1\r\n\r\n", b"ok\n")
        await client.close()

    yield Port(port, check)
    await serving.close()


@asynccontextmanager
async def zookeeper(directory: Path) -> AsyncIterator[Port]:
    port = free_port()
    me = Member(3001, "127.0.0.1", free_port())
    ensemble = Ensemble(
        me=me, members=(me,), client_port=port, directory=str(directory), is_confluents=False
    )

    async def check() -> None:
        await expect(await connect(port), b"conf", b"is not supported")

    plan = ZooKeeper(ensemble=ensemble, settings=())
    async with zookeeper_server.ZooKeeperServer(plan, lambda: False).listening():
        yield Port(port, check)


@asynccontextmanager
async def console(_: Path) -> AsyncIterator[Port]:
    listener = HttpListener(socket.create_server(("127.0.0.1", 0)), "secret")
    port = listener.socket.getsockname()[1]
    view: Any = SimpleNamespace(
        controllers=None, directory=None, brokers=None, run=asyncio.Event().wait
    )
    serving = asyncio.create_task(server.serve(view, APIRouter(), listener))
    earlier = await connect(port)
    page = b"HEAD /static/index.html HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer secret\r\n\r\n"
    await expect(earlier, page, b"x-frame-options: DENY")
    earlier.writer.write(page[:10])  # Otherwise uvicorn closes it after five idle seconds.

    async def check() -> None:
        await expect(earlier, page[10:], b"200 OK")
        await expect(await connect(port), page, b"200 OK")

    yield Port(port, check)
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)
    asyncio.get_running_loop().remove_reader(listener.socket)
    listener.socket.close()


@asynccontextmanager
async def proxy(_: Path) -> AsyncIterator[Port]:
    network = relay._Network()
    async with await asyncio.start_server(network.serve, "127.0.0.1", 0) as serving:
        port = serving.sockets[0].getsockname()[1]
        login = base64.b64encode(f"me:{network.password}".encode()).decode()
        request = f"CONNECT 127.0.0.1:{port} HTTP/1.1\r\nProxy-Authorization: Basic {login}\r\n\r\n"

        async def check() -> None:
            client = await connect(port)
            await expect(client, request.encode(), b"200 OK")
            await client.close()

        yield Port(port, check)


Serving = Callable[[Path], AbstractAsyncContextManager[Port]]

LARGE_REQUEST = struct.pack(">i", 524_288) + b"\0"
HANDSHAKE = b"\x16\x03\x01\x02\x00\x01"
FEW_BYTES: dict[str, Any] = {
    "sasl_server_max_receive_size": "524288",
    "queued_max_request_bytes": "1000000",
}

PORTS: dict[str, tuple[Serving, bytes, bool]] = {
    "SASL_PLAINTEXT": (partial(kafka, "SASL_PLAINTEXT", **FEW_BYTES), LARGE_REQUEST, False),
    "SASL_SSL, in the handshake": (partial(kafka, "SASL_SSL"), HANDSHAKE, False),
    "SASL_SSL, after the handshake": (partial(kafka, "SASL_SSL", **FEW_BYTES), LARGE_REQUEST, True),
    "SSL": (partial(kafka, "SSL"), HANDSHAKE, False),
    "SSL with max.connections": (partial(kafka, "SSL", max_connections="5"), HANDSHAKE, False),
    "health": (partial(health_port, has_tls=False), b"GET /", False),
    "health, in the handshake": (partial(health_port, has_tls=True), HANDSHAKE, False),
    "health, after the handshake": (partial(health_port, has_tls=True), b"GET /", True),
    "ZooKeeper": (zookeeper, b"ru", False),
    "console": (console, b"GET /", False),
    "proxy": (proxy, b"CONNECT", False),
}
"""For each port: its server, what strangers send, and whether they complete a TLS handshake."""


async def come(port: Port, sent: bytes, *, has_tls: bool, count: int) -> list[asyncio.Task[bool]]:
    """Connect strangers. Returns for each a task that ends when the server has closed it."""
    closed = []
    for number in range(count):
        stranger = await connect(port.number, has_tls=has_tls)
        stranger.writer.write(sent * (number % 2))
        closed.append(asyncio.create_task(stranger.is_closed()))
    return closed


@pytest.mark.slow
@pytest.mark.parametrize("name", PORTS)
async def test_a_port_keeps_few_strangers_and_serves_its_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    serving, sent, has_tls = PORTS[name]
    for limit in LIMITS:
        monkeypatch.setattr(*limit, COUNT_MAX)
    for deadline in DEADLINES:
        monkeypatch.setattr(*deadline, NEVER_S)
    monkeypatch.setattr("broker.listener.queued._RECEIVE_S_MAX", NEVER_S)
    async with serving(tmp_path) as port:
        closed = await come(port, sent, has_tls=has_tls, count=4 * COUNT_MAX)
        await wait_until(lambda: sum(not task.done() for task in closed) <= COUNT_MAX)
        await port.check()
        assert not closed[-1].done(), "the oldest are closed"


@pytest.mark.slow
@pytest.mark.parametrize("name", PORTS)
async def test_a_port_closes_strangers_after_its_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    serving, sent, has_tls = PORTS[name]
    monkeypatch.setattr(listeners, "SWEEP_INTERVAL_MS_MAX", 10)
    async with serving(tmp_path) as port:
        for deadline in DEADLINES:
            monkeypatch.setattr(*deadline, 0.05)
        with suppress(ConnectionError):  # A slow handshake has missed the deadline.
            assert all(await asyncio.gather(*await come(port, sent, has_tls=has_tls, count=2)))


async def test_health_checks_are_served_when_clients_have_taken_all_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a busy broker would be restarted. They get only a few of the reserved ones."""
    monkeypatch.setattr(health, "REQUEST_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(descriptors, "is_reserved", lambda _: True)
    async with health_port(tmp_path, has_tls=False) as port:
        closed = await come(port, b"", has_tls=False, count=2 * SCARCE_COUNT_MAX)
        await wait_until(lambda: sum(not task.done() for task in closed) <= SCARCE_COUNT_MAX)
        await port.check()


async def test_a_handshake_counts_against_the_limit_of_its_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listeners, "HANDSHAKE_TIMEOUT_S", NEVER_S)
    async with kafka("SSL", tmp_path, max_connections_per_ip="2") as port:
        silent, refused = await come(port, b"", has_tls=False, count=2)
        assert await refused
        assert not silent.done()


async def test_large_requests_of_strangers_have_a_small_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Beyond it, they are closed, and usual logins still work."""
    monkeypatch.setattr(frames, "STRANGERS_BYTES_MAX", 600_000)
    monkeypatch.setattr(listeners, "AUTHENTICATE_S_MAX", NEVER_S)
    async with kafka("SASL_PLAINTEXT", tmp_path, **FEW_BYTES) as port:
        closed = await come(port, LARGE_REQUEST + bytes(400_000), has_tls=False, count=12)
        await wait_until(lambda: sum(task.done() for task in closed) >= 5)
        await port.check()


async def test_a_flood_displaces_only_the_connections_of_its_own_host() -> None:
    def transport(host: str) -> Any:
        made = Mock(asyncio.Transport)
        made.get_extra_info = {"peername": (host, 1)}.get
        made.is_closing.return_value = False
        return made

    strangers = Strangers(COUNT_MAX)
    probe = transport("10.0.0.1")
    flood = [transport("10.0.0.2") for _ in range(3 * COUNT_MAX)]
    for connection in (probe, *flood):
        strangers.add(connection)
    assert not probe.abort.called
    assert sum(not connection.abort.called for connection in flood) == COUNT_MAX - 1
