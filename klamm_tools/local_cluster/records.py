"""Reads the committed records of a topic, for assertions about them.

Tests often read right after a failover or a transaction commit, when an ordinary consumer might
still miss records. To get a complete result, this module takes three precautions:

- It asks the controllers which broker leads each partition. If the controllers have no majority,
  leaders cannot change, so it asks the brokers instead.
- It waits until each leader knows its epoch and high watermark.
- If a transaction has ended but its commit or abort marker has not arrived, it waits for the
  marker. Until then, the leader hides the transaction's records and all later records.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from heapq import merge
from itertools import chain
from typing import Any

from klamm.common.errors import ApiError, ErrorCode, KlammError, NoMajorityError
from klamm.common.ids import TopicPartition
from klamm.config.listeners import parse_address
from klamm.faults.fault import OBSERVER
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchTopic,
    PartitionData,
)
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.protocol.messages.list_transactions import ListTransactionsRequest
from klamm.protocol.messages.metadata import MetadataResponseTopic
from klamm.v1 import metadata_pb2
from klamm_tools.admin_client import offsets, transactions
from klamm_tools.admin_client.kafka_client import RETRY_PAUSE_S, Address, KafkaClient, check
from klamm_tools.admin_client.offsets import CLIENT_REPLICA_ID, Timestamp
from klamm_tools.admin_client.records import PARTITION_BYTES_MAX, StoredRecord, decode_batches
from klamm_tools.local_cluster import majority, status
from klamm_tools.local_cluster.groups import observe
from klamm_tools.local_cluster.harness import Harness

READ_S = 2.0
"""After this long without a response, ask the controllers again who leads, because the broker may
be paused."""

SETTLE_S = 5.0
"""How long a leader may take to learn what is committed, or to commit a transaction marker. This is
longer than a silent follower stays in the ISR of a test's cluster."""

READ_COMMITTED = 1
TOPIC_NAMES_VERSION = 12
"""The last version of Fetch that identifies topics by name."""

Decode = Callable[[bytes | None], Any]

FIELDS: Mapping[str, Callable[[StoredRecord, Decode], Any]] = {
    "value": lambda stored, decode: decode(stored.record.value),
    "key": lambda stored, decode: decode(stored.record.key),
    "headers": lambda stored, decode: [
        (name, decode(value)) for name, value in stored.record.headers
    ],
    "partition": lambda stored, _: stored.partition,
    "offset": lambda stored, _: stored.record.offset,
    "timestamp": lambda stored, _: stored.record.timestamp_ms,
}
"""How each field of a record is read. Values, keys and headers need a function that decodes."""


async def records(harness: Harness, topic: str, *fields: str, text: bool = True) -> list[Any]:
    """The values, or other fields, of all committed records of a topic: the records that a consumer
    with `read_committed` gets. They are ordered by timestamp, but within a partition by offset.

    Records that are not committed yet are left out, and so is everything in a partition from the
    first record of an open transaction on. Otherwise the result is never incomplete: if a leader
    cannot tell within 5 seconds what is committed, an error says why.

    Args:
        topic: The topic's name.
        fields: "value" (the default), "key", "headers" (pairs of name and value), "partition",
            "offset" or "timestamp" (in milliseconds since the Unix epoch). With several fields,
            each record is a tuple.
        text: Decode values, keys and headers as UTF-8; otherwise they are bytes. Null is None.

    Raises:
        ApiError: The topic does not exist (UNKNOWN_TOPIC_OR_PARTITION). Or committed records may be
            missing (OFFSET_NOT_AVAILABLE), because a partition has a new leader or lacks the marker
            of a transaction, and too few brokers are running.
        TimeoutError: A partition has no leader, or its leader does not respond.
        UnreachableError: The controllers have no majority, and a broker with an in-sync replica
            does not respond either. It may have become the leader.
        ValueError: A field does not exist, or a record is not UTF-8.
    """
    fields = fields or ("value",)
    if unknown := [field for field in fields if field not in FIELDS]:
        raise ValueError(f"unknown record field {unknown[0]}; the fields are {', '.join(FIELDS)}")
    stored = await _stored_records(harness, topic)
    try:
        return [_select_fields(record, fields, is_text=text) for record in stored]
    except UnicodeDecodeError as error:
        raise ValueError(f"a record in {topic} is not text ({error}): use text=False") from None


async def _stored_records(harness: Harness, topic: str) -> list[StoredRecord]:
    """Read a topic, and retry while its leaders change. Raises the errors of `records`."""
    layout = harness.local.layout
    brokers = {broker.node_id: parse_address(broker.address) for broker in layout.brokers}
    settle_s = SETTLE_S + harness.extra_wait_s
    stored: list[StoredRecord] = []
    failure: KlammError | None = None  # `until` would retry after it.

    async def read() -> bool:
        nonlocal stored, failure
        try:
            described = await describe(harness, topic)
        except NoMajorityError as error:
            failure = error
            return True
        if not described:
            why = f"topic {topic} does not exist"
            failure = ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, why)
            return True
        client = KafkaClient(layout.bootstrap_servers, READ_S, harness.security, client_id=OBSERVER)
        with closing(client):
            try:
                stored = await _read_topic(client, described[0], brokers, settle_s)
            except ApiError as error:
                if error.code is not ErrorCode.OFFSET_NOT_AVAILABLE:
                    raise
                failure = error
        return True

    await status.until(harness, read, f"the records of {topic}")
    if failure is not None:
        raise failure
    return stored


async def describe(harness: Harness, topic: str) -> list[metadata_pb2.Topic]:
    """The topic with its current leaders; empty if it does not exist.

    Raises:
        NoMajorityError: Neither the controllers nor the brokers can tell who leads.
        KlammError: No controller has responded.
    """
    if majority.why_no_majority(harness):
        brokers = harness.local.layout.brokers
        queries = (_topic_from_broker(harness, broker.address, topic) for broker in brokers)
        views = {
            broker.node_id: view
            for broker, view in zip(brokers, await asyncio.gather(*queries), strict=True)
            if view is not None
        }
        if len(views) == len(brokers) and not any(view.partitions for view in views.values()):
            return []
        if partitions := _latest_leaders(views):
            return [metadata_pb2.Topic(name=topic, partitions=partitions)]
    try:
        return await status.topics(harness, topic)
    except NoMajorityError as error:
        why = f"the brokers that respond cannot tell who leads {topic}, and {error}"
        raise NoMajorityError(why) from None


async def _topic_from_broker(
    harness: Harness, address: str, topic: str
) -> MetadataResponseTopic | None:
    """What one broker knows about a topic; None if the broker does not respond."""
    client = KafkaClient(address, READ_S, harness.security, client_id=OBSERVER)
    with closing(client), suppress(KlammError):
        return (await client.metadata([topic])).topics[0]
    return None


def _latest_leaders(views: Mapping[int, MetadataResponseTopic]) -> list[metadata_pb2.Partition]:
    """The leader and leader epoch of each partition, from what brokers know, by their ids.

    A broker that was cut off may name a former leader, so the latest epoch wins. The result is
    empty if a partition has no leader, or if an in-sync replica has not responded and so may be a
    later leader.
    """
    if len({view.topic_id for view in views.values() if view.partitions}) > 1:
        return []
    partitions = [partition for view in views.values() for partition in view.partitions]
    partitions.sort(
        key=lambda partition: (
            partition.partition_index,
            partition.leader_epoch,
            -len(partition.isr_nodes),
        )
    )
    latest = {partition.partition_index: partition for partition in partitions}
    if any(
        {partition.leader_id, *partition.isr_nodes} - views.keys() for partition in latest.values()
    ):
        return []
    return [
        metadata_pb2.Partition(
            partition=index, leader_id=partition.leader_id, leader_epoch=partition.leader_epoch
        )
        for index, partition in latest.items()
    ]


async def empty_partitions(harness: Harness) -> set[TopicPartition]:
    """The partitions without records, except those of internal topics."""
    partitions = [
        TopicPartition(topic.name, partition.partition)
        for topic in await status.topics(harness)
        for partition in topic.partitions
        if not topic.name.startswith("__")
    ]

    async def find(client: KafkaClient) -> set[TopicPartition]:
        starts = await offsets.find(client, partitions, Timestamp.EARLIEST)
        ends = await offsets.find(client, partitions, Timestamp.LATEST)
        return {partition for partition in starts if starts[partition] == ends.get(partition)}

    return await observe(harness, find)


async def delete_records(harness: Harness, partitions: Iterable[TopicPartition]) -> None:
    """Delete all records of these partitions, except where the topic is compacted."""
    await observe(
        harness, lambda client: offsets.delete_records(client, dict.fromkeys(partitions, -1))
    )


async def _read_topic(
    client: KafkaClient, topic: metadata_pb2.Topic, brokers: Mapping[int, Address], settle_s: float
) -> list[StoredRecord]:
    """All committed records of a topic, ordered by timestamp, but within a partition by offset.

    Args:
        client: A client of the brokers.
        topic: The topic with its current leaders.
        brokers: The addresses of all brokers, by id.
        settle_s: How long to wait for a leader that cannot tell what is committed.

    Raises:
        ApiError: That time has passed (OFFSET_NOT_AVAILABLE).
        KlammError: A leader is not ready, or has been replaced. The caller should retry.
    """
    logs = []
    for partition in topic.partitions:
        if partition.leader_id not in brokers:
            why = f"{topic.name}-{partition.partition} has no leader"
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, why)
        leader = _Leader(client, brokers, topic.name, partition)
        logs.append(await leader.read(settle_s))
    return list(merge(*logs, key=lambda stored: stored.record.timestamp_ms))


class _Leader:
    """Sends requests to the leader of a partition, in one leader epoch."""

    def __init__(
        self,
        client: KafkaClient,
        brokers: Mapping[int, Address],
        topic: str,
        partition: metadata_pb2.Partition,
    ) -> None:
        self._client = client
        self._brokers = brokers
        self._address = brokers[partition.leader_id]
        self._topic = topic
        self._partition = partition
        self._name = f"{topic}-{partition.partition}"

    async def read(self, settle_s: float) -> list[StoredRecord]:
        """The committed records of the partition.

        Raises:
            KlammError: As `_read_topic`.
        """
        high_watermark = await self._wait_for_high_watermark(settle_s)
        end = await self._wait_for_markers(high_watermark, settle_s)
        position = await self._list_offset(Timestamp.EARLIEST)
        if position >= end:
            # A sweep calls a record lost only if it has seen a fetch that looked for it.
            await self._fetch(position)
        partition_records: list[StoredRecord] = []
        while position < end:
            data = await self._fetch(position)
            fetched = decode_batches(data.received_records, position, data.aborted_transactions)
            if fetched.end <= position:
                why = f"{self._name} has returned no records at offset {position}, before its end"
                raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, why)
            partition_records += (
                StoredRecord(self._partition.partition, record) for record in fetched.records
            )
            position = fetched.end
        return partition_records

    async def _wait_for_high_watermark(self, settle_s: float) -> int:
        """The high watermark. A new leader withholds it until enough followers have confirmed the
        records that it started with (KIP-207).

        Raises:
            KlammError: As `_read_topic`.
        """
        deadline_s = time.monotonic() + settle_s
        is_past_deadline = False
        while not is_past_deadline:
            is_past_deadline = time.monotonic() >= deadline_s
            try:
                return await self._list_offset(Timestamp.LATEST)
            except ApiError as error:
                if error.code is not ErrorCode.OFFSET_NOT_AVAILABLE:
                    raise
            await asyncio.sleep(RETRY_PAUSE_S)
        raise self._incomplete(
            f"its new leader, broker-{self._partition.leader_id}, does not know yet which records "
            "are committed. To learn that, it needs at least min.insync.replicas in-sync replicas"
        )

    async def _wait_for_markers(self, high_watermark: int, settle_s: float) -> int:
        """The last stable offset, once it has reached `high_watermark` or an open transaction. A
        producer learns that its transaction has ended before the markers reach the partitions.

        Raises:
            KlammError: As `_read_topic`.
        """
        deadline_s = time.monotonic() + settle_s
        stable = await self._list_offset(Timestamp.LATEST, READ_COMMITTED)
        while stable < high_watermark:
            is_past_deadline = time.monotonic() >= deadline_s
            is_open = await self._is_open_at(stable)
            # If the offset has moved meanwhile, the open transaction may be the producer's next.
            before = stable
            stable = await self._list_offset(Timestamp.LATEST, READ_COMMITTED)
            if stable == before:
                if is_open:
                    break
                if is_past_deadline:
                    raise self._incomplete(
                        f"the transaction at offset {stable} may have ended, but its marker is not "
                        "committed. That needs the transaction's coordinator, and at least "
                        "min.insync.replicas in-sync replicas"
                    )
                await asyncio.sleep(RETRY_PAUSE_S)
        return stable

    async def _is_open_at(self, offset: int) -> bool:
        """Whether a coordinator confirms that the transaction at this offset is not ending."""
        partition = TopicPartition(self._topic, self._partition.partition)
        producers = (await transactions.producers(self._client, [partition], self._address))[
            partition
        ]
        ids = [
            producer.producer_id
            for producer in producers
            if 0 <= producer.current_txn_start_offset <= offset
        ]
        if not ids:  # The marker is written, but not committed.
            return False
        request = ListTransactionsRequest(state_filters=[], producer_id_filters=ids)

        async def states_from_broker(broker: Address) -> list[str]:
            try:
                response = await self._client.send(broker, request, fail_fast=True)
            except KlammError:  # Only the coordinator has to respond.
                return []
            return [listed.transaction_state for listed in response.transaction_states]

        states = [*chain(*await asyncio.gather(*map(states_from_broker, self._brokers.values())))]
        return bool(states) and not any(state.startswith("Prepare") for state in states)

    def _incomplete(self, why: str) -> ApiError:
        return ApiError(
            ErrorCode.OFFSET_NOT_AVAILABLE,
            f"the records of {self._name} cannot be read completely: {why}. Read them when the "
            "brokers are back and in sync, or keep more brokers running.",
        )

    async def _list_offset(self, timestamp: Timestamp, isolation_level: int = 0) -> int:
        partition = ListOffsetsPartition(
            partition_index=self._partition.partition,
            current_leader_epoch=self._partition.leader_epoch,
            timestamp=timestamp,
        )
        topic = ListOffsetsTopic(name=self._topic, partitions=[partition])
        request = ListOffsetsRequest(
            replica_id=CLIENT_REPLICA_ID, isolation_level=isolation_level, topics=[topic]
        )
        response = await self._client.send(self._address, request)
        (result,) = response.topics[0].partitions
        check(result)
        return result.offset

    async def _fetch(self, offset: int) -> PartitionData:
        """The partition's part of a fetch response.

        Raises:
            KlammError: The fetch has failed, or was throttled.
        """
        partition = FetchPartition(
            partition=self._partition.partition,
            current_leader_epoch=self._partition.leader_epoch,
            fetch_offset=offset,
            partition_max_bytes=PARTITION_BYTES_MAX,
        )
        topic = FetchTopic(topic=self._topic, partitions=[partition])
        request = FetchRequest(isolation_level=READ_COMMITTED, topics=[topic])
        response = await self._client.send(self._address, request, version_max=TOPIC_NAMES_VERSION)
        check(response)
        if not response.responses:
            why = f"a quota has throttled the fetch from {self._name}"
            raise ApiError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, why)
        data = response.responses[0].partitions[0]
        check(data)
        return data


def _select_fields(stored: StoredRecord, fields: tuple[str, ...], *, is_text: bool) -> Any:
    """The named field of a record, or a tuple of several.

    Raises:
        UnicodeDecodeError: `is_text` is set, but the field is not UTF-8.
    """
    decode = _text if is_text else _bytes
    values = tuple(FIELDS[field](stored, decode) for field in fields)
    return values[0] if len(values) == 1 else values


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode()


def _bytes(data: bytes | None) -> bytes | None:
    return data
