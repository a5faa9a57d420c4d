import pytest
from fastapi.testclient import TestClient
from orders import TOPIC, create_app

from klamm_tools.testing import Cluster

COUNT = 30


@pytest.mark.parametrize("trouble", ["killed", "stopped"])
def test_accepted_orders_are_kept(kafka: Cluster, trouble: str) -> None:
    kafka.create_topic(TOPIC, partitions=3)
    happens = getattr(kafka, trouble)
    with TestClient(create_app(kafka.bootstrap_servers)) as shop:

        def order(number: int) -> None:
            answer = shop.post("/orders", json={"customer": f"c{number % 5}", "item": str(number)})
            assert answer.status_code == 201

        order(0)
        with happens(kafka.leader(TOPIC, 0)):
            for number in range(1, COUNT):
                order(number)
    assert len(kafka.records(TOPIC)) == COUNT, "an order is missing or was written twice"


def test_an_order_that_cannot_be_written_returns_503(kafka: Cluster) -> None:
    kafka.create_topic(TOPIC)
    with TestClient(create_app(kafka.bootstrap_servers)) as shop:
        kafka.refuse("Produce", "TOPIC_AUTHORIZATION_FAILED")
        answer = shop.post("/orders", json={"customer": "alice", "item": "a plum"})
    assert answer.status_code == 503
    assert kafka.records(TOPIC) == []


def test_an_order_is_written_once_although_the_response_is_lost(kafka: Cluster) -> None:
    kafka.create_topic(TOPIC)
    with TestClient(create_app(kafka.bootstrap_servers)) as shop:
        fault = kafka.fault("Produce", topic=TOPIC, then="response lost")
        answer = shop.post("/orders", json={"customer": "alice", "item": "a plum"})
    assert fault.hits == 1
    assert answer.status_code == 201
    assert len(kafka.records(TOPIC)) == 1
