"""Connections between nodes follow a host name to its new IP address."""

import asyncio
import socket
from collections.abc import Iterator
from typing import Any
from uuid import UUID, uuid4

import pytest

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import DirectoryId, NodeId
from klamm.controller_client.controllers import Controllers
from klamm.metadata.records import Endpoint
from klamm.net import dns_watch
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.rpc.transport import Transport
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until

OLD = "127.0.0.1"
NEW = "192.0.2.1"


class NameServer:
    """Knows one name. gRPC has its own resolver, and does not ask it."""

    def __init__(self) -> None:
        self.host = f"{uuid4().hex}.invalid"
        self.ip: str | None = OLD
        self.lookups = 0

    def getaddrinfo(self, host: str, port: int | None, *_: Any, **__: Any) -> list[Any]:
        ip = self.ip
        self.lookups = self.lookups + 1
        if host != self.host or ip is None:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (ip, port))]

    async def respond(self, ip: str | None) -> None:
        """Change the address, and wait until it was looked up."""
        self.ip = ip
        before = self.lookups
        await wait_until(lambda: self.lookups > before + 2)


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    monkeypatch.setattr(dns_watch, "INTERVAL_S", 0.002)
    return server


@pytest.fixture
def silent_port() -> Iterator[int]:
    """Accepts connections, and never responds."""
    with socket.create_server((OLD, 0)) as server:
        yield server.getsockname()[1]


@pytest.mark.parametrize(
    ("before", "after"), [([OLD, OLD], NEW), ([None], OLD), ([OLD, None], OLD)]
)
async def test_a_name_has_moved_when_it_resolves_to_something_new(
    dns: NameServer, before: list[str | None], after: str
) -> None:
    dns.ip = before[0]
    moved = asyncio.create_task(dns_watch.wait_address_change(dns.host))
    for ip in before:
        await dns.respond(ip)
    assert not moved.done()
    dns.ip = after
    await asyncio.wait_for(moved, DEADLINE_S)


async def test_a_failed_lookup_does_not_end_a_connection(dns: NameServer) -> None:
    moved = asyncio.create_task(dns_watch.wait_address_change(dns.host, is_connected=lambda: True))
    for ip in (OLD, None, OLD):
        await dns.respond(ip)
    assert moved.cancel()


async def test_a_name_that_does_not_resolve_is_logged_once(
    dns: NameServer, caplog: pytest.LogCaptureFixture
) -> None:
    dns.ip = None
    moved = asyncio.create_task(dns_watch.wait_address_change(dns.host))
    await wait_until(lambda: dns.lookups > 3 * dns_watch.FAILURES_BEFORE_WARNING)
    moved.cancel()
    (said,) = caplog.records
    assert "does not resolve" in said.message
    assert dns.host in str(said.__dict__)


async def test_an_attempt_to_connect_begins_anew(dns: NameServer) -> None:
    async def attempt() -> str | None:
        if dns.ip == OLD:
            await asyncio.get_running_loop().create_future()
        return dns.ip

    connecting = asyncio.create_task(dns_watch.connect(dns.host, attempt))
    await dns.respond(OLD)
    dns.ip = NEW
    assert await asyncio.wait_for(connecting, DEADLINE_S) == NEW


async def test_a_request_to_a_broker_ends(dns: NameServer, silent_port: int) -> None:
    link = await KafkaLink.connect("test", dns.host, silent_port, DEADLINE_MS)
    dns.ip = NEW
    with pytest.raises(ConnectionAbortedError):
        await link.send(0, ApiVersionsRequest(), DEADLINE_MS)


async def test_a_broker_replaces_its_channel_to_a_controller(dns: NameServer) -> None:
    address = f"{dns.host}:9093"
    controllers = Controllers([address], Transport())
    former = controllers.connections.node(address)
    await dns.respond(OLD)
    assert controllers.connections.node(address) is former
    dns.ip = NEW
    await wait_until(lambda: controllers.connections.node(address) is not former)
    await controllers.close()


async def test_a_controller_replaces_its_channel_to_another(dns: NameServer) -> None:
    me = ReplicaKey(node_id=NodeId(1), directory_id=DirectoryId(UUID(int=1)))
    peers = GrpcPeers(me=me, cluster_id="c", request_timeout_ms=1_000, pings=False)
    opened: list[str] = []
    open_channel = peers.connect

    def connect(address: str) -> Any:
        opened.append(address)
        return open_channel(f"{OLD}:1")

    peers.connect = connect
    endpoint = Endpoint(name="CONTROLLER", host=dns.host, port=9093)
    peers.use(VoterSet((Voter(node_id=NodeId(2), endpoint=endpoint),)))
    await dns.respond(OLD)
    assert len(opened) == 1
    dns.ip = NEW
    await wait_until(lambda: len(opened) == 2)
    await peers.close()
