"""Consumers with `client.rack` read from the follower in that rack (KIP-392). Broker N is in rack
N."""

from contextlib import closing, suppress
from pathlib import Path

import pytest
from confluent_kafka import Consumer

from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S
from tests.process.toolchains import kafka_tool, needs_java

pytestmark = pytest.mark.process


def follower(kafka: Cluster, topic: str) -> str:
    leader = kafka.leader(topic)
    return next(broker for broker in kafka.brokers if broker != leader)


def rack(broker: str) -> str:
    return broker.replace("broker", "rack")


def test_a_consumer_goes_on_at_the_leader_without_its_follower(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    near = follower(kafka, "orders")
    # It has no effect, but counts the requests that this follower handles.
    served = kafka.fault(
        "Fetch", topic="orders", node=near, then="response late", delay_ms=1, times=None
    )
    consumer = Consumer(
        {
            **kafka.client_settings,
            "client.rack": rack(near),
            "group.id": "shop",
            "auto.offset.reset": "earliest",
        }
    )
    with closing(consumer):
        consumer.subscribe(["orders"])
        values: list[str] = []

        def sell(count: int) -> None:
            """Produce records, and consume them."""
            expected = [str(number) for number in range(len(values) + count)]
            for value in expected[len(values) :]:
                kafka.produce("orders", value)

            def is_read() -> bool:
                message = consumer.poll(0.1)
                if message is not None and not message.error():
                    values.append((message.value() or b"").decode())
                return len(values) >= len(expected)

            with suppress(TimeoutError):  # A missing record must fail the assert, not be a timeout.
                kafka.until(is_read, "the records to arrive", timeout=PROCESSES_S)
            assert values == expected

        sell(10)
        assert served.hits
        with kafka.killed(near):
            sell(10)
        kafka.until(lambda: kafka.in_sync("orders"), "the follower to be back")
        sell(10)
        with kafka.cut(near, *(node for node in kafka.nodes if node != near)):
            sell(10)
        assert consumer.poll(0.5) is None, "a record was repeated"


@pytest.mark.system
@needs_java
def test_javas_consumer_reads_from_a_follower(kafka: Cluster, tmp_path: Path) -> None:
    kafka.create_topic("orders")
    near = follower(kafka, "orders")
    served = kafka.fault("Fetch", topic="orders", node=near, then="response late", delay_ms=1)
    for value in "abc":
        kafka.produce("orders", value)
    settings = tmp_path / "consumer.properties"
    settings.write_text(f"client.rack={rack(near)}\nisolation.level=read_committed\n")
    where = "--bootstrap-server", kafka.bootstrap_servers, "--topic", "orders"
    how = "--from-beginning", "--max-messages", "3", "--command-config", str(settings)
    assert kafka_tool("consumer.ConsoleConsumer", *where, *how).split() == ["a", "b", "c"]
    assert served.hits
