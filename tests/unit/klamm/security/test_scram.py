"""SCRAM: the examples in the RFCs, and invalid messages."""

from base64 import b64decode, b64encode

import pytest

from klamm.metadata.access import ScramCredential, ScramMechanism
from klamm.security.scram import (
    ClientSession,
    ScramError,
    ServerSession,
    credential,
    salted_password,
)

SHA_256 = ScramMechanism.SCRAM_SHA_256


def kept(password: str, salt: bytes = b"salt", iterations: int = 4_096) -> ScramCredential:
    return credential(
        SHA_256, salted_password(SHA_256, password, salt, iterations), salt, iterations
    )


def test_the_example_of_rfc_7677() -> None:
    server = ServerSession(SHA_256, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0")
    known = kept("pencil", b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="))
    first = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO"
    assert server.user(first) == "user"
    challenge = server.challenge(first, known)
    assert challenge == (
        b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    )
    final = (
        b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,"
        b"p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
    )
    assert server.verify(final) == b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


@pytest.mark.parametrize("mechanism", list(ScramMechanism))
@pytest.mark.parametrize("user", ["alice", "a,b=c", "ünal"])
def test_client_and_server_authenticate_each_other(mechanism: ScramMechanism, user: str) -> None:
    known = credential(mechanism, salted_password(mechanism, "secret", b"s", 5_000), b"s", 5_000)
    server = ServerSession(mechanism, "of-the-server")
    client = ClientSession(mechanism, user, "secret", "of-the-client")
    assert server.user(client.first()) == user
    proof = client.prove(server.challenge(client.first(), known))
    answer = server.verify(proof)
    client.check(answer)
    with pytest.raises(ScramError, match="does not know the user"):
        client.check(b"v=" + b"A" * 44)


@pytest.mark.parametrize(
    ("repeated", "is_accepted"), [(b"n,a=alice,", True), (b"n,,", True), (b"n,a=root,", False)]
)
def test_a_user_may_name_itself_as_the_authorization_identity(
    repeated: bytes, is_accepted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = ServerSession(SHA_256, "new")
    first = b"n,a=alice,n=alice,r=c"
    assert server.user(first) == "alice"
    challenge = server.challenge(first, kept("secret"))
    client = ClientSession(SHA_256, "alice", "secret", "c")
    with monkeypatch.context() as patch:
        patch.setattr("klamm.security.scram._CHANNEL", b64encode(repeated).decode())
        proof = client.prove(challenge)
    if is_accepted:
        client.check(server.verify(proof))
    else:
        with pytest.raises(ScramError, match="channel binding"):
            server.verify(proof)


def test_invalid_proofs_are_refused() -> None:
    known = kept("secret")

    def proof(password: str = "secret") -> tuple[ServerSession, bytes]:
        server = ServerSession(SHA_256, "new")
        client = ClientSession(SHA_256, "a", password, "c")
        server.user(client.first())
        return server, client.prove(server.challenge(client.first(), known))

    server, wrong = proof("other")
    with pytest.raises(ScramError, match="the password is wrong"):
        server.verify(wrong)
    # An intercepted proof belongs to another nonce.
    _, overheard = proof()
    server = ServerSession(SHA_256, "newer")
    server.user(b"n,,n=a,r=c")
    server.challenge(b"n,,n=a,r=c", known)
    with pytest.raises(ScramError, match="nonce"):
        server.verify(overheard)
    for broken in (b"", b"c=biws,r=cnew", b"c=biws,r=cnew,p=AA==", b"x" * 5_000, b"\xff"):
        server, _ = proof()
        with pytest.raises(ScramError, match=r"is invalid|wrong length"):
            server.verify(broken)


@pytest.mark.parametrize(
    ("first", "why"),
    [
        (b"n,a=root,n=alice,r=x", "alice requested a different authorization identity: root"),
        (b"p=tls-unique,,n=alice,r=x", "is invalid"),
        (b"n,,n=a=2Xb,r=x", "name is invalid"),
        (b"n,,n=,r=x", "is invalid"),
    ],
)
def test_invalid_first_messages_are_refused(first: bytes, why: str) -> None:
    with pytest.raises(ScramError, match=why):
        ServerSession(SHA_256, "s").user(first)


def test_a_client_refuses_too_many_iterations() -> None:
    client = ClientSession(SHA_256, "a", "b", "c")
    with pytest.raises(ScramError, match="challenge is invalid"):
        client.prove(b"r=cs,s=AAAA,i=999999999")
