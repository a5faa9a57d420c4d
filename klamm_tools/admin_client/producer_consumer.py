"""Produces and consumes records with confluent-kafka."""

import logging
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    TopicPartition,
    cimpl,
)
from confluent_kafka.admin import AdminClient

from klamm.common.errors import (
    CommandError,
    CommitUnknownError,
    ErrorCode,
    KlammError,
    UnreachableError,
)
from klamm.common.formatting import join_names
from klamm.config.security import PLAIN_TEXT, LinkSecurity
from klamm.storage.records import Record, printable_name
from klamm_tools.admin_client import reachability
from klamm_tools.admin_client.librdkafka import BATCH_BYTES, PARTITIONER, security_settings

POLL_S = 0.1
TOPIC_TRIES = 10
"""How many times to look for a topic, since a broker may not know yet that it was created."""
CHECKED_ADDRESSES_MAX = 5
"""How many advertised addresses to check after a failure."""
METADATA_TIMEOUT_S = 5.0
"""The timeout for getting these addresses."""
NAMED_PARTITIONS_MAX = 5
"""How many partitions an error names."""
ANY_PARTITION = -1
"""librdkafka chooses the partition: by key, or in turn."""

_NULL_LOGGER = logging.getLogger("klamm.librdkafka")
_NULL_LOGGER.addHandler(logging.NullHandler())
_NULL_LOGGER.propagate = False

_CONNECTION_ERRORS = frozenset(
    {
        KafkaError._TRANSPORT,  # noqa: SLF001 - librdkafka's own names begin so
        KafkaError._ALL_BROKERS_DOWN,  # noqa: SLF001
        KafkaError._TIMED_OUT,  # noqa: SLF001
        KafkaError._RESOLVE,  # noqa: SLF001
    }
)


@dataclass(slots=True)
class Produced:
    """How many records were acknowledged, and how many were not."""

    acknowledged: int = 0
    failed: int = 0
    first_error: KafkaError | None = None
    why: KlammError | None = None
    """The first error, for the user."""

    def on_delivery(self, error: KafkaError | None, _message: Message) -> None:
        if error is None:
            self.acknowledged += 1
            return
        self.failed += 1
        self.first_error = self.first_error or error


class Producer(cimpl.Producer):  # A test may have replaced `confluent_kafka.Producer` by a mock.
    """The producer for the `klamm` commands, the fixture and the REST API. It matches Java's
    producer in its choice of partition and its batch size, and waits while its queue is full."""

    def __init__(self, config: dict[str, Any]) -> None:
        super().__init__({"partitioner": PARTITIONER, "batch.size": BATCH_BYTES, **config})

    def send(self, topic: str, partition: int | None, **record: Any) -> None:
        """Queue a record. If the queue is full, wait until an earlier record is acknowledged or
        reaches its delivery timeout.

        Args:
            topic: The topic's name.
            partition: None chooses it by the key.
            record: Other arguments of `produce`: `value`, `key`, `on_delivery`, …

        Raises:
            KafkaException: librdkafka refuses the record.
        """
        partition_index = ANY_PARTITION if partition is None else partition
        while True:
            try:
                return self.produce(topic, partition=partition_index, **record)
            except BufferError:
                self.poll(POLL_S)

    def send_all(
        self,
        topic: str,
        partition: int | None,
        records: Iterable[tuple[str | bytes | None, str | bytes | None] | Record],
        timeout_s: float,
        **shared: Any,
    ) -> Produced:
        """Send key-value pairs or log records, and then wait up to `timeout_s` for their
        acknowledgements. Stops at the first record that librdkafka rejects. `shared` holds further
        `produce` arguments for all records."""
        produced = Produced()
        try:
            try:
                for record in records:
                    fields = _fields(record) | shared
                    self.send(topic, partition, on_delivery=produced.on_delivery, **fields)
                    self.poll(0)
            finally:
                undelivered = self.flush(timeout_s)
        except (KafkaException, SystemError) as error:
            produced.first_error = kafka_error(error)
            undelivered = self.flush(timeout_s)
        produced.failed += undelivered
        return produced


def kafka_error(error: KafkaException | SystemError) -> KafkaError:
    """Extract librdkafka's error from an exception that a producer raised.

    Any method can raise a fatal error, for example because the producer got no id. If that happens
    around a callback, Python wraps it in a SystemError.

    Raises:
        SystemError: `error` itself, if it has another cause.
    """
    cause = error.__cause__ if isinstance(error, SystemError) else error
    if not isinstance(cause, KafkaException):
        raise error
    reason: KafkaError = cause.args[0]
    return reason


def _fields(record: tuple[str | bytes | None, str | bytes | None] | Record) -> dict[str, Any]:
    """The arguments of `produce` for a record."""
    if not isinstance(record, Record):
        key, value = record
        return {"key": key, "value": value}
    return {
        "key": record.key,
        "value": record.value,
        # confluent-kafka can only send UTF-8 names, and crashes on a surrogate escape.
        "headers": [(printable_name(name), value) for name, value in record.headers],
        "timestamp": max(record.timestamp_ms, 0),  # For 0, librdkafka uses the current time.
    }


def client_config(
    bootstrap_servers: str, security: LinkSecurity = PLAIN_TEXT, **overrides: Any
) -> dict[str, Any]:
    """The configuration of all clients in this package. librdkafka does not log, because errors are
    printed as one sentence.

    Raises:
        CommandError: A certificate cannot be read.
    """
    return {
        **security_settings(security),
        "bootstrap.servers": bootstrap_servers,
        "logger": _NULL_LOGGER,
        "allow.auto.create.topics": False,
        **overrides,
    }


def failure(
    error: KafkaError, client: AdminClient | Consumer | Producer | None = None
) -> KlammError:
    """Convert a client's error into one for the user.

    With `client`, also check whether the advertised addresses are to blame.
    """
    is_connection_error = (
        error.code() in _CONNECTION_ERRORS or error.code() == KafkaError._MSG_TIMED_OUT  # noqa: SLF001
    )
    if (
        client is not None
        and is_connection_error
        and (unreachable := _unreachable_addresses(client))
    ):
        return UnreachableError(
            f"The brokers advertise {unreachable}. Clients must be able to reach the addresses in "
            "advertised.listeners."
        )
    if error.code() == KafkaError._MSG_TIMED_OUT:  # noqa: SLF001
        return CommitUnknownError(
            "The records were not acknowledged before the timeout. Run `klamm status` to see what "
            "is wrong."
        )
    if error.code() in _CONNECTION_ERRORS:
        return UnreachableError(
            f"No broker is responding: {error.str()}. Run `klamm status` to see which are "
            "running. If the brokers use TLS or passwords, pass --command-config FILE."
        )
    is_kafka_error = error.code() in ErrorCode.__members__.values()
    error_name = ErrorCode(error.code()).name if is_kafka_error else error.name()
    if error_name.endswith("_AUTHORIZATION_FAILED"):
        return CommandError(
            f"{error.str()} ({error_name}). Run `kafka-acls --list` to see each user's permissions."
        )
    return CommandError(f"{error.str()} ({error_name}).")


def _unreachable_addresses(client: AdminClient | Consumer | Producer) -> str:
    """Describe the advertised addresses and their errors if none can be reached, or else return an
    empty string."""
    try:
        brokers = client.list_topics(timeout=METADATA_TIMEOUT_S).brokers.values()
    except KafkaException:
        return ""
    addresses = [f"{broker.host}:{broker.port}" for broker in brokers][:CHECKED_ADDRESSES_MAX]
    unreachable = [
        f"{address} ({why})"
        for address in addresses
        if (why := reachability.connection_error(address))
    ]
    return ", ".join(unreachable) if len(unreachable) == len(addresses) else ""


def _existing_partitions(
    client: Consumer | Producer, topic: str, partition: int | None, timeout_s: float
) -> list[int]:
    """The partitions of the topic, or only the requested one.

    Raises:
        CommandError: There is no such topic or partition.
        KafkaException: No broker responds.
    """
    for _ in range(TOPIC_TRIES):
        topic_metadata = client.list_topics(topic, timeout=timeout_s).topics[topic]
        if (
            topic_metadata.error is None
            or topic_metadata.error.code() != KafkaError.UNKNOWN_TOPIC_OR_PART
        ):
            break
        # Clients are not notified of new topics, so the only way is to ask again.
        time.sleep(POLL_S)
    else:
        raise CommandError(
            f"Topic {topic} does not exist (UNKNOWN_TOPIC_OR_PARTITION). Create it with `klamm "
            f"topics create {topic}`."
        )
    if topic_metadata.error is not None:
        raise failure(topic_metadata.error)
    if partition is None:
        return sorted(topic_metadata.partitions)
    if partition not in topic_metadata.partitions:
        raise CommandError(
            f"{topic} has no partition {partition}; its partitions are 0 to "
            f"{len(topic_metadata.partitions) - 1}."
        )
    return [partition]


def produce(
    config: dict[str, Any],
    topic: str,
    records: Iterable[tuple[bytes | None, bytes] | Record],
    partition: int | None,
    timeout_s: float,
) -> Produced:
    """Produce records, and wait until each has been acknowledged or has failed.

    Raises:
        UnreachableError: No broker responds.
        CommandError: There is no such topic or partition.
    """
    producer = Producer(config)
    try:
        _existing_partitions(producer, topic, partition, timeout_s)
    except KafkaException as error:
        raise failure(error.args[0]) from error
    produced = producer.send_all(topic, partition, records, timeout_s)
    if produced.first_error is not None:
        produced.why = failure(produced.first_error, producer)
    return produced


class _Progress:
    """Distinguishes a consumer that has read everything from one that cannot read."""

    def __init__(self) -> None:
        self._unread: set[int] | None = None
        """The partitions whose ends it has not reached; None until it has an assignment."""

    @property
    def is_at_end(self) -> bool:
        return self._unread is not None and not self._unread

    def on_assign(self, _consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self._unread = {assigned.partition for assigned in partitions}

    def on_message(self, message: Message) -> None:
        """Note a record, or the end of a partition."""
        partition = message.partition()
        if self._unread is None or partition is None:
            return
        if message.error() is None:
            self._unread.add(partition)
        else:
            self._unread.discard(partition)

    def error(self, topic: str, timeout_s: float) -> UnreachableError:
        if self._unread is None:
            what = "The consumer could not join its group"
        else:
            names = [f"{topic}-{partition}" for partition in sorted(self._unread)]
            what = f"{join_names(names, at_most=NAMED_PARTITIONS_MAX)} could not be read to the end"
        return UnreachableError(
            f"{what} within {timeout_s:g} s, so there may be more records. Run `klamm status` to "
            "see what is wrong, or `kafka-transactions list` to look for an open transaction."
        )


def consume(
    config: dict[str, Any],
    topic: str,
    partition: int | None,
    *,
    from_beginning: bool,
    timeout_s: float,
    group: str | None = None,
    idle_s: float | None = None,
) -> Iterator[Message]:
    """Consume messages.

    Args:
        timeout_s: How long to wait for a broker.
        group: Its members share the partitions, and start at the committed offsets.
        idle_s: End when all partitions are read, and no record has come for this time. None: never.

    Raises:
        UnreachableError: No broker responds. Or, with `idle_s`, no record has arrived within either
            timeout, although some partition has not been read to its end.
        CommandError: There is no such topic or partition.
    """
    own_settings = {
        "group.id": group or "klamm-consume",
        "enable.auto.commit": group is not None,
        "auto.offset.reset": "earliest" if from_beginning else "latest",
        "enable.partition.eof": True,
    }
    consumer = Consumer({**config, **own_settings})
    progress = _Progress()
    try:
        partitions = _existing_partitions(consumer, topic, partition, timeout_s)
        if group is None:
            start = OFFSET_BEGINNING if from_beginning else OFFSET_END
            assigned = [TopicPartition(topic, index, start) for index in partitions]
            consumer.assign(assigned)
            progress.on_assign(consumer, assigned)
        else:
            consumer.subscribe([topic], on_assign=progress.on_assign)
        last_record_s = time.monotonic()
        while True:
            message = _poll(consumer, has_group=group is not None)
            if message is not None:
                progress.on_message(message)
            if message is not None and message.error() is None:
                yield message
                last_record_s = time.monotonic()
            elif idle_s is not None and (waited_s := time.monotonic() - last_record_s) >= idle_s:
                if progress.is_at_end:
                    return
                if waited_s >= timeout_s:
                    raise progress.error(topic, max(idle_s, timeout_s))
    except KafkaException as error:
        raise failure(error.args[0], consumer) from error
    finally:
        consumer.close()


def _poll(consumer: Consumer, *, has_group: bool) -> Message | None:
    """A record, or the end of a partition; None if neither comes soon.

    Raises:
        KlammError: The consumer has an error that it does not retry.
    """
    message = consumer.poll(POLL_S)
    error = None if message is None else message.error()
    if error is None or error.code() == KafkaError._PARTITION_EOF:  # noqa: SLF001
        return message
    is_harmless = not has_group and error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED
    if is_harmless or error.retriable():
        return None
    raise failure(error, consumer)
