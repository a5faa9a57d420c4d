"""SCRAM authentication, without any I/O.

The client proves that it knows the password without sending it, and the server stores nothing that
could be used to log in.

    client ── n,,n=alice,r=NONCE ──▶ server              ServerSession.challenge
           ◀── r=NONCE…,s=SALT,i=4096 ──
           ── c=biws,r=NONCE…,p=PROOF ──▶                ServerSession.verify
           ◀── v=SIGNATURE ──                            proves that the server knows the user, too

Source: RFC 5802, RFC 7677.
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error

from klamm.metadata.access import ScramCredential, ScramMechanism

MESSAGE_BYTES_MAX = 4_096
"""Limit for the size of a message."""

ITERATIONS_MAX = 1_000_000
"""Limit for the iterations that a server may request from a client; more would take over a
second."""

NONCE_BYTES = 24

_HASHES = {ScramMechanism.SCRAM_SHA_256: "sha256", ScramMechanism.SCRAM_SHA_512: "sha512"}
_GS2 = "n,,"
"""Begins a client's first message: no channel binding, and no other authorization identity."""
_CHANNEL = b64encode(_GS2.encode()).decode()

_CLIENT_FIRST = re.compile(r"n,(?:a=([^,]+))?,(n=([^,]+),r=([\x21-\x2b\x2d-\x7e]+)(?:,.*)?)")
_SERVER_FIRST = re.compile(r"r=([\x21-\x2b\x2d-\x7e]+),s=([A-Za-z0-9+/=]+),i=(\d{1,9})(?:,.*)?")
_CLIENT_FINAL = re.compile(r"(c=([A-Za-z0-9+/=]+),r=([^,]+)(?:,[^p].*)?),p=([A-Za-z0-9+/=]+)")


class ScramError(ValueError):
    """Authentication failed. The text is for the log; the client is not told the reason."""


def salted_password(
    mechanism: ScramMechanism, password: str, salt: bytes, iterations: int
) -> bytes:
    """Hash a password. Takes some milliseconds, so a node must not call it on the event loop."""
    name = _HASHES[mechanism]
    return hashlib.pbkdf2_hmac(name, password.encode(), salt, iterations)


def credential(
    mechanism: ScramMechanism, salted: bytes, salt: bytes, iterations: int
) -> ScramCredential:
    """What a server stores in place of a salted password."""
    client_key = _hmac(mechanism, salted, b"Client Key")
    stored = hashlib.new(_HASHES[mechanism], client_key).digest()
    return ScramCredential(salt, stored, _hmac(mechanism, salted, b"Server Key"), iterations)


class ServerSession:
    """The server's side of one authentication. All methods raise ScramError."""

    def __init__(self, mechanism: ScramMechanism, nonce: str) -> None:
        """`nonce` must be random, and never be used again."""
        self._mechanism = mechanism
        self._nonce = nonce
        self._transcript = ""
        self._channel = _CHANNEL
        """The header of the client's first message, as its second one repeats it."""
        self._credential: ScramCredential | None = None

    def user(self, message: bytes) -> str:
        """The user name in the client's first message."""
        authzid, _, user, nonce = _parse(_CLIENT_FIRST, message)
        user = _name(user)
        if authzid is not None and _name(authzid) != user:
            raise ScramError(
                f"{user} requested a different authorization identity: {_name(authzid)}"
            )
        self._nonce = nonce + self._nonce
        return user

    def challenge(self, message: bytes, stored: ScramCredential) -> bytes:
        """The response to the client's first message, with the stored credential of that user."""
        authzid, first, _, _ = _parse(_CLIENT_FIRST, message)
        if authzid is not None:
            self._channel = b64encode(f"n,a={authzid},".encode()).decode()
        self._credential = stored
        server_first = f"r={self._nonce},s={b64encode(stored.salt).decode()},i={stored.iterations}"
        self._transcript = f"{first},{server_first}"
        return server_first.encode()

    def verify(self, message: bytes) -> bytes:
        """Check the proof in the client's second message. Returns the response to it."""
        assert self._credential is not None, "after the challenge"
        without_proof, channel, nonce, proof = _parse(_CLIENT_FINAL, message)
        # Kafka does not compare the header, so a client may always send the usual one.
        is_same_channel = channel in (self._channel, _CHANNEL)
        if not is_same_channel or not hmac.compare_digest(nonce.encode(), self._nonce.encode()):
            raise ScramError("the nonce or the channel binding has changed")
        auth_message = f"{self._transcript},{without_proof}".encode()
        signature = _hmac(self._mechanism, self._credential.stored_key, auth_message)
        client_key = _xor(_bytes(proof), signature)
        stored = hashlib.new(_HASHES[self._mechanism], client_key).digest()
        if not hmac.compare_digest(stored, self._credential.stored_key):
            raise ScramError("the password is wrong")
        server_signature = _hmac(self._mechanism, self._credential.server_key, auth_message)
        return b"v=" + b64encode(server_signature)


class ClientSession:
    """The client's side of one authentication."""

    def __init__(self, mechanism: ScramMechanism, user: str, password: str, nonce: str) -> None:
        self._mechanism = mechanism
        self._password = password
        self._nonce = nonce
        name = user.replace("=", "=3D").replace(",", "=2C")
        self._first = f"n={name},r={nonce}"
        self._expected = b""

    def first(self) -> bytes:
        return f"{_GS2}{self._first}".encode()

    def prove(self, challenge: bytes) -> bytes:
        """The second message, with the proof. Takes milliseconds, like `salted_password`.

        Raises:
            ScramError.
        """
        nonce, salt, iterations = _parse(_SERVER_FIRST, challenge)
        if not nonce.startswith(self._nonce) or int(iterations) > ITERATIONS_MAX:
            raise ScramError("the server's challenge is invalid")
        salted = salted_password(self._mechanism, self._password, _bytes(salt), int(iterations))
        client_key = _hmac(self._mechanism, salted, b"Client Key")
        stored = hashlib.new(_HASHES[self._mechanism], client_key).digest()
        without_proof = f"c={_CHANNEL},r={nonce}"
        auth_message = f"{self._first},{challenge.decode()},{without_proof}".encode()
        proof = _xor(client_key, _hmac(self._mechanism, stored, auth_message))
        server_key = _hmac(self._mechanism, salted, b"Server Key")
        self._expected = b"v=" + b64encode(_hmac(self._mechanism, server_key, auth_message))
        return f"{without_proof},p={b64encode(proof).decode()}".encode()

    def check(self, server_final: bytes) -> None:
        """Check that the server knows the credential, too.

        Raises:
            ScramError.
        """
        if not hmac.compare_digest(server_final.split(b",")[0], self._expected):
            raise ScramError("the server does not know the user's credentials")


def _parse(pattern: re.Pattern[str], message: bytes) -> tuple[str, ...]:
    text = message[: MESSAGE_BYTES_MAX + 1].decode("utf-8", errors="replace")
    match = pattern.fullmatch(text) if len(message) <= MESSAGE_BYTES_MAX else None
    if match is None:
        raise ScramError("the message is invalid")
    return match.groups()


def _name(escaped: str) -> str:
    if re.search("=(?!2C|3D)", escaped):
        raise ScramError("the user name is invalid")
    return escaped.replace("=2C", ",").replace("=3D", "=")


def _bytes(text: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except Base64Error:
        raise ScramError("the message is invalid") from None


def _hmac(mechanism: ScramMechanism, key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, _HASHES[mechanism])


def _xor(one: bytes, other: bytes) -> bytes:
    if len(one) != len(other):
        raise ScramError("the proof has the wrong length")
    return bytes(a ^ b for a, b in zip(one, other, strict=True))
