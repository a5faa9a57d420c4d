"""Writes a label for each order."""

import os
import signal

from arroyo.backends.kafka import KafkaConsumer, KafkaPayload, KafkaProducer
from arroyo.commit import IMMEDIATE
from arroyo.processing import StreamProcessor
from arroyo.processing.strategies import CommitOffsets, ProcessingStrategyFactory, Produce, RunTask
from arroyo.types import Topic

servers = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
producer = KafkaProducer({**servers, "enable.idempotence": True})
consumer = KafkaConsumer(
    {
        **servers,
        "group.id": "labeler",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "enable.auto.offset.store": False,
        "session.timeout.ms": 6000,
        "heartbeat.interval.ms": 200,
    }
)


def label(message):
    order = message.payload
    return KafkaPayload(order.key, (order.value or b"").upper(), order.headers)


class Labeler(ProcessingStrategyFactory):
    def create_with_partitions(self, commit, partitions):
        return RunTask(label, Produce(producer, Topic("labels"), CommitOffsets(commit)))


processor = StreamProcessor(consumer, Topic("orders"), Labeler(), IMMEDIATE)
signal.signal(signal.SIGTERM, lambda *_: processor.signal_shutdown())
try:
    processor.run()
finally:
    producer.close().result()
