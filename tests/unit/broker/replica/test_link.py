"""Fetches from a leader over TCP, and retries after a broken connection."""

import asyncio
import errno
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from broker.api import fetch
from broker.replica.fetcher import Fetcher
from broker.replica.link import FETCH_VERSION, Link, tcp_connector
from broker.replica.throttles import FollowerThrottle
from klamm import node
from klamm.common.clock import SystemClock
from klamm.common.errors import TOO_MANY_OPEN_FILES
from klamm.common.ids import NodeId
from klamm.config.security import PLAIN_TEXT
from klamm.net.kafka_link import FRAME_BYTES_MAX
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchRequest
from tests.clock import FakeClock
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import (
    EPOCHS,
    ME,
    TOPIC,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)

Answer = Callable[[int, memoryview], Awaitable[bytes]]
"""Returns the response frame with its size, for a correlation id and the body of a request."""


@asynccontextmanager
async def listening(answer: Answer) -> AsyncIterator[int]:
    """A server that responds to frames. Returns its port."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                size = int.from_bytes(await reader.readexactly(4))
                request = header.read_request_header(memoryview(await reader.readexactly(size)))
                frame = await answer(request.correlation_id, request.body)
                if not frame:
                    break
                writer.write(frame)

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


def answering_for(leader: Replicas) -> Answer:
    async def answer(correlation_id: int, body: memoryview) -> bytes:
        request = codec.decode_request(ApiKey.FETCH, FETCH_VERSION, body)
        response = fetch.handle(leader.services, context(ApiKey.FETCH, FETCH_VERSION), request)
        if isinstance(response, Awaitable):
            response = await response
        encoded = codec.encode_response(ApiKey.FETCH, FETCH_VERSION, response)
        frame = header.response_frame(ApiKey.FETCH, FETCH_VERSION, correlation_id, encoded)
        return b"".join(map(bytes, frame))

    return answer


async def connected(port: int) -> Link:
    return await tcp_connector("broker-2-fetcher", 1_000, PLAIN_TEXT)("127.0.0.1", port)


async def hang_up(correlation_id: int, body: memoryview) -> bytes:
    return b""


async def never(correlation_id: int, body: memoryview) -> bytes:
    await asyncio.get_running_loop().create_future()
    return b""


async def too_large(correlation_id: int, body: memoryview) -> bytes:
    return (FRAME_BYTES_MAX + 1).to_bytes(4)


async def to_another_request(correlation_id: int, body: memoryview) -> bytes:
    frame = header.response_frame(ApiKey.FETCH, FETCH_VERSION, correlation_id + 1, [b"\0" * 20])
    return b"".join(map(bytes, frame))


async def nonsense(correlation_id: int, body: memoryview) -> bytes:
    frame = header.response_frame(ApiKey.FETCH, FETCH_VERSION, correlation_id, [b"\xff" * 20])
    return b"".join(map(bytes, frame))


@pytest.mark.parametrize("answer", [hang_up, never, too_large, to_another_request, nonsense])
async def test_all_failures_raise_oserror(answer: Answer) -> None:
    async with listening(answer) as port:
        link = await connected(port)
        with pytest.raises(OSError, match=r".+"):
            await link.fetch(FetchRequest(), timeout_ms=50)
        with pytest.raises(OSError, match="closed"):
            await link.fetch(FetchRequest(), timeout_ms=50)


async def test_closing_cancels_a_waiting_fetch() -> None:
    async with listening(never) as port:
        link = await connected(port)
        waiting = asyncio.ensure_future(link.fetch(FetchRequest(), timeout_ms=60_000))
        await asyncio.sleep(0)
        link.close()
        with pytest.raises(OSError, match="closed"):
            await waiting


async def test_replication_continues_after_the_leader_was_down(tmp_path: Path) -> None:
    directories = (tmp_path / "1", tmp_path / "2")
    for directory in directories:
        directory.mkdir()
    one = Replicas(directories[0])
    two = Replicas(directories[1], node_id="2")
    two.session.broker_epoch = EPOCHS[TWO]
    for replicas in (one, two):
        replicas.publish(partition_image(leader=ME, replicas=(ME, TWO)))
    leader = one.manager.partition(TOPIC, 0)
    copy = two.manager.partition(TOPIC, 0)
    assert leader is not None
    assert copy is not None
    ports: list[int] = []

    async def connect(host: str, port: int) -> Link:
        if not ports:
            raise ConnectionRefusedError("nobody there")
        return await connected(ports[0])

    fetcher = Fetcher(
        NodeId(1),
        "broker-1",
        9092,
        broker_epoch=lambda: EPOCHS[TWO],
        connect=connect,
        config=two.config,
        clock=FakeClock(),
        throttle=FollowerThrottle(NodeId(1), FakeClock()),
    )
    fetcher.follow(copy)
    running = asyncio.create_task(fetcher.run())
    try:
        for round_number in range(3):
            leader.append_as_leader(batch(b"v" * 100_000), requires_min_isr=True)
            async with listening(answering_for(one)) as port, asyncio.timeout(DEADLINE_S):
                ports[:] = [port]
                while leader.high_watermark <= round_number:
                    await asyncio.sleep(0)
                ports.clear()
                assert fetcher._link is not None
                fetcher._link.close()
        assert copy.log.end_offset == leader.log.end_offset == 3
    finally:
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running


async def test_a_follower_does_not_acknowledge_what_it_cannot_flush(tmp_path: Path) -> None:
    """A fetch acknowledges all records before its offset."""
    files = SimFiles()
    one = Replicas(tmp_path)
    files.make_directory(tmp_path)
    two = Replicas(tmp_path, files=files, node_id="2")
    two.session.broker_epoch = EPOCHS[TWO]
    for replicas in (one, two):
        replicas.publish(partition_image(leader=ME, replicas=(ME, TWO)))
    two.flush_in_threads()
    one.partition().append_as_leader(batch(b"precious"), requires_min_isr=True)
    copy = two.partition()
    files.fail("sync_directory", errno.EMFILE, once=False)
    async with listening(answering_for(one)) as port:
        fetcher = Fetcher(
            NodeId(1),
            "127.0.0.1",
            port,
            broker_epoch=lambda: EPOCHS[TWO],
            connect=tcp_connector("broker-2-fetcher", DEADLINE_MS, PLAIN_TEXT),
            config=two.config,
            clock=SystemClock(),
            throttle=FollowerThrottle(NodeId(1), FakeClock()),
        )
        fetcher.follow(copy)
        running = asyncio.create_task(fetcher.run())
        try:
            await wait_until(lambda: two.manager.shortage_message(TOO_MANY_OPEN_FILES))
            assert one.partition().high_watermark == 0
            files.heal()
            await wait_until(lambda: one.partition().high_watermark == 1)
            assert any(b"precious" in data for data in files.durable().values())
        finally:
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running


@pytest.mark.parametrize("error", ["refused", "no response", "NOT_LEADER_OR_FOLLOWER"])
async def test_an_unreachable_leader_is_logged_once_and_so_is_its_return(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, error: str
) -> None:
    """The last error is that of a follower that finds itself at the leader's `localhost`."""
    for module in ("klamm.telemetry.logs", "broker.replica.fetcher"):
        monkeypatch.setattr(f"{module}.QUIET_S", 0.05)
    caplog.set_level("INFO")
    (tmp_path / "1").mkdir()
    (tmp_path / "2").mkdir()
    one = Replicas(tmp_path / "1")
    two = Replicas(tmp_path / "2", node_id="2")
    two.session.broker_epoch = EPOCHS[TWO]
    for replicas in (one, two):
        replicas.publish(partition_image(leader=ME, replicas=(ME, TWO)))
    one.partition().append_as_leader(batch(b"record"), requires_min_isr=True)
    mended = asyncio.Event()

    async def connect(host: str, port: int) -> Link:
        if error == "refused" and not mended.is_set():
            raise ConnectionRefusedError(error)
        if error == "no response":
            await mended.wait()
        return await connected(port)

    def warnings() -> list[dict[str, object]]:
        found = (vars(record) for record in caplog.records if record.levelname == "WARNING")
        return [record["fields"] for record in found if str(record["fields"]["error"]) == error]

    async with listening(lambda *ask: answering_for(one if mended.is_set() else two)(*ask)) as port:
        fetcher = Fetcher(
            NodeId(1),
            "localhost",
            port,
            broker_epoch=lambda: EPOCHS[TWO],
            connect=connect,
            config=two.config,
            clock=SystemClock(),
            throttle=FollowerThrottle(NodeId(1), FakeClock()),
        )
        fetcher.follow(two.partition())
        running = asyncio.create_task(fetcher.run())
        await wait_until(lambda: warnings() and fetcher.is_unreachable)
        mended.set()
        await wait_until(lambda: not fetcher.is_unreachable and "leader again" in caplog.text)
        await node.cancel_and_wait([running])
    assert [fields["address"] for fields in warnings()] == [f"localhost:{port}"]
