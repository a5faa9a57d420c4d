"""The REST routes for topics and partitions."""

from fastapi import APIRouter

from klamm_tools.admin_client import topics
from klamm_tools.admin_client.topics import BROKERS_DEFAULT, Partition, Topic
from klamm_tools.http.rest.cluster import (
    CLUSTER_PATH,
    Body,
    Cluster,
    ClusterFromPath,
    Json,
    RestRoute,
    find_resource,
)


class ConfigValue(Body):
    name: str
    value: str | None = None


class NewTopic(Body):
    topic_name: str
    partitions_count: int = BROKERS_DEFAULT
    replication_factor: int = BROKERS_DEFAULT
    replicas_assignments: dict[int, list[int]] | None = None
    configs: tuple[ConfigValue, ...] = ()
    validate_only: bool = False


class MorePartitions(Body):
    partitions_count: int


routes = APIRouter(prefix=f"{CLUSTER_PATH}/topics", route_class=RestRoute)


@routes.get("")
async def list_topics(cluster: ClusterFromPath) -> Json:
    """List the topics."""
    description = await topics.describe(cluster.client, await topics.names(cluster.client))
    resources = (_topic(cluster, topic) for topic in description)
    return cluster.collection("KafkaTopic", ("topics",), resources)


@routes.post("", status_code=201)
async def create_topic(cluster: ClusterFromPath, topic: NewTopic) -> Json:
    """Create a topic."""
    by_partition = topic.replicas_assignments or {}
    if set(by_partition) != set(range(len(by_partition))):
        raise ValueError("replicas_assignments must number the partitions from 0, without gaps")
    assignment = [brokers for _, brokers in sorted(by_partition.items())]
    created = await topics.create(
        cluster.client,
        topic.topic_name,
        partitions=topic.partitions_count,
        replication_factor=topic.replication_factor,
        assignment=assignment,
        configs={config.name: config.value for config in topic.configs},
        validate_only=topic.validate_only,
    )
    return _topic_json(
        cluster, topic.topic_name, created.num_partitions, created.replication_factor
    )


@routes.get("/{topic}")
async def describe_topic(cluster: ClusterFromPath, topic: str) -> Json:
    """Describe a topic."""
    return _topic(cluster, await _describe(cluster, topic))


@routes.patch("/{topic}")
async def add_partitions(cluster: ClusterFromPath, topic: str, more: MorePartitions) -> Json:
    """Increase the topic's number of partitions to `partitions_count`."""
    await topics.add_partitions(cluster.client, {topic: more.partitions_count})
    return _topic(cluster, await _describe(cluster, topic))


@routes.delete("/{topic}", status_code=204)
async def delete_topic(cluster: ClusterFromPath, topic: str) -> None:
    """Delete a topic with all its records."""
    await topics.delete(cluster.client, [topic])


@routes.get("/{topic}/partitions")
async def list_partitions(cluster: ClusterFromPath, topic: str) -> Json:
    """List the partitions of a topic."""
    description = await _describe(cluster, topic)
    resources = (_partition(cluster, topic, partition) for partition in description.partitions)
    return cluster.collection("KafkaPartition", ("topics", topic, "partitions"), resources)


@routes.get("/{topic}/partitions/{partition}")
async def describe_partition(cluster: ClusterFromPath, topic: str, partition: int) -> Json:
    """Describe a partition."""
    return find_resource((await list_partitions(cluster, topic))["data"], partition_id=partition)


async def _describe(cluster: Cluster, name: str) -> Topic:
    return (await topics.describe(cluster.client, [name]))[0]


def _topic(cluster: Cluster, topic: Topic) -> Json:
    replicas = len(topic.partitions[0].replica_nodes)
    return _topic_json(
        cluster, str(topic.name), len(topic.partitions), replicas, is_internal=topic.is_internal
    )


def _topic_json(
    cluster: Cluster, name: str, partitions: int, replicas: int, *, is_internal: bool = False
) -> Json:
    path = "topics", name
    return cluster.resource(
        "KafkaTopic",
        path,
        topic_name=name,
        is_internal=is_internal,
        replication_factor=replicas,
        partitions_count=partitions,
        partitions=cluster.related(*path, "partitions"),
        configs=cluster.related(*path, "configs"),
        records=cluster.related(*path, "records"),
    )


def _partition(cluster: Cluster, topic: str, partition: Partition) -> Json:
    """Confluent's API has the replicas as resources of their own."""
    index = partition.partition_index
    return cluster.resource(
        "KafkaPartition",
        ("topics", topic, "partitions", index),
        topic_name=topic,
        partition_id=index,
        leader=None if partition.leader_id < 0 else cluster.related("brokers", partition.leader_id),
        replicas=partition.replica_nodes,
        in_sync=partition.isr_nodes,
    )
