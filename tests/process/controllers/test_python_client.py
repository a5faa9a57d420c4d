"""`klamm.client` with real controllers."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest
from pydantic.alias_generators import to_snake

from klamm.client import ControllerClient, check_items, pages
from klamm.controller_client.client import READ_ATTEMPT_MS_MAX
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.records_pb2 import CONFIG_RESOURCE_TYPE_TOPIC
from tests.deadline import DEADLINE_MS, PROCESSES_S
from tests.grpc_calls import calls_of
from tests.process.running import Running

pytestmark = pytest.mark.process


@pytest.fixture
async def client(cluster: Running) -> AsyncIterator[ControllerClient]:
    async with cluster.controller_client() as made:
        yield made


async def create(client: ControllerClient, *names: str) -> None:
    topics = [admin.NewTopic(name=name, num_partitions=1) for name in names]
    check_items(await client.create_topics(admin.CreateTopicsRequest(topics=topics)))


async def test_each_query_returns_its_response(client: ControllerClient) -> None:
    for call in calls_of("MetadataService"):
        if call.server_streaming or call.name == "DescribeQuorum":
            continue
        request = getattr(metadata, call.input_type.name)()
        response = await getattr(client, to_snake(call.name))(request)
        assert response.DESCRIPTOR is call.output_type
        assert response.header.cluster_id


async def test_a_query_may_wait_for_longer_than_a_usual_attempt(client: ControllerClient) -> None:
    wait_ms = READ_ATTEMPT_MS_MAX + 100
    began_s = time.monotonic()
    never = metadata.FindControllerRequest(after_epoch=1 << 30, max_wait_ms=wait_ms)
    assert (await client.find_controller(never, DEADLINE_MS)).header.leader_id == -1
    assert time.monotonic() - began_s >= READ_ATTEMPT_MS_MAX / 1_000


async def test_pages_are_one_state_at_all_controllers(client: ControllerClient) -> None:
    names = [f"paged-{number}" for number in range(4)]
    await create(client, *names)
    listed: list[str] = []
    offsets: set[int] = set()
    request = metadata.ListTopicsRequest(name_prefix="paged-", page_size=1)
    async for page in pages(client.list_topics, request):
        listed += [topic.name for topic in page.topics]
        offsets.add(page.header.offset)
        await create(client, f"paged-later-{len(listed)}")
        client.controllers.connections.try_another()
    assert listed == names
    assert len(offsets) == 1


async def test_concurrent_callers_each_read_their_change_at_its_offset(
    client: ControllerClient,
) -> None:
    """The leader joins their changes in batches."""

    async def set_and_read(value: str) -> str:
        request = admin.IncrementalAlterConfigsRequest()
        resource = request.resources.add(
            resource_type=CONFIG_RESOURCE_TYPE_TOPIC, resource_name="own-change"
        )
        resource.alterations.add(
            key="retention.ms", operation=admin.ALTER_CONFIG_OPERATION_SET, value=value
        )
        offset = check_items(await client.incremental_alter_configs(request)).committed_offset
        exact = metadata.Consistency(
            level=metadata.CONSISTENCY_LEVEL_EXACT, offset=offset, timeout_ms=DEADLINE_MS
        )
        query = metadata.DescribeTopicsRequest(names=["own-change"], consistency=exact)
        return (await client.describe_topics(query, DEADLINE_MS)).topics[0].configs["retention.ms"]

    await create(client, "own-change")
    values = [str(1_000_000 + number) for number in range(20)]
    assert await asyncio.gather(*map(set_and_read, values)) == values


async def test_one_call_changes_the_replication_factor(client: ControllerClient) -> None:
    topic = admin.NewTopic(name="more-replicas", num_partitions=2, replication_factor=1)
    check_items(await client.create_topics(admin.CreateTopicsRequest(topics=[topic])))
    request = admin.ChangeReplicationFactorRequest(topic=topic.name, replication_factor=2)
    response = await client.change_replication_factor(request)
    planned = {each.partition: set(each.broker_ids) for each in response.assignments}
    assert [len(replicas) for replicas in planned.values()] == [2, 2]
    in_sync: dict[int, set[int]] = {}
    watch = client.watch_partitions([topic.name])
    async with asyncio.timeout(PROCESSES_S), aclosing(watch):
        while in_sync != planned:
            for event in (await anext(watch)).events:
                in_sync[event.partition.partition] = set(event.partition.isr)
    assert not (await client.change_replication_factor(request)).assignments
