"""What clients of a SASL listener can do before they have authenticated: almost nothing."""

import asyncio
import gc
import ssl
import struct
import tracemalloc
from asyncio.sslproto import SSLProtocol
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from broker.listener import listeners
from broker.listener.authentication import REQUESTS_MAX, UNAUTHENTICATED_APIS
from klamm.metadata.quotas import REQUEST_PERCENTAGE, entity
from klamm.metadata.records import ClientQuotaRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.metadata import MetadataRequest
from klamm.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from klamm.protocol.messages.sasl_handshake import SaslHandshakeRequest
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.one_broker import OneBroker, RawClient
from tests.unit.broker.listener.live import SASL_KEYS, log_in
from tests.unit.klamm.protocol.random_messages import random_message


@pytest.fixture
async def port(tmp_path: Path) -> AsyncIterator[int]:
    async with OneBroker(tmp_path, **SASL_KEYS).serving() as broker:
        yield broker.listeners.ports["SASL_PLAINTEXT"]


async def test_only_the_apis_for_authentication_are_served(port: int) -> None:
    """The connection is closed without a response."""
    for api in ApiKey:
        client = await RawClient.connect(port)
        request = random_message(api, api.max_version, REQUEST, Random(1))
        client.writer.write(client.frame(api, api.max_version, request))
        if api in UNAUTHENTICATED_APIS:
            assert await client.receive()
        else:
            assert await client.reader.read() == b"", api.name
        client.writer.close()


async def test_large_requests_are_refused_before_the_authentication(port: int) -> None:
    """Otherwise, clients without a password could use up the memory."""
    client = await RawClient.connect(port)
    client.writer.write(struct.pack(">i", 10_001))
    assert await client.reader.read() == b""
    client = await RawClient.connect(port)
    assert await log_in(client, b"secret") == 0
    topics = MetadataRequest(topics=[], include_topic_authorized_operations=False)
    assert (await client.ask(ApiKey.METADATA, 9, topics)).brokers
    client.writer.write(struct.pack(">i", 10_001) + bytes(10))
    client.writer.write_eof()
    await client.close()


async def test_client_ids_take_no_memory_before_the_authentication(port: int) -> None:
    """A client can send another id with each request."""
    client = await RawClient.connect(port)
    tracemalloc.start()
    try:
        for number in range(15):
            name = f"{number:04}" * 2_400
            header = struct.pack(">hhih", ApiKey.API_VERSIONS, 0, 1, len(name)) + name.encode()
            client.writer.write(struct.pack(">i", len(header)) + header)
            assert await client.receive()
        assert tracemalloc.get_traced_memory()[0] < 100_000
    finally:
        tracemalloc.stop()
    await client.close()


async def test_a_failed_authentication_is_answered_and_closes_the_connection(port: int) -> None:
    client = await RawClient.connect(port)
    assert await log_in(client, b"wrong") == 58
    assert await client.reader.read() == b""


async def test_connections_without_authentication_are_closed_after_some_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Authenticated connections stay open."""
    monkeypatch.setattr(listeners, "SWEEP_INTERVAL_MS_MAX", 10)
    async with OneBroker(tmp_path, **SASL_KEYS).serving() as broker:
        port = broker.listeners.ports["SASL_PLAINTEXT"]
        alice, nobody = [await RawClient.connect(port) for _ in range(2)]
        assert await log_in(alice, b"secret") == 0
        monkeypatch.setattr(listeners, "AUTHENTICATE_S_MAX", 0.2)
        assert await nobody.is_closed()
        assert (await alice.ask(ApiKey.METADATA, 9, MetadataRequest(topics=[]))).brokers
        await alice.close()


async def test_the_number_of_requests_before_the_authentication_is_limited(port: int) -> None:
    """Otherwise, a few hundred clients could keep the broker busy."""
    client = await RawClient.connect(port)
    ask = client.frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
    client.writer.write(ask * 3_000)
    answered = 0
    with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):  # noqa: PT012
        while True:
            await client.receive()
            answered += 1
    assert answered <= REQUESTS_MAX


async def test_unauthenticated_clients_do_not_use_the_quota_of_others(tmp_path: Path) -> None:
    made = OneBroker(tmp_path, **SASL_KEYS)
    made.metadata.publishers.append(made.services.quotas)
    async with made.serving() as broker:
        broker.metadata.write(ClientQuotaRecord(entity(user=""), REQUEST_PERCENTAGE, 1e-6))
        client = await RawClient.connect(broker.listeners.ports["SASL_PLAINTEXT"])
        for _ in range(3):
            told = await client.ask(ApiKey.API_VERSIONS, 2, ApiVersionsRequest())
            assert told.throttle_time_ms == 0
        assert await log_in(client, b"secret") == 0
        told = await client.ask(ApiKey.API_VERSIONS, 2, ApiVersionsRequest())
        assert told.throttle_time_ms > 0
        await client.close()


async def test_only_one_password_can_be_tried_on_a_connection(port: int) -> None:
    """The second attempt gets an error. If the broker is so slow that it leaves that request for a
    later turn, it closes the connection instead."""
    client = await RawClient.connect(port)
    await client.ask(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
    for password in (b"wrong", b"secret"):
        message = SaslAuthenticateRequest(auth_bytes=b"\0alice\0" + password)
        client.writer.write(client.frame(ApiKey.SASL_AUTHENTICATE, 2, message))
    codes = []
    with suppress(asyncio.IncompleteReadError):
        for _ in range(2):
            codes.append(struct.unpack_from(">h", await client.receive(), 5)[0])
    assert codes in ([58, 34], [58])
    assert await client.reader.read() == b""


async def test_an_unknown_mechanism_closes_the_connection(port: int) -> None:
    """Otherwise, one connection could fill the log."""
    client = await RawClient.connect(port)
    asked = SaslHandshakeRequest(mechanism="GSSAPI")
    answer = await client.ask(ApiKey.SASL_HANDSHAKE, 1, asked)
    assert (answer.error_code, answer.mechanisms) == (33, ["PLAIN"])
    assert await client.reader.read() == b""


async def test_an_incomplete_tls_handshake_times_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether or not the client has begun it."""
    monkeypatch.setattr(listeners, "HANDSHAKE_TIMEOUT_S", 0.05)
    issued = Authority.new("tests").issue("CN=broker")
    store = tmp_path / "broker.pem"
    store.write_bytes(issued.key + issued.certificate)
    (tmp_path / "data").mkdir()
    keys = {"listeners": "SSL://127.0.0.1:0", "ssl_keystore_location": str(store)}
    async with OneBroker(tmp_path / "data", **keys).serving() as broker:
        for sent in (b"", b"\x16\x03\x01\x02\x00\x01"):
            client = await RawClient.connect(broker.listeners.ports["SSL"])
            client.writer.write(sent)
            async with asyncio.timeout(DEADLINE_S):
                assert await client.reader.read() == b""


async def test_failed_handshakes_do_not_fill_the_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether the client sends nothing, something else than TLS, or leaves."""
    monkeypatch.setattr(listeners, "HANDSHAKE_TIMEOUT_S", 0.01)
    issued = Authority.new("tests").issue("CN=broker")
    store = tmp_path / "broker.pem"
    store.write_bytes(issued.key + issued.certificate)
    (tmp_path / "data").mkdir()
    keys = {"listeners": "SSL://127.0.0.1:0", "ssl_keystore_location": str(store)}
    async with OneBroker(tmp_path / "data", **keys).serving() as broker:
        gc.disable()
        try:
            for sent in (b"", b"GET / HTTP/1.1\r\n\r\n", None) * 10:
                client = await RawClient.connect(broker.listeners.ports["SSL"])
                if sent is not None:
                    client.writer.write(sent)
                    await client.is_closed()
                await client.close()
            await wait_until(lambda: broker.listeners.count == 0)
            left = sum(isinstance(instance, SSLProtocol) for instance in gc.get_objects())
        finally:
            gc.enable()
    assert left <= 6


async def test_tls_clients_that_send_nothing_take_little_memory(tmp_path: Path) -> None:
    """Three thousand of them took a gigabyte."""
    issued = Authority.new("tests").issue("CN=broker")
    store = tmp_path / "broker.pem"
    store.write_bytes(issued.key + issued.certificate)
    (tmp_path / "data").mkdir()
    keys = {"listeners": "SSL://127.0.0.1:0", "ssl_keystore_location": str(store)}
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    count = 20
    async with OneBroker(tmp_path / "data", **keys).serving() as broker:
        port = broker.listeners.ports["SSL"]
        tracemalloc.start()
        try:
            silent = [await RawClient.connect(port) for _ in range(count)]
            _, last = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            taken_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert taken_bytes < count * 100_000
        last.close()
        for client in silent:
            client.writer.close()
