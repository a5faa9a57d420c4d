"""The lag of the groups that this broker coordinates, for `/metrics` and share groups' offsets.

The committed offsets come from `GroupPartition`. A partition's log offsets come from the local
replica if there is one, and otherwise from the partition's leader.
"""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from broker.groups.group_partition import GroupPartition
from broker.peers import Connect, Link
from broker.replica.manager import ReplicaManager
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, NodeId, PartitionKey
from klamm.common.time_slices import TimeSlices
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import MetadataImage
from klamm.protocol.messages.list_offsets import (
    EARLIEST,
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.telemetry import metrics
from klamm.telemetry.logs import RateLimitedLogger, logger

_log = logger(__name__)
_failures = RateLimitedLogger(_log)

INTERVAL_S = 5.0

SERIES_MAX = 10_000
"""The maximum number of (group, partition) series to export. Monitoring systems struggle with
more."""

REQUEST_TIMEOUT_MS = 2_000

LIST_OFFSETS_VERSION = 9


class OffsetRange(NamedTuple):
    """The range of offsets that consumers can read."""

    start: int
    end: int


class LagGauges:
    """Updates the gauges. It remembers the last values, so that only changed ones are set."""

    def __init__(self, config: BrokerConfig, replicas: ReplicaManager, connect: Connect) -> None:
        self._config = config
        self._replicas = replicas
        self._connect = connect
        self._exported: dict[tuple[str, str, str], int] = {}
        self._is_truncated = False
        self._time_slices = TimeSlices()

    async def export(self, partitions: Iterable[GroupPartition]) -> None:
        """Export these values, and remove all others."""
        committed = await self._committed_offsets(partitions)
        keys = {key for _, key in committed}
        ranges = await offset_ranges_of(keys, self._config, self._replicas, self._connect)
        lags = {
            (group_id, key[0], str(key[1])): max(
                0, offset_range.end - max(offset, offset_range.start)
            )
            for (group_id, key), offset in committed.items()
            if (offset_range := ranges.get(key)) is not None
        }
        for labels in self._exported.keys() - lags.keys():
            await self._time_slices.wait()
            metrics.GROUP_LAG.remove(*labels)
        for labels, lag in lags.items():
            if self._exported.get(labels) != lag:
                await self._time_slices.wait()
                metrics.GROUP_LAG.labels(*labels).set(lag)
        self._exported = lags

    async def _committed_offsets(
        self, partitions: Iterable[GroupPartition]
    ) -> dict[tuple[str, PartitionKey], int]:
        """The offsets by group id and partition: the first SERIES_MAX, in the order of group
        ids."""
        coordinators: dict[str, GroupPartition] = {}
        for partition in partitions:
            coordinators |= dict.fromkeys(partition.groups, partition)
        committed: dict[tuple[str, PartitionKey], int] = {}
        for group_id in sorted(coordinators):
            await self._time_slices.wait()
            offsets = coordinators[group_id].valid_offsets(group_id, self._replicas.image)
            for key, offset in offsets.items():
                if len(committed) == SERIES_MAX:
                    if not self._is_truncated:
                        message = "too many groups to report the lag of all of them"
                        _log.warning(message, shown=SERIES_MAX)
                    self._is_truncated = True
                    return committed
                committed[group_id, key] = offset.offset
        return committed


async def offset_ranges_of(
    keys: Iterable[PartitionKey], config: BrokerConfig, replicas: ReplicaManager, connect: Connect
) -> dict[PartitionKey, OffsetRange]:
    """The logs of these partitions, as far as they are known."""
    ranges: dict[PartitionKey, OffsetRange] = {}
    keys_by_leader: dict[NodeId, list[PartitionKey]] = {}
    image = replicas.image
    for key in keys:
        partition = replicas.partition(*key)
        topic = image.topics.named(key[0])
        if partition is not None and partition.is_usable:
            ranges[key] = OffsetRange(partition.log_start_offset, partition.high_watermark)
        elif topic is not None and 0 <= key[1] < len(topic.partitions):
            keys_by_leader.setdefault(topic.partitions[key[1]].leader, []).append(key)
    requests = [
        _query_leader(leader, leader_keys, config, image, connect)
        for leader, leader_keys in keys_by_leader.items()
    ]
    for leader_ranges in await asyncio.gather(*requests):
        ranges |= leader_ranges
    return ranges


async def _query_leader(
    leader: NodeId,
    keys: list[PartitionKey],
    config: BrokerConfig,
    image: MetadataImage,
    connect: Connect,
) -> dict[PartitionKey, OffsetRange]:
    broker = image.brokers.get(leader)
    endpoint = None if broker is None else broker.endpoint(config.inter_broker_listener_name)
    if endpoint is None:
        return {}
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_MS / 1_000):
            link = await connect(endpoint.host, endpoint.port)
        try:
            starts, ends = [await _list_offsets(link, spec, keys) for spec in (EARLIEST, LATEST)]
        finally:
            link.close()
    except OSError as error:
        _failures.warning("failed to compute lag", leader=leader, error=error)
        return {}
    return {key: OffsetRange(starts[key], ends[key]) for key in starts.keys() & ends.keys()}


async def _list_offsets(
    link: Link, timestamp: int, keys: Iterable[PartitionKey]
) -> dict[PartitionKey, int]:
    """Ask the leader of these partitions for their offsets at `timestamp`.

    Raises:
        OSError: The leader does not answer.
    """
    topics: dict[str, list[ListOffsetsPartition]] = {}
    for topic, index in keys:
        partition = ListOffsetsPartition(partition_index=index, timestamp=timestamp)
        topics.setdefault(topic, []).append(partition)
    request = ListOffsetsRequest(
        replica_id=NO_NODE,
        topics=[
            ListOffsetsTopic(name=name, partitions=partitions)
            for name, partitions in topics.items()
        ],
    )
    response = await link.send(LIST_OFFSETS_VERSION, request, REQUEST_TIMEOUT_MS)
    return {
        (topic.name, partition.partition_index): partition.offset
        for topic in response.topics
        for partition in topic.partitions
        if partition.error_code == ErrorCode.NONE
    }
