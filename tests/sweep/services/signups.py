"""Stores sign-ups, and answers with an HTTP status.

The bug: `flush` returns as usual if Kafka refuses a record. Only the future has the error, and
nobody looks at it.

Reported: https://github.com/dpkp/kafka-python/issues/1667
"""

from collections.abc import Callable
from http import HTTPStatus
from uuid import uuid4

import pytest
from kafka import KafkaProducer
from kafka.errors import KafkaError

from klamm_tools.testing import Cluster


def broken(producer: KafkaProducer, topic: str, user: str) -> HTTPStatus:
    producer.send(topic, user.encode())
    producer.flush()
    return HTTPStatus.CREATED


def repaired(producer: KafkaProducer, topic: str, user: str) -> HTTPStatus:
    try:
        producer.send(topic, user.encode()).get(timeout=10)
    except KafkaError:
        return HTTPStatus.SERVICE_UNAVAILABLE
    return HTTPStatus.CREATED


@pytest.mark.parametrize("sign_up", [broken, repaired])
def test_accepted_users_are_stored(
    kafka: Cluster, sign_up: Callable[[KafkaProducer, str, str], HTTPStatus]
) -> None:
    topic = f"signups-{uuid4().hex[:4]}"
    kafka.create_topic(topic)
    with KafkaProducer(bootstrap_servers=kafka.bootstrap_servers, client_id="signups") as producer:
        statuses = {user: sign_up(producer, topic, user) for user in ("alice", "bob")}
    accepted = [user for user, status in statuses.items() if status == HTTPStatus.CREATED]
    assert kafka.records(topic) == accepted
