"""What DescribeShareGroupOffsets costs when another broker leads the partition."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata.records import PartitionImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import alter_share_group_offsets as altering
from klamm.protocol.messages import describe_share_group_offsets as describing
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.one_broker import OneBroker, RawClient, write_topic

LEADER = NodeId(2)
GROUP_IDS = [f"group-{number}" for number in range(200)]


class Cluster(NamedTuple):
    """A coordinator, and a leader of the topic `t` that closes every connection."""

    client: RawClient
    """Connected to the coordinator."""
    leader_connections: list[asyncio.StreamWriter]

    async def set_start_offset(self, group_id: str, offset: int) -> None:
        row = altering.AlterShareGroupOffsetsRequestPartition(start_offset=offset)
        topic = altering.AlterShareGroupOffsetsRequestTopic(topic_name="t", partitions=[row])
        request = altering.AlterShareGroupOffsetsRequest(group_id=group_id, topics=[topic])
        async with asyncio.timeout(DEADLINE_S):  # The coordinator may still be loading.
            while (await self.client.ask(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, request)).error_code:
                await asyncio.sleep(0.01)

    async def describe(self) -> list[Any]:
        """The row of partition 0 for each of GROUP_IDS."""
        topics = [describing.DescribeShareGroupOffsetsRequestTopic(topic_name="t", partitions=[0])]
        groups = [
            describing.DescribeShareGroupOffsetsRequestGroup(group_id=group_id, topics=topics)
            for group_id in GROUP_IDS
        ]
        request = describing.DescribeShareGroupOffsetsRequest(groups=groups)
        response = await self.client.ask(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 1, request)
        assert {group.error_code for group in response.groups} == {ErrorCode.NONE}
        return [group.topics[0].partitions[0] for group in response.groups]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    connections: list[asyncio.StreamWriter] = []

    def close(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(writer)
        writer.close()

    async with (
        OneBroker(tmp_path).serving() as coordinator,
        await asyncio.start_server(close, "127.0.0.1", 0) as leader,
    ):
        offsets = pb.NewTopic(name="__consumer_offsets", num_partitions=1, replication_factor=1)
        await coordinator.controllers.create_topics(pb.CreateTopicsRequest(topics=[offsets]))
        coordinator.register(LEADER, ("PLAINTEXT", leader.sockets[0].getsockname()[1]))
        partition = PartitionImage(partition=0, replicas=(LEADER,), isr=(LEADER,), leader=LEADER)
        write_topic(coordinator, "t", partition)
        client = await RawClient.connect(coordinator.listeners.ports["PLAINTEXT"])
        yield Cluster(client, connections)


async def test_the_leader_is_not_asked_on_behalf_of_made_up_groups(cluster: Cluster) -> None:
    await cluster.set_start_offset(GROUP_IDS[0], 7)
    rows = await cluster.describe()
    assert [row.start_offset for row in rows] == [7] + [-1] * (len(GROUP_IDS) - 1)
    assert len(cluster.leader_connections) == 1


async def test_a_failing_leader_is_logged_but_not_for_every_group(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    for group_id in GROUP_IDS:
        await cluster.set_start_offset(group_id, 7)
    async with asyncio.timeout(DEADLINE_S):  # An earlier test may have used up the limit.
        while "failed to compute lag" not in caplog.messages:
            rows = await cluster.describe()
            assert {(row.start_offset, row.lag) for row in rows} == {(7, -1)}
    assert caplog.messages.count("failed to compute lag") < len(GROUP_IDS) / 2
