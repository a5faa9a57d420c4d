"""What a broker creates, enforces and describes when the replication keys are not set."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import UUID

import pytest

from broker.api import auto_create
from klamm.common.ids import NodeId
from klamm.metadata.records import ConfigRecord, RegisterBrokerRecord, ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from tests.unit.broker.api.asking import ask, describe_configs
from tests.unit.broker.api.one_broker import OneBroker

KEY = "min.insync.replicas"
FACTOR_KEYS = (
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
)
ALL_BROKERS = 3
DEFAULT = 5


@asynccontextmanager
async def one_of(count: int, directory: Path, **keys: str) -> AsyncIterator[OneBroker]:
    """A broker in a cluster of `count` registered brokers. All the others are fenced."""
    async with OneBroker(directory, **keys).serving() as one:
        for number in range(2, count + 1):
            one.metadata.write(
                RegisterBrokerRecord(
                    broker_id=NodeId(number),
                    incarnation_id=UUID(int=number),
                    history_id=UUID(int=0),
                    endpoints=(),
                )
            )
        yield one


async def described(one: OneBroker, kind: ResourceType, name: str, key: str) -> tuple[str, int]:
    (entry,) = (await describe_configs(one, kind, name, key)).configs
    return entry.value, entry.config_source


def enforced(one: OneBroker, topic: str) -> int:
    partition = one.replicas.partition(topic, 0)
    assert partition is not None
    return partition.require_leader().epoch_state.min_insync


@pytest.mark.parametrize("name", ["orders", "__consumer_offsets", "__transaction_state"])
@pytest.mark.parametrize(("count", "factor", "minimum"), [(1, 1, 1), (2, 2, 1), (4, 3, 2)])
async def test_topics_created_on_demand(
    tmp_path: Path, name: str, count: int, factor: int, minimum: int
) -> None:
    async with one_of(count, tmp_path) as one:
        auto_create.create_in_background(one.services, [name], None)
        await one.services.creations[name]
        topic = one.services.image.topics.named(name)
        assert topic is not None
        assert {len(partition.replicas) for partition in topic.partitions} == {factor}
        assert enforced(one, name) == minimum
        assert (await described(one, ResourceType.TOPIC, name, KEY))[0] == str(minimum)
        for key in FACTOR_KEYS:
            assert await described(one, ResourceType.BROKER, "1", key) == (str(factor), DEFAULT)
        for key in (KEY, "transaction.state.log.min.isr"):
            assert await described(one, ResourceType.BROKER, "1", key) == (str(minimum), DEFAULT)


@pytest.mark.parametrize("zookeeper", ["true", "false"])
@pytest.mark.parametrize(("requested", "factor", "minimum"), [(-1, 3, 2), (2, 2, 1)])
async def test_a_brokers_own_minimum_is_neither_used_nor_shown(
    tmp_path: Path, zookeeper: str, requested: int, factor: int, minimum: int
) -> None:
    keys = {"min_insync_replicas": "3", "klamm_zookeeper_compatibility": zookeeper}
    async with one_of(3, tmp_path, **keys) as one:
        new = CreatableTopic(name="orders", num_partitions=1, replication_factor=requested)
        request = CreateTopicsRequest(topics=[new], timeout_ms=5_000)
        (result,) = (await ask(one, ApiKey.CREATE_TOPICS, request)).topics
        assert result.replication_factor == factor
        assert [entry.value for entry in result.configs if entry.name == KEY] == [str(minimum)]
        assert enforced(one, "orders") == minimum
        assert await described(one, ResourceType.TOPIC, "orders", KEY) == (str(minimum), DEFAULT)


async def test_a_stored_minimum_applies_until_it_is_removed(tmp_path: Path) -> None:
    """Transactions still need two replicas in a cluster that has stored 1."""
    async with one_of(3, tmp_path) as one:
        one.metadata.write(ConfigRecord(ResourceType.BROKER, "", KEY, "1"))
        for name in ("orders", "__transaction_state"):
            auto_create.create_in_background(one.services, [name], None)
            await one.services.creations[name]
        assert (enforced(one, "orders"), enforced(one, "__transaction_state")) == (1, 2)
        assert await described(one, ResourceType.TOPIC, "orders", KEY) == ("1", ALL_BROKERS)
        one.metadata.write(ConfigRecord(ResourceType.BROKER, "", KEY, None))
        assert enforced(one, "orders") == 2
        assert await described(one, ResourceType.TOPIC, "orders", KEY) == ("2", DEFAULT)
