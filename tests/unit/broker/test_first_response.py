"""A broker that has just started lists itself in its first Metadata response.

The response to a heartbeat can overtake the record that unfences the broker. A client that has been
waiting would then get an empty list of brokers, which librdkafka reports as "Partial response".
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from klamm.common.ids import Offset
from klamm.metadata.image import MetadataImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.metadata import MetadataRequest
from klamm.v1 import controller_pb2
from tests.deadline import wait_until
from tests.process.raw_broker import RawBroker
from tests.unit.broker.control.fakes import FORMER, ME, Controller, running_broker

METADATA_VERSION = 12
HEARTBEATS_AHEAD = 5
"""For how many heartbeats the record is withheld."""


def image_at(offset: int, *, fenced: bool) -> MetadataImage:
    registration = replace(FORMER.brokers[ME], fenced=fenced)
    provenance = replace(FORMER.provenance, offset=Offset(offset))
    return replace(FORMER, brokers=FORMER.brokers.set(ME, registration), provenance=provenance)


class UnfencingController(Controller):
    """Responds to every heartbeat that the broker is unfenced, before its log says so."""

    def __init__(self) -> None:
        super().__init__()
        self.offer(image_at(100, fenced=True))
        self.broker_address = ""
        self.heartbeats = 0

    async def RegisterBroker(self, request: Any, context: Any) -> Any:
        self.broker_address = f"127.0.0.1:{request.endpoints[0].port}"
        return await super().RegisterBroker(request, context)

    async def Session(self, requests: Any, context: Any) -> AsyncIterator[Any]:
        async for _ in requests:
            self.heartbeats += 1
            yield controller_pb2.SessionResponse(is_fenced=False)


@pytest.mark.slow
async def test_a_client_that_waits_for_a_starting_broker_finds_it_listed(tmp_path: Path) -> None:
    controller = UnfencingController()  # type: ignore[abstract]
    await controller.server.start()

    def listed_brokers() -> list[int]:
        with RawBroker(controller.broker_address) as client:
            response = client.ask(ApiKey.METADATA, METADATA_VERSION, MetadataRequest())
        return [broker.node_id for broker in response.brokers]

    try:
        async with running_broker(controller, tmp_path):
            await wait_until(lambda: controller.broker_address)
            listed = asyncio.create_task(asyncio.to_thread(listed_brokers))
            goal = controller.heartbeats + HEARTBEATS_AHEAD
            await wait_until(lambda: controller.heartbeats >= goal)
            controller.offer(image_at(200, fenced=False))
            assert await listed == [ME]
    finally:
        await controller.server.stop(grace_ms=0)
