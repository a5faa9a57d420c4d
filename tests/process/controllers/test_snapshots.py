"""Nodes that were down while the metadata log was trimmed."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource

from klamm_tools.admin_client.history.entries import Attribute
from klamm_tools.admin_client.history.reader import Reader
from klamm_tools.admin_client.history.state import History
from tests.deadline import PROCESSES_S
from tests.process.controllers.config_writer import (
    KEY,
    begins_at,
    config_writer,
    create_topics,
    values,
)
from tests.process.running import Running, running

pytestmark = [pytest.mark.process, pytest.mark.kills]

SMALL = {
    "metadata.log.segment.bytes": "65536",
    "metadata.log.max.record.bytes.between.snapshots": "32768",
    "metadata.max.retention.bytes": "131072",
}
INSTALLED = "snapshot installed"
LOADED = "a snapshot was loaded"


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "dir", SMALL) as it:
        create_topics(it)
        yield it


def at(cluster: Running, broker: str) -> dict[str, Any]:
    """Settings of a client that knows only this broker."""
    return {**cluster.client_settings, "bootstrap.servers": cluster.address(broker)}


def config_at(cluster: Running, broker: str, topic: str) -> str | None:
    """A topic's config, according to this broker."""
    admin = AdminClient(at(cluster, broker))
    asked = admin.describe_configs([ConfigResource(ConfigResource.Type.TOPIC, topic)])
    (described,) = asked.values()
    value: str | None = described.result(30)[KEY].value
    return value


def produce_and_read(cluster: Running, broker: str, topic: str) -> None:
    """Write and read a record in a partition that this broker leads."""
    failed: list[object] = []
    producer = Producer({**at(cluster, broker), "message.timeout.ms": 60_000})
    producer.produce(topic, b"after", on_delivery=lambda error, _: failed.append(error))
    producer.flush(60)
    assert failed == [None]
    consumer = Consumer({**at(cluster, broker), "group.id": "alone"})
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        message = consumer.poll(60)
        assert message is not None
        assert (message.error(), message.value()) == (None, b"after")
    finally:
        consumer.close()


def trim(cluster: Running) -> str:
    """Write until no controller has the beginning of the log. Returns the last value."""
    with config_writer(cluster) as writer:

        async def trimmed() -> bool:
            await writer.write(5)
            return all(begins_at(cluster, controller) > 0 for controller in cluster.controllers)

        cluster.wait_for(trimmed, "every log to begin later", PROCESSES_S)
    return writer.value


def test_what_was_before_the_log_begins_has_no_reason(small: Running) -> None:
    value = trim(small)
    past = History()

    async def read() -> None:
        client = small.controller_client()
        try:
            async for _ in Reader(client, past, timeout_ms=10_000).read():
                pass
        finally:
            await client.close()

    small.do(read())
    assert past.log_start_offset > 0
    facts = {fact.field: fact for fact in past.explain("topic-0", 0)}
    assert facts[Attribute.REPLICAS].decision is None
    assert (facts[KEY].value, facts[KEY].decision is None) == (value, False)


def test_a_broker_starts_from_a_snapshot_and_serves(small: Running) -> None:
    value = trim(small)
    name = small.brokers[1]
    small.stop(name)
    told = small.log(name).count(LOADED)
    small.start_node(name)
    small.wait_in_sync()
    assert small.log(name).count(LOADED) > told
    me = small.cluster.node(name).layout.node_id
    led = [topic.name for topic in small.topics() if topic.partitions[0].leader_id == me]
    assert led, "the broker leads no partition"
    assert config_at(small, name, led[0]) == value
    produce_and_read(small, name, led[0])


@pytest.mark.smoke
def test_a_controller_that_was_down_catches_up_by_snapshot(small: Running) -> None:
    active = small.active_controller()
    laggard = next(controller for controller in small.controllers if controller != active)
    with config_writer(small) as writer:
        small.stop(laggard)
        told = small.log(laggard).count(INSTALLED)
        has = small.do(writer.log_end())

        async def trimmed() -> bool:
            await writer.write(5)
            return begins_at(small, active) > has

        small.wait_for(trimmed, "the active controller's log to begin later", PROCESSES_S)
        writing = asyncio.run_coroutine_threadsafe(writer.write(100_000), small.harness.loop)
        small.start_node(laggard)

        async def installed() -> bool:
            return small.log(laggard).count(INSTALLED) > told

        small.wait_for(installed, f"{laggard} to install a snapshot", PROCESSES_S)
        writer.ending = True
        writing.result(60)
        # The other two controllers depend on this one now, and it has all their records.
        small.kill(active)
        small.wait_active_controller(other_than=active)
    assert values(small) == {writer.value}
    small.start_node(active)
