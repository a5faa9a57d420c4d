"""OAuth tokens: which are valid, and the messages that contain them."""

import asyncio
import hmac
import http.client
import json
import threading
from base64 import urlsafe_b64encode
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from klamm.config.security import OauthConfig
from klamm.security import tokens
from klamm.security.tokens import Token, TokenError, TokenVerifier, token_of
from tests.clock import FakeClock
from tests.deadline import DEADLINE_S
from tests.unit.klamm.security.issuer import (
    CLAIMS,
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


def entry(key: Any, algorithm: str, **fields: str) -> dict[str, Any]:
    return {**jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True), **fields}


@pytest.mark.parametrize(
    ("key", "algorithm"),
    [
        (KEY, "RS512"),
        (KEY, "PS256"),
        (ec.generate_private_key(ec.SECP384R1()), "ES384"),
        (ed25519.Ed25519PrivateKey.generate(), "EdDSA"),
    ],
)
@pytest.mark.parametrize("header", [{}, {"kid": "one"}])
async def test_kid_and_the_algorithm_of_a_key_are_optional(
    verifier: TokenVerifier, tmp_path: Path, key: Any, algorithm: str, header: dict[str, str]
) -> None:
    keys = [entry(OTHER, "RS256", kid="one"), entry(key, algorithm, kid="one")]
    (tmp_path / "keys.json").write_text(json.dumps({"keys": keys}))
    token = jwt.encode({**CLAIMS, "iat": EXPIRES_S}, key, algorithm, header)
    assert (await verifier.verify(token)).user == "alice"


@pytest.mark.parametrize("fields", [{"alg": "RS256"}, {"use": "enc"}])
async def test_a_key_signs_only_what_it_is_published_for(
    verifier: TokenVerifier, tmp_path: Path, fields: dict[str, str]
) -> None:
    (tmp_path / "keys.json").write_text(json.dumps({"keys": [entry(KEY, "RS256", **fields)]}))
    with pytest.raises(TokenError, match="no key for RS512"):
        await verifier.verify(jwt.encode(CLAIMS, KEY, "RS512"))


async def test_a_new_key_is_found_without_a_kid(
    verifier: TokenVerifier, clock: FakeClock, tmp_path: Path
) -> None:
    await verifier.verify(signed())
    (tmp_path / "keys.json").write_text(json.dumps({"keys": [entry(OTHER, "RS256")]}))
    clock.now_ms += tokens.FETCH_AGAIN_MS
    assert (await verifier.verify(jwt.encode(CLAIMS, OTHER, "RS256"))).user == "alice"


@pytest.mark.parametrize(
    "response",
    [
        http.client.IncompleteRead(b"{"),
        "[]",
        '{"keys": 5}',
        '{"keys": [5, {}, {"kty": "RSA", "n": 5, "e": []}, {"kty": "oct", "k": "YQ"}]}',
        "[" * 100_000,
    ],
    ids=lambda response: str(response)[:12],
)
async def test_a_broken_response_is_like_an_outage(
    verifier: TokenVerifier,
    clock: FakeClock,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    response: str | Exception,
) -> None:
    await verifier.verify(signed())
    (tmp_path / "keys.json").write_text(str(response))
    fetch = Mock(side_effect=response if isinstance(response, Exception) else tokens._fetch)
    monkeypatch.setattr(tokens, "_fetch", fetch)
    clock.now_ms += 60_000
    for _ in range(3):
        assert (await verifier.verify(signed())).user == "alice"
    assert fetch.call_count == 1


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
