"""Charges customers, by a record that the bank reads.

The bug: after an error, the service sends the record again, though the first may be stored. Brokers
only recognize what a producer repeats by itself.

Reported: https://github.com/aio-libs/aiokafka/issues/197
"""

from collections.abc import Callable
from http import HTTPStatus
from uuid import uuid4

import pytest
from kafka import KafkaProducer
from kafka.errors import KafkaError

from klamm_tools.testing import Cluster


def broken(bootstrap_servers: str, topic: str, charge: str) -> HTTPStatus:
    settings = {"bootstrap_servers": bootstrap_servers, "client_id": "payments", "retries": 0}
    with KafkaProducer(**settings) as producer:
        for _ in range(3):
            try:
                producer.send(topic, charge.encode()).get(timeout=10)
                return HTTPStatus.CREATED
            except KafkaError:
                continue
    return HTTPStatus.SERVICE_UNAVAILABLE


def repaired(bootstrap_servers: str, topic: str, charge: str) -> HTTPStatus:
    with KafkaProducer(bootstrap_servers=bootstrap_servers, client_id="payments") as producer:
        try:
            producer.send(topic, charge.encode()).get(timeout=10)
        except KafkaError:
            return HTTPStatus.SERVICE_UNAVAILABLE
    return HTTPStatus.CREATED


@pytest.mark.parametrize("pay", [broken, repaired])
def test_a_customer_is_charged_once(
    kafka: Cluster, pay: Callable[[str, str, str], HTTPStatus]
) -> None:
    topic = f"payments-{uuid4().hex[:4]}"
    kafka.create_topic(topic)
    status = pay(kafka.bootstrap_servers, topic, "alice: 5 €")
    assert kafka.records(topic) == (["alice: 5 €"] if status == HTTPStatus.CREATED else [])
