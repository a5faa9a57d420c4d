"""Large responses over real connections, from memory and from files, also to clients that do not
read."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from broker.listener.listeners import Listeners
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from klamm.storage.files import SystemFile, SystemFiles
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.one_broker import RawClient
from tests.unit.broker.listener.live import connect, listening

VERSION = 11
CONTENT = Random(1).randbytes((16 << 20) + 70_000)
"""More data than the sockets buffer for a client that does not read."""


def answering(make: Callable[[], list[Any]]) -> dict[ApiKey, Callable[..., Any]]:
    """Handlers that respond to each fetch with the records that `make` returns, one partition
    each."""

    def handle(services: Any, context: Any, request: FetchRequest) -> FetchResponse:
        rows = [
            PartitionData(partition_index=n, records=records) for n, records in enumerate(make())
        ]
        return FetchResponse(responses=[FetchableTopicResponse(topic="t", partitions=rows)])

    return {ApiKey.FETCH: handle}


async def fetched(client: RawClient) -> list[bytes]:
    response = await client.ask(ApiKey.FETCH, VERSION, FetchRequest())
    return [bytes(partition.records) for partition in response.responses[0].partitions]


async def slow_client(listeners: Listeners) -> RawClient:
    """A client that reads only the beginning of the response."""
    port = listeners.ports["PLAINTEXT"]
    client = RawClient(*await asyncio.open_connection("127.0.0.1", port, limit=1 << 16))
    client.writer.write(client.frame(ApiKey.FETCH, VERSION, FetchRequest()))
    await client.reader.readexactly(4)
    return client


async def rest(client: RawClient) -> bytes:
    """Everything that arrives until the connection is closed."""
    async with asyncio.timeout(DEADLINE_S):
        return await client.reader.read()


async def test_stopping_during_a_response_logs_no_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with listening(answering(lambda: [CONTENT])) as listeners:
        slow = await slow_client(listeners)
        stopping = asyncio.create_task(listeners.stop(timeout_ms=10_000))
        assert CONTENT in await rest(slow)
        await stopping
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


# From files.


@pytest.fixture
def file(tmp_path: Path) -> Iterator[SystemFile]:
    made = SystemFiles().open(tmp_path / "log")
    made.append(CONTENT)
    yield made
    made.close()


@pytest.mark.parametrize("send_bytes", ["-1", "4096"])
async def test_data_from_files_and_from_memory_arrives_in_order(
    file: SystemFile, send_bytes: str
) -> None:
    def make() -> list[Any]:
        return [file.slice(0, 3_000_000), b"small", b"", file.slice(77, 65_536), bytes(100_000)]

    keys = {"socket.send.buffer.bytes": send_bytes}
    async with listening(answering(make), **keys) as listeners:
        client = await connect(listeners)
        for _ in range(3):
            assert await fetched(client) == [bytes(row) for row in make()]
        await client.close()


async def test_data_is_sent_from_a_file_that_was_closed_and_deleted(
    file: SystemFile, tmp_path: Path
) -> None:
    async with listening(answering(lambda: [file.slice(0, len(CONTENT))])) as listeners:
        slow = await slow_client(listeners)
        file.close()
        (tmp_path / "log").unlink()
        stopping = asyncio.create_task(listeners.stop(timeout_ms=10_000))
        assert CONTENT in await rest(slow)
        await stopping


async def test_truncating_a_file_that_is_being_sent_closes_the_connection(file: SystemFile) -> None:
    answers = [file.slice(0, len(CONTENT)), b"next"]
    async with listening(answering(lambda: [answers.pop(0)])) as listeners:
        slow = await slow_client(listeners)
        file.truncate(1_000)
        assert len(await rest(slow)) < len(CONTENT)
        other = await connect(listeners)
        assert await fetched(other) == [b"next"]
        await other.close()


async def test_a_slow_client_does_not_delay_others(file: SystemFile) -> None:
    answers = [file.slice(0, len(CONTENT)), file.slice(5, 100_000)]
    async with listening(answering(lambda: [answers.pop(0)])) as listeners:
        slow = await slow_client(listeners)
        quick = await connect(listeners)
        assert await fetched(quick) == [CONTENT[5:100_005]]
        await quick.close()
        await slow.close()
