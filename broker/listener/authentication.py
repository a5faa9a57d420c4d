"""Authenticates clients.

    PLAINTEXT   every client is User:ANONYMOUS
    SSL         the user is the subject of the client's certificate, if it has one
    SASL_…      the user is established by a SASL exchange

A SASL client chooses a mechanism with SaslHandshake, and then sends one or more SaslAuthenticate
requests. (After version 0 of SaslHandshake, it sends raw SASL messages instead.) Until the client
is authenticated, the only other API that it may use is ApiVersions.

A SASL session can expire, after `connections.max.reauth.ms` or together with its token. The client
must then reauthenticate as the same user on the same connection (KIP-368). The response to a failed
attempt is delayed, and does not reveal whether the user exists. The broker logs the real reason.

Unlike in Kafka, deleting a SCRAM password ends its sessions. Changing it does not, or each rotation
would cut off running clients.
Source: KIP-43, KIP-152, KIP-368.
"""

import hmac
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.time_slices import TimeSlices
from klamm.config.security import ListenerSecurity, SaslConfig
from klamm.metadata.access import ScramCredential, ScramMechanism, ScramUser
from klamm.protocol.api import ApiKey
from klamm.security import scram
from klamm.security.principals import USER
from klamm.security.scram import ScramError
from klamm.security.tokens import TokenError, TokenVerifier, token_of
from klamm.telemetry.logs import RateLimitedLogger, logger

UNAUTHENTICATED_APIS = frozenset(
    {ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE}
)
"""APIs that are answered before authentication."""

REQUESTS_MAX = 20
"""The maximum number of requests before authentication. Clients need three to five."""

REAUTHENTICATE_AFTER_MS = 1_000
"""The minimum time before a client may reauthenticate."""

INVALID_TOKEN_RESPONSE = b'{"status":"invalid_token"}'
"""RFC 7628, section 3.2.2."""

_SCRAM_MECHANISMS = {
    "SCRAM-SHA-256": ScramMechanism.SCRAM_SHA_256,
    "SCRAM-SHA-512": ScramMechanism.SCRAM_SHA_512,
}
_REFUSAL_CHARACTERS_MAX = 500
"""The reason for rejecting a token may quote it, and is kept until the client's next message."""
_FAKE_SALT_BYTES = 16
_FAKE_ITERATIONS = 4_096
"""The same values as `kafka-configs` uses."""


class AuthenticationError(KlammError):
    """Authentication failed. The text is for the log."""


@dataclass(frozen=True, slots=True)
class AuthenticatedUser:
    user: str
    server_message: bytes = b""
    expires_ms: int | None = None
    """The wall-clock time at which the session expires, or None if it never does."""


class Authenticator:
    """One listener's SASL mechanisms, and the data with which it verifies clients."""

    def __init__(
        self,
        security: ListenerSecurity,
        clock: Clock,
        users: Callable[[], Mapping[ScramUser, ScramCredential]],
        cluster_id: str,
    ) -> None:
        """
        Args:
            users: Returns the SCRAM credentials in the latest metadata.
            cluster_id: Used as a secret, since clients do not know it before they are
                authenticated.
        """
        self.sasl = security.sasl
        self.clock = clock
        self.users = users
        oauth = None if security.sasl is None else security.sasl.oauth
        self.token_verifier = None if oauth is None else TokenVerifier(oauth, clock)
        self.failure_log = RateLimitedLogger(logger(__name__))
        self.time_slices = TimeSlices()
        """For checking credentials. Parsing a large token takes milliseconds."""
        self._secret = cluster_id.encode()

    def credential(self, user: ScramUser) -> ScramCredential:
        """Return a user's credential. An unknown user gets a fake one that no password matches. The
        fake is the same on all listeners and brokers, so that clients cannot tell which users
        exist."""
        stored_credential = self.users().get(user)
        if stored_credential is not None:
            return stored_credential
        seed = hmac.digest(self._secret, repr(user).encode(), "sha512")
        size = 32 if user[1] is ScramMechanism.SCRAM_SHA_256 else 64
        return ScramCredential(seed[:_FAKE_SALT_BYTES], seed[:size], seed[:size], _FAKE_ITERATIONS)


class Authentication:
    """The authentication of one connection to a SASL listener."""

    def __init__(self, authenticator: Authenticator, sasl: SaslConfig) -> None:
        self.principal = ""
        """The user; empty before authentication."""
        self.has_failed = False
        """Whether authentication has failed, in which case the connection is closed without further
        responses."""
        self.expects_raw_message = False
        """Whether the next frame is a raw SASL message, which may be a password, rather than a
        request."""
        self.on_authenticated: Callable[[], None] = lambda: None
        """Called whenever the client has authenticated."""
        self._authenticator = authenticator
        self._sasl = sasl
        self._request_count = 0
        """Requests before authentication."""
        self._mechanism = ""
        """The mechanism that was chosen with SaslHandshake, until the client is authenticated."""
        self._authenticated_mechanism = ""
        self._scram: scram.ServerSession | None = None
        self._scram_user = ""
        self._scram_credential: ScramCredential | None = None
        self._token_refusal = ""
        """Why the last token was refused."""
        self._authenticated_ms = 0
        self._session_expiry_ms: int | None = None

    @property
    def mechanisms(self) -> tuple[str, ...]:
        return self._sasl.mechanisms

    @property
    def failure_delay_ms(self) -> int:
        return self._sasl.failure_delay_ms

    @property
    def scram_user(self) -> ScramUser | None:
        """The SCRAM password with which the client has logged in, if any."""
        mechanism = _SCRAM_MECHANISMS.get(self._authenticated_mechanism)
        return None if mechanism is None else (self.principal.removeprefix(USER), mechanism)

    def rejection_reason(self, api_key: int) -> str:
        """Return why a request must not be answered, or an empty string if it may be."""
        if self.has_failed:
            return "the client failed to authenticate"
        if not self.principal:
            self._request_count += 1
            if self._request_count > REQUESTS_MAX:
                return f"the client sent {REQUESTS_MAX} requests without authenticating"
        if api_key in UNAUTHENTICATED_APIS:
            return ""
        if not self.principal:
            return "the client has not authenticated"
        if (
            self._session_expiry_ms is not None
            and self._authenticator.clock.monotonic_ms() >= self._session_expiry_ms
        ):
            return f"the session of {self.principal} has expired without re-authentication"
        return ""

    def choose_mechanism(self, mechanism: str, *, is_raw: bool = False) -> None:
        """Handle SaslHandshake. `is_raw` means that the mechanism's messages will have no header.

        Raises:
            ApiError: ILLEGAL_SASL_STATE, UNSUPPORTED_SASL_MECHANISM.
            AuthenticationError: Re-authentication must use the same mechanism.
        """
        if self.principal:
            age_ms = self._authenticator.clock.monotonic_ms() - self._authenticated_ms
            if self._session_expiry_ms is None or age_ms < REAUTHENTICATE_AFTER_MS:
                raise ApiError(ErrorCode.ILLEGAL_SASL_STATE, "the client is already authenticated")
        if self._mechanism:
            raise ApiError(
                ErrorCode.ILLEGAL_SASL_STATE,
                f"{self._mechanism} authentication has already started",
            )
        if mechanism not in self._sasl.mechanisms:
            raise ApiError(
                ErrorCode.UNSUPPORTED_SASL_MECHANISM,
                "the mechanism is not enabled; the response lists the enabled mechanisms",
            )
        if self.principal and mechanism != self._authenticated_mechanism:
            raise AuthenticationError(
                f"{self.principal} previously authenticated with {self._authenticated_mechanism}"
            )
        self._mechanism = mechanism
        self.expects_raw_message = is_raw
        self._scram = None
        self._token_refusal = ""

    async def authenticate(self, message: bytes) -> tuple[bytes, int]:
        """Handle SaslAuthenticate. Returns the response bytes and the session's lifetime in ms,
        which is 0 if it is unlimited or the mechanism needs another message.

        Raises:
            ApiError: ILLEGAL_SASL_STATE.
            AuthenticationError: Authentication failed; the connection is to be closed.
        """
        await self._authenticator.time_slices.wait()
        if self.has_failed:  # An earlier message failed while this one waited.
            raise ApiError(ErrorCode.ILLEGAL_SASL_STATE, "the client failed to authenticate")
        if not self._mechanism:
            raise ApiError(ErrorCode.ILLEGAL_SASL_STATE, "SaslHandshake must be sent first")
        # Only unauthenticated clients' frames are this small.
        if len(message) > self._sasl.request_bytes_max:
            raise AuthenticationError(
                f"a message of {len(message)} bytes exceeds "
                f"sasl.server.max.receive.size={self._sasl.request_bytes_max}"
            )
        try:
            step = await self._step(message)
        except (ScramError, TokenError) as error:
            raise AuthenticationError(f"{self._mechanism}: {error}") from None
        if not self._mechanism:  # Another message ended the exchange while this one waited.
            raise ApiError(ErrorCode.ILLEGAL_SASL_STATE, "the client is already authenticated")
        if isinstance(step, bytes):
            return step, 0
        principal = USER + step.user
        if self.principal not in ("", principal):
            raise AuthenticationError(f"{self.principal} tried to re-authenticate as {principal}")
        now_ms = self._authenticator.clock.monotonic_ms()
        lifetimes = [self._sasl.max_reauth_ms.get(self._mechanism, 0) or None]
        if step.expires_ms is not None:
            lifetimes.append(max(1, step.expires_ms - self._authenticator.clock.wall_ms()))
        limited_lifetimes = [lifetime for lifetime in lifetimes if lifetime is not None]
        self._session_expiry_ms = now_ms + min(limited_lifetimes) if limited_lifetimes else None
        self.principal = principal
        self._authenticated_mechanism = self._mechanism
        self._mechanism = ""
        self._scram = None
        self.expects_raw_message = False
        self._authenticated_ms = now_ms
        self.on_authenticated()
        return step.server_message, min(limited_lifetimes, default=0)

    def close(self) -> None:
        """Drop the callback when the connection closes. It refers back to this object, and the
        login state should be freed without the garbage collector."""
        self.on_authenticated = lambda: None

    def fail(self, **fields: object) -> None:
        """Log why authentication has failed, and answer nothing more."""
        self.has_failed = True
        self._authenticator.failure_log.warning("authentication failed", **fields)

    async def _step(self, message: bytes) -> bytes | AuthenticatedUser:
        match self._mechanism:
            case "PLAIN":
                return self._handle_plain(message)
            case "OAUTHBEARER":
                return await self._handle_oauthbearer(message)
        return self._handle_scram(message)

    def _handle_plain(self, message: bytes) -> AuthenticatedUser:
        """PLAIN, see RFC 4616."""
        parts = message.split(b"\0")
        if len(parts) != 3 or not parts[1]:
            raise AuthenticationError("PLAIN: malformed message")
        authorization_id, user, password = (part.decode(errors="replace") for part in parts)
        if authorization_id not in ("", user):
            raise AuthenticationError(
                f"PLAIN: {user} asked to act as {authorization_id}, which is not supported"
            )
        expected = self._sasl.plain_users.get(user)
        is_match = hmac.compare_digest(password.encode(), (expected or "").encode())
        if not expected or not is_match:
            raise AuthenticationError(f"PLAIN: unknown user {user} or wrong password")
        return AuthenticatedUser(user)

    def _handle_scram(self, message: bytes) -> bytes | AuthenticatedUser:
        mechanism = _SCRAM_MECHANISMS[self._mechanism]
        if self._scram is None:
            session = scram.ServerSession(mechanism, secrets.token_urlsafe(scram.NONCE_BYTES))
            self._scram_user = session.user(message)
            self._scram = session
            self._scram_credential = self._authenticator.credential((self._scram_user, mechanism))
            return session.challenge(message, self._scram_credential)
        signature = self._scram.verify(message)
        if self._authenticator.users().get((self._scram_user, mechanism)) != self._scram_credential:
            raise AuthenticationError(f"{self._scram_user} was changed or deleted during the login")
        return AuthenticatedUser(self._scram_user, signature)

    async def _handle_oauthbearer(self, message: bytes) -> bytes | AuthenticatedUser:
        """Handle OAUTHBEARER. After an invalid token, the client gets an error and has to
        acknowledge it. Only then does authentication fail (RFC 7628)."""
        if self._token_refusal:
            raise TokenError(self._token_refusal)
        verifier = self._authenticator.token_verifier
        assert verifier is not None, "the mechanism is offered"
        try:
            token = await verifier.verify(token_of(message))
        except TokenError as error:
            self._token_refusal = str(error)[:_REFUSAL_CHARACTERS_MAX]
            return INVALID_TOKEN_RESPONSE
        return AuthenticatedUser(token.user, expires_ms=token.expires_ms)
