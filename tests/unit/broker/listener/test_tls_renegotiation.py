"""OpenSSL refuses each TLS 1.2 renegotiation with an alert, which the client may never read."""

import asyncio
import hmac
import socket
import ssl
from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.listener.live import listening
from tests.unit.ports import AUTHORITY, keystore

RENEGOTIATIONS = 40_000
"""Their alerts add up to 1.2 MB."""

HANDSHAKE_RECORD = b"\x16\x03\x03"
EMPTY_CLIENT_HELLO = b"\x01\x00\x00\x00"
SERVER_RANDOM = slice(11, 43)
"""Its position in the first bytes from the server."""


def shake_hands(peer: socket.socket, key_log: Path) -> bytes:
    """Complete a TLS 1.2 handshake, and return its key block (RFC 5246, section 6.3)."""
    context = ssl.create_default_context(cadata=AUTHORITY.pem.certificate.decode())
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers("ECDHE+AES128+AESGCM")
    context.keylog_filename = str(key_log)
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    session = context.wrap_bio(incoming, outgoing, server_hostname="127.0.0.1")
    received = b""
    while True:
        with suppress(ssl.SSLWantReadError):
            session.do_handshake()
            break
        peer.sendall(outgoing.read())
        data = peer.recv(65_536)
        assert data, "the server has closed the connection"
        incoming.write(data)
        received += data
    client_random, secret = map(bytes.fromhex, key_log.read_text().split()[-2:])
    seed = b"key expansion" + received[SERVER_RANDOM] + client_random
    first = hmac.digest(secret, seed, "sha256")
    second = hmac.digest(secret, first, "sha256")
    return b"".join(hmac.digest(secret, link + seed, "sha256") for link in (first, second))


def renegotiate(peer: socket.socket, key_block: bytes, sequence_numbers: range) -> None:
    """Python's ssl module cannot renegotiate, so this encrypts the records itself (RFC 5288)."""
    cipher = AESGCM(key_block[:16])
    salt = key_block[32:36]
    records = []
    for number in sequence_numbers:
        nonce = number.to_bytes(8)
        associated = nonce + HANDSHAKE_RECORD + len(EMPTY_CLIENT_HELLO).to_bytes(2)
        body = nonce + cipher.encrypt(salt + nonce, EMPTY_CLIENT_HELLO, associated)
        records.append(HANDSHAKE_RECORD + len(body).to_bytes(2) + body)
    with suppress(ConnectionError):
        peer.sendall(b"".join(records))


async def test_a_client_that_piles_up_alerts_is_disconnected(tmp_path: Path) -> None:
    keys = {
        "listeners": "SSL://127.0.0.1:0",
        "ssl_keystore_location": keystore(tmp_path),
        "socket_send_buffer_bytes": "4096",
    }
    async with listening({}, **keys) as server:
        with socket.socket() as peer:
            peer.settimeout(DEADLINE_S)
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
            peer.connect(("127.0.0.1", server.ports["SSL"]))
            key_block = await asyncio.to_thread(shake_hands, peer, tmp_path / "keys.log")
            renegotiate(peer, key_block, range(1, 2))
            assert await asyncio.to_thread(peer.recv, 1) == b"\x15"  # An alert.
            assert server.count == 1
            await asyncio.to_thread(renegotiate, peer, key_block, range(2, RENEGOTIATIONS))
            await wait_until(lambda: server.count == 0)
