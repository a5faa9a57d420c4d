"""Two copies of the operator, whose requests arrive after a newer file and a failover."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest
from topic_operator import Operator

from klamm.client import CommitUnknownError, ControllerClient, ErrorCode, connect
from klamm.v1.metadata_pb2 import DescribeTopicsRequest
from klamm_tools.testing import AsyncCluster
from tests.deadline import wait_until

pytestmark = pytest.mark.process

ORDERS = {"partitions": 1, "configs": {"retention.ms": "-1"}}
MISTAKES: dict[str, dict[str, Any]] = {
    'value: "1000"': {"orders": {**ORDERS, "configs": {"retention.ms": "1000"}}},
    "num_partitions: 9": {"orders": {**ORDERS, "partitions": 9}},
    "delete_topics": {},
}
"""Files that are taken back before they take effect, by a text in the calls to which they lead."""


class SlowLink:
    """A client whose calls with a certain text time out, while they are still on the way."""

    def __init__(self, client: ControllerClient) -> None:
        self.delayed_text: str | None = None
        self.on_the_way: list[Callable[[], Awaitable[Any]]] = []
        self._client = client

    def __getattr__(self, name: str) -> Any:
        async def call(request: object) -> Any:
            send = partial(getattr(self._client, name), request)
            if self.delayed_text is not None and self.delayed_text in f"{name} {request}":
                self.on_the_way.append(send)
                raise CommitUnknownError("timed out")
            return await send()

        return call


async def described(client: ControllerClient) -> dict[str, Any]:
    response = await client.describe_topics(DescribeTopicsRequest())
    return {
        topic.name: {"partitions": len(topic.partitions), "configs": dict(topic.configs)}
        for topic in response.topics
    }


@pytest.mark.klamm(controllers=3)
async def test_late_requests_do_not_undo_a_newer_file(
    async_kafka: AsyncCluster, tmp_path: Path
) -> None:
    file = tmp_path / "topics.json"
    version = 0

    def publish(topics: dict[str, Any]) -> None:
        nonlocal version
        version += 1
        file.write_text(json.dumps({"version": version, "topics": topics}))

    await async_kafka.create_topic("foreign")
    addresses = ",".join(async_kafka.controller_addresses)
    async with connect(addresses) as one, connect(addresses) as two, asyncio.TaskGroup() as group:
        others = await described(one)
        links = [SlowLink(one), SlowLink(two)]
        copies = [Operator(cast("ControllerClient", link), "shop.", file) for link in links]

        def is_applied() -> bool:
            return all(copy.applied_version == version for copy in copies)

        publish({"orders": ORDERS, "carts": ORDERS})
        tasks = [group.create_task(copy.run(interval_s=0.05)) for copy in copies]
        await wait_until(is_applied)
        publish({"orders": ORDERS})
        await wait_until(is_applied)

        for text, mistake in MISTAKES.items():
            for link in links:
                link.delayed_text = text
            publish(mistake)
            await wait_until(lambda: all(link.on_the_way for link in links))
            async with async_kafka.killed(await async_kafka.active_controller()):
                publish({"orders": ORDERS})
                await wait_until(is_applied)
                for link in links:
                    while link.on_the_way:
                        (result,) = (await link.on_the_way.pop()()).results
                        assert result.error_code == ErrorCode.INVALID_UPDATE_VERSION
                assert await described(one) == {**others, "shop.orders": ORDERS}

        larger = {"partitions": 2, "configs": {"retention.ms": "60000"}}
        publish({"orders": larger})
        await wait_until(is_applied)
        assert await described(one) == {**others, "shop.orders": larger}
        for task in tasks:
            task.cancel()
