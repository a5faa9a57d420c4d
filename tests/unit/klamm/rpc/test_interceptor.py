"""Each kind of call has the same behaviour with the interceptor as without it."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock

import grpc
import grpc.aio
import pytest

from controller.server.interceptor import Permit
from klamm.common.errors import ApiError, DefiniteError, ErrorCode, IndefiniteError
from klamm.rpc.channel import CALLS_MAX, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, open_channel
from klamm.rpc.status import from_call
from tests.deadline import wait_until
from tests.unit.klamm.rpc.echo import Echo, path, serving
from tests.unit.klamm.rpc.raw_calls import stream_stream, unary_stream, unary_unary

BIG_BYTES = 1_500_000
DEADLINE_S = 30.0


@pytest.fixture
def echo() -> Echo:
    return Echo()


@pytest.fixture
async def channel(echo: Echo) -> AsyncIterator[grpc.aio.Channel]:
    async with serving(echo) as port, open_channel(f"127.0.0.1:{port}") as channel:
        yield channel


async def test_a_unary_call(channel: grpc.aio.Channel) -> None:
    one = unary_unary(channel, path("One"))
    assert await one(b"abc", timeout=DEADLINE_S) == b"cba"
    assert await one(b"", timeout=DEADLINE_S) == b""
    answers = await asyncio.gather(*(one(b"x%d" % number) for number in range(10, 300)))
    assert answers == [(b"x%d" % number)[::-1] for number in range(10, 300)]


async def test_messages_larger_than_the_flow_control_window(channel: grpc.aio.Channel) -> None:
    big = bytes(range(256)) * (BIG_BYTES // 256)
    answers = await asyncio.gather(
        *(unary_unary(channel, path("One"))(big, timeout=DEADLINE_S) for _ in range(4))
    )
    assert all(answer == big[::-1] for answer in answers)
    call = stream_stream(channel, path("Talk"))()
    for _ in range(3):
        await call.write(big)
        assert await call.read() == big
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Many", "ByHand"])
async def test_a_stream_of_responses(channel: grpc.aio.Channel, name: str) -> None:
    many = unary_stream(channel, path(name))
    assert [data async for data in many(b"1000")] == [b"%d" % number for number in range(1_000)]
    assert [data async for data in many(b"0")] == []


async def test_a_bidirectional_stream(channel: grpc.aio.Channel) -> None:
    call = stream_stream(channel, path("Talk"))()
    for data in (b"a", b"bb", b"x" * 70_000):
        await call.write(data)
        assert await call.read() == data
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF
    assert await call.code() is grpc.StatusCode.OK


async def test_a_status_with_details(channel: grpc.aio.Channel) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await unary_unary(channel, path("One"))(b"abort", timeout=DEADLINE_S)
    assert caught.value.code() is grpc.StatusCode.NOT_FOUND
    assert caught.value.details() == "no % ünter"
    assert dict(caught.value.trailing_metadata()) == {"why-bin": b"\x00\xff", "note": "so"}


async def test_the_callers_metadata(channel: grpc.aio.Channel) -> None:
    metadata = (("plain", "text"), ("raw-bin", b"\x00\x01\xfe"))
    answer = await unary_unary(channel, path("One"))(b"metadata", metadata=metadata)
    assert answer == repr(("text", b"\x00\x01\xfe")).encode()


async def test_an_exception_returns_unknown_and_the_connection_can_be_used(
    channel: grpc.aio.Channel,
) -> None:
    one = unary_unary(channel, path("One"))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await one(b"bug", timeout=DEADLINE_S)
    assert caught.value.code() is grpc.StatusCode.UNKNOWN
    assert await one(b"ab") == b"ba"


async def test_a_cancelled_call_cancels_its_handler(channel: grpc.aio.Channel, echo: Echo) -> None:
    call = asyncio.ensure_future(unary_unary(channel, path("One"))(b"wait"))
    await asyncio.wait_for(echo.asked.wait(), DEADLINE_S)
    call.cancel()
    await asyncio.wait_for(echo.left.wait(), DEADLINE_S)
    assert await unary_unary(channel, path("One"))(b"ab") == b"ba"


async def test_a_deadline_ends_the_call_and_its_handler(
    channel: grpc.aio.Channel, echo: Echo
) -> None:
    await channel.channel_ready()
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await unary_unary(channel, path("One"))(b"wait", timeout=0.05)
    assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    if echo.asked.is_set():
        await asyncio.wait_for(echo.left.wait(), DEADLINE_S)


async def test_an_unknown_method(channel: grpc.aio.Channel) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await unary_unary(channel, path("NoSuch"))(b"", timeout=DEADLINE_S)
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.parametrize("valid_s", [0.0, 0.2])
@pytest.mark.parametrize("name", ["Talk", "ByHand", "Many"])
async def test_a_stream_ends_when_its_callers_authentication_expires(
    echo: Echo, name: str, valid_s: float
) -> None:
    """During its first response, while its handler waits for a request, and during later ones."""

    async def proved(*_: object) -> Permit:
        return Permit(valid_s)

    async with (
        serving(echo, check=proved) as port,
        open_channel(f"127.0.0.1:{port}") as channel,
        asyncio.timeout(DEADLINE_S),
    ):
        call = stream_stream(channel, path(name))()
        await call.write(b"1000000000")
        with pytest.raises(grpc.aio.AioRpcError, match="has expired") as caught:
            async for _ in call:
                pass
        assert caught.value.code() is grpc.StatusCode.UNAUTHENTICATED
        assert await unary_unary(channel, path("One"))(b"abc") == b"cba"


async def test_a_stream_is_refused_before_its_handler_runs(echo: Echo) -> None:
    async def refuse(*_: object) -> None:
        raise ApiError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "you may not")

    async with (
        serving(echo, check=refuse) as port,
        open_channel(f"127.0.0.1:{port}") as channel,
        asyncio.timeout(DEADLINE_S),
    ):
        for name in ("Talk", "Many", "One"):
            call = stream_stream(channel, path(name))()
            await call.write(b"5")
            with pytest.raises(grpc.aio.AioRpcError, match="you may not") as caught:
                await call.read()
            assert caught.value.code() is grpc.StatusCode.PERMISSION_DENIED
    assert echo.answered == 0


async def test_a_too_large_message_is_refused(channel: grpc.aio.Channel) -> None:
    """A too large request had no effect, but that of a too large response may have happened."""
    one = unary_unary(channel, path("One"))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await one(bytes(REQUEST_BYTES_MAX + 1))
    assert isinstance(from_call(caught.value), DefiniteError)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await one(b"%d" % (RESPONSE_BYTES_MAX + 1))
    assert isinstance(from_call(caught.value), IndefiniteError)
    assert await one(b"ab") == b"ba"


async def test_too_many_calls_on_a_connection_wait(echo: Echo) -> None:
    """Those on other connections do not."""
    async with (
        serving(echo) as port,
        open_channel(f"127.0.0.1:{port}") as busy,
        open_channel(f"127.0.0.1:{port}") as other,
        asyncio.timeout(DEADLINE_S),
    ):
        one = unary_unary(busy, path("One"))
        running = [one(b"wait") for _ in range(CALLS_MAX)]
        await wait_until(lambda: echo.waiting >= CALLS_MAX)
        late = one(b"ab")
        assert await unary_unary(other, path("One"))(b"ab") == b"ba"
        assert not late.done()
        running[0].cancel()
        assert await late == b"ba"


async def test_a_request_does_not_reach_the_handler_after_the_right_is_revoked(
    echo: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    handled = []
    renew = AsyncMock()
    ended = asyncio.Event()

    async def talk(requests: AsyncIterator[bytes], _: object) -> AsyncIterator[bytes]:
        async for request in requests:
            handled.append(request)
            yield request

    monkeypatch.setattr(echo, "talk", talk)
    monkeypatch.setattr("controller.server.interceptor.RENEW_S", 10 * DEADLINE_S)
    check = AsyncMock(return_value=Permit(renew=renew, on_end=ended.set))
    async with serving(echo, check=check) as port, open_channel(f"127.0.0.1:{port}") as channel:
        call = stream_stream(channel, path("Talk"))()
        await call.write(b"allowed")
        await call.read()
        renew.side_effect = ApiError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "the ACL was deleted")
        await call.write(b"forbidden")
        assert await call.code() is grpc.StatusCode.PERMISSION_DENIED
        await wait_until(ended.is_set)
    assert handled == [b"allowed"]
