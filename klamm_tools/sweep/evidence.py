"""Reads a local cluster's logs straight from disk, which works even if brokers are down."""

import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from klamm.common.ids import TopicPartition
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.records import CorruptBatchError
from klamm.v1 import metadata_pb2
from klamm_tools.sweep.verdict import Batch

BYTES_MAX = 8 * 1024 * 1024
"""Logs larger than this are left out."""


def read_logs(
    directory: Path, topics: Iterable[metadata_pb2.Topic], deadline_s: float
) -> tuple[dict[TopicPartition, list[Batch]], dict[TopicPartition, str]]:
    """Return the leaders' logs, and the reasons why any others could not be read.

    Args:
        directory: The cluster's directory.
        topics: Their partitions are read in this order.
        deadline_s: The `time.monotonic` value after which the remaining partitions are left out.
    """
    logs: dict[TopicPartition, list[Batch]] = {}
    unread: dict[TopicPartition, str] = {}
    for topic in topics:
        for partition in topic.partitions:
            topic_partition = TopicPartition(topic.name, partition.partition)
            # Without a leader, the last one that was in sync has all records.
            leader = partition.leader_id if partition.leader_id >= 0 else [*partition.isr, -1][0]
            try:
                partition_dir = directory / f"broker-{leader}" / "data" / str(topic_partition)
                logs[topic_partition] = list(_batches(partition_dir, deadline_s))
            except (OSError, ValueError, CorruptBatchError, TimeoutError) as error:
                unread[topic_partition] = str(error)
    return logs, unread


def _batches(directory: Path, deadline_s: float) -> Iterator[Batch]:
    files = sorted(directory.glob("*.log"))
    size = sum(file.stat().st_size for file in files)
    if size > BYTES_MAX:
        raise ValueError(f"a log exceeds the limit of {BYTES_MAX:,} bytes")
    for file in files:
        for header, data in iter_batches(file.read_bytes()):
            if time.monotonic() > deadline_s:
                raise TimeoutError("there was no time left")
            yield Batch(header, read_records(data, header=header))
