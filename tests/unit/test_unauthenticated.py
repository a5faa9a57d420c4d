"""An unauthenticated connection costs little on each port that Python serves, even with TLS.

Such clients connect, send a few bytes or none, and stay. The port keeps only a few of them, and
none beyond its deadline; and meanwhile it serves its real clients.
"""

import asyncio
import struct
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from broker.listener import frames, listeners
from klamm.net import descriptors, health
from klamm.net.unauthenticated import SCARCE_COUNT_MAX, UnauthenticatedConnections
from klamm_tools.container import zookeeper_server
from klamm_tools.http import server
from klamm_tools.local_cluster.processes import relay
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.ports import Port, Serving, connect, console, health_port, kafka, proxy, zookeeper

COUNT_MAX = 8
NEVER_S = 10 * DEADLINE_S

LIMITS = (
    (listeners, "UNAUTHENTICATED_MAX"),
    (health, "CONNECTIONS_MAX"),
    (zookeeper_server, "CONNECTIONS_MAX"),
    (server, "UNAUTHENTICATED_MAX"),
    (relay, "UNAUTHENTICATED_MAX"),
)
DEADLINES = (
    (listeners, "HANDSHAKE_TIMEOUT_S"),
    (listeners, "AUTHENTICATE_S_MAX"),
    (health, "REQUEST_TIMEOUT_S"),
    (zookeeper_server, "REQUEST_TIMEOUT_S"),
    (server, "UNAUTHENTICATED_S_MAX"),
    (relay, "REQUEST_TIMEOUT_S"),
)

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
"""For each port: its server, what its idle clients send, and whether they complete a TLS
handshake."""


async def come(port: Port, sent: bytes, *, has_tls: bool, count: int) -> list[asyncio.Task[bool]]:
    """Connect idle clients. Returns for each a task that ends when the server has closed it."""
    closed = []
    for number in range(count):
        stranger = await connect(port.number, has_tls=has_tls)
        stranger.writer.write(sent * (number % 2))
        closed.append(asyncio.create_task(stranger.is_closed()))
    return closed


@pytest.mark.slow
@pytest.mark.parametrize("name", PORTS)
async def test_a_port_limits_unauthenticated_connections(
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
async def test_a_port_closes_unauthenticated_connections_in_time(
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


async def test_a_bug_in_identifying_a_tls_client_closes_its_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the client would be served as User:ANONYMOUS."""
    errors: list[type[object]] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
    identify = Mock(side_effect=[None, ZeroDivisionError])  # `kafka` connects a client of its own.
    monkeypatch.setattr("broker.listener.security._identify_by_certificate", identify)
    async with kafka("SSL", tmp_path) as port:
        client = await connect(port.number, has_tls=True)
        assert await client.is_closed()
    assert errors == [ZeroDivisionError]


async def test_large_unauthenticated_requests_have_a_small_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Beyond it, they are closed, and usual logins still work."""
    monkeypatch.setattr(frames, "UNAUTHENTICATED_BYTES_MAX", 600_000)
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

    strangers = UnauthenticatedConnections(COUNT_MAX)
    probe = transport("10.0.0.1")
    flood = [transport("10.0.0.2") for _ in range(3 * COUNT_MAX)]
    for connection in (probe, *flood):
        strangers.add(connection)
    assert not probe.abort.called
    assert sum(not connection.abort.called for connection in flood) == COUNT_MAX - 1
