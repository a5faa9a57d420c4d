"""The responses on a connection have the order of its requests, and the number of pending requests
is limited."""

import asyncio
from typing import Any

import pytest

from broker.listener.intake import REQUESTS_IN_FLIGHT_MAX
from klamm.protocol.api import ApiKey
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from tests.deadline import wait_until
from tests.unit.broker.listener.live import (
    COORDINATOR,
    VERSION,
    DelayedHandler,
    ask,
    connect,
    hosts,
    listening,
)


async def test_a_response_waits_for_earlier_ones() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as listeners:
        client = await connect(listeners)
        for key in ("later-1", "at once", "later-2", "at once too"):
            client.writer.write(client.frame(COORDINATOR, VERSION, ask(key)))
        while len(handler.seen) < 4:
            handler.asked.clear()
            await handler.asked.wait()
        handler.answer("later-2")
        await asyncio.sleep(0)
        handler.answer("later-1")
        assert await hosts(client, 4) == ["later-1", "at once", "later-2", "at once too"]
        await client.close()


async def test_earlier_responses_are_sent_although_a_later_request_closes_the_connection() -> None:
    """The broker cancels the third request, and that must not affect the first."""
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as listeners:
        client = await connect(listeners)
        for key in ("later-1", "later-2", "later-3"):
            client.writer.write(client.frame(COORDINATOR, VERSION, ask(key)))
        await wait_until(lambda: len(handler.waiting) == 3)
        handler.waiting["later-2"].set_exception(MalformedFrameError("found by the handler"))
        await wait_until(handler.waiting["later-3"].cancelled)
        await asyncio.sleep(0)
        handler.answer("later-1")
        assert await hosts(client, 1) == ["later-1"]
        assert await client.is_closed()


async def test_a_request_sees_the_changes_of_earlier_requests() -> None:
    """For example, clients commit an offset and fetch it without waiting for the response."""
    handler = DelayedHandler()
    changes = []

    def change(services: Any, context: Any, request: DeleteGroupsRequest) -> Any:
        changes.append(asyncio.get_running_loop().create_future())
        return changes[-1]

    async with listening({COORDINATOR: handler.handle, ApiKey.DELETE_GROUPS: change}) as listeners:
        client = await connect(listeners)
        other = await connect(listeners)
        frames = [client.frame(COORDINATOR, VERSION, ask("later"))]
        frames += [client.frame(ApiKey.DELETE_GROUPS, 0, DeleteGroupsRequest()) for _ in range(2)]
        frames += [client.frame(COORDINATOR, VERSION, ask("at once"))]
        client.writer.write(b"".join(frames))
        await handler.asked.wait()
        for number in range(2):
            await other.ask(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
            assert (len(changes), handler.seen) == (2, ["later"])
            handler.asked.clear()
            changes[number].set_result(DeleteGroupsResponse())
        await handler.asked.wait()
        assert handler.seen == ["later", "at once"]
        await client.close()
        await other.close()


async def test_other_connections_do_not_wait_for_a_slow_response() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as listeners:
        slow = await connect(listeners)
        quick = await connect(listeners)
        slow.writer.write(slow.frame(COORDINATOR, VERSION, ask("later")))
        assert (await quick.ask(COORDINATOR, VERSION, ask("quick"))).host == "quick"
        handler.answer("later")
        assert await hosts(slow, 1) == ["later"]
        await slow.close()
        await quick.close()


@pytest.mark.parametrize("count", [1, 31, 32, 33, 100, 2_000])
async def test_many_requests_can_be_sent_without_waiting(count: int) -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as listeners:
        client = await connect(listeners)
        keys = [f"{number}" for number in range(count)]
        client.writer.write(b"".join(client.frame(COORDINATOR, VERSION, ask(key)) for key in keys))
        assert await hosts(client, count) == keys
        await client.close()


async def test_requests_over_the_limit_are_handled_later() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as listeners:
        client = await connect(listeners)
        keys = [f"later-{number}" for number in range(REQUESTS_IN_FLIGHT_MAX * 2)]
        for key in keys:
            client.writer.write(client.frame(COORDINATOR, VERSION, ask(key)))
        # After a round trip on another connection, the first request was read.
        other = await connect(listeners)
        for _ in range(3):
            await other.ask(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
        assert handler.seen == keys[:REQUESTS_IN_FLIGHT_MAX]
        for key in keys[:REQUESTS_IN_FLIGHT_MAX]:
            handler.answer(key)
        while len(handler.seen) < len(keys):
            handler.asked.clear()
            await handler.asked.wait()
        for key in keys[REQUESTS_IN_FLIGHT_MAX:]:
            handler.answer(key)
        assert await hosts(client, len(keys)) == keys
        await client.close()
        await other.close()


async def test_requests_can_arrive_byte_by_byte() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as listeners:
        client = await connect(listeners)
        data = client.frame(COORDINATOR, VERSION, ask("a")) + client.frame(
            COORDINATOR, VERSION, ask("b")
        )
        for cut in range(1, len(data)):
            for piece in (data[:cut], data[cut:]):
                client.writer.write(piece)
                await client.writer.drain()
                await asyncio.sleep(0)
            assert await hosts(client, 2) == ["a", "b"]
        await client.close()


async def test_pending_requests_of_a_closed_connection_are_cancelled() -> None:
    handler = DelayedHandler()
    async with listening({COORDINATOR: handler.handle}) as listeners:
        client = await connect(listeners)
        client.writer.write(client.frame(COORDINATOR, VERSION, ask("later")))
        await handler.asked.wait()
        await client.close()
        with pytest.raises(asyncio.CancelledError):
            await handler.waiting["later"]


async def test_requests_are_handled_although_the_client_has_disconnected() -> None:
    """A producer with acks=0 may send records and disconnect."""
    seen: list[str] = []

    def handle(services: Any, context: Any, request: Any) -> Any:
        seen.append(request.key)

    async with listening({COORDINATOR: handle}) as listeners:
        client = await connect(listeners)
        keys = [f"{number}" for number in range(500)]
        client.writer.write(b"".join(client.frame(COORDINATOR, VERSION, ask(key)) for key in keys))
        await client.close()
        while len(seen) < len(keys):
            await asyncio.sleep(0)
        assert seen == keys
        while listeners.count:
            await asyncio.sleep(0)
