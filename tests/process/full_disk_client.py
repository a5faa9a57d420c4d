"""A client that fills the disks of a cluster and frees them: `python FILE BOOTSTRAP STEP`.

It needs only confluent-kafka, so that it also runs in a container or a pod. `full_disk_scenario`
puts the steps in order.
"""

import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing
from typing import Any

from confluent_kafka import OFFSET_END, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)

BIG = "big"
OTHER = "other"
PARTITIONS = 3
LARGE_BYTES = 500_000
SMALL_BYTES = 2_000
DISK_BYTES_MAX = 1024**3
TIMEOUT_S = 60


class Client:
    def __init__(self, bootstrap: str) -> None:
        self._settings: dict[str, Any] = {"bootstrap.servers": bootstrap, "log_level": 0}
        self._admin = AdminClient(self._settings)

    def begin(self) -> None:
        """Write the record that `read` reads."""
        _wait(self._admin.create_topics([NewTopic(OTHER, 1)]))
        self.write()

    def fill(self) -> None:
        """Produce until every partition refuses even small records."""
        if BIG not in self._admin.list_topics(timeout=TIMEOUT_S).topics:
            _wait(self._admin.create_topics([NewTopic(BIG, PARTITIONS)]))
        self._set_retention("-1")
        producer = Producer({**self._settings, "retries": 0, "linger.ms": 0})
        sent_bytes = 0
        for size in (LARGE_BYTES, SMALL_BYTES):
            accepting = list(range(PARTITIONS))
            while accepting:
                partition = accepting.pop(0)
                error = _send(producer, BIG, partition, size)
                if error is None or error.code() != KafkaError.KAFKA_STORAGE_ERROR:
                    accepting.append(partition)
                sent_bytes += size
                assert sent_bytes < DISK_BYTES_MAX, f"the disk is not full; last error: {error}"

    def read(self) -> None:
        """Read the first record of the other topic."""
        consumer = Consumer({**self._settings, "group.id": "unused", "enable.auto.commit": False})
        with closing(consumer):
            consumer.assign([TopicPartition(OTHER, 0, 0)])
            (message,) = consumer.consume(1, TIMEOUT_S)
            assert (message.error(), message.offset()) == (None, 0)

    def write(self) -> None:
        """Produce some megabytes to the other topic, with retries."""
        producer = Producer({**self._settings, "message.timeout.ms": 1_000 * TIMEOUT_S})
        for _ in range(4):
            error = _send(producer, OTHER, 0, LARGE_BYTES)
            assert error is None, error

    def delete_topic(self) -> None:
        _wait(self._admin.delete_topics([BIG], operation_timeout=TIMEOUT_S))

    def lower_retention(self) -> None:
        self._set_retention(str(LARGE_BYTES))

    def delete_records(self) -> None:
        """Retried: librdkafka does not wait for leaders that are moving after a restart."""
        ends = [TopicPartition(BIG, partition, OFFSET_END) for partition in range(PARTITIONS)]
        deadline_s = time.monotonic() + TIMEOUT_S
        while errors := [
            error
            for future in self._admin.delete_records(ends).values()
            if (error := future.exception(TIMEOUT_S))
        ]:
            assert time.monotonic() < deadline_s, errors

    def _set_retention(self, size_bytes: str) -> None:
        entry = ConfigEntry(
            "retention.bytes", size_bytes, incremental_operation=AlterConfigOpType.SET
        )
        resource = ConfigResource(ResourceType.TOPIC, BIG, incremental_configs=[entry])
        _wait(self._admin.incremental_alter_configs([resource]))


def _send(producer: Producer, topic: str, partition: int, size: int) -> KafkaError | None:
    errors: list[KafkaError | None] = []
    producer.produce(
        topic, os.urandom(size), partition=partition, on_delivery=lambda e, _: errors.append(e)
    )
    producer.flush(2 * TIMEOUT_S)
    return errors[0]


def _wait(futures: dict[Any, Future[Any]]) -> None:
    for future in futures.values():
        future.result(TIMEOUT_S)


if __name__ == "__main__":
    step: Callable[[], None] = getattr(Client(sys.argv[1]), sys.argv[2])
    step()
