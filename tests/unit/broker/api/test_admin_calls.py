"""Requests of administration tools: partitions, log directories, producers and the quorum, in each
version."""

from pathlib import Path
from uuid import UUID

import pytest

from klamm.common.errors import ErrorCode, UnreachableError
from klamm.common.ids import NodeId
from klamm.metadata.records import PartitionImage, ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, message_class
from klamm.protocol.messages.add_raft_voter import AddRaftVoterRequest, Listener
from klamm.protocol.messages.alter_configs import (
    AlterableConfig,
    AlterConfigsRequest,
    AlterConfigsResource,
)
from klamm.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
)
from klamm.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from klamm.protocol.messages.describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
)
from klamm.protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from klamm.protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    RequestPartitionData,
    RequestTopicData,
)
from klamm.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from klamm.protocol.messages.unregister_broker import UnregisterBrokerRequest
from klamm.v1 import admin_pb2 as pb
from tests.deadline import wait_until
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import ME, OneBroker, write_topic
from tests.unit.broker.api.worlds import batch


async def topic(one: OneBroker, **configs: str) -> None:
    new = pb.NewTopic(
        name="t",
        num_partitions=2,
        replication_factor=1,
        configs={key.replace("_", "."): value for key, value in configs.items()},
    )
    await one.controllers.create_topics(pb.CreateTopicsRequest(topics=[new]))


@pytest.mark.slow
@pytest.mark.parametrize("version", versions(ApiKey.CREATE_PARTITIONS))
async def test_create_partitions(one: OneBroker, version: int) -> None:
    await topic(one)
    request = CreatePartitionsRequest(
        topics=[CreatePartitionsTopic(name="t", count=5)], timeout_ms=5_000
    )
    (result,) = (await ask(one, ApiKey.CREATE_PARTITIONS, request, version)).results
    assert (result.name, result.error_code) == ("t", 0)
    found = one.services.image.topics.named("t")
    assert found is not None
    assert len(found.partitions) == 5
    one.controllers.failure = UnreachableError("nobody")
    (result,) = (await ask(one, ApiKey.CREATE_PARTITIONS, request, version)).results
    assert result.error_code == ErrorCode.REQUEST_TIMED_OUT


@pytest.mark.parametrize("key", [key for key in ApiKey if "DELEGATION_TOKEN" in key.name])
async def test_delegation_tokens_are_disabled(one: OneBroker, key: ApiKey) -> None:
    for version in versions(key):
        response = await ask(one, key, message_class(key, REQUEST)(), version)
        assert response.error_code == ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED


@pytest.mark.parametrize("version", versions(ApiKey.ALTER_CONFIGS))
async def test_alter_configs_removes_keys_that_are_not_named(one: OneBroker, version: int) -> None:
    await topic(one, retention_ms="1000", segment_ms="2000")
    resource = AlterConfigsResource(
        resource_type=ResourceType.TOPIC,
        resource_name="t",
        configs=[AlterableConfig(name="segment.ms", value="3000")],
    )
    request = AlterConfigsRequest(resources=[resource])
    (answer,) = (await ask(one, ApiKey.ALTER_CONFIGS, request, version)).responses
    assert (answer.resource_name, answer.error_code) == ("t", 0)
    assert dict(one.services.image.config(ResourceType.TOPIC, "t")) == {"segment.ms": "3000"}


@pytest.mark.parametrize("version", versions(ApiKey.ALTER_REPLICA_LOG_DIRS))
async def test_replicas_cannot_move_to_another_log_directory(tmp_path: Path, version: int) -> None:
    async with OneBroker(tmp_path).serving() as one:
        await replicas_stay(one, version)


async def replicas_stay(one: OneBroker, version: int) -> None:
    await topic(one)
    (here,) = (await ask(one, ApiKey.DESCRIBE_LOG_DIRS, DescribeLogDirsRequest())).results
    assert Path(here.log_dir).is_absolute()
    moves = [
        AlterReplicaLogDir(path=path, topics=[AlterReplicaLogDirTopic(name="t", partitions=[1, 9])])
        for path in (here.log_dir, "/elsewhere")
    ]
    request = AlterReplicaLogDirsRequest(dirs=moves)
    results = (await ask(one, ApiKey.ALTER_REPLICA_LOG_DIRS, request, version)).results
    assert [[partition.error_code for partition in result.partitions] for result in results] == [
        [ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION],
        [ErrorCode.LOG_DIR_NOT_FOUND, ErrorCode.LOG_DIR_NOT_FOUND],
    ]


@pytest.mark.parametrize("version", versions(ApiKey.DESCRIBE_LOG_DIRS))
async def test_describe_log_dirs_and_describe_producers(tmp_path: Path, version: int) -> None:
    async with OneBroker(tmp_path).serving() as one:
        await sizes_and_producers(one, version)


async def sizes_and_producers(one: OneBroker, version: int) -> None:
    await topic(one, min_insync_replicas="1")
    partition = one.replicas.partition("t", 1)
    assert partition is not None
    partition.append_as_leader(
        batch(b"x", b"y", producer_id=7, producer_epoch=0, base_sequence=0), requires_min_isr=False
    )
    wanted = [DescribableLogDirTopic(topic="t", partitions=[1])]
    request = DescribeLogDirsRequest(topics=wanted)
    (found,) = (await ask(one, ApiKey.DESCRIBE_LOG_DIRS, request, version)).results
    ((row,),) = [row.partitions for row in found.topics]
    assert (row.partition_index, row.partition_size) == (1, partition.log.size_bytes)
    everything = await ask(one, ApiKey.DESCRIBE_LOG_DIRS, DescribeLogDirsRequest(), version)
    assert sum(len(row.partitions) for row in everything.results[0].topics) >= 2
    asked = DescribeProducersRequest(topics=[TopicRequest(name="t", partition_indexes=[1, 9])])
    known, unknown = (await ask(one, ApiKey.DESCRIBE_PRODUCERS, asked)).topics[0].partitions
    assert [
        (active_producer.producer_id, active_producer.last_sequence)
        for active_producer in known.active_producers
    ] == [(7, 1)]
    assert unknown.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


async def test_a_follower_describes_its_producers(tmp_path: Path) -> None:
    """`kafka-transactions find-hanging --broker-id` asks a broker about all of its replicas."""
    leader = NodeId(2)
    replicas = (leader, ME)
    followed = PartitionImage(partition=0, replicas=replicas, isr=replicas, leader=leader)
    elsewhere = PartitionImage(partition=1, replicas=(leader,), isr=(leader,), leader=leader)
    request = DescribeProducersRequest(topics=[TopicRequest(name="t", partition_indexes=[0, 1])])
    async with OneBroker(tmp_path).serving() as follower:
        follower.register(leader)
        write_topic(follower, "t", followed, elsewhere)
        await wait_until(lambda: follower.replicas.partition("t", 0))
        response = await ask(follower, ApiKey.DESCRIBE_PRODUCERS, request)
    codes = [row.error_code for row in response.topics[0].partitions]
    assert codes == [ErrorCode.NONE, ErrorCode.NOT_LEADER_OR_FOLLOWER]


@pytest.mark.parametrize("version", versions(ApiKey.DESCRIBE_QUORUM))
async def test_describe_quorum(one: OneBroker, version: int) -> None:
    row = RequestPartitionData(partition_index=0)
    asked = [RequestTopicData(topic_name="__cluster_metadata", partitions=[row])]
    answer = await ask(one, ApiKey.DESCRIBE_QUORUM, DescribeQuorumRequest(topics=asked), version)
    (state,) = answer.topics[0].partitions
    voters = [(voter.replica_id, voter.log_end_offset) for voter in state.current_voters]
    assert (answer.error_code, state.leader_id, voters) == (0, 1, [(1, 7)])
    asked[0].topic_name = "orders"
    other = await ask(one, ApiKey.DESCRIBE_QUORUM, DescribeQuorumRequest(topics=asked), version)
    assert other.topics[0].partitions[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


async def test_change_voters(one: OneBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[pb.ChangeVotersRequest] = []

    async def change_voters(
        request: pb.ChangeVotersRequest, timeout_ms: int
    ) -> pb.ChangeVotersResponse:
        asked.append(request)
        return pb.ChangeVotersResponse()

    monkeypatch.setattr(one.controllers, "change_voters", change_voters, raising=False)
    directory = UUID(int=5)
    listener = Listener(name="CONTROLLER", host="four", port=9093)
    add = AddRaftVoterRequest(
        cluster_id=None, voter_id=4, voter_directory_id=directory, listeners=[listener]
    )

    assert (await ask(one, ApiKey.ADD_RAFT_VOTER, add)).error_code == 0
    remove = RemoveRaftVoterRequest(cluster_id=None, voter_id=4, voter_directory_id=directory)
    assert (await ask(one, ApiKey.REMOVE_RAFT_VOTER, remove)).error_code == 0
    assert (asked[0].add.voter_id, asked[0].add.endpoint.host) == (4, "four")
    assert asked[0].readmit
    assert (asked[1].remove.voter_id, asked[1].remove.directory_id) == (4, directory.bytes)
    remove.cluster_id = "another"
    refused = await ask(one, ApiKey.REMOVE_RAFT_VOTER, remove)
    assert refused.error_code == ErrorCode.INCONSISTENT_CLUSTER_ID


async def test_unregister_broker(one: OneBroker) -> None:
    one.register(NodeId(9))
    answer = await ask(one, ApiKey.UNREGISTER_BROKER, UnregisterBrokerRequest(broker_id=9))
    assert (answer.error_code, one.controllers.asked[-1].broker_id) == (0, 9)
