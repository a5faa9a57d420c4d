"""OAuth tokens: which are valid, and the messages that contain them."""

import asyncio
import hmac
import threading
from base64 import urlsafe_b64encode
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from klamm.config.security import OauthConfig
from klamm.security import tokens
from klamm.security.tokens import Token, TokenError, TokenVerifier, token_of
from tests.clock import FakeClock
from tests.deadline import DEADLINE_S
from tests.unit.klamm.security.issuer import (
    DAY_S,
    EXPIRES_S,
    KEY,
    OTHER,
    publish,
    signed,
)


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def verifier(tmp_path: Path, clock: FakeClock) -> TokenVerifier:
    publish(tmp_path / "keys.json", "one")
    config = OauthConfig(
        jwks_url=f"file://{tmp_path}/keys.json",
        audiences=("klamm", "other"),
        issuer="us",
        skew_s=30,
        user_claim="sub",
        refresh_ms=60_000,
    )
    return TokenVerifier(config, clock)


async def test_a_valid_token(verifier: TokenVerifier) -> None:
    assert await verifier.verify(signed()) == Token("alice", EXPIRES_S * 1_000)


@pytest.mark.parametrize(
    ("token", "why"),
    [
        (signed(OTHER), "Signature verification failed"),
        (signed(aud="somebody"), "Audience doesn't match"),
        (signed(aud=None), "aud"),
        (signed(iss="them"), "Invalid issuer"),
        (signed(iss=None), "iss"),
        (signed(exp=EXPIRES_S - 2 * DAY_S), "expired"),
        (signed(exp=None), "exp"),
        (signed(sub=None), "sub"),
        (signed(sub=""), "has no user name"),
        (signed(kid="two"), "no key 'two'"),
        (signed("", "none"), "alg"),
        ("a.b.c", "Invalid"),
        ("", "Not enough segments"),
    ],
)
async def test_invalid_tokens_are_refused(verifier: TokenVerifier, token: str, why: str) -> None:
    with pytest.raises(TokenError, match=why) as refused:
        await verifier.verify(token)
    assert "keys.json" not in str(refused.value), (
        "the message reaches callers, so it must not name the URL"
    )


async def test_a_token_signed_with_the_public_key_is_refused(verifier: TokenVerifier) -> None:
    """The public key was used as the secret of a symmetric signature."""
    public = KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    _, claims, _ = signed().split(".")
    head = urlsafe_b64encode(b'{"alg":"HS256","kid":"one"}').rstrip(b"=").decode()
    signature = hmac.digest(public, f"{head}.{claims}".encode(), "sha256")
    forged = f"{head}.{claims}.{urlsafe_b64encode(signature).rstrip(b'=').decode()}"
    with pytest.raises(TokenError, match="alg"):
        await verifier.verify(forged)


async def test_unknown_keys_are_fetched_only_from_time_to_time(
    verifier: TokenVerifier, clock: FakeClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetched: list[str] = []
    fetch = tokens._fetch

    def counted(url: str) -> Any:
        fetched.append(url)
        return fetch(url)

    monkeypatch.setattr(tokens, "_fetch", counted)
    await verifier.verify(signed())
    publish(tmp_path / "keys.json", "one", "two")
    for _ in range(3):
        with pytest.raises(TokenError, match="no key 'two'"):
            await verifier.verify(signed(kid="two"))
    assert len(fetched) == 1
    clock.now_ms += tokens.FETCH_AGAIN_MS
    assert (await verifier.verify(signed(kid="two"))).user == "alice"
    (tmp_path / "keys.json").unlink()
    clock.now_ms += 60_000
    assert (await verifier.verify(signed())).user == "alice", "known keys must remain valid"
    assert len(fetched) == 3


async def test_an_unknown_key_does_not_delay_other_tokens(
    verifier: TokenVerifier, clock: FakeClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the issuer does not respond."""
    await verifier.verify(signed())
    clock.now_ms += tokens.FETCH_AGAIN_MS
    asked = threading.Event()
    silent = threading.Event()

    def fetch(_: str) -> Any:
        asked.set()
        silent.wait(DEADLINE_S)
        raise TimeoutError

    monkeypatch.setattr(tokens, "_fetch", fetch)
    made_up = asyncio.create_task(verifier.verify(signed(kid="two")))
    await asyncio.to_thread(asked.wait, DEADLINE_S)
    try:
        async with asyncio.timeout(DEADLINE_S / 2):
            assert (await verifier.verify(signed())).user == "alice"
    finally:
        silent.set()
    with pytest.raises(TokenError):
        await made_up


def test_the_token_in_a_clients_message() -> None:
    assert token_of(b"n,,\x01auth=Bearer a.b.c\x01\x01") == "a.b.c"
    assert token_of(b"n,a=x,\x01scope=y\x01auth=bearer a.b-_c\x01\x01") == "a.b-_c"
    for message in (
        b"",
        b"n,,\x01\x01",
        b"n,,\x01auth=Basic x\x01\x01",
        b"n,,\x01auth=Bearer \x01",
    ):
        with pytest.raises(TokenError):
            token_of(message)
