"""Logins with SaslHandshake 0, after which the messages of the mechanism have no header."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from broker.listener import authentication, listeners
from broker.listener.authentication import INVALID_TOKEN_RESPONSE, REQUESTS_MAX
from klamm.common.clock import SystemClock
from klamm.metadata.access import ScramMechanism
from klamm.metadata.records import UserScramCredentialRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.metadata import MetadataRequest
from klamm.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from klamm.protocol.messages.sasl_handshake import SaslHandshakeRequest
from klamm.security import scram
from tests.fuzz.mutation import mutate
from tests.unit.broker.api.one_broker import OneBroker, RawClient
from tests.unit.broker.listener.live import SASL_KEYS
from tests.unit.klamm.security.issuer import publish, signed

SCRAM = {mechanism.name.replace("_", "-"): mechanism for mechanism in ScramMechanism}
MECHANISMS = ("PLAIN", *SCRAM, "OAUTHBEARER")
ALICE = b"\0alice\0secret"
DELAY_MS = 50
SESSION_MS = 600_000
METADATA = ApiKey.METADATA, 9, MetadataRequest(topics=[])


@pytest.fixture
async def port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[int]:
    monkeypatch.setattr(listeners, "SWEEP_INTERVAL_MS_MAX", 10)
    publish(tmp_path / "keys.json", "one")
    keys = SASL_KEYS | {
        "sasl_enabled_mechanisms": ",".join(MECHANISMS),
        "sasl_oauthbearer_jwks_endpoint_url": f"file://{tmp_path}/keys.json",
        "sasl_oauthbearer_expected_audience": "klamm",
        "sasl_oauthbearer_expected_issuer": "us",
        "connection_failed_authentication_delay_ms": str(DELAY_MS),
        "connections_max_reauth_ms": str(SESSION_MS),
    }
    (tmp_path / "data").mkdir()
    async with OneBroker(tmp_path / "data", **keys).serving() as broker:
        for mechanism in ScramMechanism:
            salted = scram.salted_password(mechanism, "secret", b"salt", 1)
            credential = scram.credential(mechanism, salted, b"salt", 1)
            broker.metadata.write(UserScramCredentialRecord(("alice", mechanism), credential))
        yield broker.listeners.ports["SASL_PLAINTEXT"]


def raw(message: bytes) -> bytes:
    return len(message).to_bytes(4) + message


async def shake_hands(client: RawClient, mechanism: str = "PLAIN") -> None:
    response = await client.ask(ApiKey.SASL_HANDSHAKE, 0, SaslHandshakeRequest(mechanism=mechanism))
    assert response.error_code == 0


async def after_handshake(port: int, mechanism: str = "PLAIN") -> RawClient:
    client = await RawClient.connect(port)
    await shake_hands(client, mechanism)
    return client


async def exchange(client: RawClient, message: bytes) -> bytes:
    client.writer.write(raw(message))
    return await client.receive()


async def last_message(client: RawClient, mechanism: str, password: str) -> bytes:
    """Go through a login up to the message that decides it, and return that."""
    if mechanism == "PLAIN":
        return f"\0alice\0{password}".encode()
    if mechanism in SCRAM:
        session = scram.ClientSession(SCRAM[mechanism], "alice", password, "nonce")
        return session.prove(await exchange(client, session.first()))
    if password == "secret":
        return f"n,,\x01auth=Bearer {signed()}\x01\x01".encode()
    assert (
        await exchange(client, f"n,,\x01auth=Bearer {password}\x01\x01".encode())
        == INVALID_TOKEN_RESPONSE
    )
    return b"\x01"


@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_raw_messages_end_with_the_login(port: int, mechanism: str) -> None:
    client = await after_handshake(port, mechanism)
    response = await exchange(client, await last_message(client, mechanism, "secret"))
    assert response[:2] == (b"v=" if mechanism in SCRAM else b"")
    assert (await client.ask(*METADATA)).brokers


@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_a_failed_raw_login_is_delayed_and_logs_no_password(
    port: int, mechanism: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    client = await after_handshake(port, mechanism)
    message = await last_message(client, mechanism, "mistyped")
    began_s = asyncio.get_running_loop().time()
    client.writer.write(raw(message) + raw(ALICE))
    assert await client.is_closed(), "there is no response, and no second attempt"
    assert asyncio.get_running_loop().time() - began_s >= DELAY_MS / 1_000
    warnings = [line.getMessage() for line in caplog.records if line.levelno >= logging.WARNING]
    assert warnings == ["authentication failed"]
    logged = str([vars(line) for line in caplog.records])
    assert "mistyped" not in logged
    assert "secret" not in logged


async def test_a_raw_message_is_never_read_as_a_request(port: int) -> None:
    client = await after_handshake(port)
    client.writer.write(client.frame(ApiKey.API_VERSIONS, 0, ApiVersionsRequest()))
    assert await client.is_closed()


@pytest.mark.parametrize("version", [0, 1])
async def test_a_request_right_behind_the_login_waits_for_it(port: int, version: int) -> None:
    client = await RawClient.connect(port)
    first = client.frame(ApiKey.SASL_HANDSHAKE, version, SaslHandshakeRequest(mechanism="PLAIN"))
    wrapped = client.frame(ApiKey.SASL_AUTHENTICATE, 0, SaslAuthenticateRequest(auth_bytes=ALICE))
    client.writer.write(first + (wrapped if version else raw(ALICE)) + client.frame(*METADATA))
    responses = [await client.receive() for _ in range(3)]
    assert b"127.0.0.1" in responses[-1]


async def test_raw_messages_have_the_limits_of_strangers(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = await after_handshake(port)
    large.writer.write((10_001).to_bytes(4))
    assert await large.is_closed()

    talkative = await RawClient.connect(port)
    for _ in range(REQUESTS_MAX - 1):
        await talkative.ask(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
    await shake_hands(talkative)
    talkative.writer.write(raw(ALICE))
    assert await talkative.is_closed()

    silent = await after_handshake(port)
    monkeypatch.setattr(listeners, "AUTHENTICATE_S_MAX", 0)
    assert await silent.is_closed()


async def test_an_expired_session_ends_its_connection(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await after_handshake(port)
    await exchange(client, ALICE)
    later_ms = SystemClock().monotonic_ms() + SESSION_MS
    monkeypatch.setattr(SystemClock, "monotonic_ms", lambda _: later_ms)
    client.writer.write(client.frame(*METADATA))
    assert await client.is_closed()


async def test_a_raw_re_authentication_has_the_same_limit_for_its_size(
    port: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(authentication, "REAUTHENTICATE_AFTER_MS", 0)
    client = await after_handshake(port)
    for _ in range(2):
        await exchange(client, ALICE)
        await shake_hands(client)
    client.writer.write(raw(bytes(10_001)))
    assert await client.is_closed()
    assert "sasl.server.max.receive.size" in str(vars(caplog.records[-1]))


@pytest.mark.slow
@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_no_mutated_raw_message_breaks_the_broker_or_logs_in(
    port: int, mechanism: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Also with mutated sizes, and with a client that closes its side."""
    caplog.set_level(logging.ERROR)

    async def attempt(random: Random) -> None:
        client = await after_handshake(port, mechanism)
        message = await last_message(client, mechanism, "mistyped")
        sent = random.choice((raw(mutate(message, random)), mutate(raw(message), random)))
        client.writer.write(sent + client.frame(*METADATA))
        client.writer.write_eof()
        with suppress(ConnectionResetError):
            assert await client.reader.read() == b""

    await asyncio.gather(*(attempt(Random(seed)) for seed in range(100)))
    assert not caplog.records
