"""The REST routes for share groups, their members and their lag."""

from typing import Annotated

from fastapi import APIRouter
from pydantic import Field

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm_tools.admin_client import groups, offsets, share_groups
from klamm_tools.admin_client.groups import Group
from klamm_tools.admin_client.offsets import Timestamp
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

GROUPS = "share-groups"

routes = APIRouter(prefix=f"{CLUSTER_PATH}/{GROUPS}", route_class=RestRoute)


class NewStart(Body):
    start_offset: Annotated[int, Field(ge=0, lt=2**63)]


@routes.get("")
async def list_share_groups(cluster: ClusterFromPath) -> Json:
    """List the share groups with their states. `is_complete` is false if groups may be missing,
    because a partition of `__consumer_offsets` has no leader."""
    resources = []
    for listed in await share_groups.list_groups(cluster.client):
        try:
            resources.append(
                _group_json(cluster, await share_groups.describe(cluster.client, listed.group_id))
            )
        except ApiError as error:
            if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:  # It was deleted meanwhile.
                raise
    return {
        **cluster.collection("KafkaShareGroup", (GROUPS,), resources),
        "is_complete": await group_lags.can_list_all(cluster.client),
    }


@routes.get("/{group}")
async def describe_share_group(cluster: ClusterFromPath, group: GroupId) -> Json:
    """Describe a share group."""
    return _group_json(cluster, await share_groups.describe(cluster.client, group))


@routes.delete("/{group}", status_code=204)
async def delete_share_group(cluster: ClusterFromPath, group: GroupId) -> None:
    """Delete a group with its offsets. It must have no members."""
    await share_groups.describe(cluster.client, group)
    await groups.delete(cluster.client, group)


@routes.get("/{group}/consumers")
async def list_share_group_consumers(cluster: ClusterFromPath, group: GroupId) -> Json:
    """List the members of a share group."""
    description = await share_groups.describe(cluster.client, group)
    resources = (
        cluster.resource(
            "KafkaShareGroupConsumer",
            (GROUPS, group, "consumers", member.id),
            group_id=group,
            consumer_id=member.id,
            client_id=member.client_id,
            assignments=[
                {"topic_name": topic, "partition_id": partition}
                for topic, partition in member.partitions
            ],
        )
        for member in description.members
    )
    return cluster.collection("KafkaShareGroupConsumer", (GROUPS, group, "consumers"), resources)


@routes.get("/{group}/consumers/{consumer}")
async def describe_share_group_consumer(
    cluster: ClusterFromPath, group: GroupId, consumer: GroupId
) -> Json:
    """Describe a member of a share group."""
    return find_resource(
        (await list_share_group_consumers(cluster, group))["data"], consumer_id=consumer
    )


@routes.get("/{group}/lags")
async def list_share_group_lags(cluster: ClusterFromPath, group: GroupId) -> Json:
    """The share group's progress in each partition. All records before `start_offset` are finished,
    and `lag` is the number of later records that are not finished yet, or null if unknown."""
    starts = await share_groups.offsets(cluster.client, group)
    ends = await offsets.find(cluster.client, starts, Timestamp.LATEST, waits=False)
    resources = (
        cluster.resource(
            "KafkaShareGroupLag",
            (GROUPS, group, "lags", topic, "partitions", partition),
            group_id=group,
            topic_name=topic,
            partition_id=partition,
            start_offset=start and start.offset,
            log_end_offset=ends.get(TopicPartition(topic, partition)),
            lag=start and start.lag,
        )
        for (topic, partition), start in starts.items()
    )
    return cluster.collection("KafkaShareGroupLag", (GROUPS, group, "lags"), resources)


@routes.get("/{group}/lags/{topic}/partitions/{partition}")
async def describe_share_group_lag(
    cluster: ClusterFromPath, group: GroupId, topic: str, partition: int
) -> Json:
    """The share group's progress in one partition."""
    resources = (await list_share_group_lags(cluster, group))["data"]
    return find_resource(resources, topic_name=topic, partition_id=partition)


@routes.put("/{group}/lags/{topic}/partitions/{partition}", status_code=204)
async def set_start(
    cluster: ClusterFromPath, group: GroupId, topic: str, partition: int, start: NewStart
) -> None:
    """Set a share group's start offset in a partition. The group must have no members; it need not
    exist."""
    await share_groups.reset(
        cluster.client, group, {TopicPartition(topic, partition): start.start_offset}
    )


def _group_json(cluster: Cluster, group: Group) -> Json:
    return cluster.resource(
        "KafkaShareGroup",
        (GROUPS, group.name),
        share_group_id=group.name,
        state=group.state.upper(),
        coordinator=cluster.related("brokers", group.coordinator.broker_id),
        consumers=cluster.related(GROUPS, group.name, "consumers"),
        consumer_count=len(group.members),
        partition_count=len(
            {partition for member in group.members for partition in member.partitions}
        ),
        lags=cluster.related(GROUPS, group.name, "lags"),
    )
