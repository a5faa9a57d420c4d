"""What is said about the data after a test, from a real cluster."""

import pytest
from confluent_kafka import Consumer, Producer

from klamm_tools.sweep.watch import examine_data
from klamm_tools.testing import Cluster
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.process


def test_the_data_tells_what_went_wrong(kafka: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("klamm_tools.sweep.watch.READ_S", DEADLINE_S)
    kafka.create_topic("orders")
    kafka.produce("orders", "a", "b")
    consumer = Consumer(
        {
            **kafka.client_settings,
            "group.id": "bills",
            "auto.offset.reset": "latest",
            "enable.auto.commit": False,
        }
    )
    consumer.subscribe(["orders"])
    kafka.until(lambda: consumer.poll(0) or consumer.assignment(), "an assignment")
    kafka.until(lambda: kafka.group("bills").state == "stable")
    producer = Producer({**kafka.client_settings, "transactional.id": "shop"})
    try:
        producer.init_transactions(DEADLINE_S)
        producer.begin_transaction()
        producer.produce("orders", "c")
        producer.commit_transaction(DEADLINE_S)
        message = None
        while message is None:
            message = consumer.poll(DEADLINE_S)
        consumer.commit(message=message, asynchronous=False)
        assert message.offset() == 2
        producer.begin_transaction()
        producer.produce("orders", "d")
        producer.flush()
    finally:
        consumer.close()
    with kafka.paused(kafka.leader("orders")):
        open_, unread = examine_data(kafka)
    assert "The transaction of shop (producer " in open_
    assert open_.endswith("receive nothing from offset 4 of orders-0 onward.")
    assert unread == (
        "No consumer read offsets 0 to 1 of orders-0, but group bills committed offset 3."
    )
