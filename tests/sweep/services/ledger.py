"""Publishes what happens to an account, in order.

The bug: several requests are under way at once. If the producer has to repeat one, the next ones
are already stored.

Reported: https://github.com/AbsaOSS/spline-spark-agent/issues/314
"""

from collections.abc import Callable, Mapping

import pytest
from confluent_kafka import KafkaError, Message, Producer

from klamm_tools.testing import Cluster


def publish(bootstrap_servers: str, events: list[str], settings: Mapping[str, object]) -> set[str]:
    """Returns the events that Kafka has acknowledged."""
    stored = set()

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is None:
            stored.add((message.value() or b"").decode())

    producer = Producer(
        {
            "bootstrap.servers": bootstrap_servers,
            "client.id": "ledger",
            "batch.num.messages": 1,  # No event waits for others.
            **settings,
        }
    )
    for event in events:
        producer.produce("ledger", event, on_delivery=delivered)
    producer.flush()
    return stored


def broken(bootstrap_servers: str, events: list[str]) -> set[str]:
    return publish(bootstrap_servers, events, {})


def repaired(bootstrap_servers: str, events: list[str]) -> set[str]:
    # Even with idempotence, a producer's first requests can change places, or be lost:
    # https://github.com/apache/kafka/pull/23234
    return publish(bootstrap_servers, events, {"enable.idempotence": True, "max.in.flight": 1})


@pytest.mark.parametrize("publish", [broken, repaired])
def test_events_are_in_order(kafka: Cluster, publish: Callable[[str, list[str]], set[str]]) -> None:
    kafka.create_topic("ledger")
    events = ["opened", "credited", "closed"]
    stored = publish(kafka.bootstrap_servers, events)
    assert kafka.records("ledger") == [event for event in events if event in stored]
