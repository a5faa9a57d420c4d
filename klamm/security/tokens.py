"""Verifies an OAUTHBEARER token's signature, audience and expiry.

The signing keys come from `sasl.oauthbearer.jwks.endpoint.url`. They are refreshed periodically,
and also when no known key has signed a token. That second kind of refresh is rate-limited, because
anyone can send such a token. Source: RFC 7628, RFC 7519, KIP-768.
"""

import asyncio
import http.client
import json
import re
import urllib.request
from contextlib import suppress
from typing import Any, NamedTuple

from klamm.common.clock import Clock
from klamm.config.security import OauthConfig
from klamm.telemetry.logs import logger

_log = logger(__name__)

TOKEN_BYTES_MAX = 64 * 1024
KEYS_BYTES_MAX = 1024 * 1024
FETCH_TIMEOUT_S = 10.0
FETCH_AGAIN_MS = 10_000
"""Minimum time between two fetches because of unknown keys."""

KEYS_TRIED_MAX = 8
"""How many keys are tried for a token that has no `kid`, or whose `kid` is not unique."""

_RSA_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ALGORITHMS = (*_RSA_ALGORITHMS, "ES256", "ES384", "ES512", "EdDSA")
"""Only public-key algorithms are accepted. With the others, anyone who can verify a token could
also forge one."""

_MESSAGE = re.compile(rb"n,(?:a=([^,]*))?,\x01(.*)\x01\x01", re.DOTALL)
_BEARER = re.compile(rb"(?i:bearer) +([A-Za-z0-9_.~+/=-]+)")


class TokenError(ValueError):
    """The token is not valid. The text is for the log."""


class _UnknownKeyError(TokenError):
    """None of the known keys has signed the token."""


class _Key(NamedTuple):
    name: str | None
    algorithms: tuple[str, ...]
    public_key: Any


class Token(NamedTuple):
    user: str
    expires_ms: int
    """In milliseconds since 1970."""


def token_of(message: bytes) -> str:
    """The token in a client's first message (RFC 7628, section 3.1).

    Raises:
        TokenError.
    """
    match = _MESSAGE.fullmatch(message) if len(message) <= TOKEN_BYTES_MAX else None
    if match is None:
        raise TokenError("the message is invalid")
    for part in match.group(2).split(b"\x01"):
        name, _, value = part.partition(b"=")
        if name == b"auth":
            return bearer(value)
    raise TokenError("the message has no token")


def bearer(value: bytes | str) -> str:
    """The token in an HTTP header `Bearer TOKEN` (RFC 6750, section 2.1).

    Raises:
        TokenError.
    """
    data = value.encode() if isinstance(value, str) else value
    match = _BEARER.fullmatch(data) if len(data) <= TOKEN_BYTES_MAX else None
    if match is None:
        raise TokenError("the header is not `Bearer TOKEN`")
    return match.group(1).decode("ascii")


class TokenVerifier:
    """Verifies the tokens that clients of one listener send."""

    def __init__(self, config: OauthConfig, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._keys: list[_Key] = []
        self._fetched_ms: int | None = None
        self._fetch_lock = asyncio.Lock()

    async def verify(self, token: str) -> Token:
        """Verify a token, and return whose it is.

        Raises:
            TokenError.
        """
        if not self._fetch_lock.locked():  # The known keys are valid while others are fetched.
            await self._fetch_unless_within(self._config.refresh_ms)
        try:
            claims = self._claims(token)
        except _UnknownKeyError:
            await self._fetch_unless_within(FETCH_AGAIN_MS)
            claims = self._claims(token)
        user = claims[self._config.user_claim]
        if not isinstance(user, str) or not user:
            raise TokenError(f"{self._config.user_claim} has no user name")
        return Token(user, int(claims["exp"] * 1_000))

    def _claims(self, token: str) -> dict[str, Any]:
        import jwt

        config = self._config
        try:
            for key in self._possible_signers(jwt.get_unverified_header(token)):
                with suppress(jwt.InvalidSignatureError):
                    return jwt.decode(
                        token,
                        key.public_key,
                        algorithms=key.algorithms,
                        audience=config.audiences,
                        issuer=config.issuer,
                        leeway=config.skew_s,
                        # Kafka ignores when a token was issued.
                        options={"require": ["exp", config.user_claim], "verify_iat": False},
                    )
        except jwt.PyJWTError as error:
            raise TokenError(str(error)) from None
        raise _UnknownKeyError("Signature verification failed")

    def _possible_signers(self, header: dict[str, Any]) -> list[_Key]:
        name = header.get("kid")
        algorithm = header.get("alg")
        if algorithm not in ALGORITHMS:
            raise TokenError(f"alg must be one of {', '.join(ALGORITHMS)}")
        keys = [
            key for key in self._keys if name in (None, key.name) and algorithm in key.algorithms
        ]
        if not keys:
            named = "" if name is None else f" {name!r}"
            raise _UnknownKeyError(f"the issuer has no key{named} for {algorithm}")
        return keys[:KEYS_TRIED_MAX]

    async def _fetch_unless_within(self, limit_ms: int) -> None:
        async with self._fetch_lock:
            now_ms = self._clock.monotonic_ms()
            if self._fetched_ms is not None and now_ms - self._fetched_ms < limit_ms:
                return
            try:
                self._keys = await asyncio.to_thread(_fetch, self._config.jwks_url)
            except (OSError, ValueError, RecursionError, http.client.HTTPException) as error:
                # The known keys remain valid.
                _log.error(
                    "failed to fetch the token signing keys",
                    url=self._config.jwks_url,
                    reason=error,
                )
            self._fetched_ms = self._clock.monotonic_ms()


def _fetch(url: str) -> list[_Key]:
    """Fetch the issuer's keys.

    Raises:
        OSError, ValueError, RecursionError, HTTPException.
    """
    # The URL is from the broker's own configuration, which allows only http and https.
    with urllib.request.urlopen(url, timeout=FETCH_TIMEOUT_S) as response:  # noqa: S310
        found = json.loads(response.read(KEYS_BYTES_MAX))
    match found:
        case {"keys": [*entries]} if keys := list(filter(None, map(_signing_key, entries))):
            return keys
    raise ValueError("the response contains no usable signing key")


def _signing_key(entry: object) -> _Key | None:
    """The key of one entry (RFC 7517). A set may also hold keys of other uses and unknown types."""
    import jwt

    if not isinstance(entry, dict) or entry.get("use", "sig") != "sig":
        return None
    try:
        key = jwt.PyJWK(entry)
    except (jwt.PyJWTError, ValueError, TypeError, LookupError):
        return None
    if key.algorithm_name not in ALGORITHMS:
        return None
    # A curve determines its algorithm, but an RSA key does not.
    is_for_any = key.key_type == "RSA" and "alg" not in entry
    return _Key(key.key_id, _RSA_ALGORITHMS if is_for_any else (key.algorithm_name,), key.key)
