"""Requests from this broker to others."""

import asyncio
from typing import Any

import pytest

from broker.peers import Peer
from klamm.common.protocol.api import ApiKey
from tests.deadline import DEADLINE_S


class Silent:
    """A connection to a broker that hangs."""

    async def ask(self, key: ApiKey, version: int, request: object, timeout_ms: int) -> Any:
        await asyncio.get_running_loop().create_future()

    def close(self) -> None:
        return


async def test_requests_that_wait_for_a_silent_broker_fail_with_the_first() -> None:
    async def connect(*_: object) -> Silent:
        return Silent()

    peer = Peer(("broker", 9092), connect)
    async with asyncio.timeout(DEADLINE_S):
        asked = [peer.ask(ApiKey.PRODUCE, 12, None, timeout_ms=10) for _ in range(3)]
        for result in await asyncio.gather(*asked, return_exceptions=True):
            with pytest.raises(ConnectionError, match="no response to PRODUCE within 10 ms"):
                raise result if isinstance(result, BaseException) else AssertionError(result)
