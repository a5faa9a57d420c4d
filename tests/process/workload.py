"""Producers that record what was acknowledged, and a check of what is read back.

    Workload ──produce──▶ cluster ──read_back──▶ check(acknowledged, read)

Each partition gets the values 0, 1, 2, … from an idempotent producer with acks=all. The check looks
for the anomalies of Jepsen's test of Kafka (jepsen/tests/kafka.clj): an acknowledged record that is
missing is lost; a value at two offsets is a duplicate; two values at one offset are inconsistent; a
value after a greater one is out of order. A record that was not acknowledged may be there or not.
"""

import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Self

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)

from klamm.storage.record_batch import iter_batches
from tests.deadline import PROCESSES_S

Settings = Mapping[str, Any]
"""Settings of confluent-kafka."""

ATTEMPT_S = 2.0
"""How long one request for offsets may wait for a broker, which may be down."""
PAUSE_S = 0.01
"""Pause between two rounds of records. It is short, so that records are on their way at any
moment."""


@dataclass(frozen=True, slots=True)
class Placed:
    """A value with its partition and offset."""

    partition: int
    offset: int | None
    """None if librdkafka inferred the acknowledgement from that of a later batch."""
    value: int


@dataclass(slots=True)
class Report:
    """What was acknowledged and what was read, and the anomalies found in them."""

    acknowledged: int
    read: int
    lost: list[Placed] = field(default_factory=list)
    moved: list[Placed] = field(default_factory=list)
    """Records that were read, but whose acknowledgement had another offset, or lacked one."""
    duplicated: list[Placed] = field(default_factory=list)
    disordered: list[Placed] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)

    @property
    def clean(self) -> bool:
        return not (self.lost or self.moved or self.duplicated or self.disordered)


def check(acknowledged: Sequence[Placed], read: Sequence[Placed]) -> Report:
    """Compare the records that were read, in this order, with the acknowledged ones."""
    report = Report(len(acknowledged), len(read))
    places = set(read)
    values = {(record.partition, record.value) for record in read}
    inferred = _inferred(acknowledged)
    for record in acknowledged:
        if (record.partition, record.value) not in values:
            report.lost.append(record)
        elif record not in places and record not in inferred:
            report.moved.append(record)
    seen: set[tuple[int, int]] = set()
    greatest: dict[int, int] = {}
    for record in read:
        if (record.partition, record.value) in seen:
            report.duplicated.append(record)
        elif record.value < greatest.get(record.partition, -1):
            report.disordered.append(record)
        seen.add((record.partition, record.value))
        greatest[record.partition] = max(record.value, greatest.get(record.partition, -1))
    return report


def duplicates_within_an_epoch(read: Sequence[Placed], logs: Mapping[int, bytes]) -> list[Placed]:
    """The duplicates that the brokers could have prevented, which are those of records that were
    already stored in the same producer epoch. `logs` has the batches of each partition."""
    epochs: dict[tuple[int, int | None], int] = {
        (partition, offset): header.producer_epoch
        for partition, log in logs.items()
        for header, _ in iter_batches(log)
        for offset in range(header.base_offset, header.next_offset)
    }
    seen: set[tuple[int, int, int]] = set()
    duplicates = []
    for record in read:
        copy = record.partition, record.value, epochs[record.partition, record.offset]
        if copy in seen:
            duplicates.append(record)
        seen.add(copy)
    return duplicates


def _inferred(acknowledged: Sequence[Placed]) -> set[Placed]:
    """The acknowledgements that may lack an offset, because a later one in their partition has one.

    If the retry of a stored batch fails and the next batch succeeds, librdkafka reports the first
    as delivered, without an offset. Any other missing offset is the broker's fault.
    """
    last_with_offset: dict[int, int] = {}
    for record in acknowledged:
        if record.offset is not None:
            last_value = last_with_offset.get(record.partition, -1)
            last_with_offset[record.partition] = max(record.value, last_value)
    return {
        record
        for record in acknowledged
        if record.offset is None and record.value < last_with_offset.get(record.partition, -1)
    }


class Workload:
    """Produces to the partitions of a topic, in a thread, until it is stopped."""

    def __init__(
        self, clients: Settings, topic: str, partitions: int, config: Settings | None = None
    ) -> None:
        """
        Args:
            clients: What every client of the cluster needs, for confluent-kafka.
            topic: It exists.
            partitions: Those below this number get records.
            config: More of the producer.
        """
        self.topic = topic
        self.partitions = partitions
        self._clients = clients
        self.acknowledged: list[Placed] = []
        self.failed: list[str] = []
        self.sent = 0
        self._stop = threading.Event()
        self._producer = Producer(
            {
                **clients,
                "enable.idempotence": "true",
                "acks": "all",
                "linger.ms": "1",
                **(config or {}),
            }
        )
        self._thread = threading.Thread(target=self._produce, name="workload", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop producing, and wait for the outcome of each record."""
        self._stop.set()
        self._thread.join()
        left = self._producer.flush(PROCESSES_S)
        assert left == 0, f"{left} records without an answer after {PROCESSES_S} s"

    def wait_acknowledged(self, more: int, deadline_s: float = PROCESSES_S) -> float:
        """Wait until `more` further records are acknowledged. Returns the seconds that it took."""
        began = time.monotonic()
        goal = len(self.acknowledged) + more
        while len(self.acknowledged) < goal:
            took_s = time.monotonic() - began
            if took_s >= deadline_s:
                raise TimeoutError(f"only {len(self.acknowledged)} of {goal} acknowledged")
            self._stop.wait(PAUSE_S)
        return time.monotonic() - began

    def report(self) -> Report:
        """Read all partitions from the beginning, and check them."""
        read = read_back(self._clients, self.topic, self.partitions)
        report = check(self.acknowledged, read)
        report.failed = self.failed
        return report

    def _produce(self) -> None:
        value = 0
        while not self._stop.is_set():
            for partition in range(self.partitions):
                self._send(partition, value)
            value += 1
            self._producer.poll(0)
            self._stop.wait(PAUSE_S)

    def _send(self, partition: int, value: int) -> None:
        while True:
            try:
                self._producer.produce(
                    self.topic, str(value).encode(), partition=partition, on_delivery=self._answer
                )
            except BufferError:
                self._producer.poll(0.1)
            else:
                self.sent += 1
                return

    def _answer(self, error: KafkaError | None, message: Message) -> None:
        if error is not None:
            self.failed.append(str(error))
            return
        self.acknowledged.append(placed(message))


def placed(message: Message) -> Placed:
    """A message that was read or acknowledged. Its value is a number."""
    partition = message.partition()
    value = message.value()
    assert partition is not None
    assert value is not None
    return Placed(partition, message.offset(), int(value))


def read_back(clients: Settings, topic: str, partitions: int) -> list[Placed]:
    """As `read_to_the_end`, for a topic whose values are numbers."""
    return [placed(message) for message in read_to_the_end(clients, topic, partitions)]


def read_to_the_end(clients: Settings, topic: str, partitions: int = 1) -> list[Message]:
    """The records of a topic, by default the committed ones, in the order of each partition: at
    least those up to the end offsets at the time of the call.

    librdkafka reports the end of a partition only after an empty fetch, and there may be none
    while producers go on.

    Raises:
        TimeoutError: They were not read within `PROCESSES_S`.
    """
    messages: list[Message] = []
    settings = {"group.id": "read-back", "enable.auto.commit": False, **clients}
    with closing(Consumer(settings)) as consumer:
        offsets = [_offsets(consumer, TopicPartition(topic, at)) for at in range(partitions)]
        ends = {number: end for number, (start, end) in enumerate(offsets) if end > start}
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in ends])
        deadline_s = time.monotonic() + PROCESSES_S
        # The position also passes the markers of transactions, which are not returned.
        while unread := [
            position.partition
            for position in consumer.position(consumer.assignment())
            if position.offset < ends[position.partition]
        ]:
            if time.monotonic() >= deadline_s:
                raise TimeoutError(f"partitions {unread} of {topic} were not read to the end")
            fetched = consumer.consume(10_000, timeout=0.1)
            messages += [message for message in fetched if message.error() is None]
    return messages


def _offsets(consumer: Consumer, partition: TopicPartition) -> tuple[int, int]:
    """The first offset and the end offset of a partition. Repeated on errors, because librdkafka
    reports one if the leader is down, has just changed, or does not know yet what is committed."""
    deadline_s = time.monotonic() + PROCESSES_S
    while True:
        try:
            consumer.list_topics(partition.topic, timeout=ATTEMPT_S)  # Finds the present leader.
            start, end = consumer.get_watermark_offsets(partition, timeout=ATTEMPT_S)
        except KafkaException:
            if time.monotonic() >= deadline_s:
                raise
        else:
            return start, end
