"""The session of an authenticated connection: begin, expiry and re-authentication, as in Apache
Kafka 4.4."""

import asyncio
from base64 import b64decode
from dataclasses import replace
from unittest.mock import Mock

import pytest

from broker.listener.authentication import Authentication, AuthenticationError, Authenticator
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset
from klamm.common.persistent_map import Map
from klamm.config.security import ListenerSecurity, SaslConfig
from klamm.metadata.access import ScramCredential, ScramMechanism, ScramUser
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY
from klamm.metadata.records import UserScramCredentialRecord
from klamm.metadata.snapshot import difference
from klamm.protocol.api import ApiKey
from klamm.security import scram
from klamm.security.scram import ClientSession
from klamm.security.tokens import Token
from klamm_tools.admin_client.users import SALT_BYTES
from tests.clock import FakeClock

SCRAM = "SCRAM-SHA-256"
SHA_256 = ScramMechanism.SCRAM_SHA_256
SALTED = scram.salted_password(SHA_256, "secret", b"salt", 4_096)
USERS: dict[ScramUser, ScramCredential] = {
    ("alice", SHA_256): scram.credential(SHA_256, SALTED, b"salt", 4_096)
}
SASL = SaslConfig(
    mechanisms=("PLAIN", SCRAM),
    plain_users={"alice": "secret", "bob": "secret"},
    max_reauth_ms={"PLAIN": 5_000},
    request_bytes_max=1_000,
    failure_delay_ms=0,
    oauth=None,
)
ALICE = b"\0alice\0secret"


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


def connected(clock: FakeClock, sasl: SaslConfig = SASL) -> Authentication:
    return Authentication(
        Authenticator(ListenerSecurity(sasl=sasl), clock, lambda: USERS, "cluster"), sasl
    )


async def test_requests_are_refused_before_the_authentication(clock: FakeClock) -> None:
    client = connected(clock)
    told = []
    client.on_authenticated = lambda: told.append(client.principal)
    assert client.rejection_reason(ApiKey.METADATA)
    assert not client.rejection_reason(ApiKey.API_VERSIONS)
    with pytest.raises(ApiError) as early:
        await client.authenticate(ALICE)
    assert early.value.code is ErrorCode.ILLEGAL_SASL_STATE
    with pytest.raises(ApiError) as unknown:
        client.choose_mechanism("GSSAPI")
    assert unknown.value.code is ErrorCode.UNSUPPORTED_SASL_MECHANISM
    client.choose_mechanism("PLAIN")
    assert await client.authenticate(ALICE) == (b"", 5_000)
    assert told == ["User:alice"]
    assert not client.rejection_reason(ApiKey.METADATA)


@pytest.mark.parametrize(
    "message",
    [
        b"\0alice\0wrong",
        b"\0alice\0",
        b"\0nobody\0secret",
        b"\0nobody\0",
        b"bob\0alice\0secret",
        b"alice\0secret",
        b"",
        b"\0alice\0secret\0",
        b"\xff\0\xff\0\xff",
    ],
)
async def test_wrong_passwords_are_refused(clock: FakeClock, message: bytes) -> None:
    client = connected(clock)
    client.choose_mechanism("PLAIN")
    with pytest.raises(AuthenticationError):
        await client.authenticate(message)
    assert client.rejection_reason(ApiKey.METADATA)


async def test_an_empty_password_is_refused(clock: FakeClock) -> None:
    """The configuration may have an empty password because a variable was not set."""
    client = connected(clock, replace(SASL, plain_users={"alice": ""}))
    client.choose_mechanism("PLAIN")
    with pytest.raises(AuthenticationError):
        await client.authenticate(b"\0alice\0")


@pytest.mark.parametrize("user", ["alice", "nobody"])
async def test_responses_do_not_show_whether_a_user_exists(clock: FakeClock, user: str) -> None:
    """Both kinds of users get a challenge, which is the same each time, and fail at the proof."""
    challenges = set()
    for _ in range(2):
        client = connected(clock)
        session = ClientSession(SHA_256, user, "wrong", "nonce")
        client.choose_mechanism(SCRAM)
        challenge, _lifetime = await client.authenticate(session.first())
        challenges.add(challenge.split(b",", 1)[1])
        with pytest.raises(AuthenticationError, match="the password is wrong"):
            await client.authenticate(session.prove(challenge))
    if user == "alice":
        assert challenges == {b"s=c2FsdA==,i=4096"}
    else:
        (told,) = challenges  # The same at other listeners and brokers.
        salt, iterations = told.removeprefix(b"s=").split(b",")
        assert (len(b64decode(salt)), iterations) == (SALT_BYTES, b"i=4096"), (
            "the challenge must look like that of an existing user"
        )


async def test_a_client_can_re_authenticate(clock: FakeClock) -> None:
    client = connected(clock)
    client.choose_mechanism("PLAIN")
    await client.authenticate(ALICE)
    with pytest.raises(ApiError, match="already authenticated"):
        client.choose_mechanism("PLAIN")  # Within a second.
    clock.now_ms += 4_000
    client.choose_mechanism("PLAIN")
    assert not client.rejection_reason(ApiKey.PRODUCE), (
        "requests must succeed during the re-authentication"
    )
    await client.authenticate(ALICE)
    clock.now_ms += 4_999
    assert not client.rejection_reason(ApiKey.PRODUCE)
    clock.now_ms += 1
    assert "has expired" in client.rejection_reason(ApiKey.PRODUCE)
    client.choose_mechanism("PLAIN")
    with pytest.raises(
        AuthenticationError, match="User:alice tried to re-authenticate as User:bob"
    ):
        await client.authenticate(b"\0bob\0secret")


async def test_a_re_authentication_must_use_the_same_mechanism(clock: FakeClock) -> None:
    client = connected(clock)
    client.choose_mechanism("PLAIN")
    await client.authenticate(ALICE)
    clock.now_ms += 2_000
    with pytest.raises(AuthenticationError, match="previously authenticated with PLAIN"):
        client.choose_mechanism(SCRAM)


async def test_sessions_do_not_expire_without_connections_max_reauth_ms(clock: FakeClock) -> None:
    client = connected(clock, replace(SASL, max_reauth_ms={}))
    client.choose_mechanism("PLAIN")
    assert await client.authenticate(ALICE) == (b"", 0)
    clock.now_ms += 10**9
    assert not client.rejection_reason(ApiKey.PRODUCE)
    with pytest.raises(ApiError) as again:
        client.choose_mechanism("PLAIN")
    assert again.value.code is ErrorCode.ILLEGAL_SASL_STATE


async def test_a_second_token_at_the_same_time_does_not_prolong_the_session(
    clock: FakeClock,
) -> None:
    """A client can send it while the first one waits for the issuer's keys."""

    async def verify_after_waiting(_: str) -> Token:
        await asyncio.sleep(0)
        return Token("alice", clock.wall_ms() + 1_000_000)

    sasl = replace(SASL, mechanisms=("OAUTHBEARER",), max_reauth_ms={"OAUTHBEARER": 5_000})
    authenticator = Authenticator(ListenerSecurity(sasl=sasl), clock, dict, "cluster")
    authenticator.token_verifier = Mock(verify=verify_after_waiting)
    client = Authentication(authenticator, sasl)
    client.choose_mechanism("OAUTHBEARER")
    message = b"n,,\x01auth=Bearer a.b.c\x01\x01"
    first, second = await asyncio.gather(
        client.authenticate(message), client.authenticate(message), return_exceptions=True
    )
    clock.now_ms += 5_000
    assert "has expired" in client.rejection_reason(ApiKey.PRODUCE)
    assert first == (b"", 5_000)
    assert isinstance(second, ApiError)
    assert second.code is ErrorCode.ILLEGAL_SASL_STATE


async def test_a_password_that_is_deleted_during_a_login_does_not_work(
    clock: FakeClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = connected(clock)
    session = ClientSession(SHA_256, "alice", "secret", "nonce")
    client.choose_mechanism(SCRAM)
    challenge, _ = await client.authenticate(session.first())
    monkeypatch.delitem(USERS, ("alice", SHA_256))
    with pytest.raises(AuthenticationError, match="deleted"):
        await client.authenticate(session.prove(challenge))


def test_only_a_deletion_ends_sessions_even_if_a_new_password_follows() -> None:
    ((alice, old),) = USERS.items()
    new = scram.credential(SHA_256, bytes(32), b"salt", 4_096)
    before = replace(EMPTY, scram=Map({alice: old}))

    def deleted(*credentials: ScramCredential | None) -> set[ScramUser]:
        delta = MetadataDelta(before)
        for credential in credentials:
            delta.replay(UserScramCredentialRecord(alice, credential), Offset(0))
        return delta.users_deleted

    assert (deleted(new), deleted(None), deleted(None, new)) == (set(), {alice}, {alice})
    assert difference(before, before).users_deleted == set()
    assert difference(before, replace(EMPTY, scram=Map({alice: new}))).users_deleted == {alice}
