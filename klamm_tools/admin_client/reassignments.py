"""Moves partitions to other brokers, and replicas to other log directories of their broker.

All functions raise the errors of `KafkaClient.any`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.config.throttles import Side
from klamm.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from klamm.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
)
from klamm.protocol.messages.describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
)
from klamm.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    OngoingPartitionReassignment,
)
from klamm_tools.admin_client import configs
from klamm_tools.admin_client.configs import Resource, ResourceType
from klamm_tools.admin_client.kafka_client import KafkaClient, by_topic, check, error_in, error_of

Assignment = Mapping[TopicPartition, Sequence[int]]
"""The brokers of each partition, the preferred leader first."""

TIMEOUT_MS = 60_000
"""How long a broker may take for a change."""

BROKER_RATES = tuple(side.rate_key for side in Side)
LOG_DIR_RATE = "replica.alter.log.dirs.io.max.bytes.per.second"
TOPIC_REPLICAS = tuple(side.replicas_key for side in Side)


class Replica(NamedTuple):
    topic: str
    partition: int
    broker: int

    def __str__(self) -> str:
        return "-".join(map(str, self))


class LogDirs(NamedTuple):
    current: str | None = None
    future: str | None = None
    """The directory to which the replica is being moved."""
    size_bytes: int = 0
    """The size of the replica in its current directory."""


async def ongoing(client: KafkaClient) -> dict[TopicPartition, OngoingPartitionReassignment]:
    """The partitions that are moving to other brokers."""
    request = ListPartitionReassignmentsRequest()
    response = await client.any(request)
    check(response)
    return {
        TopicPartition(topic.name, partition.partition_index): partition
        for topic in response.topics
        for partition in topic.partitions
    }


async def alter(
    client: KafkaClient,
    targets: Mapping[TopicPartition, Sequence[int] | None],
    *,
    allow_replication_factor_change: bool = True,
) -> dict[TopicPartition, ApiError]:
    """Start moving partitions to these brokers, or cancel a move (None). Returns the rejections."""
    errors: dict[TopicPartition, ApiError] = {}
    for part in client.job.parts(targets, "reassigning partitions"):
        part_targets = {partition: targets[partition] for partition in part}
        errors |= await _alter(client, part_targets, allow_replication_factor_change)
        for partition in part:
            client.job.record(partition, errors.get(partition))
    return errors


async def _alter(
    client: KafkaClient,
    targets: Mapping[TopicPartition, Sequence[int] | None],
    allow_replication_factor_change: bool,
) -> dict[TopicPartition, ApiError]:
    topics: dict[str, list[ReassignablePartition]] = {}
    for (topic, index), replicas in targets.items():
        brokers = None if replicas is None else list(replicas)
        partition = ReassignablePartition(partition_index=index, replicas=brokers)
        topics.setdefault(topic, []).append(partition)
    request = AlterPartitionReassignmentsRequest(
        timeout_ms=TIMEOUT_MS,
        allow_replication_factor_change=allow_replication_factor_change,
        topics=[
            ReassignableTopic(name=name, partitions=partitions)
            for name, partitions in topics.items()
        ],
    )
    response = await client.any(request)
    check(response)
    return {
        TopicPartition(topic.name, partition.partition_index): error_of(
            partition.error_code, partition.error_message
        )
        for topic in response.responses
        for partition in topic.partitions
        if partition.error_code
    }


def propose(
    current: Assignment, brokers: Iterable[int], racks: Mapping[int, str | None], start: int
) -> dict[TopicPartition, list[int]]:
    """Spread partitions evenly over brokers, and the replicas of each over their racks.

    Args:
        current: The partitions, each of which keeps its replication factor.
        brokers: The brokers that may hold replicas.
        racks: Each broker's rack.
        start: Where to start in the list of brokers. Vary it, so that the first broker does not get
            a replica of every small topic.

    Raises:
        ApiError: There are too few brokers.
    """
    by_rack: dict[str | None, list[int]] = {}
    for broker in sorted(brokers):
        by_rack.setdefault(racks.get(broker), []).append(broker)
    longest = max(map(len, by_rack.values()), default=0)
    ring = [rack[i] for i in range(longest) for rack in by_rack.values() if i < len(rack)]
    proposed = {}
    for number, (partition, replicas) in enumerate(sorted(current.items()), start=start):
        if len(replicas) > len(ring):
            raise ApiError(
                ErrorCode.INVALID_REPLICATION_FACTOR,
                f"The target replication factor of {len(replicas)} cannot be reached because only "
                f"{len(ring)} broker(s) are registered.",
            )
        first = number % len(ring)
        candidates = [*ring[first:], *ring[:first]]
        chosen = candidates[:1]
        while len(chosen) < len(replicas):
            used = [racks.get(broker) for broker in chosen]
            free = [broker for broker in candidates if broker not in chosen]
            chosen.append(min(free, key=lambda broker: used.count(racks.get(broker))))
        proposed[partition] = chosen
    return proposed


async def log_dirs(client: KafkaClient, replicas: Iterable[Replica]) -> dict[Replica, LogDirs]:
    """The log directories of those replicas that their brokers know."""
    requested = list(replicas)
    addresses = await client.brokers()
    dirs_by_replica: dict[Replica, LogDirs] = {}
    for broker in sorted({replica.broker for replica in requested} & set(addresses)):
        topics: dict[str, list[int]] = {}
        for replica in requested:
            if replica.broker == broker:
                topics.setdefault(replica.topic, []).append(replica.partition)
        request = DescribeLogDirsRequest(
            topics=[
                DescribableLogDirTopic(topic=name, partitions=partitions)
                for name, partitions in topics.items()
            ]
        )
        response = await client.send(addresses[broker], request)
        check(response)
        for result in response.results:
            for topic in result.topics:
                for partition in topic.partitions:
                    replica = Replica(topic.name, partition.partition_index, broker)
                    dirs = dirs_by_replica.get(replica, LogDirs())
                    dirs_by_replica[replica] = (
                        dirs._replace(future=result.log_dir)
                        if partition.is_future_key
                        else dirs._replace(
                            current=result.log_dir, size_bytes=partition.partition_size
                        )
                    )
    return {
        replica: dirs_by_replica[replica] for replica in requested if replica in dirs_by_replica
    }


async def move_log_dirs(
    client: KafkaClient, target_dirs: Mapping[Replica, str]
) -> dict[Replica, ApiError]:
    """Start moving replicas to other directories on their brokers. Returns the rejections. A
    replica that does not exist yet gets REPLICA_NOT_AVAILABLE."""
    addresses = await client.brokers()
    errors: dict[Replica, ApiError] = {}
    by_directory: dict[tuple[int, str], list[TopicPartition]] = {}
    for replica, path in target_dirs.items():
        if replica.broker in addresses:
            partition = TopicPartition(replica.topic, replica.partition)
            by_directory.setdefault((replica.broker, path), []).append(partition)
        else:
            errors[replica] = error_of(ErrorCode.BROKER_NOT_AVAILABLE)
    for (broker, path), partitions in by_directory.items():
        topics = [
            AlterReplicaLogDirTopic(name=name, partitions=indexes)
            for name, indexes in by_topic(partitions).items()
        ]
        request = AlterReplicaLogDirsRequest(dirs=[AlterReplicaLogDir(path=path, topics=topics)])
        for topic in (await client.send(addresses[broker], request)).results:
            for result in topic.partitions:
                if error := error_in(result):
                    errors[Replica(topic.topic_name, result.partition_index, broker)] = error
    return errors


class Move(NamedTuple):
    sources: frozenset[int]
    """The brokers with a complete replica."""
    destinations: frozenset[int]
    """The brokers that are getting a replica."""


async def ongoing_copies(client: KafkaClient) -> dict[TopicPartition, Move]:
    """The sources and destinations of the partitions that are moving."""
    return {
        partition: Move(
            frozenset(reassignment.replicas) - set(reassignment.adding_replicas),
            frozenset(reassignment.adding_replicas),
        )
        for partition, reassignment in (await ongoing(client)).items()
    }


async def throttle_moves(
    client: KafkaClient, moves: Mapping[TopicPartition, Move], bytes_per_s: int
) -> None:
    """Limit the rate at which brokers copy these partitions."""
    throttled: dict[str, tuple[list[str], list[str]]] = {}
    for (topic, partition), move in sorted(moves.items()):
        leaders, followers = throttled.setdefault(topic, ([], []))
        leaders += [f"{partition}:{broker}" for broker in sorted(move.sources)]
        followers += [f"{partition}:{broker}" for broker in sorted(move.destinations)]
    values = {
        topic: dict(zip(TOPIC_REPLICAS, map(",".join, lists), strict=True))
        for topic, lists in throttled.items()
    }
    await configs.set_on_topics(client, values)
    for broker in sorted(
        {broker for move in moves.values() for broker in frozenset().union(*move)}
    ):
        rates = dict.fromkeys(BROKER_RATES, str(bytes_per_s))
        await _set_configs(client, Resource(ResourceType.BROKER, str(broker)), rates)


async def throttle_log_dir_moves(
    client: KafkaClient, brokers: Iterable[int], bytes_per_s: int
) -> None:
    """Limit the rate at which brokers copy replicas between their log directories."""
    for broker in sorted(brokers):
        resource = Resource(ResourceType.BROKER, str(broker))
        await _set_configs(client, resource, {LOG_DIR_RATE: str(bytes_per_s)})


async def remove_throttles(
    client: KafkaClient, topics: Iterable[str], brokers: Iterable[int]
) -> None:
    """Remove the limits that `throttle_moves` and `throttle_log_dir_moves` set."""
    for broker in brokers:
        resource = Resource(ResourceType.BROKER, str(broker))
        await _set_configs(client, resource, dict.fromkeys((*BROKER_RATES, LOG_DIR_RATE)))
    await configs.set_on_topics(client, {topic: dict.fromkeys(TOPIC_REPLICAS) for topic in topics})


async def _set_configs(
    client: KafkaClient, resource: Resource, values: Mapping[str, str | None]
) -> None:
    """Set configs, or remove them (None)."""
    await configs.alter(client, resource, configs.changes_to(values))
