"""The REST routes for consumer groups, their members and their lag."""

import re
from typing import Annotated

from fastapi import APIRouter
from pydantic import Field

from klamm.common.ids import TopicPartition
from klamm_tools.admin_client import groups
from klamm_tools.admin_client.groups import Position
from klamm_tools.http import group_lags
from klamm_tools.http.paths import GroupId
from klamm_tools.http.rest.cluster import (
    CLUSTER_PATH,
    Body,
    Cluster,
    ClusterFromPath,
    Json,
    RestRoute,
    find_resource,
)

GROUPS = "consumer-groups"

routes = APIRouter(prefix=f"{CLUSTER_PATH}/{GROUPS}", route_class=RestRoute)


class NewPosition(Body):
    current_offset: Annotated[int, Field(ge=0, lt=2**63)]


@routes.get("")
async def list_groups(cluster: ClusterFromPath) -> Json:
    """List the consumer groups with their states. `is_complete` is false if groups may be missing,
    because a partition of `__consumer_offsets` has no leader."""
    resources = [
        _group_json(cluster, group.group_id, group.group_state, group.group_type)
        for group in await groups.list_groups(cluster.client)
    ]
    return {
        **cluster.collection("KafkaConsumerGroup", (GROUPS,), resources),
        "is_complete": await group_lags.can_list_all(cluster.client),
    }


@routes.get("/{group}")
async def describe_group(cluster: ClusterFromPath, group: GroupId) -> Json:
    """Describe a consumer group."""
    description = await groups.describe(cluster.client, group)
    kind = "Classic" if description.epoch is None else "Consumer"
    return {
        **_group_json(cluster, group, description.state, kind),
        "partition_assignor": description.assignor,
        "coordinator": cluster.related("brokers", description.coordinator.broker_id),
    }


@routes.delete("/{group}", status_code=204)
async def delete_group(cluster: ClusterFromPath, group: GroupId) -> None:
    """Delete a group with its offsets. It must have no members."""
    await groups.delete(cluster.client, group)


@routes.get("/{group}/consumers")
async def list_consumers(cluster: ClusterFromPath, group: GroupId) -> Json:
    """List the members of a consumer group."""
    description = await groups.describe(cluster.client, group)
    resources = (
        cluster.resource(
            "KafkaConsumer",
            (GROUPS, group, "consumers", member.id),
            consumer_group_id=group,
            consumer_id=member.id,
            instance_id=member.instance_id,
            client_id=member.client_id,
            assignments=[
                {"topic_name": topic, "partition_id": partition}
                for topic, partition in member.partitions
            ],
        )
        for member in description.members
    )
    return cluster.collection("KafkaConsumer", (GROUPS, group, "consumers"), resources)


@routes.get("/{group}/consumers/{consumer}")
async def describe_consumer(cluster: ClusterFromPath, group: GroupId, consumer: GroupId) -> Json:
    """Describe a member of a consumer group."""
    return find_resource((await list_consumers(cluster, group))["data"], consumer_id=consumer)


@routes.get("/{group}/lag-summary")
async def summarize_lag(cluster: ClusterFromPath, group: GroupId) -> Json:
    """The group's total lag, and the partition with the highest lag. Both are null if the lag of
    any partition is unknown."""
    _, positions = await groups.progress(cluster.client, group, waits=False)
    total_lag = group_lags.total(map(group_lags.lag_of, positions))
    comparable = [] if total_lag is None else positions
    most_lagging = max(comparable, key=lambda position: position.unread, default=None)
    member = None if most_lagging is None else most_lagging.member
    return cluster.resource(
        "KafkaConsumerGroupLagSummary",
        (GROUPS, group, "lag-summary"),
        consumer_group_id=group,
        max_lag_consumer_id=member and member.id,
        max_lag_instance_id=member and member.instance_id,
        max_lag_client_id=member and member.client_id,
        max_lag_topic_name=most_lagging and most_lagging.topic,
        max_lag_partition_id=most_lagging and most_lagging.partition,
        max_lag=most_lagging.unread if most_lagging else total_lag,
        total_lag=total_lag,
    )


@routes.get("/{group}/lags")
async def list_lags(cluster: ClusterFromPath, group: GroupId) -> Json:
    """The group's committed offset and lag in each partition. `log_end_offset` and `lag` are null
    while the partition has no leader."""
    _, positions = await groups.progress(cluster.client, group, waits=False)
    resources = (_lag(cluster, group, position) for position in positions)
    return cluster.collection("KafkaConsumerLag", (GROUPS, group, "lags"), resources)


@routes.get("/{group}/lags/{topic}/partitions/{partition}")
async def describe_lag(
    cluster: ClusterFromPath, group: GroupId, topic: str, partition: int
) -> Json:
    """The group's committed offset and lag in one partition."""
    resources = (await list_lags(cluster, group))["data"]
    return find_resource(resources, topic_name=topic, partition_id=partition)


@routes.put("/{group}/lags/{topic}/partitions/{partition}", status_code=204)
async def set_position(
    cluster: ClusterFromPath, group: GroupId, topic: str, partition: int, position: NewPosition
) -> None:
    """Set a group's committed offset in a partition. The group must have no members; it need not
    exist."""
    await groups.commit(
        cluster.client, group, {TopicPartition(topic, partition): position.current_offset}
    )


def _group_json(cluster: Cluster, name: str, state: str, kind: str) -> Json:
    return cluster.resource(
        "KafkaConsumerGroup",
        (GROUPS, name),
        consumer_group_id=name,
        state=re.sub(r"\B(?=[A-Z])", "_", state).upper(),
        type=kind.upper(),
        consumers=cluster.related(GROUPS, name, "consumers"),
        lag_summary=cluster.related(GROUPS, name, "lag-summary"),
        lags=cluster.related(GROUPS, name, "lags"),
    )


def _lag(cluster: Cluster, group: str, position: Position) -> Json:
    member = position.member
    return cluster.resource(
        "KafkaConsumerLag",
        (GROUPS, group, "lags", position.topic, "partitions", position.partition),
        consumer_group_id=group,
        topic_name=position.topic,
        partition_id=position.partition,
        consumer_id=member and member.id,
        instance_id=member and member.instance_id,
        client_id=member and member.client_id,
        current_offset=position.committed,
        log_end_offset=position.end,
        lag=group_lags.lag_of(position),
    )
