"""The consumer group of `klamm tour`: two librdkafka consumers, each in its own thread."""

import threading
from contextlib import closing

from confluent_kafka import Consumer, TopicPartition

from klamm_tools.admin_client.producer_consumer import client_config
from klamm_tools.verify.topic import Topic, record_number
from klamm_tools.verify.verdict import Audit, Findings, History

GROUP = "klamm-tour"
MEMBERS = 2

CLOSE_S = 5.0
"""How long to wait for a consumer to leave the group."""


class ConsumerGroup:
    """Consumes the tour's topic until stopped, and remembers what it received."""

    def __init__(self, topic: Topic) -> None:
        self.owned: tuple[set[int], ...] = tuple(set() for _ in range(MEMBERS))
        """The partitions of each member."""
        self._topic = topic
        self._received: list[list[int]] = [[] for _ in range(topic.partitions)]
        """The record numbers of each partition, in the order in which they were consumed."""
        self._offsets = [0] * topic.partitions
        """Each partition's next offset. It is stored with the results instead of being committed,
        because a commit that failed during a fault would make the group repeat records."""
        self._done = threading.Event()
        self._threads = [
            threading.Thread(target=self._consume, args=(owned,), name="tour consumer", daemon=True)
            for owned in self.owned
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._done.set()
        for thread in self._threads:
            thread.join(CLOSE_S)

    def is_balanced(self) -> bool:
        """Whether all members own the same number of partitions."""
        return all(len(owned) == self._topic.partitions // MEMBERS for owned in self.owned)

    def findings(self, partition: int, history: History) -> Findings:
        """Audit what the group has received. Records that it has yet to receive count as lost."""
        audit = Audit(history)
        audit.read(list(self._received[partition]), None)  # A consumer cannot see epochs.
        return audit.findings()

    def _consume(self, owned: set[int]) -> None:
        """Run one member, and keep `owned` up to date with its partitions."""
        name = self._topic.name
        consumer = Consumer(
            {
                **client_config(self._topic.brokers.servers, self._topic.brokers.security),
                "group.id": GROUP,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "heartbeat.interval.ms": 200,
                "topic.metadata.refresh.interval.ms": 1_000,
                "metadata.max.age.ms": 900_000,
                "topic.metadata.refresh.fast.interval.ms": 20,
            }
        )

        def on_assign(_consumer: Consumer, partitions: list[TopicPartition]) -> None:
            for assigned in partitions:
                assigned.offset = self._offsets[assigned.partition]
            consumer.assign(partitions)
            owned.update(assigned.partition for assigned in partitions)

        def on_revoke(_consumer: Consumer, partitions: list[TopicPartition]) -> None:
            owned.difference_update(revoked.partition for revoked in partitions)

        with closing(consumer):
            consumer.subscribe([name], on_assign=on_assign, on_revoke=on_revoke)
            while not self._done.is_set():
                message = consumer.poll(0.1)
                if message is None or message.error() is not None:
                    continue
                partition = message.partition() or 0
                self._offsets[partition] = (message.offset() or 0) + 1
                if (number := record_number(message.key(), message.value())) is not None:
                    self._received[partition].append(number)
