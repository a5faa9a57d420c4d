"""The producer of `kafka-console-producer` and `kafka-producer-perf-test`.

It wraps librdkafka to behave like the Java producer: it waits up to `max.block.ms` for the topic's
metadata, and chooses partitions as Java's partitioners do.
"""

import random
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Self

from confluent_kafka import KafkaError, KafkaException, Message, Producer

from klamm.config.sources import ConfigEntry
from klamm_tools.admin_client.librdkafka import BATCH_BYTES, BYTES_PER_KB, producer_settings
from klamm_tools.kafka_cli import clients, command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.line_reader import Record, is_true

POLL_S = 0.2
FLUSH_STALL_S = 2.0
"""How long to wait for the next acknowledgement after Ctrl-C."""
PAUSE_S = 0.01
"""How long to wait when librdkafka's queue is full, or the topic has no leader yet."""
CALL_TIMEOUT_S = 2.0
"""The timeout for one call that waits for metadata or a coordinator. Python notices Ctrl-C only
when the call returns."""
REFRESH_S = 5.0
"""How long the list of partitions with leaders is used."""

BLOCK_MS = "60000"
RECORD_OVERHEAD_BYTES = 7
"""The minimum space that a record takes in a batch, apart from its key and value."""
BY_KEY = -1
"""librdkafka chooses the partition."""

_ROUND_ROBIN = "RoundRobinPartitioner"
_RETRIABLE_METADATA_ERRORS = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.LEADER_NOT_AVAILABLE)


class Partitioner:
    """Chooses partitions as Java's producer does. Records without a key go to one partition until
    it has received `batch.size` bytes (KIP-794).

    Raises:
        ToolError: `partitioner.class` is unknown.
    """

    def __init__(self, properties: Mapping[str, str]) -> None:
        name = properties.get("partitioner.class", "").strip()
        self._is_round_robin = name.rpartition(".")[2] == _ROUND_ROBIN
        if name and not self._is_round_robin:
            raise ToolError(
                f"partitioner.class must be {_ROUND_ROBIN}, got {name}: this command cannot load "
                "Java classes."
            )
        self._ignores_keys = is_true(properties.get("partitioner.ignore.keys"))
        self._batch_bytes = int(properties.get("batch.size", BATCH_BYTES))
        self._count = 0
        self._partition = self._bytes_left = 0

    def choose(self, record: Record, available: Callable[[], Sequence[int]]) -> int:
        """The record's partition, or BY_KEY. `available` returns the partitions to choose from."""
        if self._is_round_robin:
            partitions = available()
            self._count += 1
            return partitions[(self._count - 1) % len(partitions)]
        if record.key is not None and not self._ignores_keys:
            return BY_KEY
        if self._bytes_left <= 0:
            self._partition = random.choice(available())
            self._bytes_left = self._batch_bytes
        self._bytes_left -= len(record.key or b"") + len(record.value or b"")
        self._bytes_left -= RECORD_OVERHEAD_BYTES
        return self._partition


class TopicProducer:
    """A producer for one topic. Logs records that fail, and sends what is left at the end."""

    def __init__(
        self,
        entries: Iterable[ConfigEntry],
        servers: str,
        topic: str,
        signals: command.Signals,
        *,
        is_synchronous: bool = False,
    ) -> None:
        """
        Args:
            entries: The properties, as for Java's producer.
            servers: host:port,… of brokers.
            topic: The topic's name.
            signals: Ctrl-C ends waits.
            is_synchronous: Wait for each record, and raise ToolError if it fails.

        Raises:
            ToolError, StartError: A property is invalid.
        """
        all_entries = list(entries)
        settings = producer_settings(all_entries, command.no_effect)
        properties = {entry.key: entry.text for entry in all_entries}
        block_ms = properties.get("max.block.ms", BLOCK_MS).strip()
        if not block_ms.isdecimal():
            raise ToolError(f"max.block.ms must be a non-negative number, got {block_ms!r}")
        self._block_ms = int(block_ms)
        self._memory_bytes = int(settings["queue.buffering.max.kbytes"]) * BYTES_PER_KB
        self._partitioner = Partitioner(properties)
        self._signals = signals
        self._topic = topic
        self._is_synchronous = is_synchronous
        self._failure: str | None = None
        """Why the last record that failed could not be sent."""
        self._partitions: list[int] = []
        self._refreshed_s = 0.0
        self._errors = clients.Errors()
        self.producer: Producer = clients.create(Producer, settings, servers, self._errors)
        self._is_done = threading.Event()
        self._callbacks = threading.Thread(target=self._serve_callbacks, daemon=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.flush()
        finally:
            self._is_done.set()
            if self._callbacks.is_alive():
                self._callbacks.join()
        self._errors.check()

    def log_in_background(self) -> None:
        """Log errors even while this thread waits for input. Otherwise the caller has to `poll`."""
        self._callbacks.start()

    def poll(self, timeout_s: float) -> None:
        """Run callbacks. Waits at most this long for the first."""
        with self._signals.postponed():
            self.producer.poll(timeout_s)

    def flush(self) -> None:
        """Wait for the results of all records. After Ctrl-C, wait only while results keep arriving,
        since the brokers may be gone."""
        with self._signals.postponed():
            before = len(self.producer)
            pauses = 0
            while left := self.producer.flush(POLL_S):
                is_interrupted = self._signals.status is not None
                pauses = pauses + 1 if is_interrupted and left >= before else 0
                before = left
                if pauses * POLL_S >= FLUSH_STALL_S:
                    command.log("ERROR", f"{left} records were not acknowledged")
                    return

    def wait_for(self, call: Callable[[float], object]) -> None:
        """Wait up to `max.block.ms` for one of `producer`'s transaction methods, which takes a
        timeout and resumes when it is called again.

        Raises:
            ToolError: It fails.
        """
        end_s = time.monotonic() + self._block_ms / 1_000
        while True:
            try:
                with self._signals.postponed():
                    call(CALL_TIMEOUT_S)
            except KafkaException as error:
                self.poll(PAUSE_S)
                self._errors.check()
                if not error.args[0].retriable():
                    raise ToolError(clients.text_of(error.args[0])) from error
                if time.monotonic() >= end_s:
                    raise ToolError(
                        f"The transaction coordinator did not respond within {self._block_ms} ms "
                        "(max.block.ms)."
                    ) from error
            else:
                return

    def send(self, record: Record, on_success: Callable[[Message], None] | None = None) -> None:
        """Send a record, and call `on_success` when it is acknowledged.

        Raises:
            ToolError: The brokers refuse this client, or the record of a synchronous producer.
        """

        def on_delivery(error: KafkaError | None, message: Message) -> None:
            if error is not None:
                self._fail(clients.text_of(error), record)
            elif on_success is not None:
                on_success(message)

        failure = None if self._partitions else self._wait_for_topic()
        if failure is None:
            failure = self._queue(record, on_delivery)
        if failure is not None:
            self._fail(failure, record)
        if self._is_synchronous:
            self.flush()
            if self._failure is not None:
                raise ToolError(self._failure)

    def _queue(
        self, record: Record, on_delivery: Callable[[KafkaError | None, Message], None]
    ) -> str | None:
        """Give a record to librdkafka. Returns the error if it refuses the record."""
        partition = self._partitioner.choose(record, self._available)
        while True:
            self._errors.check()
            try:
                self.producer.produce(
                    self._topic,
                    record.value,
                    record.key,
                    partition,
                    headers=record.headers,
                    on_delivery=on_delivery,
                )
            except BufferError:
                if len(record.value or b"") > self._memory_bytes:
                    return f"{clients.TOO_LARGE}: The record is larger than buffer.memory."
                self.poll(PAUSE_S)
            except KafkaException as error:
                return clients.text_of(error.args[0])
            else:
                return None

    def _wait_for_topic(self) -> str | None:
        """Wait until the topic's partitions are known. Otherwise returns the error."""
        end_s = time.monotonic() + self._block_ms / 1_000
        while (left_s := end_s - time.monotonic()) > 0:
            error = self._refresh(min(left_s, CALL_TIMEOUT_S))
            if self._partitions:
                return None
            if (
                error is not None
                and error.code() > 0
                and error.code() not in _RETRIABLE_METADATA_ERRORS
            ):
                return clients.text_of(error)
            self.poll(PAUSE_S)
            self._errors.check()
        return (
            f"org.apache.kafka.common.errors.TimeoutException: Topic {self._topic} not present in "
            f"metadata after {self._block_ms} ms."
        )

    def _available(self) -> list[int]:
        if time.monotonic() >= self._refreshed_s + REFRESH_S:
            self._refresh(CALL_TIMEOUT_S)
        return self._partitions

    def _refresh(self, timeout_s: float) -> KafkaError | None:
        """Find out which partitions have leaders. If none has, they all count. An error is
        returned, and leaves the previous list in place."""
        try:
            with self._signals.postponed():
                topics = self.producer.list_topics(self._topic, timeout=timeout_s).topics
        except KafkaException as error:
            failure: KafkaError = error.args[0]
            return failure
        finally:
            self._refreshed_s = time.monotonic()
        (topic,) = topics.values()
        with_leader = [
            index for index, partition in topic.partitions.items() if partition.leader >= 0
        ]
        self._partitions = sorted(with_leader or topic.partitions) or self._partitions
        reason: KafkaError | None = topic.error
        return reason

    def _serve_callbacks(self) -> None:
        while not self._is_done.is_set():
            self.producer.poll(POLL_S)

    def _fail(self, why: str, record: Record) -> None:
        self._failure = why
        if not self._is_synchronous:
            command.log(
                "ERROR",
                f"Error when sending message to topic {self._topic} with key: {_size(record.key)}, "
                f"value: {_size(record.value)} with error:",
            )
            command.print_stderr(why)


def _size(part: bytes | None) -> str:
    return "null" if part is None else f"{len(part)} bytes"
