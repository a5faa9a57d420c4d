"""The APIs that expose this broker's replicas and log directory.

These are AlterReplicaLogDirs (key 34), DescribeLogDirs (35) and DescribeProducers (61).
"""

from pathlib import Path

from broker import records_thread
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import ALTER, DESCRIBE, READ, Api, Role, Rule, on_cluster, on_topic
from broker.replica.partition import Partition
from broker.replica.producer_state import Producers
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_EPOCH, TopicPartition
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
)
from klamm.protocol.messages.describe_log_dirs import (
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from klamm.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicResponse,
)


async def alter_replica_log_dirs(
    services: BrokerServices, context: RequestContext, request: AlterReplicaLogDirsRequest
) -> AlterReplicaLogDirsResponse:
    """Check moves to other log directories (KIP-113). A broker has only one, so there is nothing to
    move."""
    time_slices = services.long_work.time_slices
    results = []
    for directory in request.dirs:
        await time_slices.wait()
        is_own = _is_own_log_dir(services, directory.path)
        for topic in directory.topics:
            await time_slices.wait()
            result = AlterReplicaLogDirTopicResult(topic_name=topic.name)
            results.append(result)
            for index in topic.partitions:
                await time_slices.wait()
                code = ErrorCode.LOG_DIR_NOT_FOUND
                if is_own:
                    code = _move_error(services, topic.name, index)
                result.partitions.append(
                    AlterReplicaLogDirPartitionResult(partition_index=index, error_code=code)
                )
    return AlterReplicaLogDirsResponse(results=results)


def _is_own_log_dir(services: BrokerServices, path: str) -> bool:
    return Path(path).absolute() == Path(services.config.log_dirs[0]).absolute()


def _move_error(services: BrokerServices, topic: str, partition: int) -> ErrorCode:
    if services.replicas.partition(topic, partition) is not None:
        return ErrorCode.NONE
    code = services.replicas.missing_partition_error(TopicPartition(topic, partition)).code
    # As Kafka does, for compatibility with old clients.
    is_elsewhere = code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    return ErrorCode.REPLICA_NOT_AVAILABLE if is_elsewhere else code


def describe_log_dirs(
    services: BrokerServices, context: RequestContext, request: DescribeLogDirsRequest
) -> DescribeLogDirsResponse:
    """Return the sizes of partitions, and of the disk (KIP-113, KIP-827)."""
    requested = None
    if request.topics is not None:
        requested = {(topic.topic, index) for topic in request.topics for index in topic.partitions}
    topics: dict[str, list[DescribeLogDirsPartition]] = {}
    for partition in services.replicas:
        name = partition.name
        if partition.is_usable and (requested is None or (name.topic, name.partition) in requested):
            topics.setdefault(name.topic, []).append(_describe_partition(partition))
    usable_bytes, total_bytes = services.replicas.disk_space()
    if not total_bytes:  # The file system reports no size.
        usable_bytes = total_bytes = -1
    topic_results = [
        DescribeLogDirsTopic(name=name, partitions=topics[name]) for name in sorted(topics)
    ]
    result = DescribeLogDirsResult(
        log_dir=str(Path(services.config.log_dirs[0]).absolute()),
        topics=topic_results,
        total_bytes=total_bytes,
        usable_bytes=usable_bytes,
    )
    return DescribeLogDirsResponse(results=[result])


def _describe_partition(partition: Partition) -> DescribeLogDirsPartition:
    offset_lag = max(0, partition.high_watermark - partition.log.end_offset)
    return DescribeLogDirsPartition(
        partition_index=partition.name.partition,
        partition_size=partition.log.size_bytes,
        offset_lag=offset_lag,
    )


async def describe_producers(
    services: BrokerServices, context: RequestContext, request: DescribeProducersRequest
) -> DescribeProducersResponse:
    """Return the idempotent and transactional producers of this broker's replicas (KIP-664). As in
    Kafka, followers answer too."""
    return DescribeProducersResponse(
        topics=[
            TopicResponse(
                name=topic.name,
                partitions=[
                    await _producers(services, topic.name, index)
                    for index in dict.fromkeys(topic.partition_indexes)
                ],
            )
            for topic in request.topics
        ]
    )


async def _producers(services: BrokerServices, topic: str, index: int) -> PartitionResponse:
    result = PartitionResponse(partition_index=index)
    try:
        partition = services.replicas.partition(topic, index)
        if partition is None:
            raise services.replicas.missing_partition_error(TopicPartition(topic, index))
        partition.check_epoch(NO_EPOCH)  # Raises if the replica is offline.
    except ApiError as error:
        result.error_code = error.code
        result.error_message = error.message
        return result
    result.error_code = ErrorCode.NONE
    # Use a thread, because a partition can have a hundred thousand producers.
    result.active_producers = await records_thread.run(_producer_states, partition.producers.table)
    return result


def _producer_states(producers: Producers) -> list[ProducerState]:
    return [
        ProducerState(
            producer_id=producer_id,
            producer_epoch=producer.epoch,
            last_sequence=producer.batches[-1].last_sequence if producer.batches else -1,
            last_timestamp=producer.timestamp_ms,
            coordinator_epoch=producer.coordinator_epoch,
            current_txn_start_offset=producer.txn_first_offset,
        )
        for producer_id, producer in sorted(producers.items())
    ]


APIS = (
    Api(ApiKey.ALTER_REPLICA_LOG_DIRS, alter_replica_log_dirs, Rule(on_cluster(ALTER))),
    Api(
        ApiKey.DESCRIBE_LOG_DIRS,
        describe_log_dirs,
        Rule(on_cluster(DESCRIBE)),
        has_large_responses=True,
    ),
    Api(
        ApiKey.DESCRIBE_PRODUCERS,
        describe_producers,
        Rule(element_checks={"topics": on_topic(READ)}),
        is_divisible=True,
        merges_repetitions=True,
        has_large_responses=True,
        role=Role.LEADER,
    ),
)
