"""Reads the records of a topic from any position, without a consumer group.

All functions raise the errors of `KafkaClient.send_to_leaders`.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.protocol.messages.fetch import (
    AbortedTransaction,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from klamm.storage.record_batch import iter_batches, walk_records
from klamm.storage.records import Record
from klamm_tools.admin_client import offsets
from klamm_tools.admin_client.kafka_client import KafkaClient, Topics, check
from klamm_tools.admin_client.offsets import Timestamp

PARTITION_BYTES_MAX = 1024 * 1024
"""The most bytes per partition in one response. A larger batch is returned on its own."""

FETCHED_BYTES_MAX = 50 * 1024 * 1024
"""Once a read has this many bytes, it does not ask again for the partitions that were left out."""

DECOMPRESSED_BYTES_MAX = 64 * 1024 * 1024

LEADER_ONLY_FETCH_VERSION = 10
"""The last version of Fetch that only leaders answer. A follower may lack the last records."""

Positions = dict[int, int]
"""The next offset of each partition."""


class StoredRecord(NamedTuple):
    partition: int
    record: Record


class Fetched(NamedTuple):
    records: deque[Record]
    end: int
    """The offset after the records. It may also skip records that are not meant for consumers."""


class Page(NamedTuple):
    records: list[StoredRecord]
    next_positions: Positions
    unavailable: list[int]
    """The partitions that were not read, because no leader responded for them."""
    has_more: bool
    """Whether the other partitions continue after `next_positions`."""


async def positions_at(client: KafkaClient, topic: str, timestamp: int) -> Positions:
    """Return each partition's first offset at or after a timestamp, or else its end offset.
    Partitions without a leader are omitted.

    Args:
        client: The cluster.
        topic: The topic's name.
        timestamp: In milliseconds since the Unix epoch, or a `Timestamp`.
    """
    partitions = [TopicPartition(topic, index) for index in await partitions_of(client, topic)]
    positions = {}
    # A leader that cannot prove that it still leads reports only the earliest offset.
    if timestamp not in (Timestamp.EARLIEST, Timestamp.LATEST):
        positions = await offsets.find(client, partitions, Timestamp.LATEST, waits=False)
    positions |= await offsets.find(client, partitions, timestamp, waits=False)
    return {index: offset for (_, index), offset in positions.items()}


async def last_positions(client: KafkaClient, topic: str, count: int) -> Positions:
    """The beginning of the last `count` offsets in each partition that has a leader."""
    starts = await positions_at(client, topic, Timestamp.EARLIEST)
    ends = await positions_at(client, topic, Timestamp.LATEST)
    return {
        index: max(starts[index], end - count) for index, end in ends.items() if index in starts
    }


async def read(
    client: KafkaClient, topic: str, positions: Mapping[int, int], limit: int
) -> tuple[list[StoredRecord], Positions]:
    """The records and the next positions of `read_page`, which also describes the errors."""
    page = await read_page(client, topic, positions, limit)
    return page.records, page.next_positions


async def read_page(
    client: KafkaClient, topic: str, positions: Mapping[int, int], limit: int
) -> Page:
    """Read records that are stored already, the oldest first.

    Args:
        client: The cluster.
        topic: The topic's name.
        positions: Where to start in each partition; other partitions are not read. If that record
            has been deleted, reading starts at the first remaining one.
        limit: The maximum number of records to return.

    Raises:
        ApiError: REQUEST_TIMED_OUT: A broker could not load the records from its disk in time.
    """
    if not positions:
        return Page([], {}, [], has_more=False)
    fetched, high_watermarks = await _fetch(client, topic, positions)
    next_positions = dict(positions)
    records: list[StoredRecord] = []
    unread = {index: data.records for index, data in fetched.items() if data.records}
    while unread and len(records) < limit:
        index = min(unread, key=lambda index: (unread[index][0].timestamp_ms, index))
        record = unread[index].popleft()
        records.append(StoredRecord(index, record))
        next_positions[index] = record.offset + 1
        if not unread[index]:
            del unread[index]
    for index, data in fetched.items():
        if index not in unread:
            next_positions[index] = max(next_positions[index], data.end)
    has_more = any(next_positions[index] < end for index, end in high_watermarks.items())
    return Page(records, next_positions, sorted(positions.keys() - fetched.keys()), has_more)


async def partitions_of(client: KafkaClient, topic: str) -> list[int]:
    """The indexes of all partitions of a topic, with or without a leader."""
    response = await client.metadata([topic])
    check(response.topics[0])
    return sorted(partition.partition_index for partition in response.topics[0].partitions)


async def _fetch_partitions(
    client: KafkaClient, topic: str, positions: Mapping[int, int]
) -> dict[int, PartitionData]:
    """Each partition's part of a fetch response. A broker leaves out records that it has yet to
    load from its disk, so these partitions are fetched again. Raises as `read`."""

    def request(topics: Topics) -> FetchRequest:
        partitions = [
            FetchPartition(
                partition=index,
                fetch_offset=positions[index],
                partition_max_bytes=PARTITION_BYTES_MAX,
            )
            for index in topics[topic]
        ]
        return FetchRequest(topics=[FetchTopic(topic=topic, partitions=partitions)])

    def results_of(response: FetchResponse) -> dict[TopicPartition, PartitionData]:
        check(response)
        return {
            TopicPartition(fetched.topic, partition_data.partition_index): partition_data
            for fetched in response.responses
            for partition_data in fetched.partitions
        }

    fetched_partitions: dict[int, PartitionData] = {}
    size_bytes = 0
    topic_partitions = [TopicPartition(topic, index) for index in positions]
    while topic_partitions and size_bytes < FETCHED_BYTES_MAX:
        responses = await client.send_to_leaders(
            topic_partitions,
            request,
            results_of,
            waits=False,
            version_max=LEADER_ONLY_FETCH_VERSION,
        )
        for _, index in topic_partitions:  # Its leader may have failed since the last round.
            fetched_partitions.pop(index, None)
        left_out = []
        for (_, index), partition_data in responses.items():
            fetched_partitions[index] = partition_data
            size_bytes += len(partition_data.records or b"")
            if (
                not (partition_data.error_code or partition_data.records)
                and positions[index] < partition_data.high_watermark
            ):
                left_out.append(TopicPartition(topic, index))
        if len(left_out) == len(topic_partitions):
            raise ApiError(
                ErrorCode.REQUEST_TIMED_OUT,
                f"the leader of {topic_partitions[0]} did not load the records from disk in time. "
                "Try again",
            )
        topic_partitions = left_out
    return fetched_partitions


async def _fetch(
    client: KafkaClient, topic: str, positions: Mapping[int, int]
) -> tuple[dict[int, Fetched], Positions]:
    """The records of each partition whose leader responds, and the known high watermarks."""
    fetched: dict[int, Fetched] = {}
    high_watermarks: Positions = {}
    out_of_range: list[int] = []
    for index, partition_data in (await _fetch_partitions(client, topic, positions)).items():
        if partition_data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
            out_of_range.append(index)
            continue
        check(partition_data)
        fetched[index] = decode_batches(partition_data.received_records, positions[index])
        high_watermarks[index] = partition_data.high_watermark
    if out_of_range:
        log_start_offsets = await positions_at(client, topic, Timestamp.EARLIEST)
        retry_positions = {}
        for index in log_start_offsets.keys() & out_of_range:
            if log_start_offsets[index] > positions[index]:
                retry_positions[index] = log_start_offsets[index]
            else:  # It is past the end, and there is nothing to read yet.
                fetched[index] = Fetched(deque(), positions[index])
        if retry_positions:
            retried, retried_high_watermarks = await _fetch(client, topic, retry_positions)
            fetched |= retried
            high_watermarks |= retried_high_watermarks
    return fetched, high_watermarks


def decode_batches(
    data: bytes | memoryview, start: int, aborted: Iterable[AbortedTransaction] | None = None
) -> Fetched:
    """The records of a fetch response from the offset `start` on, without those of the `aborted`
    transactions. The first batch may begin before it."""
    records = deque[Record]()
    end = start
    pending_aborts = deque(
        sorted((transaction.first_offset, transaction.producer_id) for transaction in aborted or ())
    )
    aborted_producers: set[int] = set()
    for header, batch in iter_batches(data):
        end = header.next_offset
        while pending_aborts and pending_aborts[0][0] < end:
            aborted_producers.add(pending_aborts.popleft()[1])
        if header.is_control:
            aborted_producers.discard(header.producer_id)
        elif not (header.is_transactional and header.producer_id in aborted_producers):
            records += (
                record
                for record in walk_records(batch, DECOMPRESSED_BYTES_MAX)
                if record.offset >= start
            )
    return Fetched(records, end)
