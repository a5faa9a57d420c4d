"""The clients that write: idempotent producers, and a pipeline with transactions."""

import random
import time
from collections.abc import Sequence
from functools import partial

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from tests.process.workload import Settings
from tests.soak import records
from tests.soak.settings import ACCOUNTS, COPIES, ORDERS, PARTITIONS, STALL_S, Topic
from tests.soak.workers import TICK_S, Client, is_stuck, place_of, records_in

TRANSACTION_S = 0.5
"""How long the pipeline collects records for one transaction."""
ATTEMPT_S = 15.0
"""If a call of the pipeline takes longer, the pipeline starts again, as a restarted application."""
ABORTED_SHARE = 0.2
IDLE_MS_MAX = 20_000
"""After the group's coordinator was fenced, librdkafka may wait in `send_offsets_to_transaction`,
without a timeout, until any of its connections closes:
https://github.com/confluentinc/librdkafka/issues/5511. So the pipeline closes idle connections."""


class Writer(Client):
    """An idempotent producer that writes numbered records to all partitions, at a steady rate."""

    def __init__(
        self, clients: Settings, topic: Topic, records_per_s: float, compression: str
    ) -> None:
        """`records_per_s` is the rate of each partition. After a fault, the writer catches up."""
        super().__init__()
        self.name = f"idempotent producer of {topic.name}"
        self.topic = topic
        self.sent = [0] * PARTITIONS
        self._acknowledged = [0] * PARTITIONS
        self._records_per_s = records_per_s
        self._began_s = time.monotonic()
        self._producer = Producer(
            {
                **clients,
                "enable.idempotence": True,
                "compression.type": compression,
                "linger.ms": 20,
                "message.timeout.ms": 0,  # No limit.
                "queue.buffering.max.kbytes": 64 * 1_024,
            }
        )

    def counts(self) -> Sequence[int]:
        return tuple(self._acknowledged)

    def step(self) -> None:
        due = int((time.monotonic() - self._began_s) * self._records_per_s)
        try:
            while min(self.sent) < due:
                self._send(self.sent.index(min(self.sent)))
        except BufferError:
            pass  # The rest is sent in a later step.
        self.stopping.wait(TICK_S)
        self._producer.poll(0)

    def close(self) -> None:
        left = self._producer.flush(STALL_S)
        assert left == 0, f"{left} records have no response"

    def _send(self, partition: int) -> None:
        number = self.sent[partition]
        is_compacted = self.topic is ACCOUNTS
        is_tombstone = is_compacted and records.is_tombstone(number)
        self._producer.produce(
            self.topic.name,
            key=records.key_of(number) if is_compacted else None,
            value=None if is_tombstone else records.value_of(number, self.topic.record_bytes),
            partition=partition,
            on_delivery=partial(self._on_delivery, partition, number),
        )
        self.sent[partition] += 1

    def _on_delivery(
        self, partition: int, number: int, error: KafkaError | None, message: Message
    ) -> None:
        where = f"{self.topic.name}-{partition}"
        assert error is None, f"{where}: {number} was refused: {error}"
        # librdkafka has no offset if it concludes from a later response that a record was written.
        offset = message.offset()
        if offset is not None and offset >= 0:
            records.check_offset(number, offset, where)
        self._acknowledged[partition] += 1


class Pipeline(Client):
    """Copies `ORDERS` to `COPIES` exactly once: a transaction has both the copies and the offsets
    of the originals. Some transactions are aborted. After any error, the pipeline starts again
    with new clients, from the committed offsets."""

    name = "transactional pipeline"
    unit = "commits"

    def __init__(self, clients: Settings, rng: random.Random) -> None:
        super().__init__()
        self._clients = clients
        self._rng = rng
        self._commits = 0
        self._session: tuple[Consumer, Producer] | None = None

    def counts(self) -> Sequence[int]:
        return (self._commits,)

    def step(self) -> None:
        try:
            if self._session is None:
                self._connect()
            self._copy()
        except KafkaException:
            self.close()
            self.stopping.wait(TICK_S)

    def close(self) -> None:
        if self._session is not None:
            consumer, producer = self._session
            self._session = None
            consumer.close()
            producer.purge()

    def _connect(self) -> None:
        settings = {"group.id": "pipeline", "enable.auto.commit": False}
        consumer = Consumer({**self._clients, **settings, "auto.offset.reset": "earliest"})
        producer = Producer(
            {
                **self._clients,
                "transactional.id": "pipeline",
                "connections.max.idle.ms": IDLE_MS_MAX,
            }
        )
        self._session = (consumer, producer)
        # This ends the transaction of the former producer, so it comes before offsets are fetched.
        producer.init_transactions(ATTEMPT_S)
        consumer.assign([TopicPartition(ORDERS.name, index) for index in range(PARTITIONS)])

    def _copy(self) -> None:
        assert self._session is not None
        consumer, producer = self._session
        messages = consumer.consume(5_000, TRANSACTION_S)
        if is_stuck(messages):
            self.close()
            return
        originals = records_in(messages)
        if not originals:
            return
        if self._rng.random() < ABORTED_SHARE:
            self._write(originals)
            producer.flush(ATTEMPT_S)
            producer.abort_transaction(ATTEMPT_S)
        self._write(originals)
        producer.commit_transaction(ATTEMPT_S)
        self._commits += 1

    def _write(self, originals: Sequence[Message]) -> None:
        assert self._session is not None
        consumer, producer = self._session
        producer.begin_transaction()
        ends = {}
        for original in originals:
            partition, offset = place_of(original)
            producer.produce(COPIES.name, original.value(), partition=partition)
            ends[partition] = TopicPartition(ORDERS.name, partition, offset + 1)
        group = consumer.consumer_group_metadata()
        producer.send_offsets_to_transaction(list(ends.values()), group, ATTEMPT_S)
