"""Makes a thumbnail of each upload. Runs once an hour, and again after an error.

The bug: `poll` counts an upload as done before it has a thumbnail. After an error, `close` commits
that.

Reported: https://github.com/confluentinc/confluent-kafka-python/pull/1463
"""

from collections.abc import Callable

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer
from tenacity import Retrying, stop_after_attempt

from klamm_tools.testing import Cluster


def make(producer: Producer, upload: Message) -> None:
    errors: list[KafkaError | None] = []
    producer.produce(
        "thumbnails", upload.value(), on_delivery=lambda error, _: errors.append(error)
    )
    producer.flush()
    if errors[0]:
        raise KafkaException(errors[0])


def work(bootstrap_servers: str, *, store_when_done: bool) -> None:
    client = {"bootstrap.servers": bootstrap_servers, "client.id": "thumbnails"}
    producer = Producer(client)
    consumer = Consumer(
        {
            **client,
            "group.id": "thumbnails",
            "auto.offset.reset": "earliest",
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,  # The end is the response to an empty fetch.
            "enable.auto.offset.store": not store_when_done,
        }
    )
    consumer.subscribe(["uploads"])
    try:
        while (upload := consumer.poll(10)) is not None:
            if error := upload.error():
                if error.code() == KafkaError._PARTITION_EOF:
                    break
                raise KafkaException(error)
            if upload.value() is None:
                continue
            make(producer, upload)
            if store_when_done:
                consumer.store_offsets(upload)
    finally:
        consumer.close()


def broken(bootstrap_servers: str) -> None:
    work(bootstrap_servers, store_when_done=False)


def repaired(bootstrap_servers: str) -> None:
    work(bootstrap_servers, store_when_done=True)


@pytest.mark.parametrize("make_thumbnails", [broken, repaired])
def test_each_upload_has_a_thumbnail(
    kafka: Cluster, make_thumbnails: Callable[[str], None]
) -> None:
    kafka.create_topic("uploads")
    kafka.create_topic("thumbnails")
    kafka.produce("uploads", "cat.png", "dog.png")
    Retrying(stop=stop_after_attempt(3))(make_thumbnails, kafka.bootstrap_servers)
    assert set(kafka.records("thumbnails")) == {"cat.png", "dog.png"}
