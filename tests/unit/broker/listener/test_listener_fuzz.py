"""Mutated requests to a running broker: each is answered or closes its connection, and no exception
is raised.

Requests of each served API and version are generated from the codec's tables, and then changed,
shortened or repeated. They are handled by the real handlers and replicas.
"""

import asyncio
import logging
import struct
from pathlib import Path
from random import Random

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, encode_request
from klamm.protocol.header import request_frame
from klamm.protocol.messages.metadata import MetadataRequest
from tests.unit.broker.api.one_broker import OneBroker, RawClient
from tests.unit.klamm.protocol.random_messages import random_message

CONNECTIONS = 400
FRAMES = 4
"""Frames on each connection. It is closed at the first invalid one."""
SEEDS = range(2)

WAITS_AT_MOST_MS = 30


def mutated(frame: bytes, random: Random) -> bytes:
    data = bytearray(frame)
    match random.randrange(6):
        case 0:
            data[random.randrange(len(data))] = random.randrange(256)
        case 1:
            del data[random.randrange(len(data)) :]
        case 2:
            at = random.randrange(len(data))
            data[at:at] = random.randbytes(random.randrange(1, 20))
        case 3:
            at = random.randrange(max(1, len(data) - 4))
            data[at : at + 4] = random.choice((b"\xff\xff\xff\xff", b"\x7f\xff\xff\xff", bytes(4)))
        case _:
            pass  # Without a mutation.
    if random.random() < 0.9 and len(data) > 4:
        data[:4] = struct.pack(">i", len(data) - 4)
    return bytes(data)


def random_frame(random: Random) -> bytes:
    key = random.choice(list(ApiKey))
    version = random.choice(key.versions)
    message = random_message(key, version, REQUEST, random)
    for field in ("max_wait_ms", "timeout_ms"):
        if hasattr(message, field):
            setattr(message, field, min(getattr(message, field), WAITS_AT_MOST_MS))
    body = encode_request(key, version, message)
    return b"".join(request_frame(key, version, random.getrandbits(31), "fuzz", body))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_no_mutated_request_breaks_the_broker(
    seed: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    random = Random(seed)
    raised: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: raised.append(context))
    caplog.set_level(logging.ERROR)
    async with OneBroker(tmp_path).serving() as broker:
        port = broker.listeners.ports["PLAINTEXT"]
        for _ in range(CONNECTIONS):
            client = await RawClient.connect(port)
            frames = [mutated(random_frame(random), random) for _ in range(FRAMES)]
            client.writer.write(b"".join(frames))
            client.writer.write_eof()
            try:
                await client.reader.read()
            except ConnectionResetError:
                pass  # Close the connection with unread responses.
            client.writer.close()
        good = await RawClient.connect(port)
        await good.ask(ApiKey.METADATA, 9, MetadataRequest(topics=None))
        await good.close()
    failures = [
        (record.getMessage(), record.exc_text or (record.exc_info and record.exc_info[1]))
        for record in caplog.records
    ]
    assert not failures
    assert not raised
