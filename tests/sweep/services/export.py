"""Exports the rows of a table, and exits.

The bug: it exits without `flush` when the last row is stored. An earlier one can still wait for the
producer's next attempt.

Reported: https://github.com/confluentinc/confluent-kafka-python/issues/104
"""

from collections.abc import Callable

import pytest
from confluent_kafka import KafkaError, Message, Producer

from klamm_tools.testing import Cluster

Reports = dict[str, KafkaError | None]
Wait = Callable[[Producer, str, Reports], object]


def broken(producer: Producer, last: str, reports: Reports) -> None:
    while last not in reports:
        producer.poll(1)


def repaired(producer: Producer, last: str, reports: Reports) -> None:
    producer.flush()


def export(bootstrap_servers: str, rows: list[str], wait: Wait) -> bool:
    """Returns whether it was successful."""
    reports: Reports = {}

    def delivered(error: KafkaError | None, message: Message) -> None:
        reports[(message.value() or b"").decode()] = error

    producer = Producer(
        {
            "bootstrap.servers": bootstrap_servers,
            "client.id": "export",
            "batch.num.messages": 1,  # A row can be large.
            "retry.backoff.ms": 300,
        }
    )
    for row in rows:
        producer.produce("export", row, on_delivery=delivered)
    wait(producer, rows[-1], reports)
    return not any(reports.values())


@pytest.mark.parametrize("wait", [broken, repaired])
def test_a_successful_export_is_complete(kafka: Cluster, wait: Wait) -> None:
    kafka.create_topic("export")
    successful = export(kafka.bootstrap_servers, ["alice", "bob", "carol"], wait)
    assert not successful or set(kafka.records("export")) == {"alice", "bob", "carol"}
