"""The clients that read, and check each record."""

import random
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

from confluent_kafka import (
    OFFSET_BEGINNING,
    AcknowledgeType,
    Consumer,
    KafkaException,
    Message,
    ShareConsumer,
    TopicPartition,
)

from tests.process.workload import Settings, read_to_the_end
from tests.soak import records
from tests.soak.records import WrongRecordsError
from tests.soak.settings import (
    ACCOUNTS,
    COMPACTION_LAG_S,
    COPIES,
    JOBS,
    ORDERS,
    PARTITIONS,
    PROTOCOL_SETTINGS,
    RETENTION_S,
    ROUNDS_STALL_S,
    Topic,
)
from tests.soak.workers import TICK_S, Client, is_stuck, place_of, records_in
from tests.soak.writers import ATTEMPT_S, Writer

MEMBERSHIP_S = 60.0
"""A member of a group is replaced by a new one after this time."""
COMMIT_INTERVAL_S = 1.0
RELEASED_SHARE = 0.01
AUDIT_INTERVAL_S = 25.0
SHARE_GROUP = "workers"


def checked_number(message: Message, topic: Topic) -> int:
    """The number of a record, which must be at the offset of that number."""
    partition, offset = place_of(message)
    where = f"{topic.name}-{partition}"
    number = records.number_in(message.value(), topic.record_bytes, where)
    records.check_offset(number, offset, where)
    return number


class Group:
    """What the members of a consumer group have read and committed together."""

    def __init__(self, topic: Topic, protocol: str) -> None:
        """`protocol` is "classic" or "consumer"."""
        self.topic = topic
        self.protocol = protocol
        self.lock = threading.Lock()
        self.sequences = [records.Sequence(f"{topic.name}-{index}") for index in range(PARTITIONS)]
        self.committed = [0] * PARTITIONS
        """The highest offsets whose commit the coordinator has confirmed."""


class Member(Client):
    """A member of a consumer group. Its counts are those of the whole group."""

    def __init__(self, clients: Settings, group: Group, rng: random.Random) -> None:
        super().__init__()
        self.name = f"{group.protocol} group of {group.topic.name}"
        self._settings = {
            **clients,
            "group.id": group.protocol,
            **PROTOCOL_SETTINGS[group.protocol],
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "check.crcs": True,
        }
        self._group = group
        self._rng = rng
        self._consumer: Consumer | None = None
        self._leave_at_s = 0.0
        self._commit_at_s = 0.0
        self._committed_before: dict[int, int] = {}
        """What the group had committed when each partition was assigned to this member."""
        self._uncommitted: dict[int, int] = {}

    def counts(self) -> Sequence[int]:
        return [sequence.count for sequence in self._group.sequences]

    def step(self) -> None:
        if self._consumer is None:
            self._consumer = Consumer(self._settings)
            self._consumer.subscribe([self._group.topic.name], self._on_assign, self._on_revoke)
            self._leave_at_s = time.monotonic() + self._rng.uniform(1, 3) * MEMBERSHIP_S
        # Not `consume`, which can return records from before a rebalance after its callbacks.
        message = self._consumer.poll(TICK_S)
        messages = [] if message is None else [message]
        for record in records_in(messages):
            self._read(record)
        if time.monotonic() >= self._commit_at_s:
            self._commit(self._consumer)
        if time.monotonic() >= self._leave_at_s or is_stuck(messages):
            self.close()

    def close(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
            self._consumer = None

    def _on_assign(self, _: Consumer, assigned: list[TopicPartition]) -> None:
        for place in assigned:
            self._committed_before[place.partition] = self._group.committed[place.partition]

    def _on_revoke(self, _: Consumer, revoked: list[TopicPartition]) -> None:
        for place in revoked:
            self._uncommitted.pop(place.partition, None)

    def _read(self, message: Message) -> None:
        partition, _ = place_of(message)
        number = checked_number(message, self._group.topic)
        if number < self._committed_before[partition]:
            raise WrongRecordsError(
                f"the commit of offset {self._committed_before[partition]} of partition "
                f"{partition} is lost: a new owner has read {number}"
            )
        with self._group.lock:
            self._group.sequences[partition].read(number)
        self._uncommitted[partition] = number + 1

    def _commit(self, consumer: Consumer) -> None:
        self._commit_at_s = time.monotonic() + COMMIT_INTERVAL_S
        topic = self._group.topic.name
        offsets = [TopicPartition(topic, *place) for place in self._uncommitted.items()]
        self._uncommitted.clear()
        if not offsets:
            return
        with suppress(KafkaException):  # The next commit makes up for this one.
            for place in consumer.commit(offsets=offsets, asynchronous=False):
                if place.error is None:
                    self._group.committed[place.partition] = place.offset


class CopiesReader(Client):
    """Reads the committed output of the pipeline, which must have each record exactly once."""

    name = f"read_committed consumer of {COPIES.name}"

    def __init__(self, clients: Settings) -> None:
        super().__init__()
        settings = {"group.id": "copies", "enable.auto.commit": False, "check.crcs": True}
        self._consumer = Consumer({**clients, **settings, "auto.offset.reset": "earliest"})
        self._consumer.assign(
            [TopicPartition(COPIES.name, index, OFFSET_BEGINNING) for index in range(PARTITIONS)]
        )
        self._sequences = [
            records.Sequence(f"{COPIES.name}-{index}") for index in range(PARTITIONS)
        ]

    def counts(self) -> Sequence[int]:
        return [sequence.count for sequence in self._sequences]

    def step(self) -> None:
        for message in records_in(self._consumer.consume(1_000, TICK_S)):
            partition, offset = place_of(message)
            where = f"{COPIES.name}-{partition} at offset {offset}"
            number = records.number_in(message.value(), COPIES.record_bytes, where)
            self._sequences[partition].read_once(number)

    def close(self) -> None:
        self._consumer.close()


class ShareGroup(Client):
    """Two members of a share group, which take turns. They release some records, which must come
    again, and accept the others, which must not."""

    name = f"share group of {JOBS.name}"

    def __init__(self, clients: Settings, rng: random.Random) -> None:
        super().__init__()
        self._settings = {
            **clients,
            "group.id": SHARE_GROUP,
            "share.acknowledgement.mode": "explicit",
        }
        self._rng = rng
        self._members: list[ShareConsumer] = []
        self._leave_at_s = time.monotonic() + MEMBERSHIP_S
        self._shares = [records.Shares(f"{JOBS.name}-{index}") for index in range(PARTITIONS)]

    def counts(self) -> Sequence[int]:
        return [shares.count for shares in self._shares]

    def step(self) -> None:
        while len(self._members) < 2:
            self._members.append(ShareConsumer(self._settings))
            self._members[-1].subscribe([JOBS.name])
        for member in self._members:
            self._work(member)
        if time.monotonic() >= self._leave_at_s:
            self._leave_at_s = time.monotonic() + MEMBERSHIP_S
            self._members.pop(0).close()

    def close(self) -> None:
        while self._members:
            self._members.pop().close()

    def _work(self, member: ShareConsumer) -> None:
        try:
            messages = records_in(list(member.poll(TICK_S)))
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            return
        accepted = []
        for message in messages:
            partition, _ = place_of(message)
            number = checked_number(message, JOBS)
            self._shares[partition].delivered(number)
            # A record that is released too often is archived.
            if message.delivery_count() == 1 and self._rng.random() < RELEASED_SHARE:
                member.acknowledge(message, AcknowledgeType.RELEASE)
            else:
                member.acknowledge(message, AcknowledgeType.ACCEPT)
                accepted.append((partition, number))
        errors = member.commit_sync(ATTEMPT_S) if messages else {}
        confirmed = {place.partition for place, error in errors.items() if error is None}
        for partition, number in accepted:
            self._shares[partition].accepted(number, is_confirmed=partition in confirmed)


class Auditor(Client):
    """Reads `ORDERS`, `COPIES` and `ACCOUNTS` from their beginnings, again and again. The other
    readers stay at the end of a log, and would not notice that a later leader lacks older records,
    or has forgotten which transactions were aborted."""

    name = f"rereading of {ORDERS.name}, {COPIES.name} and {ACCOUNTS.name}"
    unit = "passes"
    stall_s_max = ROUNDS_STALL_S

    def __init__(self, clients: Settings, orders: Writer, accounts: Writer) -> None:
        super().__init__()
        self._clients = {**clients, "auto.offset.reset": "earliest", "check.crcs": True}
        self._orders = orders
        self._accounts = accounts
        self._sent_at: dict[float, tuple[int, ...]] = {}
        """How many orders had been sent to each partition at the start of each recent pass."""
        self._passes = [0, 0]

    def counts(self) -> Sequence[int]:
        return (min(self._passes),)

    def step(self) -> None:
        self._read_expiring()
        self._read_accounts()
        self.stopping.wait(AUDIT_INTERVAL_S)

    def close(self) -> None:
        """Each pass closes its consumer."""

    def _read_expiring(self) -> None:
        """Whatever was acknowledged and is too young to have expired must be there, once."""
        self._sent_at[time.monotonic()] = tuple(self._orders.sent)
        acknowledged = self._orders.counts()
        orders = self._read_places(ORDERS)
        copies = self._read_places(COPIES)
        expired_s = time.monotonic() - RETENTION_S + 1
        self._sent_at = {at_s: sent for at_s, sent in self._sent_at.items() if at_s > expired_s}
        if not self._sent_at:
            return
        for partition, first in enumerate(self._sent_at[min(self._sent_at)]):
            orders[partition].check_complete(range(first, acknowledged[partition]))
            last_copy = max(copies[partition].found, default=0)
            copies[partition].check_complete(range(first, last_copy))
        self._passes[0] += 1

    def _read_places(self, topic: Topic) -> list[records.Places]:
        """The committed records of each partition."""
        partitions = [records.Places(f"{topic.name}-{index}") for index in range(PARTITIONS)]
        for message in read_to_the_end(self._clients, topic.name, PARTITIONS):
            partition, offset = place_of(message)
            places = partitions[partition]
            number = records.number_in(message.value(), topic.record_bytes, places.where)
            if topic is ORDERS:
                records.check_offset(number, offset, places.where)
            places.read(number, (partition, offset))
        return partitions

    def _read_accounts(self) -> None:
        """Each key must have its latest value, or stay deleted."""
        began_s = time.monotonic()
        ends = list(self._accounts.counts())
        tables: list[dict[bytes, int]] = [{} for _ in range(PARTITIONS)]
        for message in read_to_the_end(self._clients, ACCOUNTS.name, PARTITIONS):
            partition, offset = place_of(message)
            ends[partition] = max(ends[partition], offset + 1)
            key = message.key() or b""
            if message.value() is None:
                tables[partition].pop(key, None)
            else:
                tables[partition][key] = checked_number(message, ACCOUNTS)
        if time.monotonic() - began_s > COMPACTION_LAG_S / 2:
            return  # Records after the end may have superseded some before it in the meantime.
        for partition, table in enumerate(tables):
            records.check_table(table, ends[partition], f"{ACCOUNTS.name}-{partition}")
        self._passes[1] += 1
