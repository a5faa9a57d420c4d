"""Topics, groups, producers and ACLs that come and go. A node must forget each of them."""

import itertools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, ShareConsumer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourcePatternType,
    ResourceType,
)
from confluent_kafka.cimpl import NewTopic
from tenacity import Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

from tests.process.workload import Settings, read_to_the_end
from tests.soak import records
from tests.soak.settings import PROTOCOL_SETTINGS, ROUNDS_STALL_S, STALL_S
from tests.soak.workers import TICK_S, Client, is_stuck, place_of, records_in
from tests.soak.writers import ATTEMPT_S

ROUND_S = 4.0
"""A round begins this long after the beginning of the last one, or later."""
PARTITIONS = 2
RECORDS = 20
RECORD_BYTES = 25_000
"""Large enough that the disk grows noticeably if the files of deleted topics stay."""

ALREADY_DONE = {
    KafkaError.TOPIC_ALREADY_EXISTS,
    KafkaError.UNKNOWN_TOPIC_OR_PART,
    KafkaError.GROUP_ID_NOT_FOUND,
}
"""Errors which mean that an earlier attempt has succeeded."""


class Churn(Client):
    """In each round, a new producer writes to a new topic, and a new group reads it. Then the topic
    is deleted. Some groups are deleted too; the others must expire, as must the producers."""

    name = "topics and groups that come and go"
    unit = "rounds"
    stall_s_max = ROUNDS_STALL_S

    def __init__(self, clients: Settings) -> None:
        super().__init__()
        self._clients = clients
        self._admin: AdminClient = self._reconnect()
        self._rounds = 0
        self._verified = {"idempotent": 0, "transactional": 0}
        """The rounds whose records were written and read, by the kind of their producer."""
        self._protocols = itertools.cycle(("classic", "consumer", "share", "classic", "consumer"))

    def counts(self) -> Sequence[int]:
        return tuple(self._verified.values())

    def step(self) -> None:
        began_s = time.monotonic()
        name = f"passing-{self._rounds}"
        protocol = next(self._protocols)
        is_even = self._rounds % 2 == 0
        acl = (
            *(ResourceType.TOPIC, name, ResourcePatternType.LITERAL),
            *(f"User:{name}", "*", AclOperation.READ, AclPermissionType.ALLOW),
        )
        _repeat(
            lambda: self._admin.create_topics([NewTopic(name, PARTITIONS, 3)], operation_timeout=5)
        )
        _repeat(lambda: self._admin.create_acls([AclBinding(*acl)]))
        producer_kind = "transactional" if self._rounds % 3 == 0 else "idempotent"
        if self._write(name, is_transactional=producer_kind == "transactional"):
            self._read(name, protocol)
            self._verified[producer_kind] += 1
        if protocol == "share" or is_even:  # A share group does not expire.
            _repeat(lambda: self._reconnect().delete_consumer_groups([name]))
        _repeat(lambda: self._admin.delete_acls([AclBindingFilter(*acl)]))
        _repeat(lambda: self._admin.delete_topics([name], operation_timeout=5))
        self._rounds += 1
        self.stopping.wait(began_s + ROUND_S - time.monotonic())

    def close(self) -> None:
        """Each round closes its clients."""

    def _reconnect(self) -> AdminClient:
        """Replace the admin client. librdkafka keeps its cached coordinator when DeleteGroups
        fails with NOT_COORDINATOR, so retries with the same client keep failing."""
        self._admin = AdminClient({**self._clients, "socket.timeout.ms": int(ATTEMPT_S * 1_000)})
        return self._admin

    def _write(self, name: str, *, is_transactional: bool) -> bool:
        """Returns whether all records were written. A fault may prevent that."""
        settings = {"transactional.id": name} if is_transactional else {"enable.idempotence": True}
        producer = Producer({**self._clients, **settings})
        errors: list[KafkaError | None] = []
        with suppress(KafkaException):
            if is_transactional:
                producer.init_transactions(ATTEMPT_S)
                producer.begin_transaction()
            for number in range(RECORDS):
                value = records.value_of(number, RECORD_BYTES)
                producer.produce(name, value, on_delivery=lambda error, _: errors.append(error))
            producer.flush(ATTEMPT_S)
            if is_transactional:
                producer.commit_transaction(ATTEMPT_S)
            return errors == [None] * RECORDS
        return False

    def _read(self, name: str, protocol: str) -> None:
        """Read until each record has come, with another consumer if one is stuck."""
        unread = set(range(RECORDS))
        places = records.Places(name)
        deadline_s = time.monotonic() + STALL_S
        while unread and time.monotonic() < deadline_s:
            with self._member(name, protocol) as poll:
                messages: Sequence[Message] = ()
                while unread and time.monotonic() < deadline_s and not is_stuck(messages):
                    with suppress(KafkaException):
                        messages = poll()
                    _note(records_in(messages), places)
                    unread -= places.found.keys()
        if unread:
            _note(read_to_the_end(self._clients, name, PARTITIONS), places)
            lost = unread - places.found.keys()
            raise AssertionError(
                f"the {protocol} group {name} has not got the records {sorted(unread)}, of which "
                f"{len(lost)} are not in the topic"
            )

    @contextmanager
    def _member(self, name: str, protocol: str) -> Iterator[Callable[[], Sequence[Message]]]:
        """A member of the group `name`, which reads the topic `name`. Yields its poll."""
        settings = {**self._clients, "group.id": name}
        if protocol == "share":
            self._set_offset_reset(name, AlterConfigOpType.SET)
            with ShareConsumer(settings) as worker:
                worker.subscribe([name])
                yield lambda: list(worker.poll(TICK_S))
            self._set_offset_reset(name, AlterConfigOpType.DELETE)
        else:
            settings |= {**PROTOCOL_SETTINGS[protocol], "auto.offset.reset": "earliest"}
            with closing(Consumer(settings)) as consumer:  # Closing commits the offsets.
                consumer.subscribe([name])
                yield lambda: consumer.consume(2 * RECORDS, TICK_S)

    def _set_offset_reset(self, group: str, operation: AlterConfigOpType) -> None:
        entry = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=operation)
        resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=[entry])
        _repeat(lambda: self._admin.incremental_alter_configs([resource]))


def _note(messages: Sequence[Message], places: records.Places) -> None:
    for message in messages:
        number = records.number_in(message.value(), RECORD_BYTES, places.where)
        places.read(number, place_of(message))


def _repeat(request: Callable[[], Mapping[Any, Future[Any]]]) -> None:
    """Send a request of the admin client until it has succeeded.

    Raises:
        KafkaException: It still fails after `STALL_S`.
    """
    retrying = Retrying(
        retry=retry_if_exception_type(KafkaException),
        stop=stop_after_delay(STALL_S),
        wait=wait_fixed(TICK_S),
        reraise=True,
    )
    retrying(_send, request)


def _send(request: Callable[[], Mapping[Any, Future[Any]]]) -> None:
    try:
        for future in request().values():
            future.result(STALL_S)
    except KafkaException as error:
        if error.args[0].code() not in ALREADY_DONE:
            raise
