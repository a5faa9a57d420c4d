"""A client disconnects just as the broker resumes sending to it.

If a write fails inside `resume_writing`, asyncio closes the transport twice, and logs an
AttributeError with a traceback.
"""

import asyncio
import socket
import ssl
from pathlib import Path

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.listener.blocking import frame
from tests.unit.broker.listener.live import listening
from tests.unit.ports import AUTHORITY, keystore

RECORDS = bytes(16 << 20)
"""More data than the sockets buffer for a client that does not read."""


@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SSL"])
async def test_a_write_that_fails_after_a_pause_logs_no_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, protocol: str
) -> None:
    errors: list[str] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(str(context)))
    real_send = socket.socket.send
    was_full = False
    is_gone = False

    def send(sender: socket.socket, data: bytes) -> int:
        """The first large write finds the socket full. The next one empties the transport's buffer,
        and then the client is gone. Real sockets do this only with rare timing."""
        nonlocal was_full, is_gone
        if sender.family == socket.AF_UNIX:  # Threads use this one to wake the event loop.
            return real_send(sender, data)
        if is_gone:
            raise BrokenPipeError
        if was_full:
            is_gone = True
            return len(data)
        if len(data) > 100_000:
            was_full = True
            raise BlockingIOError
        return real_send(sender, data)

    def fetch(*_: object) -> FetchResponse:
        topic = FetchableTopicResponse(topic="t", partitions=[PartitionData(records=RECORDS)])
        return FetchResponse(responses=[topic])

    keys = {"listeners": f"{protocol}://127.0.0.1:0", "ssl_keystore_location": keystore(tmp_path)}
    async with listening({ApiKey.FETCH: fetch}, **keys) as listeners:
        peer = socket.create_connection(("127.0.0.1", listeners.ports[protocol]), DEADLINE_S)
        if protocol == "SSL":
            context = ssl.create_default_context(cadata=AUTHORITY.pem.certificate.decode())
            peer = await asyncio.to_thread(context.wrap_socket, peer, server_hostname="127.0.0.1")
        with peer:
            peer.sendall(frame(ApiKey.FETCH, 11, FetchRequest()))
            monkeypatch.setattr(socket.socket, "send", send)
            # Newer versions of asyncio use `sendmsg` to empty their buffer.
            monkeypatch.setattr(
                socket.socket, "sendmsg", lambda sender, buffers: send(sender, b"".join(buffers))
            )
            await wait_until(lambda: is_gone and listeners.count == 0)
            await asyncio.sleep(0)
    assert errors == []
