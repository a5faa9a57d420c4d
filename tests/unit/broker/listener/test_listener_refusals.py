"""After invalid input, the connection is closed with a reason in the log, and others are served."""

import errno
import logging
import struct
from typing import Any

import pytest

from broker.api.produce import MIN_VERSION, UnacknowledgedProduceError
from broker.listener import listeners
from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.protocol.api import ApiKey
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.header import read_response_header
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.deadline import DEADLINE_MS
from tests.unit.broker.listener.live import (
    COORDINATOR,
    VERSION,
    DelayedHandler,
    answer,
    ask,
    connect,
    hosts,
    listening,
)

LIMIT = "10000"


def lines(caplog: pytest.LogCaptureFixture, event: str) -> list[dict[str, Any]]:
    return [vars(record)["fields"] for record in caplog.records if record.getMessage() == event]


def header(key: int, version: int, client_id: bytes = b"") -> bytes:
    return struct.pack(">hhih", key, version, 7, len(client_id)) + client_id


def sized(frame: bytes) -> bytes:
    return struct.pack(">i", len(frame)) + frame


@pytest.mark.parametrize(
    ("data", "api", "reason"),
    [
        # Not a frame.
        (struct.pack(">i", -1), "-", "-1 bytes"),
        (struct.pack(">i", 10_001), "-", "exceeds socket.request.max.bytes=10000"),
        (struct.pack(">i", 2**31 - 1), "-", "socket.request.max.bytes"),
        (b"GET / HTTP/1.1\r\n\r\n", "-", "bytes exceeds"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", "-", "the client uses TLS"),
        # Not a header.
        (sized(b""), "?", "header"),
        (sized(b"\0\x0a\0\1"), "?", "header"),
        (sized(struct.pack(">hhih", 10, 1, 7, 500)), "?", "client_id length exceeds"),
        # Not a message.
        (sized(header(10, 1)), "FindCoordinator", "FindCoordinatorRequest version 1"),
        (sized(header(10, 1) + b"\x7f\xffk"), "FindCoordinator", "key"),
        # Not served.
        (sized(header(999, 0)), "key 999", "key 999 is not supported on this listener"),
        (sized(header(-1, 0)), "key -1", "is not supported on this listener"),
        (sized(header(1, 11)), "Fetch", "Fetch is not supported on this listener"),
        (sized(header(10, 7)), "FindCoordinator", "versions 0 to 6; got version 7"),
        (sized(header(10, -1)), "FindCoordinator", "version -1"),
    ],
)
async def test_invalid_requests_close_the_connection_and_log_the_reason(
    data: bytes, api: str, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    async with listening(
        {COORDINATOR: DelayedHandler().handle}, socket_request_max_bytes=LIMIT
    ) as it:
        bad = await connect(it)
        good = await connect(it)
        bad.writer.write(data)
        assert await bad.is_closed()
        (line,) = lines(caplog, "connection closed")
        assert line["api"] == api
        assert reason in str(line["reason"])
        assert str(line["peer"]).startswith("127.0.0.1:")
        assert not caplog.records[-1].exc_info
        assert (await good.ask(COORDINATOR, VERSION, ask("fine"))).host == "fine"
        await good.close()


async def test_log_reveals_nothing_about_the_password_in_a_misplaced_sasl_frame(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING)
    for password in (b"Tr0ub4dor", b"correct horse battery staple"):
        async with listening({COORDINATOR: DelayedHandler().handle}) as listener:
            client = await connect(listener)
            client.writer.write(sized(b"\0alice\0" + password))
            assert await client.is_closed()
    first, second = lines(caplog, "connection closed")
    assert first["api"] == second["api"]
    assert str(first["reason"]) == str(second["reason"])


@pytest.mark.parametrize("turn_s", [60.0, 1e-9], ids=["in one turn", "in several turns"])
async def test_requests_before_an_invalid_one_are_answered(
    turn_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("broker.listener.connection.TIME_SLICE_S", turn_s)
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as it:
        client = await connect(it)
        client.writer.write(
            client.frame(COORDINATOR, VERSION, ask("later"))
            + client.frame(COORDINATOR, VERSION, ask("at once"))
            + struct.pack(">i", -1)
        )
        await handler.asked.wait()
        handler.answer("later")
        assert await hosts(client, 2) == ["later", "at once"]
        assert await client.is_closed()


@pytest.mark.parametrize("version", [6, 99, 32_767, -1])
async def test_an_unknown_version_of_api_versions_is_answered_in_version_0(version: int) -> None:
    async with listening({COORDINATOR: DelayedHandler().handle}) as it:
        client = await connect(it)
        client.writer.write(sized(header(18, version, b"x") + b"whatever follows"))
        frame = await client.receive()
        correlation_id, code, count = struct.unpack_from(">ihi", frame)
        rows = list(struct.iter_unpack(">hhh", frame[10:]))
        assert (correlation_id, code, count) == (7, ErrorCode.UNSUPPORTED_VERSION, len(rows))
        assert (18, 0, 5) in rows
        # The client can continue with a version that is served.
        answer = await client.ask(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
        assert answer.error_code == ErrorCode.NONE
        await client.close()


@pytest.mark.parametrize("name", ["", "-x", "a b", "käfer"])
async def test_api_versions_without_a_valid_software_name_is_refused(name: str) -> None:
    async with listening({COORDINATOR: DelayedHandler().handle}) as it:
        client = await connect(it)
        request = ApiVersionsRequest(client_software_name=name, client_software_version="1")
        answer = await client.ask(ApiKey.API_VERSIONS, 3, request)
        assert answer.error_code == ErrorCode.INVALID_REQUEST
        await client.close()


def produce(acks: int) -> ProduceRequest:
    data = PartitionProduceData(index=4, records=b"")
    return ProduceRequest(acks=acks, topic_data=[TopicProduceData(name="t", partition_data=[data])])


@pytest.mark.parametrize("version", range(MIN_VERSION))
async def test_old_versions_of_produce_are_advertised_but_refused(version: int) -> None:
    """Old versions of librdkafka need them in the list."""

    def handle(*_: Any) -> Any:
        raise AssertionError("it does not come here")

    async with listening({ApiKey.PRODUCE: handle}) as it:
        client = await connect(it)
        answer = await client.ask(ApiKey.PRODUCE, version, produce(acks=1))
        (row,) = answer.responses[0].partition_responses
        assert (row.index, row.error_code) == (4, ErrorCode.UNSUPPORTED_VERSION)
        client.writer.write(client.frame(ApiKey.PRODUCE, version, produce(acks=0)))
        assert await client.is_closed()


async def test_a_failed_produce_with_acks_0_closes_the_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def handle(*_: Any) -> Any:
        raise UnacknowledgedProduceError("t-4: NOT_LEADER_OR_FOLLOWER: not here", ProduceResponse())

    async with listening({ApiKey.PRODUCE: handle}) as it:
        client = await connect(it)
        client.writer.write(client.frame(ApiKey.PRODUCE, 9, produce(acks=0)))
        assert await client.is_closed()
        (line,) = lines(caplog, "connection closed")
        assert "NOT_LEADER_OR_FOLLOWER" in str(line["reason"])


async def broken_later(*_: Any) -> Any:
    raise RuntimeError("secret detail")


def broken_now(*_: Any) -> Any:
    raise RuntimeError("secret detail")


def unwritable(*_: Any) -> Any:
    return "no message at all"


@pytest.mark.parametrize("handle", [broken_now, broken_later, unwritable])
async def test_an_exception_in_a_handler_is_answered_with_an_error_and_logged(
    handle: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async with listening({COORDINATOR: handle}) as it:
        client = await connect(it)
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("x")))
        frame = await client.receive()
        assert b"secret" not in frame
        _, body = read_response_header(COORDINATOR, VERSION, memoryview(frame))
        assert struct.unpack_from(">h", body, 4) == (ErrorCode.UNKNOWN_SERVER_ERROR,)
        assert await client.is_closed()
        (record,) = [record for record in caplog.records if record.getMessage() == "handler failed"]
        assert record.exc_info


async def too_much_later(*_: Any) -> Any:
    raise MalformedFrameError("1000 are over 10")


def too_much_now(*_: Any) -> Any:
    raise MalformedFrameError("1000 are over 10")


@pytest.mark.parametrize("handle", [too_much_now, too_much_later])
async def test_a_handler_can_refuse_a_request_as_too_large(
    handle: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async with listening({COORDINATOR: handle}) as it:
        client = await connect(it)
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("x")))
        assert await client.is_closed()
        (line,) = lines(caplog, "connection closed")
        assert "1000 are over 10" in str(line["reason"])


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (ApiError(ErrorCode.INVALID_REQUEST, "no"), ErrorCode.INVALID_REQUEST),
        (UnreachableError("nobody"), ErrorCode.REQUEST_TIMED_OUT),
    ],
)
async def test_the_connection_stays_open_after_a_refused_request(
    error: Exception, code: ErrorCode
) -> None:
    def handle(services: Any, context: Any, request: Any) -> Any:
        raise error

    async with listening({COORDINATOR: handle}) as it:
        client = await connect(it)
        for _ in range(2):
            assert (await client.ask(COORDINATOR, VERSION, ask("x"))).error_code == code
        await client.close()


async def test_a_cancelled_response_closes_the_connection_before_later_responses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listeners, "LINGER_MS_MAX", 10 * DEADLINE_MS)
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as it:
        client = await connect(it)
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("later")))
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("second")))
        while len(handler.seen) < 2:
            handler.asked.clear()
            await handler.asked.wait()
        handler.waiting["later"].cancel()
        assert await client.is_closed()


async def test_too_many_open_files_are_no_bug(caplog: pytest.LogCaptureFixture) -> None:
    """The client gets an error after which it retries, on the same connection."""

    def handle(services: Any, context: Any, request: Any) -> Any:
        if request.key == "short":
            raise OSError(errno.EMFILE, "Too many open files")
        return answer(request.key)

    async with listening({COORDINATOR: handle}) as it:
        client = await connect(it)
        for key, code in (("short", ErrorCode.KAFKA_STORAGE_ERROR), ("later", ErrorCode.NONE)):
            client.writer.write(client.frame(COORDINATOR, VERSION, ask(key)))
            _, body = read_response_header(COORDINATOR, VERSION, memoryview(await client.receive()))
            assert struct.unpack_from(">h", body, 4) == (code,)
    (record,) = [
        record for record in caplog.records if "too many open files" in record.getMessage()
    ]
    assert "ulimit" in record.getMessage()
    assert not record.exc_info
