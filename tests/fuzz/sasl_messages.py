"""Invalid SASL messages, with or without headers. A login must go on, or raise AuthenticationError.

input    the mechanism, one byte │ a message │ SEPARATOR │ a message …
"""

import asyncio
from random import Random
from unittest.mock import patch

from broker.listener.authentication import Authentication, AuthenticationError, Authenticator
from klamm.config.security import ListenerSecurity, SaslConfig
from klamm.metadata.access import ScramMechanism
from klamm.security import scram
from klamm.security.tokens import TokenError, token_of
from tests.clock import FakeClock
from tests.fuzz.target import Choice, Target

SEPARATOR = b"\n\n"
SHA_256 = ScramMechanism.SCRAM_SHA_256
SALTED = scram.salted_password(SHA_256, "secret", b"salt", 1)
USERS = {("alice", SHA_256): scram.credential(SHA_256, SALTED, b"salt", 1)}
SERVER_NONCE = "server"
SASL = SaslConfig(
    mechanisms=("PLAIN", "SCRAM-SHA-256", "OAUTHBEARER"),
    plain_users={"alice": "secret"},
    max_reauth_ms={},
    request_bytes_max=10_000,
    failure_delay_ms=0,
    oauth=None,
)


def grow(random: Random) -> bytes:
    nonce = str(random.getrandbits(32))
    session = scram.ClientSession(SHA_256, "alice", "secret", nonce)
    proof = session.prove(f"r={nonce}{SERVER_NONCE},s=c2FsdA==,i=1".encode())
    logins = (
        random.choice((b"", b"alice")) + b"\0alice\0secret",
        session.first() + SEPARATOR + proof,
        f"n,a=alice,\x01scope=x\x01auth=Bearer a.{nonce}.c\x01\x01".encode(),
    )
    which = random.randrange(len(logins))
    return bytes([which]) + logins[which]


def check(data: bytes) -> bool:
    choice = Choice(data)
    mechanism = SASL.mechanisms[choice.one_of(len(SASL.mechanisms))]
    try:
        if mechanism == "OAUTHBEARER":  # A library reads the token itself.
            return bool(token_of(choice.rest))
        with patch("secrets.token_urlsafe", lambda _: SERVER_NONCE):
            return asyncio.run(logs_in(mechanism, choice.rest.split(SEPARATOR)))
    except (AuthenticationError, TokenError):
        return False


async def logs_in(mechanism: str, messages: list[bytes]) -> bool:
    authenticator = Authenticator(ListenerSecurity(sasl=SASL), FakeClock(), lambda: USERS, "c")
    authentication = Authentication(authenticator, SASL)
    authentication.choose_mechanism(mechanism, is_raw=True)
    for message in messages:
        await authentication.authenticate(message)
        if not authentication.expects_raw_message:
            assert authentication.principal == "User:alice"
            return True
    assert not authentication.principal
    return False


TARGET = Target(name="sasl_messages", grow=grow, check=check, share=0.2)
