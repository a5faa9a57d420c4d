"""Repeating an operation does not make a node grow.

A closed connection must be freed immediately, without the garbage collector, however it ended. A
client without a password once grew a broker by 15 MB per second, just by abandoning logins.

The clients here use blocking sockets in a thread, so all asyncio objects belong to the server.
"""

import asyncio
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from broker.listener import authentication
from klamm.metadata.access import ScramMechanism
from klamm.metadata.records import UserScramCredentialRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.metadata import MetadataRequest
from klamm.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from klamm.protocol.messages.sasl_handshake import SaslHandshakeRequest
from klamm.security import scram
from klamm.v1 import metadata_pb2
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from klamm_tools.container.membership import COMMAND
from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.leaks import Limits, check_leaks
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import OneBroker, write_topic
from tests.unit.broker.api.worlds import batch
from tests.unit.broker.listener.blocking import ask, frame, receive
from tests.unit.broker.listener.live import SASL_KEYS
from tests.unit.controller.server.secured import secured
from tests.unit.klamm.security.issuer import publish, signed
from tests.unit.ports import AUTHORITY, Serving, health_port, keystore, zookeeper

pytestmark = pytest.mark.slow

CONNECTIONS = 8
CONNECTION_LIMITS = Limits(garbage_bytes=100, kept_bytes=300)
"""Even the smallest part of a connection, asyncio's transport, takes about 1,000 bytes."""

CALLS = 50
CALL_LIMITS = Limits(garbage_bytes=3_000, kept_bytes=500)
"""Both sides of a call are in this process, and grpcio leaves a small reference cycle on each."""

SCRAM = {mechanism.name.replace("_", "-"): mechanism for mechanism in ScramMechanism}
MECHANISMS = ("PLAIN", *SCRAM, "OAUTHBEARER")
TOKEN = signed()

Visit = Callable[[socket.socket], object]
"""What a client does between connecting and disconnecting."""


def send_until_closed(data: bytes, peer: socket.socket) -> None:
    with suppress(ConnectionError, ssl.SSLError):
        peer.sendall(data)
        while peer.recv(65_536):
            pass


def send(data: bytes, peer: socket.socket) -> None:
    peer.sendall(data)


async def check_connections(port: int, visit: Visit, *, has_tls: bool) -> None:
    """Check the connections of clients that visit a port. Every other client resets its
    connection, instead of closing it."""
    context = ssl.create_default_context(cadata=AUTHORITY.pem.certificate.decode())

    def visit_repeatedly(count: int) -> None:
        for number in range(count):
            peer = socket.create_connection(("127.0.0.1", port), DEADLINE_S)
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", number % 2, 0))
            if has_tls:
                peer = context.wrap_socket(peer, server_hostname="127.0.0.1")
            with peer:
                visit(peer)

    await check_leaks(
        lambda count: asyncio.to_thread(visit_repeatedly, count), CONNECTIONS, CONNECTION_LIMITS
    )


@asynccontextmanager
async def kafka_port(protocol: str, directory: Path, **more: str) -> AsyncIterator[int]:
    """A broker with the topic `orders`, at which alice can log in with every mechanism."""
    publish(directory / "keys.json", "one")
    keys = SASL_KEYS | {
        "listeners": f"{protocol}://127.0.0.1:0",
        "ssl_keystore_location": keystore(directory),
        "sasl_enabled_mechanisms": ",".join(MECHANISMS),
        "sasl_oauthbearer_jwks_endpoint_url": f"file://{directory}/keys.json",
        "sasl_oauthbearer_expected_audience": "klamm",
        "sasl_oauthbearer_expected_issuer": "us",
        "connections_max_reauth_ms": str(10 * DEADLINE_MS),
    }
    (directory / "data").mkdir()
    async with OneBroker(directory / "data", **keys | more).serving() as broker:
        write_topic(broker, "orders")
        for mechanism in ScramMechanism:
            salted = scram.salted_password(mechanism, "secret", b"salt", 1)
            credential = scram.credential(mechanism, salted, b"salt", 1)
            broker.metadata.write(UserScramCredentialRecord(("alice", mechanism), credential))
        yield broker.listeners.ports[protocol]


def authenticate(peer: socket.socket, sent: bytes) -> Any:
    return ask(peer, ApiKey.SASL_AUTHENTICATE, 1, SaslAuthenticateRequest(auth_bytes=sent))


def begin_login(peer: socket.socket, mechanism: str, password: str) -> bytes:
    """Go through a login up to the message that decides it, and return that message."""
    handshake = SaslHandshakeRequest(mechanism=mechanism)
    assert ask(peer, ApiKey.SASL_HANDSHAKE, 1, handshake).error_code == 0
    if mechanism == "PLAIN":
        return f"\0alice\0{password}".encode()
    if mechanism in SCRAM:
        session = scram.ClientSession(SCRAM[mechanism], "alice", password, "nonce")
        return session.prove(bytes(authenticate(peer, session.first()).auth_bytes))
    if password == "secret":
        return f"n,,\x01auth=Bearer {TOKEN}\x01\x01".encode()
    authenticate(peer, f"n,,\x01auth=Bearer {TOKEN[:-8]}\x01\x01".encode())
    return b"\x01"


def abandoned(mechanism: str, peer: socket.socket) -> None:
    begin_login(peer, mechanism, "wrong")


def failed(mechanism: str, peer: socket.socket) -> None:
    assert authenticate(peer, begin_login(peer, mechanism, "wrong")).error_code != 0


def successful(mechanism: str, peer: socket.socket) -> None:
    assert authenticate(peer, begin_login(peer, mechanism, "secret")).error_code == 0


def repeated(mechanism: str, peer: socket.socket) -> None:
    """Log in, reauthenticate, and abandon a third login."""
    successful(mechanism, peer)
    successful(mechanism, peer)
    abandoned(mechanism, peer)


@pytest.mark.parametrize("login", [abandoned, failed, repeated])
@pytest.mark.parametrize("mechanism", MECHANISMS)
@pytest.mark.parametrize("protocol", ["SASL_PLAINTEXT", "SASL_SSL"])
async def test_a_login_leaves_nothing_behind(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    protocol: str,
    mechanism: str,
    login: Callable[[str, socket.socket], None],
) -> None:
    monkeypatch.setattr(authentication, "REAUTHENTICATE_AFTER_MS", 0)
    async with kafka_port(protocol, tmp_path) as port:
        await check_connections(port, partial(login, mechanism), has_tls=protocol == "SASL_SSL")


@pytest.mark.parametrize("protocol", ["SASL_PLAINTEXT", "SASL_SSL"])
async def test_leaving_before_a_failed_login_is_answered_leaves_nothing_behind(
    tmp_path: Path, protocol: str
) -> None:
    def visit(peer: socket.socket) -> None:
        password = begin_login(peer, "PLAIN", "wrong")
        peer.sendall(
            frame(ApiKey.SASL_AUTHENTICATE, 1, SaslAuthenticateRequest(auth_bytes=password))
        )

    keys = {"connection_failed_authentication_delay_ms": str(10 * DEADLINE_MS)}
    async with kafka_port(protocol, tmp_path, **keys) as port:
        await check_connections(port, visit, has_tls=protocol == "SASL_SSL")


def failing_write() -> bytes:
    """With acks=0, the broker reports the missing topic by closing the connection."""
    topics = [{"name": "missing", "partition_data": [{"index": 0, "records": batch(b"a")}]}]
    return frame(ApiKey.PRODUCE, 8, message(ApiKey.PRODUCE, {"acks": 0, "topic_data": topics}))


def waiting_fetch() -> bytes:
    topics = [{"topic": "orders", "partitions": [{"partition": 0, "partition_max_bytes": 1}]}]
    fields = {"max_wait_ms": DEADLINE_MS, "min_bytes": 1, "topics": topics}
    return frame(ApiKey.FETCH, 11, message(ApiKey.FETCH, fields))


def leave_during(request: bytes, peer: socket.socket) -> None:
    """The response to an earlier request in the same packet shows that the broker has read both."""
    peer.sendall(frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest()) + request)
    receive(peer)


KAFKA_VISITS: dict[str, Visit] = {
    "nothing": partial(send, b""),
    "a request": lambda peer: ask(peer, ApiKey.METADATA, 9, MetadataRequest(topics=[])),
    "half a request": partial(send, struct.pack(">i", 9_000) + bytes(4_000)),
    "an invalid size": partial(send_until_closed, struct.pack(">i", -1)),
    "a malformed request": partial(send_until_closed, struct.pack(">ihhih", 10, 3, 1, 1, 0)),
    "a malformed long request": partial(
        send_until_closed, struct.pack(">ihhihi", 4_014, 3, 1, 1, 0, 2_000) + b"\x7f" * 4_000
    ),
    "a failed write": partial(send_until_closed, failing_write()),
    "a waiting fetch": partial(leave_during, waiting_fetch()),
}


@pytest.mark.parametrize("visit", KAFKA_VISITS)
@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SSL"])
async def test_a_kafka_connection_leaves_nothing_behind(
    tmp_path: Path, protocol: str, visit: str
) -> None:
    async with kafka_port(protocol, tmp_path) as port:
        await check_connections(port, KAFKA_VISITS[visit], has_tls=protocol == "SSL")


HANDSHAKES: dict[str, Visit] = {
    "nothing": partial(send, b""),
    "half a handshake": partial(send, b"\x16\x03\x01\x02\x00\x01"),
    "plain text": partial(send_until_closed, b"GET / HTTP/1.1\r\n\r\n"),
}


@pytest.mark.parametrize("visit", HANDSHAKES)
async def test_a_failed_tls_handshake_leaves_nothing_behind(tmp_path: Path, visit: str) -> None:
    async with kafka_port("SSL", tmp_path) as kafka, health_port(tmp_path, has_tls=True) as health:
        for port in (kafka, health.number):
            await check_connections(port, HANDSHAKES[visit], has_tls=False)


async def test_a_refused_connection_leaves_nothing_behind(tmp_path: Path) -> None:
    keys = {"max_connections_per_ip": "0", "max_connections_per_ip_overrides": "10.0.0.1:1"}
    async with kafka_port("SSL", tmp_path, **keys) as port:
        await check_connections(port, partial(send_until_closed, b""), has_tls=False)


HTTP_REQUESTS = (b"GET /metrics HTTP/1.1\r\n\r\n", b"x" * 20_000)
OTHER_PORTS: dict[str, tuple[Serving, tuple[bytes, ...], bytes]] = {
    "HTTP": (partial(health_port, has_tls=False), HTTP_REQUESTS, b"GET /"),
    "HTTPS": (partial(health_port, has_tls=True), HTTP_REQUESTS, b"GET /"),
    "ZooKeeper": (zookeeper, (b"srvr", COMMAND + b"{\n", COMMAND + b"x" * 20_000), COMMAND + b"{"),
}
"""For each port: its server, requests after which it closes the connection, and half a request."""


@pytest.mark.parametrize("name", OTHER_PORTS)
async def test_a_connection_to_another_port_leaves_nothing_behind(
    tmp_path: Path, name: str
) -> None:
    serving, requests, half_request = OTHER_PORTS[name]
    visits = [partial(send_until_closed, request) for request in requests]
    visits += [partial(send, sent) for sent in (half_request, requests[0])]
    async with serving(tmp_path) as port:
        for visit in visits:
            await check_connections(port.number, visit, has_tls=name == "HTTPS")


async def query(stub: Any) -> None:
    await stub.DescribeCluster(metadata_pb2.DescribeClusterRequest())


async def cancel_watch(stub: Any) -> None:
    watch = stub.Watch(metadata_pb2.WatchRequest(from_offset=-1))
    await watch.read()
    watch.cancel()


@pytest.mark.parametrize("call", [query, cancel_watch])
async def test_a_call_to_a_controller_leaves_little_behind(tmp_path: Path, call: Any) -> None:
    async with secured(tmp_path, 1) as controllers:
        stub = MetadataServiceStub(controllers.channel("admin"))
        await query(stub)

        async def call_repeatedly(count: int) -> None:
            for _ in range(count):
                await call(stub)

        await check_leaks(call_repeatedly, CALLS, CALL_LIMITS)
