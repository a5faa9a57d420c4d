"""Finds offsets in the logs of partitions, and deletes records before an offset.

All functions raise the errors of `KafkaClient.send_to_leaders`.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import IntEnum

from klamm.common.errors import ApiError
from klamm.common.ids import TopicPartition
from klamm.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm_tools.admin_client.kafka_client import (
    KafkaClient,
    Topics,
    by_partition,
    error_in,
    error_of,
)

TIMEOUT_MS = 30_000
"""How long a leader may wait for its followers."""

PARTITIONS_PER_LOOKUP = 5_000

CLIENT_REPLICA_ID = -1


class Timestamp(IntEnum):
    """The special timestamps that `find` accepts."""

    LATEST = -1
    EARLIEST = -2
    MAX_TIMESTAMP = -3
    EARLIEST_LOCAL = -4
    LATEST_TIERED = -5
    EARLIEST_PENDING_UPLOAD = -6


async def find_with_errors(
    client: KafkaClient, partitions: Iterable[TopicPartition], timestamp: int, *, waits: bool = True
) -> dict[TopicPartition, int | ApiError]:
    """Find the offset of each partition's first record at or after a timestamp.

    Args:
        client: The cluster.
        partitions: The partitions, which may belong to any topics.
        timestamp: Milliseconds since the Unix epoch, or a `Timestamp`.
        waits: Whether to wait for leaders. Otherwise leaderless partitions are omitted too.

    Returns:
        For each partition its offset, or why it has none. Partitions without such a record are
        omitted.
    """

    def request(topics: Topics) -> ListOffsetsRequest:
        return ListOffsetsRequest(
            replica_id=CLIENT_REPLICA_ID,
            topics=[
                ListOffsetsTopic(
                    name=name,
                    partitions=[
                        ListOffsetsPartition(partition_index=partition, timestamp=timestamp)
                        for partition in partitions
                    ],
                )
                for name, partitions in topics.items()
            ],
            timeout_ms=TIMEOUT_MS,
        )

    results: dict[TopicPartition, ListOffsetsPartitionResponse] = {}
    for part in client.job.parts(sorted(partitions), "looking up offsets", PARTITIONS_PER_LOOKUP):
        results |= await client.send_to_leaders(
            part, request, lambda response: by_partition(response.topics), waits=waits
        )
    return {
        partition: error_of(result.error_code) if result.error_code else result.offset
        for partition, result in sorted(results.items())
        if result.error_code or result.offset >= 0
    }


async def find(
    client: KafkaClient, partitions: Iterable[TopicPartition], timestamp: int, *, waits: bool = True
) -> dict[TopicPartition, int]:
    """As `find_with_errors`.

    Raises:
        ApiError: There is an error in one of the partitions.
    """
    results = await find_with_errors(client, partitions, timestamp, waits=waits)
    for offset in results.values():
        if isinstance(offset, ApiError):
            raise offset
    return {partition: offset for partition, offset in results.items() if isinstance(offset, int)}


async def delete_records(
    client: KafkaClient, offsets: Mapping[TopicPartition, int]
) -> dict[TopicPartition, int | ApiError]:
    """Delete the records before these offsets; -1 stands for the high watermark.

    Returns:
        For each partition its new first offset, or why nothing was deleted.
    """

    def request(topics: Topics) -> DeleteRecordsRequest:
        return DeleteRecordsRequest(
            topics=[
                DeleteRecordsTopic(
                    name=name,
                    partitions=[
                        DeleteRecordsPartition(
                            partition_index=partition,
                            offset=offsets[TopicPartition(name, partition)],
                        )
                        for partition in partitions
                    ],
                )
                for name, partitions in topics.items()
            ],
            timeout_ms=TIMEOUT_MS,
        )

    results: dict[TopicPartition, DeleteRecordsPartitionResult] = {}
    for part in client.job.parts(sorted(offsets), "deleting records"):
        results |= await client.send_to_leaders(
            part, request, lambda response: by_partition(response.topics)
        )
        for partition in part:
            client.job.record(partition, error_in(results[partition]))
    return {
        partition: error_of(result.error_code) if result.error_code else result.low_watermark
        for partition, result in sorted(results.items())
    }


async def at_time(
    client: KafkaClient, partitions: Collection[TopicPartition], time_ms: int
) -> tuple[dict[TopicPartition, int], list[TopicPartition]]:
    """Return the offset of each partition's first record at or after a time, or else its log end
    offset, along with the partitions that have no such record."""
    offsets = await find(client, partitions, time_ms)
    without_record = sorted(set(partitions) - offsets.keys())
    return offsets | await find(client, without_record, Timestamp.LATEST), without_record
