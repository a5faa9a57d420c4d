"""Which brokers the clients of a check are given."""

import asyncio
from types import SimpleNamespace

import pytest

from klamm.common.errors import UnreachableError, WrongClusterError
from klamm.config.security import PLAIN_TEXT
from klamm.protocol.schema import ZERO_UUID
from klamm_tools.admin_client import cluster, topics
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.verify.topic import create_topic


@pytest.mark.parametrize(
    ("error", "servers"),
    [(UnreachableError("down"), "live:1,fenced:1"), (WrongClusterError("foreign"), "live:1")],
)
def test_a_fenced_broker_is_included_unless_another_cluster_has_its_address(
    monkeypatch: pytest.MonkeyPatch, error: Exception, servers: str
) -> None:
    live = SimpleNamespace(host="live", port=1)
    fenced = SimpleNamespace(host="fenced", port=1)
    bootstrap = KafkaClient("live:1", 1)

    async def metadata(client: KafkaClient, _: object) -> SimpleNamespace:
        if client is not bootstrap:
            raise error
        return SimpleNamespace(brokers=[live])

    async def describe(*_: object, **__: object) -> SimpleNamespace:
        return SimpleNamespace(brokers=[fenced, live])

    async def create(*_: object, **__: object) -> SimpleNamespace:
        return SimpleNamespace(topic_id=ZERO_UUID, configs=None)

    monkeypatch.setattr(KafkaClient, "metadata", metadata)
    monkeypatch.setattr(cluster, "describe", describe)
    monkeypatch.setattr(topics, "create", create)
    assert asyncio.run(create_topic(bootstrap, "t", PLAIN_TEXT)).brokers.servers == servers
