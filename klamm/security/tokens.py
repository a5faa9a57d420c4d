"""Verifies an OAUTHBEARER token's signature, audience and expiry.

The signing keys come from `sasl.oauthbearer.jwks.endpoint.url`. They are refreshed periodically,
and also when a token names an unknown key. That second kind of refresh is rate-limited, because
anyone can send such a token. Source: RFC 7628, RFC 7519, KIP-768.
"""

import asyncio
import json
import re
import urllib.request
from typing import TYPE_CHECKING, Any, NamedTuple

from klamm.common.clock import Clock
from klamm.config.security import OauthConfig
from klamm.telemetry.logs import logger

if TYPE_CHECKING:
    import jwt

_log = logger(__name__)

TOKEN_BYTES_MAX = 64 * 1024
KEYS_BYTES_MAX = 1024 * 1024
FETCH_TIMEOUT_S = 10.0
FETCH_AGAIN_MS = 10_000
"""Minimum time between two fetches because of unknown keys."""

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512")
"""Only public-key algorithms are accepted. With the others, anyone who can verify a token could
also forge one."""

_MESSAGE = re.compile(rb"n,(?:a=([^,]*))?,\x01(.*)\x01\x01", re.DOTALL)
_BEARER = re.compile(rb"(?i:bearer) +([A-Za-z0-9_.~+/=-]+)")


class TokenError(ValueError):
    """The token is not valid. The text is for the log."""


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
        self._keys: dict[str | None, jwt.PyJWK] = {}
        self._fetched_ms: int | None = None
        self._fetch_lock = asyncio.Lock()

    async def verify(self, token: str) -> Token:
        """Verify a token, and return whose it is.

        Raises:
            TokenError.
        """
        import jwt

        config = self._config
        try:
            key = await self._key(jwt.get_unverified_header(token).get("kid"))
            claims: dict[str, Any] = jwt.decode(
                token,
                key,
                algorithms=ALGORITHMS,
                audience=config.audiences,
                issuer=config.issuer,
                leeway=config.skew_s,
                options={"require": ["exp", config.user_claim]},
            )
        except jwt.PyJWTError as error:
            raise TokenError(str(error)) from None
        user = claims[config.user_claim]
        if not isinstance(user, str) or not user:
            raise TokenError(f"{config.user_claim} has no user name")
        return Token(user, int(claims["exp"] * 1_000))

    async def _key(self, name: str | None) -> "jwt.PyJWK":
        known = self._keys.get(name)
        if known is not None and self._fetch_lock.locked():
            return known  # Valid, while an unknown key is fetched.
        async with self._fetch_lock:
            limit_ms = self._config.refresh_ms if name in self._keys else FETCH_AGAIN_MS
            if (
                self._fetched_ms is None
                or self._clock.monotonic_ms() - self._fetched_ms >= limit_ms
            ):
                try:
                    self._keys = await asyncio.to_thread(_fetch, self._config.jwks_url)
                except (OSError, ValueError) as error:
                    # The known keys remain valid.
                    _log.error(
                        "failed to fetch the token signing keys",
                        url=self._config.jwks_url,
                        reason=error,
                    )
                self._fetched_ms = self._clock.monotonic_ms()
        if (key := self._keys.get(name)) is None:
            raise TokenError(f"the issuer has no key {name!r}")
        return key


def _fetch(url: str) -> "dict[str | None, jwt.PyJWK]":
    """Fetch the issuer's keys.

    Raises:
        OSError, ValueError.
    """
    import jwt

    # The URL is from the broker's own configuration, which allows only http and https.
    with urllib.request.urlopen(url, timeout=FETCH_TIMEOUT_S) as response:  # noqa: S310
        found = json.loads(response.read(KEYS_BYTES_MAX))
    try:
        return {key.key_id: key for key in jwt.PyJWKSet.from_dict(found).keys}
    except jwt.PyJWTError as error:
        raise ValueError(str(error)) from error
