"""Clients with default settings, and one broker in this process.

The clients block, so each runs in a thread. The broker runs in the test's event loop.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import aiokafka
import confluent_kafka
import confluent_kafka.admin
import kafka
import kafka.admin
import pytest

from tests.deadline import DEADLINE_S, until
from tests.process.workload import read_to_the_end
from tests.unit.broker.api.one_broker import OneBroker

pytestmark = pytest.mark.slow  # Each test starts clients in threads.


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[OneBroker]:
    listeners = "PLAINTEXT://127.0.0.1:0,PLAINTEXT_HOST://127.0.0.1:0"
    protocols = "PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT"
    one = OneBroker(tmp_path, listeners=listeners, listener_security_protocol_map=protocols)
    async with one.serving():
        yield one


class TestConfluentKafka:
    async def test_topics(self, broker: OneBroker) -> None:
        def work() -> tuple[Any, Any]:
            admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": broker.address})
            new = confluent_kafka.admin.NewTopic("orders", 3, 1)
            for future in admin.create_topics([new]).values():
                future.result(DEADLINE_S)
            described = admin.list_topics(timeout=DEADLINE_S)
            for future in admin.delete_topics(["orders"]).values():
                future.result(DEADLINE_S)
            return described, admin.list_topics(timeout=DEADLINE_S)

        before, after = await asyncio.to_thread(work)
        assert list(before.topics["orders"].partitions) == [0, 1, 2]
        assert (before.cluster_id, list(before.brokers)) == ("test-cluster", [1])
        assert "orders" not in after.topics

    async def test_configs(self, broker: OneBroker) -> None:
        def work() -> Any:
            admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": broker.address})
            new = confluent_kafka.admin.NewTopic("orders", 1, 1)
            for created in admin.create_topics([new]).values():
                created.result(DEADLINE_S)
            topic = confluent_kafka.admin.ResourceType.TOPIC
            entry = confluent_kafka.admin.ConfigEntry(
                "retention.ms",
                "1000",
                incremental_operation=confluent_kafka.admin.AlterConfigOpType.SET,
            )
            change = confluent_kafka.admin.ConfigResource(
                topic, "orders", incremental_configs=[entry]
            )
            for altered in admin.incremental_alter_configs([change]).values():
                altered.result(DEADLINE_S)
            asked = confluent_kafka.admin.ConfigResource(topic, "orders")
            (described,) = admin.describe_configs([asked]).values()
            return described.result(DEADLINE_S)

        configs = await asyncio.to_thread(work)
        assert configs["retention.ms"].value == "1000"
        assert configs["segment.bytes"].is_default


class TestKafkaPython:
    async def test_admin(self, broker: OneBroker) -> None:
        def work() -> tuple[Any, Any]:
            admin = kafka.admin.KafkaAdminClient(bootstrap_servers=broker.address)
            admin.create_topics([kafka.admin.NewTopic("orders", 2, 1)])
            cluster = admin.describe_cluster()
            groups = admin.list_groups()
            admin.delete_topics(["orders"])
            admin.close()
            return cluster, groups

        cluster, groups = await asyncio.to_thread(work)
        assert cluster["cluster_id"] == "test-cluster"
        assert groups == []
        assert not broker.metadata.image.topics.by_name


async def test_clients_get_the_addresses_of_their_listener(broker: OneBroker) -> None:
    for name, port in broker.listeners.ports.items():
        admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": f"127.0.0.1:{port}"})
        described = await asyncio.to_thread(admin.list_topics, timeout=DEADLINE_S)
        assert [one_broker.port for one_broker in described.brokers.values()] == [port], name


VALUES = ["committed", "aborted", "last"]


def confluent_transactions(servers: str, transactional_id: str) -> None:
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": servers, "transactional.id": transactional_id}
    )
    producer.init_transactions(DEADLINE_S)
    for value in VALUES:
        producer.begin_transaction()
        producer.produce("orders", value)
        producer.flush(DEADLINE_S)
        end = producer.abort_transaction if value == "aborted" else producer.commit_transaction
        end(DEADLINE_S)


def python_transactions(servers: str, transactional_id: str) -> None:
    producer = kafka.KafkaProducer(bootstrap_servers=servers, transactional_id=transactional_id)
    producer.init_transactions()
    for value in VALUES:
        producer.begin_transaction()
        producer.send("orders", value.encode()).get(DEADLINE_S)
        if value == "aborted":
            producer.abort_transaction()
        else:
            producer.commit_transaction()
    producer.close(DEADLINE_S)


def aio_transactions(servers: str, transactional_id: str) -> None:
    async def work() -> None:
        producer = aiokafka.AIOKafkaProducer(
            bootstrap_servers=servers, transactional_id=transactional_id
        )
        async with producer:
            for value in VALUES:
                await producer.begin_transaction()
                await producer.send_and_wait("orders", value.encode())
                if value == "aborted":
                    await producer.abort_transaction()
                else:
                    await producer.commit_transaction()

    asyncio.run(work())


@pytest.mark.parametrize("client", [confluent_transactions, python_transactions, aio_transactions])
async def test_transactions(broker: OneBroker, client: Callable[[str, str], None]) -> None:
    def read(isolation_level: str) -> list[str]:
        settings = {"bootstrap.servers": broker.address, "isolation.level": isolation_level}
        return [(one.value() or b"").decode() for one in read_to_the_end(settings, "orders")]

    await asyncio.to_thread(client, broker.address, "payments")
    await asyncio.to_thread(client, broker.address, "payments")
    committed = [VALUES[0], VALUES[2]]
    # The response to a commit does not wait for its marker.
    await asyncio.to_thread(
        until, lambda: len(read("read_committed")) >= 2 * len(committed), "the last marker"
    )
    assert await asyncio.to_thread(read, "read_committed") == 2 * committed
    assert await asyncio.to_thread(read, "read_uncommitted") == 2 * VALUES
