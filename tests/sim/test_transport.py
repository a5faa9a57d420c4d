"""The simulated calls and streams behave like those of grpc.aio: each test runs with both."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

import grpc
import grpc.aio
import pytest

from klamm.common.errors import OverloadedError, UnreachableError
from klamm.rpc import status
from klamm.rpc.channel import open_channel
from tests.sim import loop
from tests.sim.driver.network import Network
from tests.sim.driver.transport import Channel, Server

TIMEOUT_S = 10.0
UNSENDABLE_BYTES = 8 * 1024 * 1024
"""More bytes than a connection buffers while the other end does not read."""

Open = Callable[..., Any]
"""Opens a new stream to `echo`, or makes a unary call to `greet`."""
Stop = Callable[[], Awaitable[None]]
"""Stops the server and breaks its calls."""
Story = Callable[[Open, Stop], Coroutine[Any, Any, list[object]]]


async def echo(requests: AsyncIterator[bytes], _: object) -> AsyncIterator[bytes]:
    """Answers each message with itself, except for some special ones."""
    async for message in requests:
        if message == b"end":
            return
        if message == b"do not read":
            await asyncio.Event().wait()
        if message != b"do not answer":
            yield message


async def greet(request: bytes, context: Any) -> bytes:
    """Appends the header `name` to the request, and rejects an empty request."""
    if not request:
        await status.abort(context, OverloadedError("busy"))
    return request + str(dict(context.invocation_metadata())["name"]).encode()


HANDLERS: dict[str, Any] = {
    "unary_unary": grpc.unary_unary_rpc_method_handler(greet, bytes, bytes),
    "stream_stream": grpc.stream_stream_rpc_method_handler(
        echo, request_deserializer=bytes, response_serializer=bytes
    ),
}


async def outcome(awaitable: Awaitable[object]) -> object:
    try:
        return await awaitable
    except grpc.aio.AioRpcError as error:
        return error.code()
    except (asyncio.CancelledError, asyncio.InvalidStateError) as error:
        return type(error)


async def is_answered(open_stream: Open, stop: Stop) -> list[object]:
    call = open_stream()
    told = [await outcome(call.write(b"a")), await outcome(call.read())]
    return [*told, await outcome(call.write(b"b")), await outcome(call.read()), call.cancel()]


async def is_ended_by_the_server(open_stream: Open, stop: Stop) -> list[object]:
    call = open_stream()
    await call.write(b"end")
    told = [await outcome(call.read()), await outcome(call.read())]
    return [*told, await outcome(call.write(b"a")), call.cancel()]


async def is_cancelled(open_stream: Open, stop: Stop) -> list[object]:
    call, reading = await _reading(open_stream)
    told = [call.cancel(), await outcome(reading), call.cancel()]
    return [*told, await outcome(call.write(b"a")), await outcome(call.read())]


async def is_cancelled_with_its_read(open_stream: Open, stop: Stop) -> list[object]:
    call, reading = await _reading(open_stream)
    reading.cancel()
    told = [await outcome(reading), call.cancel()]
    return [*told, await outcome(call.write(b"a")), await outcome(call.read())]


async def loses_its_server(open_stream: Open, stop: Stop) -> list[object]:
    call, reading = await _reading(open_stream)
    await stop()
    told = [await outcome(reading), await outcome(call.write(b"a")), await outcome(call.read())]
    return [*told, call.cancel(), await outcome(open_stream().read())]


async def is_written_to_twice_at_a_time(open_stream: Open, stop: Stop) -> list[object]:
    call = open_stream()
    await call.write(b"a")
    told = [await outcome(call.read())]
    await call.write(b"do not read")
    writing = asyncio.get_running_loop().create_task(call.write(bytes(UNSENDABLE_BYTES)))
    await asyncio.sleep(0)
    told += [await outcome(call.write(b"b")), await outcome(call.write(b"c")), call.cancel()]
    writing.cancel()
    return told


async def _reading(open_stream: Open) -> tuple[Any, "asyncio.Task[Any]"]:
    """A stream on which a read is waiting."""
    call = open_stream()
    await call.write(b"do not answer")
    reading = asyncio.get_running_loop().create_task(call.read())
    await asyncio.sleep(0.01)
    return call, reading


async def with_grpc(story: Story, kind: str = "stream_stream") -> list[object]:
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("Test", HANDLERS),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    channel = open_channel(f"127.0.0.1:{port}")
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await story(getattr(channel, kind)(f"/Test/{kind}"), lambda: server.stop(0))
    finally:
        await channel.close()
        await server.stop(0)


def simulated(story: Story, kind: str = "stream_stream") -> list[object]:
    async def main(simulated_loop: loop.SimulatedLoop) -> list[object]:
        network = Network(simulated_loop, random.Random(0), lambda _: None)
        server = Server("2.1")
        network.listen(2, server)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("Test", HANDLERS),))

        async def stop() -> None:
            network.stop_listening(2)
            simulated_loop.kill("2.1")
            network.died("2.1", silently=False)

        coding = {"request_serializer": bytes, "response_deserializer": bytes}
        opened = getattr(Channel(network, 1, "1.1", to=2), kind)(f"/Test/{kind}", **coding)
        async with asyncio.timeout(TIMEOUT_S):
            return await story(opened, stop)

    return loop.run(0, main)


@pytest.mark.slow
@pytest.mark.parametrize(
    "story",
    [
        is_answered,
        is_ended_by_the_server,
        is_cancelled,
        is_cancelled_with_its_read,
        loses_its_server,
        is_written_to_twice_at_a_time,
    ],
    ids=lambda story: story.__name__,
)
def test_a_simulated_stream_behaves_like_a_real_one_if_it(story: Story) -> None:
    assert simulated(story) == asyncio.run(with_grpc(story))


async def _greeting(call: Open, request: bytes) -> object:
    try:
        return await call(request, timeout=TIMEOUT_S, metadata=(("name", "Ada"),))
    except grpc.aio.AioRpcError as error:
        return type(status.from_call(error))


async def carries_headers_and_errors(call: Open, stop: Stop) -> list[object]:
    return [await _greeting(call, b"Hi "), await _greeting(call, b"")]


async def finds_no_server(call: Open, stop: Stop) -> list[object]:
    await stop()
    return [await _greeting(call, b"Hi ")]


@pytest.mark.parametrize(
    ("story", "expected"),
    [
        (carries_headers_and_errors, [b"Hi Ada", OverloadedError]),
        (finds_no_server, [UnreachableError]),
    ],
)
def test_a_simulated_unary_call_behaves_like_a_real_one(
    story: Story, expected: list[object]
) -> None:
    assert simulated(story, "unary_unary") == expected
    assert asyncio.run(with_grpc(story, "unary_unary")) == expected
