"""Creates and deletes topics over gRPC, which bypasses faults injected into Kafka requests."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.v1 import admin_pb2, metadata_pb2
from klamm_tools.admin_client.min_insync import min_insync
from klamm_tools.local_cluster import majority, status
from klamm_tools.local_cluster.harness import Harness

_COUNT_MAX = 2**31 - 1
_ARGUMENT_BY_CLIENT_NAME = {"num_partitions": "partitions", "replication_factor": "replicas"}
"""The arguments of `create_topic`, by the names that they have in Kafka's Python clients."""


async def create_topic(
    harness: Harness,
    /,
    name: str,
    *,
    partitions: int = 1,
    replicas: int = -1,
    **config: str | float,
) -> None:
    """Create a topic, and wait until its partitions have leaders.

    Args:
        name: The topic's name.
        partitions: The number of partitions.
        replicas: The replication factor. -1 means three, or the number of brokers if there are
            fewer.
        config: The topic's configuration keys, with `_` for `.`: `min_insync_replicas=2`.

    Raises:
        ApiError: The controller rejects the topic. `code` is Kafka's error, such as
            TOPIC_ALREADY_EXISTS or INVALID_CONFIG.
        ValueError: `num_partitions` or `replication_factor` is given instead of `partitions` or
            `replicas`, or one of these two is out of range.
    """
    for wrong, right in _ARGUMENT_BY_CLIENT_NAME.items():
        if wrong in config:
            raise ValueError(f"create_topic: unknown argument {wrong}; use {right}={config[wrong]}")
    for argument, count in (("partitions", partitions), ("replicas", replicas)):
        # The controller would take 0 for the default, because protobuf cannot tell it from unset.
        if count != -1 and not 1 <= count <= _COUNT_MAX:
            raise ValueError(
                f"create_topic: {argument} must be between 1 and {_COUNT_MAX}, or -1 for the "
                f"default, got {count}"
            )
    new = admin_pb2.NewTopic(
        name=name,
        num_partitions=partitions,
        replication_factor=replicas,
        configs={key.replace("_", "."): str(value) for key, value in config.items()},
    )
    await majority.check(harness)
    async with harness.client() as client:
        check((await client.create_topics(admin_pb2.CreateTopicsRequest(topics=[new]))).results)
    await status.leader(harness, name)


async def delete_topics(harness: Harness, *names: str) -> None:
    """Delete the topics with these names, and their records.

    Raises:
        ApiError: A topic does not exist (UNKNOWN_TOPIC_OR_PARTITION).
    """
    topics = [admin_pb2.TopicReference(name=name) for name in names]
    await majority.check(harness)
    async with harness.client() as client:
        check((await client.delete_topics(admin_pb2.DeleteTopicsRequest(topics=topics))).results)


async def why_writes_fail(harness: Harness, topic: str) -> str:
    """A sentence about the first partition that rejects acks=all writes because too few of its
    replicas are in sync, or about the controllers if they have no majority. Otherwise it is
    empty."""
    request = metadata_pb2.DescribeTopicsRequest(names=[topic])
    if why := majority.why_no_majority(harness):
        return f"no topic can be created, and no leader or ISR can change, because {why}"
    with suppress(KlammError):
        for described in (await harness.queries.describe_topics(request)).topics:
            for partition in described.partitions:
                needed = min_insync(described, partition)
                if len(partition.isr) < needed:
                    return (
                        f"NOT_ENOUGH_REPLICAS, {topic}-{partition.partition} has "
                        f"{len(partition.isr)} in sync, and min.insync.replicas is {needed}"
                    )
    return ""


def check(results: Iterable[Any]) -> None:
    """Check the results in a controller's response.

    Raises:
        ApiError: A result has an error code.
    """
    for result in results:
        if result.error_code:
            raise ApiError(ErrorCode(result.error_code), result.error_message)
