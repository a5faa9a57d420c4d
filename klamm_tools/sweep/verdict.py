"""Explains what went wrong with the data in a failed test.

    the leaders' logs ──────────────────┐
    requests that a fault has affected ─┤
    where clients have begun to read ───┴─▶ verdict ─▶ a line for each fact, with its cause

An application may send identical records on purpose, so they prove nothing by themselves. They
count as duplicates only if the client could not have known that the first copy was stored.
"""

import struct
from base64 import b64decode
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import pairwise
from math import inf
from typing import NamedTuple

from klamm.common.formatting import join_names
from klamm.common.ids import TopicPartition
from klamm.faults.fault import (
    BROKER_KILLED,
    OUTCOMES,
    REQUEST_LOST,
    RESPONSE_HELD,
    RESPONSE_LATE,
    RESPONSE_LOST,
)
from klamm.faults.recorded import AffectedPartition, ReadStart
from klamm.storage.record_batch import NO_PRODUCER_ID, BatchHeader, read_records
from klamm.storage.records import ControlType, CorruptBatchError, Header, Record, control_type

LINES_MAX = 20
NAMED_MAX = 3
"""How many records or partitions are named in a line."""
TEXT_MAX = 40
"""How many characters of a value are shown."""

NOT_CHECKED = "Not checked:"
"""The prefix of lines that are not facts about the data."""

CONSUMER_OFFSETS = "__consumer_offsets"
_OFFSET_KEY_VERSION = b"\0\1"
"""The version that starts the key of a committed offset in this topic, followed by the group, topic
and partition. In values, the offset follows the version."""

TRANSACTION_STATE = "__transaction_state"
_ONGOING = 1
"""The status of an open transaction in this topic."""
_TRANSACTION_VALUE = struct.Struct(">hqhib")
"""The first fields of its values: version, producer id, epoch, timeout and status."""
_TRANSACTIONAL_ID_POSITION = 4
"""In its keys, after the version and the length."""

_WITHOUT_RESPONSE = {
    RESPONSE_LOST: "the response to the first Produce was lost",
    RESPONSE_LATE: "the response to the first Produce was late",
    RESPONSE_HELD: "the response to the first Produce was held",
    BROKER_KILLED: "the broker was killed after handling the first Produce",
}
"""What can happen after a request was carried out."""
_DISCONNECT_OUTCOMES = (RESPONSE_LOST, BROKER_KILLED)
"""The faults after which a producer reports an error to the application, unless it retries."""


class FactKind(Enum):
    """The kinds of facts that the sweep's judge tells apart."""

    MISSING = auto()
    """A refused record is in no log."""
    RESENT = auto()
    """A producer that is not idempotent has stored a retry."""
    READ_AGAIN = auto()
    """A client has read records again, because it could not commit."""
    UNCHECKED = auto()
    """Not a fact: some data could not be examined."""
    OTHER = auto()


class Fact(NamedTuple):
    """Something that went wrong with the data."""

    kind: FactKind
    text: str
    """One sentence."""


class TopicContents(NamedTuple):
    """A topic's contents after a test, excluding aborted and open transactions."""

    values: Counter[bytes | None]
    lag: int
    """The number of records that are after the committed offsets of all groups."""
    is_transactional: bool


class Batch(NamedTuple):
    """A batch of a log, with its records decoded."""

    header: BatchHeader
    records: Sequence[Record]


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """What is known after a test."""

    logs: Mapping[TopicPartition, Sequence[Batch]] = field(default_factory=dict)
    """The leaders' logs, including those of internal topics."""
    access_log: Sequence[AffectedPartition | ReadStart] = ()
    """What faults have affected, and where clients have begun to read, in this order."""
    has_all_reads: bool = False
    """Whether `access_log` has all reads."""
    unread: Mapping[TopicPartition, str] = field(default_factory=dict)
    """Partitions that could not be looked at, and why."""
    now_ms: int = 0
    """In milliseconds since the Unix epoch."""


def facts(evidence: Evidence) -> list[Fact]:
    """What went wrong. Anything uncertain is left out."""
    topics = _topics(evidence)
    all_facts = [Fact(FactKind.OTHER, text) for text in _open_transactions(topics, evidence.now_ms)]
    for index, affected in enumerate(evidence.access_log):
        if isinstance(affected, AffectedPartition) and affected.topic in topics:
            if affected.group:
                rereads = _reread_facts(affected, evidence.access_log[index + 1 :])
                all_facts += (Fact(FactKind.READ_AGAIN, text) for text in rereads)
            else:
                all_facts += _produce_facts(topics[affected.topic], affected)
    reads = [start for start in evidence.access_log if isinstance(start, ReadStart)]
    if evidence.has_all_reads and reads:
        all_facts += (Fact(FactKind.OTHER, text) for text in _never_read_facts(topics, reads))
    for name, topic in topics.items():
        if not _is_internal(name):
            all_facts += (Fact(FactKind.RESENT, text) for text in _duplicates_at_new_leader(topic))
    all_facts = list(dict.fromkeys(all_facts))
    if len(all_facts) > LINES_MAX:
        all_facts[LINES_MAX:] = [Fact(FactKind.OTHER, f"… and {len(all_facts) - LINES_MAX} more")]
    for why in dict.fromkeys(evidence.unread.values()):
        partitions = [
            str(partition) for partition, reason in evidence.unread.items() if reason == why
        ]
        all_facts.append(
            Fact(FactKind.UNCHECKED, f"{NOT_CHECKED} {join_some(partitions)}, because {why}.")
        )
    return all_facts


def contents(evidence: Evidence) -> dict[str, TopicContents]:
    """The topics' contents, excluding internal topics and any that could not be read completely."""
    topics = _topics(evidence)
    committed_offsets = Counter[TopicPartition]()
    for (_, partition), offset in _committed_offsets(topics).items():
        committed_offsets[partition] = max(committed_offsets[partition], offset)
    unread = {partition.topic for partition in evidence.unread}
    by_topic = {}
    for name, topic in topics.items():
        stored_records = [
            stored
            for log in topic.logs.values()
            for stored in log
            if stored.record.offset
            < topic.open_transactions.get(stored.header.producer_id, {}).get(stored.partition, inf)
        ]
        if not _is_internal(name) and name not in unread:
            by_topic[name] = TopicContents(
                Counter(stored.record.value for stored in stored_records),
                sum(
                    stored.record.offset >= committed_offsets[stored.partition]
                    for stored in stored_records
                ),
                any(stored.header.is_transactional for stored in stored_records),
            )
    return by_topic


def _topics(evidence: Evidence) -> dict[str, "_Topic"]:
    topics: dict[str, _Topic] = defaultdict(_Topic)
    for partition, batches in sorted(evidence.logs.items()):
        topics[partition.topic].add(partition, batches)
    for partition in evidence.unread:
        topics[partition.topic].is_complete = False
    return topics


class _StoredRecord(NamedTuple):
    partition: TopicPartition
    record: Record
    header: BatchHeader
    """The header of its batch."""


Content = tuple[bytes | None, bytes | None, tuple[Header, ...]]


def _content(record: Record) -> Content:
    return record.key, record.value, record.headers


class _Topic:
    """The records of a topic, without those of aborted transactions."""

    def __init__(self) -> None:
        self.is_complete = True
        """Whether every record that was ever stored is known, because none was deleted or
        compacted."""
        self.logs: dict[TopicPartition, list[_StoredRecord]] = {}
        self.open_transactions: dict[int, dict[TopicPartition, int]] = defaultdict(dict)
        """For the producers of open transactions, the first offset in each partition."""
        self.identical: dict[Content, list[_StoredRecord]] = defaultdict(list)
        """Records with equal keys, values and headers."""

    def add(self, partition: TopicPartition, batches: Iterable[Batch]) -> None:
        """Add the log of a partition."""
        stored_records: list[_StoredRecord] = []
        aborted: set[int] = set()
        pending: dict[int, list[int]] = defaultdict(list)
        end = 0
        for header, records in batches:
            is_complete = header.records_count == header.last_offset_delta + 1
            self.is_complete &= header.base_offset == end and is_complete
            end = header.next_offset
            if header.is_control:
                ended = pending.pop(header.producer_id, [])
                if control_type(records[0].key) == ControlType.ABORT:
                    aborted.update(ended)
                continue
            stored_records += [_StoredRecord(partition, record, header) for record in records]
            if header.is_transactional:
                pending[header.producer_id] += [record.offset for record in records]
        for producer_id, offsets in pending.items():
            self.open_transactions[producer_id][partition] = offsets[0]
        self.logs[partition] = [
            stored for stored in stored_records if stored.record.offset not in aborted
        ]
        for stored in self.logs[partition]:
            self.identical[_content(stored.record)].append(stored)


def _open_transactions(topics: Mapping[str, _Topic], now_ms: int) -> Iterator[str]:
    """Describe open transactions, unless their coordinator is about to end them."""
    ongoing: dict[str, tuple[int, int]] = {}
    logs = topics[TRANSACTION_STATE].logs if TRANSACTION_STATE in topics else {}
    for _, record, _ in (stored for log in logs.values() for stored in log):
        name = (record.key or b"")[_TRANSACTIONAL_ID_POSITION:].decode(errors="replace")
        _, producer_id, _, _, status = _TRANSACTION_VALUE.unpack_from(record.value or bytes(17))
        if status != _ONGOING:
            ongoing.pop(name, None)
        else:  # It gets a record for each partition that is added.
            ongoing.setdefault(name, (producer_id, record.timestamp_ms))
    for name, (producer_id, since_ms) in sorted(ongoing.items()):
        starts = [
            f"offset {offset} of {partition}"
            for topic in topics
            if not _is_internal(topic)
            for partition, offset in topics[topic].open_transactions.get(producer_id, {}).items()
        ]
        if starts:
            yield (
                f"The transaction of {name} (producer {producer_id}) has been open for "
                f"{max(0, now_ms - since_ms) / 1000:.1f} s. Consumers with read_committed receive "
                f"nothing from {join_some(starts)} onward."
            )


def _reread_facts(
    affected: AffectedPartition, later: Iterable[AffectedPartition | ReadStart]
) -> Iterator[str]:
    """A client reads records again, because their offset was not committed."""
    why = _refusal_reason(affected.then)
    if why is None:
        return
    for start in later:
        if (
            isinstance(start, ReadStart)
            and (start.client_id, start.topic, start.partition)
            == (affected.client_id, affected.topic, affected.partition)
            and start.offset < affected.offset
        ):
            yield (
                f"Group {affected.group} could not commit offset {affected.offset} of "
                f"{affected.topic}-{affected.partition}, because the request {why}. Its client "
                f"{affected.client_id} then read again from offset {start.offset}."
            )
            return


def _never_read_facts(topics: Mapping[str, _Topic], reads: Iterable[ReadStart]) -> Iterator[str]:
    """Records before a group's committed offset that no client has read. The group will not read
    them either."""
    starts: dict[TopicPartition, int] = {}
    for start in reads:
        partition = TopicPartition(start.topic, start.partition)
        starts[partition] = min(start.offset, starts.get(partition, start.offset))
    for (group, partition), committed in sorted(_committed_offsets(topics).items()):
        log = topics[partition.topic].logs.get(partition, []) if partition.topic in topics else []
        first = min(committed, starts.get(partition, committed))
        unread = [stored.record.offset for stored in log if stored.record.offset < first]
        if unread:
            which = f"offset {unread[0]}"
            if len(unread) > 1:
                which = f"offsets {unread[0]} to {unread[-1]}"
            yield (
                f"No consumer read {which} of {partition}, but group {group} committed offset "
                f"{committed}."
            )


def _committed_offsets(topics: Mapping[str, _Topic]) -> dict[tuple[str, TopicPartition], int]:
    """The committed offsets of all groups."""
    offsets: dict[tuple[str, TopicPartition], int] = {}
    topic = topics[CONSUMER_OFFSETS] if CONSUMER_OFFSETS in topics else _Topic()
    for topic_partition, log in topic.logs.items():
        for _, record, header in log:
            key = record.key or b""
            open_partitions = topic.open_transactions.get(header.producer_id, {})
            if key[:2] != _OFFSET_KEY_VERSION or topic_partition in open_partitions:
                continue
            group, rest = _read_string(key[2:])
            name, rest = _read_string(rest)
            partition = TopicPartition(name, int.from_bytes(rest))
            offsets.pop((group, partition), None)
            if record.value is not None:
                offsets[group, partition] = int.from_bytes(record.value[2:10])
    return offsets


def _read_string(data: bytes) -> tuple[str, bytes]:
    """A text after its length, and what follows it."""
    end = 2 + int.from_bytes(data[:2])
    return data[2:end].decode(errors="replace"), data[end:]


def _produce_facts(topic: _Topic, affected: AffectedPartition) -> Iterator[Fact]:
    """What became of the records in a request that a fault has affected."""
    partition = TopicPartition(affected.topic, affected.partition)
    try:
        sent = read_records(b64decode(affected.batch))
    except CorruptBatchError:  # It was refused for that.
        return
    if affected.then in _WITHOUT_RESPONSE:
        yield from _duplicate_facts(topic, partition, affected, sent)
    elif (why := _refusal_reason(affected.then)) is not None:
        yield from _refusal_facts(topic, partition, affected, sent, why)


def _refusal_reason(then: str) -> str | None:
    """Why a request was not carried out; None if it was."""
    if then == REQUEST_LOST:
        return "was lost"
    return None if then in OUTCOMES else f"got {then}"


def _duplicate_facts(
    topic: _Topic, partition: TopicPartition, affected: AffectedPartition, sent: Sequence[Record]
) -> Iterator[Fact]:
    """Records that were stored, but that the client sent again because it did not know."""
    why = _WITHOUT_RESPONSE[affected.then]
    duplicates: list[str] = []
    sent_anew: list[str] = []
    for (content, created_ms), sent_count in Counter(
        (_content(record), record.timestamp_ms) for record in sent
    ).items():
        identical = topic.identical.get(content, [])
        offsets = [
            stored.record.offset
            for stored in identical
            if stored.partition == partition
            and stored.record.timestamp_ms == created_ms
            and stored.record.offset >= affected.offset
        ]
        if len(offsets) > sent_count:
            duplicates.append(f"{_text(content)} at offsets {offsets[0]} and {offsets[sent_count]}")
        elif (
            affected.then in _DISCONNECT_OUTCOMES
            and len(offsets) == sent_count == 1
            and len(identical) == 2
            and identical[0].header.producer_id == NO_PRODUCER_ID
        ):
            # An application, or KafkaJS by itself, has sent a new record, maybe elsewhere.
            other = next(
                stored
                for stored in identical
                if (stored.partition, stored.record.offset) != (partition, offsets[0])
            )
            later_ms = other.record.timestamp_ms - created_ms
            where = "" if other.partition == partition else f" of {other.partition}"
            if later_ms > 0:
                sent_anew.append(
                    f"{_text(content)} at offset {offsets[0]}, and an identical record is at "
                    f"offset {other.record.offset}{where}, created {later_ms} ms later"
                )
    if sent_anew:
        more = f"; likewise for {len(sent_anew) - 1} more" if len(sent_anew) > 1 else ""
        yield Fact(FactKind.RESENT, f"{partition} has {sent_anew[0]}{more}: {why}.")
    if duplicates:
        text = (
            f"{partition} has duplicate records, {join_some(duplicates)}: {why}, and the client "
            "sent it again."
        )
        yield Fact(FactKind.RESENT, text)


def _refusal_facts(
    topic: _Topic,
    partition: TopicPartition,
    affected: AffectedPartition,
    sent: Sequence[Record],
    why: str,
) -> Iterator[Fact]:
    """Records that were not stored when they were first sent."""
    missing = [record for record in sent if not topic.identical.get(_content(record))]
    if missing:
        names = join_some([_text(_content(record)) for record in missing])
        if topic.is_complete:
            yield Fact(FactKind.MISSING, f"{affected.topic} is missing {names}: the Produce {why}.")
        return
    first = sent[0]
    retries = [
        stored
        for stored in topic.identical[_content(first)]
        if stored.partition == partition
        and stored.record.timestamp_ms == first.timestamp_ms
        and stored.record.offset >= affected.offset
    ]
    overtaking = [
        _text(_content(stored.record))
        for stored in topic.logs[partition]
        if retries
        and affected.offset <= stored.record.offset < retries[0].record.offset
        and stored.header.producer_id == retries[0].header.producer_id
        and stored.record.key == first.key
        and stored.record.timestamp_ms >= first.timestamp_ms
    ]
    if overtaking:
        yield Fact(
            FactKind.OTHER,
            f"{partition} has {_text(_content(first))} at offset {retries[0].record.offset}, "
            f"after later records, {join_some(overtaking)}: its first Produce {why}.",
        )


def _duplicates_at_new_leader(topic: _Topic) -> Iterator[str]:
    """Records that a client sent to one leader and again to the next. They have the same timestamp,
    and their producer is not idempotent."""
    duplicates: dict[TopicPartition, list[str]] = defaultdict(list)
    for content, identical in topic.identical.items():
        for first, second in pairwise(identical):
            if (
                first.partition == second.partition
                and first.record.timestamp_ms == second.record.timestamp_ms
                and first.header.producer_id == second.header.producer_id == NO_PRODUCER_ID
                and first.header.leader_epoch < second.header.leader_epoch
            ):
                offsets = f"{first.record.offset} and {second.record.offset}"
                duplicates[first.partition].append(f"{_text(content)} twice, at offsets {offsets}")
    for partition, texts in duplicates.items():
        yield f"{partition} has {join_some(texts)}: the leader changed between them."


def _text(content: Content) -> str:
    """A record as people know it: by its value."""
    key, value, _ = content
    return f"the tombstone of {key!r}" if value is None else value_text(value)


def value_text(value: bytes | None) -> str:
    """A record's value, short and in quotation marks."""
    if value is None:
        return "a tombstone"
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return f"a record of {len(value)} bytes"
    return f'"{text}"' if len(text) <= TEXT_MAX else f'"{text[:TEXT_MAX]}…"'


def join_some(names: Sequence[str]) -> str:
    """Format one or more names as an English list that ends by saying how many more there are."""
    return join_names(names, at_most=NAMED_MAX)


def _is_internal(topic: str) -> bool:
    return topic.startswith("__")
