"""Writes a bill for each order, in transactions. Runs once an hour, and again after an error.

The bug: the offset is committed after the transaction, not in it. If this fails, the order gets a
second bill.

Reported: https://github.com/apache/camel/pull/26557
"""

from collections.abc import Callable

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from tenacity import Retrying, stop_after_attempt

from klamm_tools.testing import Cluster

TIMEOUT_S = 10


def work(bootstrap_servers: str, *, offsets_in_transaction: bool) -> None:
    client = {"bootstrap.servers": bootstrap_servers, "client.id": "billing"}
    producer = Producer({**client, "transactional.id": "billing"})
    producer.init_transactions(TIMEOUT_S)
    consumer = Consumer(
        {
            **client,
            "group.id": "billing",
            "auto.offset.reset": "earliest",
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,  # The end is the response to an empty fetch.
            "enable.auto.commit": False,
        }
    )
    consumer.subscribe(["orders"])
    try:
        while (order := consumer.poll(TIMEOUT_S)) is not None:
            if error := order.error():
                if error.code() == KafkaError._PARTITION_EOF:
                    break
                raise KafkaException(error)
            if order.value() is None:
                continue
            producer.begin_transaction()
            producer.produce("bills", order.value())
            if offsets_in_transaction:
                offsets = consumer.position(consumer.assignment())
                group = consumer.consumer_group_metadata()
                producer.send_offsets_to_transaction(offsets, group, TIMEOUT_S)
            producer.commit_transaction(TIMEOUT_S)
            if not offsets_in_transaction:
                consumer.commit(message=order, asynchronous=False)
    finally:
        consumer.close()


def broken(bootstrap_servers: str) -> None:
    work(bootstrap_servers, offsets_in_transaction=False)


def repaired(bootstrap_servers: str) -> None:
    work(bootstrap_servers, offsets_in_transaction=True)


@pytest.mark.parametrize("write_bills", [broken, repaired])
def test_each_order_has_one_bill(kafka: Cluster, write_bills: Callable[[str], None]) -> None:
    kafka.create_topic("orders")
    kafka.create_topic("bills")
    kafka.produce("orders", "three apples", "two pears")
    Retrying(stop=stop_after_attempt(3))(write_bills, kafka.bootstrap_servers)
    assert kafka.records("bills") == ["three apples", "two pears"]
