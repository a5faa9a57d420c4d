"""Reads the committed records of a topic, for assertions about them.

A test asks right after a failover or a commit, when a consumer would still get too few records. So
the controllers name the leaders, and each leader must know its epoch and what is committed.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from heapq import merge
from typing import Any

from klamm.admin_client import offsets, transactions
from klamm.admin_client.kafka_client import RETRY_PAUSE_S, Address, KafkaClient, Place, check
from klamm.admin_client.offsets import CLIENT_REPLICA_ID, Timestamp
from klamm.admin_client.records import PARTITION_BYTES_MAX, StoredRecord, decode_batches
from klamm.common.config.listeners import parse_address
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.faults.fault import OBSERVER
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.common.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.local_cluster import status
from klamm.local_cluster.groups import observe
from klamm.local_cluster.harness import Harness
from klamm.v1 import metadata_pb2

READ_S = 2.0
"""After this time without a response, the controllers are asked again who leads, because the broker
may be paused."""

MARKERS_S = 2.0
"""How long to wait for the markers of transactions that have ended."""

READ_COMMITTED = 1
TOPIC_NAMES_VERSION = 12
"""The last version of Fetch with names of topics."""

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

    Args:
        topic: The topic's name.
        fields: "value" (the default), "key", "headers" (pairs of name and value), "partition",
            "offset" or "timestamp" (in milliseconds since the Unix epoch). With several fields,
            each record is a tuple.
        text: Decode values, keys and headers as UTF-8; otherwise they are bytes. Null is None.

    Raises:
        ApiError: The topic does not exist (UNKNOWN_TOPIC_OR_PARTITION).
        ValueError: A field does not exist, or a record is not UTF-8.
    """
    fields = fields or ("value",)
    if unknown := [field for field in fields if field not in FIELDS]:
        raise ValueError(f"unknown record field {unknown[0]}; the fields are {', '.join(FIELDS)}")
    if not await status.topics(harness, topic):
        raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {topic} does not exist")
    stored: list[StoredRecord] = []
    layout = harness.local.layout
    brokers = {broker.node_id: parse_address(broker.address) for broker in layout.brokers}

    async def read() -> bool:
        client = KafkaClient(layout.bootstrap_servers, READ_S, harness.security, client_id=OBSERVER)
        with closing(client):
            for described in await status.topics(harness, topic):
                stored.extend(await _read_topic(client, described, brokers))
        return True

    await status.until(harness, read, f"the records of {topic}")
    try:
        return [_selected(record, fields, is_text=text) for record in stored]
    except UnicodeDecodeError as error:
        raise ValueError(f"a record in {topic} is not text ({error}): use text=False") from None


async def empty_partitions(harness: Harness) -> set[Place]:
    """The partitions without records, except those of internal topics."""
    places = [
        (topic.name, row.partition)
        for topic in await status.topics(harness)
        for row in topic.partitions
        if not topic.name.startswith("__")
    ]

    async def find(client: KafkaClient) -> set[Place]:
        starts = await offsets.find(client, places, Timestamp.EARLIEST)
        ends = await offsets.find(client, places, Timestamp.LATEST)
        return {place for place in starts if starts[place] == ends.get(place)}

    return await observe(harness, find)


async def delete_records(harness: Harness, places: Iterable[Place]) -> None:
    """Delete all records of these partitions, except where the topic is compacted."""
    await observe(harness, lambda client: offsets.delete_records(client, dict.fromkeys(places, -1)))


async def _read_topic(
    client: KafkaClient, topic: metadata_pb2.Topic, brokers: Mapping[int, Address]
) -> list[StoredRecord]:
    """All committed records of a topic, ordered by timestamp, but within a partition by offset.

    Args:
        client: A client of the brokers.
        topic: The topic as a controller has just described it.
        brokers: The addresses of all brokers, by id.

    Raises:
        KlammError: A leader is not ready, or has been replaced. The caller should retry.
    """
    logs = []
    for partition in topic.partitions:
        if partition.leader_id not in brokers:
            why = f"{topic.name}-{partition.partition} has no leader"
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, why)
        leader = _Leader(client, brokers[partition.leader_id], topic.name, partition)
        logs.append(await leader.read())
    return list(merge(*logs, key=lambda stored: stored.record.timestamp_ms))


class _Leader:
    """Sends requests to the leader of a partition, in one leader epoch."""

    def __init__(
        self, client: KafkaClient, address: Address, topic: str, partition: metadata_pb2.Partition
    ) -> None:
        self._client = client
        self._address = address
        self._topic = topic
        self._partition = partition

    async def read(self) -> list[StoredRecord]:
        if len(self._partition.isr) > 1:
            # A new leader refuses this until its followers have told it what is committed
            # (KIP-207). One without followers would never learn more.
            await self._list_offset(Timestamp.LATEST)
        position = await self._list_offset(Timestamp.EARLIEST)
        data = await self._fetch(position)
        if data.last_stable_offset < data.high_watermark:
            await _wait_for_markers(self._client)
            data = await self._fetch(position)
        found: list[StoredRecord] = []
        end = data.last_stable_offset
        while data.records:
            records, position = decode_batches(data.records, position, data.aborted_transactions)
            found += (StoredRecord(self._partition.partition, record) for record in records)
            if position >= end:
                break
            data = await self._fetch(position)
        return found

    async def _list_offset(self, timestamp: Timestamp) -> int:
        partition = ListOffsetsPartition(
            partition_index=self._partition.partition,
            current_leader_epoch=self._partition.leader_epoch,
            timestamp=timestamp,
        )
        topic = ListOffsetsTopic(name=self._topic, partitions=[partition])
        request = ListOffsetsRequest(replica_id=CLIENT_REPLICA_ID, topics=[topic])
        response = await self._client.ask(self._address, ApiKey.LIST_OFFSETS, request)
        (row,) = response.topics[0].partitions
        check(row)
        return int(row.offset)

    async def _fetch(self, offset: int) -> Any:
        partition = FetchPartition(
            partition=self._partition.partition,
            current_leader_epoch=self._partition.leader_epoch,
            fetch_offset=offset,
            partition_max_bytes=PARTITION_BYTES_MAX,
        )
        topic = FetchTopic(topic=self._topic, partitions=[partition])
        request = FetchRequest(isolation_level=READ_COMMITTED, topics=[topic])
        response = await self._client.ask(
            self._address, ApiKey.FETCH, request, version_max=TOPIC_NAMES_VERSION
        )
        check(response)
        data = response.responses[0].partitions[0]
        check(data)
        return data


async def _wait_for_markers(client: KafkaClient) -> None:
    """Wait until the partitions have the markers of ended transactions. A producer learns earlier
    that its transaction has ended. With too few brokers, the markers are never written."""
    with suppress(TimeoutError, KlammError):
        async with asyncio.timeout(MARKERS_S):
            while any(  # noqa: ASYNC110 - other processes set no Event
                listed.state.startswith("Prepare")
                for listed in await transactions.list_transactions(client)
            ):
                await asyncio.sleep(RETRY_PAUSE_S)


def _selected(stored: StoredRecord, fields: tuple[str, ...], *, is_text: bool) -> Any:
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
