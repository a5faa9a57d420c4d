"""The clients of `klamm tour`: a producer, and a group of two consumers, each in its own thread.

The records of each partition are numbered 0, 1, 2, …, so that lost, duplicate or reordered records
can be found.
"""

import threading
from collections import defaultdict
from dataclasses import dataclass, field

from confluent_kafka import Consumer, KafkaError, Message, TopicPartition

from klamm.admin_client.producer_consumer import Producer, client_config
from klamm.common.clock import Clock

GROUP = "klamm-tour"
MEMBERS = 2

PAUSE_S = 0.005
"""The pause between rounds. A thousand records per second do not overload a laptop."""


@dataclass(slots=True)
class DeliveryRecord:
    """The acknowledged and the consumed records of each partition.

    Three threads use it. Each list and number has a single writer.
    """

    acknowledged: dict[int, set[int]] = field(default_factory=lambda: defaultdict(set))
    failed: list[str] = field(default_factory=list)
    consumed: dict[int, list[int]] = field(default_factory=lambda: defaultdict(list))
    sent_at_of_last_ack_ms: dict[int, int] = field(default_factory=dict)
    """For each partition, when its last acknowledged record was produced."""
    acked_at_ms: dict[int, int] = field(default_factory=dict)

    @property
    def acknowledged_count(self) -> int:
        return sum(len(values) for values in list(self.acknowledged.values()))

    @property
    def consumed_count(self) -> int:
        return sum(len(values) for values in list(self.consumed.values()))

    def missing(self) -> dict[int, set[int]]:
        """Acknowledged records that have not been consumed yet, by partition."""
        behind: dict[int, set[int]] = {}
        for partition, acknowledged in list(self.acknowledged.items()):
            if lacking := acknowledged - set(self.consumed[partition]):
                behind[partition] = lacking
        return behind

    def errors(self) -> list[str]:
        """All errors; empty if each acknowledged record was consumed once and in order."""
        wrong = [f"a record was rejected: {reason}" for reason in self.failed[:3]]
        for partition, lacking in sorted(self.missing().items()):
            some = ", ".join(str(value) for value in sorted(lacking)[:3])
            wrong.append(
                f"orders-{partition}: {len(lacking)} acknowledged records lost, such as {some}"
            )
        for partition, sequence in sorted(self.consumed.items()):
            if sequence != sorted(sequence):
                wrong.append(f"orders-{partition}: out of order")
            if len(set(sequence)) != len(sequence):
                wrong.append(
                    f"orders-{partition}: duplicates: {len(sequence) - len(set(sequence))}"
                )
        return wrong


class Traffic:
    """Runs the clients until stopped."""

    def __init__(self, bootstrap_servers: str, topic: str, partitions: int, clock: Clock) -> None:
        self.deliveries = DeliveryRecord()
        self._topic = topic
        self._partitions = partitions
        self._clock = clock
        self._config = client_config(bootstrap_servers)
        self._no_more = threading.Event()
        self._done = threading.Event()
        self.owned: tuple[set[int], ...] = tuple(set() for _ in range(MEMBERS))
        """The partitions of each group member."""
        self._threads = (
            threading.Thread(target=self._produce, name="tour producer", daemon=True),
            *(
                threading.Thread(
                    target=self._consume, args=(partitions,), name="tour consumer", daemon=True
                )
                for partitions in self.owned
            ),
        )

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def is_shared(self) -> bool:
        """Whether all members have the same number of partitions."""
        return all(len(partitions) == self._partitions // MEMBERS for partitions in self.owned)

    def stop_producing(self, timeout_s: float) -> None:
        """Stop the producer, and wait until its last record has been acknowledged or has failed."""
        self._no_more.set()
        self._threads[0].join(timeout_s)

    def stop(self, timeout_s: float = 5.0) -> None:
        self._no_more.set()
        self._done.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join(timeout_s)

    def writable_since(self, moment_ms: int) -> bool:
        """Whether every partition has acknowledged a record that was produced after `moment_ms`."""
        times = self.deliveries.sent_at_of_last_ack_ms
        return all(times.get(number, -1) > moment_ms for number in range(self._partitions))

    def _produce(self) -> None:
        producer = Producer(
            {
                **self._config,
                "acks": "all",
                "enable.idempotence": True,
                "linger.ms": 0,
                "message.timeout.ms": 60_000,
                "socket.timeout.ms": 1_000,  # A frozen broker never responds.
                "retry.backoff.ms": 20,
                "retry.backoff.max.ms": 100,
                "topic.metadata.refresh.fast.interval.ms": 20,
            }
        )
        sequence = 0
        while not self._no_more.wait(PAUSE_S):
            for partition in range(self._partitions):
                self._send(producer, partition, sequence)
            producer.poll(0)
            sequence += 1
        producer.flush(30)

    def _send(self, producer: Producer, partition: int, sequence: int) -> None:
        sent_at_ms = self._clock.monotonic_ms()

        def on_delivery(error: KafkaError | None, _message: Message) -> None:
            if error is not None:
                self.deliveries.failed.append(error.str())
                return
            self.deliveries.acknowledged[partition].add(sequence)
            self.deliveries.sent_at_of_last_ack_ms[partition] = sent_at_ms
            self.deliveries.acked_at_ms[partition] = self._clock.monotonic_ms()

        producer.send(self._topic, partition, value=str(sequence), on_delivery=on_delivery)

    def _consume(self, owned: set[int]) -> None:
        """Run a member of the group. `owned` is kept up to date with its partitions."""
        consumer = Consumer(
            {
                **self._config,
                "group.id": GROUP,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "heartbeat.interval.ms": 200,
                "topic.metadata.refresh.fast.interval.ms": 20,
            }
        )
        offsets: dict[int, int] = {}
        """The next offset of each partition."""

        def on_assign(_consumer: Consumer, partitions: list[TopicPartition]) -> None:
            owned.update(partition.partition for partition in partitions)

        def on_revoke(_consumer: Consumer, partitions: list[TopicPartition]) -> None:
            done = [
                TopicPartition(self._topic, partition.partition, offsets.pop(partition.partition))
                for partition in partitions
                if partition.partition in offsets
            ]
            if done:  # The next owner starts there.
                consumer.commit(offsets=done, asynchronous=False)
            owned.difference_update(partition.partition for partition in partitions)

        consumer.subscribe([self._topic], on_assign=on_assign, on_revoke=on_revoke)
        while not self._done.is_set():
            for message in consumer.consume(num_messages=1_000, timeout=0.1):
                value = message.value()
                partition = message.partition()
                offset = message.offset()
                if message.error() is None and value is not None:
                    self.deliveries.consumed[partition or 0].append(int(value))
                    offsets[partition or 0] = (offset or 0) + 1
        consumer.close()
