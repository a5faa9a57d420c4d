"""Clients that have not logged in get little of a broker's memory and time, even together."""

import asyncio
import base64
import json
import os
import select
import socket
import ssl
import tracemalloc
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from broker.api import sasl
from broker.api.context import Handler
from broker.listener import frames, listeners
from broker.listener.authentication import INVALID_TOKEN_RESPONSE
from klamm.net import connection_scheduler, health, unauthenticated
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from klamm.protocol.messages.sasl_handshake import SaslHandshakeRequest
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.broker.listener.blocking import ask, frame
from tests.unit.broker.listener.live import SASL_KEYS, connect, listening
from tests.unit.klamm.security.issuer import publish
from tests.unit.ports import AUTHORITY, health_port, keystore

CLIENTS = 20
LOGIN: dict[ApiKey, Handler] = {
    ApiKey.SASL_HANDSHAKE: sasl.handshake,
    ApiKey.SASL_AUTHENTICATE: sasl.authenticate,
}
KEYS = SASL_KEYS | {"sasl_server_max_receive_size": "524288"}
WIDE = "\N{GRINNING FACE}"
"""Python needs four bytes for each character of a string that contains this one."""


@pytest.fixture(autouse=True)
def without_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listeners, "AUTHENTICATE_S_MAX", 10 * DEADLINE_S)


@contextmanager
def tracing() -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


async def test_large_logins_count_against_the_budget_until_they_are_answered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The broker holds on to a failed login while it delays the response."""
    budget_bytes = 1_000_000
    monkeypatch.setattr(frames, "UNAUTHENTICATED_BYTES_MAX", budget_bytes)
    request = SaslAuthenticateRequest(auth_bytes=f"\0{WIDE}{'x' * 400_000}\0a".encode())
    login = frame(ApiKey.SASL_AUTHENTICATE, 1, request)
    handled = 0

    def authenticate(*arguments: Any) -> Any:
        nonlocal handled
        handled += 1
        return sasl.authenticate(*arguments)

    handlers = LOGIN | {ApiKey.SASL_AUTHENTICATE: authenticate}
    keys = KEYS | {"connection_failed_authentication_delay_ms": str(10 * DEADLINE_MS)}
    async with listening(handlers, **keys) as server:
        for _ in range(CLIENTS):
            client = await connect(server, "SASL_PLAINTEXT")
            await client.ask(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
            client.writer.write(login)
            await wait_until(lambda: server.count == handled)  # It was handled, or closed.
        assert handled == budget_bytes // len(login)


async def test_a_closed_connection_returns_its_share_of_the_budget(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(frames, "UNAUTHENTICATED_BYTES_MAX", 150_000)
    request = SaslAuthenticateRequest(auth_bytes=bytes(100_000))
    async with listening(LOGIN, **KEYS) as server:
        for _ in range(3):
            client = await connect(server, "SASL_PLAINTEXT")
            assert (await client.ask(ApiKey.SASL_AUTHENTICATE, 1, request)).error_code != 0
            await wait_until(lambda: server.count == 0)


async def test_the_reason_for_rejecting_a_token_takes_little_memory(tmp_path: Path) -> None:
    """It quotes the token, and is kept until the client confirms the error."""
    publish(tmp_path / "keys.json", "one")
    keys = KEYS | {
        "sasl_enabled_mechanisms": "OAUTHBEARER",
        "sasl_oauthbearer_jwks_endpoint_url": f"file://{tmp_path}/keys.json",
        "sasl_oauthbearer_expected_audience": "klamm",
        "sasl_oauthbearer_expected_issuer": "us",
    }
    header = json.dumps({"alg": "RS256", "kid": WIDE + "\x7f" * 40_000}, ensure_ascii=False)
    token = base64.urlsafe_b64encode(header.encode()).rstrip(b"=") + b".e30.AAAA"
    request = SaslAuthenticateRequest(auth_bytes=b"n,,\x01auth=Bearer " + token + b"\x01\x01")
    handshake = SaslHandshakeRequest(mechanism="OAUTHBEARER")
    async with listening(LOGIN, **keys) as server:
        with tracing():
            for _ in range(CLIENTS):
                client = await connect(server, "SASL_PLAINTEXT")
                await client.ask(ApiKey.SASL_HANDSHAKE, 1, handshake)
                response = await client.ask(ApiKey.SASL_AUTHENTICATE, 1, request)
                assert response.auth_bytes == INVALID_TOKEN_RESPONSE
            held_bytes, _ = tracemalloc.get_traced_memory()
    assert held_bytes < CLIENTS * 50_000


async def test_a_stranger_cannot_make_the_broker_split_thousands_of_frames() -> None:
    """Zeros are empty frames. 900 clients with 64 KiB each blocked a broker for ten seconds.
    Memory stands in for time here, because each frame is an object."""
    zeros = bytes(frames.SCRATCH_BYTES)
    async with listening(LOGIN, **KEYS) as server:
        with socket.create_connection(("127.0.0.1", server.ports["SASL_PLAINTEXT"])) as peer:
            await wait_until(lambda: server.count == 1)
            peer.setblocking(False)
            with tracing():
                peer.send(zeros)
                await wait_until(lambda: server.count == 0)
                _, peak_bytes = tracemalloc.get_traced_memory()
    assert peak_bytes < 200_000


async def test_strangers_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_scheduler, "TIME_SLICE_S", 1e-9)  # Any request uses up a turn.
    handled = 0

    def handshake(*arguments: Any) -> Any:
        nonlocal handled
        handled += 1
        return sasl.handshake(*arguments)

    request = frame(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
    async with listening({ApiKey.SASL_HANDSHAKE: handshake}, **KEYS) as server:
        address = ("127.0.0.1", server.ports["SASL_PLAINTEXT"])
        with ExitStack() as stack:
            peers = [stack.enter_context(socket.create_connection(address)) for _ in range(CLIENTS)]
            await wait_until(lambda: server.count == CLIENTS)
            for peer in peers:
                peer.sendall(request)
            async with asyncio.timeout(DEADLINE_S):
                while handled < CLIENTS:
                    handled_before = handled
                    await asyncio.sleep(0)
                    assert handled - handled_before < CLIENTS // 2


def client_hello() -> bytes:
    outgoing = ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="127.0.0.1").do_handshake()
    return outgoing.read()


async def test_tls_handshakes_take_turns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """900 of them at the same moment blocked a broker for two seconds."""
    monkeypatch.setattr(connection_scheduler, "TIME_SLICE_S", 1e-9)
    monkeypatch.setattr(listeners, "HANDSHAKE_TIMEOUT_S", 10 * DEADLINE_S)
    hello = client_hello()
    keys = {"listeners": "SSL://127.0.0.1:0", "ssl_keystore_location": keystore(tmp_path)}
    async with listening({}, **keys) as server:
        address = ("127.0.0.1", server.ports["SSL"])
        with ExitStack() as stack:
            peers = [stack.enter_context(socket.create_connection(address)) for _ in range(CLIENTS)]
            await wait_until(lambda: server.count == CLIENTS)
            await assert_responses_take_turns(peers, hello)


async def assert_responses_take_turns(peers: Sequence[socket.socket], request: bytes) -> None:
    """Send `request` on all connections at once, without TLS, and check that the server spreads its
    responses over several iterations of the event loop."""
    responses = select.poll()
    for peer in peers:
        responses.register(peer, select.POLLIN)
        os.write(peer.fileno(), request)
    answered = 0
    async with asyncio.timeout(DEADLINE_S):
        while answered < len(peers):
            answered_before = answered
            await asyncio.sleep(0)
            answered = len(responses.poll(0))
            assert answered - answered_before < len(peers) // 2


def connect_with_tls(port: int) -> ssl.SSLSocket:
    context = ssl.create_default_context(cadata=AUTHORITY.pem.certificate.decode())
    plain = socket.create_connection(("127.0.0.1", port), DEADLINE_S)
    peer = context.wrap_socket(plain, server_hostname="127.0.0.1")
    ask(peer, ApiKey.API_VERSIONS, 0, ApiVersionsRequest())  # This reads the session tickets, too.
    return peer


@pytest.mark.parametrize("is_closing", [False, True])
async def test_decrypting_takes_turns_until_the_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_closing: bool
) -> None:
    """100 clients with 32 KiB of key updates each blocked a broker for seconds. A forged record
    stands in for them here, because the broker responds as soon as it has tried to decrypt it."""
    monkeypatch.setattr(connection_scheduler, "TIME_SLICE_S", 1e-9)
    monkeypatch.setattr(unauthenticated, "TLS_SHUTDOWN_TIMEOUT_S", 10 * DEADLINE_S)
    forged_record = b"\x17\x03\x03\x00\x20" + bytes(32)
    keys = {"listeners": "SASL_SSL://127.0.0.1:0", "ssl_keystore_location": keystore(tmp_path)}
    async with listening(LOGIN, **KEYS | keys) as server:
        with ExitStack() as stack:
            peers = []
            for _ in range(CLIENTS):
                peer = await asyncio.to_thread(connect_with_tls, server.ports["SASL_SSL"])
                peers.append(stack.enter_context(peer))
                if is_closing:
                    peer.sendall(bytes(4))  # The broker now waits for the client's close_notify.
                    assert await asyncio.to_thread(peer.recv, 1) == b""
            await assert_responses_take_turns(peers, forged_record)


async def test_checking_credentials_takes_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """It happens in tasks, after the requests have had their turns. 240 forged tokens blocked a
    broker for over a second."""
    monkeypatch.setattr(connection_scheduler, "TIME_SLICE_S", DEADLINE_S)
    monkeypatch.setattr("klamm.common.time_slices.TIME_SLICE_MS", 1e-6)
    handshake = SaslHandshakeRequest(mechanism="PLAIN")
    login = frame(ApiKey.SASL_AUTHENTICATE, 1, SaslAuthenticateRequest(auth_bytes=b"\0alice\0no"))
    async with listening(LOGIN, **KEYS) as server:
        address = ("127.0.0.1", server.ports["SASL_PLAINTEXT"])
        with ExitStack() as stack:
            peers = [stack.enter_context(socket.create_connection(address)) for _ in range(CLIENTS)]
            for peer in peers:
                await asyncio.to_thread(ask, peer, ApiKey.SASL_HANDSHAKE, 1, handshake)
            await assert_responses_take_turns(peers, login)


async def test_tls_takes_turns_on_the_health_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection_scheduler, "TIME_SLICE_S", 1e-9)
    monkeypatch.setattr(health, "REQUEST_TIMEOUT_S", 10 * DEADLINE_S)
    async with health_port(tmp_path, has_tls=True) as port:
        address = ("127.0.0.1", port.number)
        with ExitStack() as stack:
            peers = [stack.enter_context(socket.create_connection(address)) for _ in range(CLIENTS)]
            await port.check()  # Connections are accepted in order, so now all of them are.
            await assert_responses_take_turns(peers, client_hello())
