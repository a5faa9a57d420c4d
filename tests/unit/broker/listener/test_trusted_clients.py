"""Clients whose batches have correct headers are recognised by the name of their software."""

from typing import Any

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from tests.unit.broker.listener.live import COORDINATOR, VERSION, answer, ask, connect, listening


@pytest.mark.parametrize(
    ("software", "expected"),
    [
        (("apache-kafka-java", "4.4.0"), True),
        (("librdkafka", "2.0.2"), True),
        (("confluent-kafka-python", "2.16.2-rdkafka-2.16.0"), True),
        (("kgo", "unknown"), True),
        (("sarama", "1.45.0"), False),
        (None, False),
    ],
)
async def test_the_connection_remembers_the_software(
    software: tuple[str, str] | None, expected: bool
) -> None:
    seen = []

    def handle(_services: Any, context: Any, _request: Any) -> Any:
        seen.append(context.connection.trusts_max_timestamp)
        return answer("")

    async with listening({COORDINATOR: handle}) as listeners:
        client = await connect(listeners)
        other = await connect(listeners)
        if software is not None:
            name, version = software
            named = ApiVersionsRequest(client_software_name=name, client_software_version=version)
            await client.ask(ApiKey.API_VERSIONS, 3, named)
        await client.ask(COORDINATOR, VERSION, ask(""))
        await other.ask(COORDINATOR, VERSION, ask(""))
        assert seen == [expected, False]
        await client.close()
        await other.close()
