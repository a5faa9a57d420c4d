"""Without a majority of the controllers, commands and APIs say so, and what to do."""

from collections.abc import Iterator
from contextlib import closing

import grpc
import pytest

from klamm.common.errors import CommitUnknownError, KlammError, UnreachableError
from klamm.config.security import PLAIN_TEXT
from klamm.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from klamm.v1 import admin_pb2, admin_pb2_grpc, metadata_pb2, metadata_pb2_grpc, quorum_pb2
from klamm_tools.admin_client import elections, topics
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.kafka_cli import command, metadata_quorum
from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.running import Running, running
from tests.process.shared_cluster import shared

pytestmark = pytest.mark.process

SURVIVOR = "controller-1"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with running(tmp_path_factory.mktemp("minority") / "dir", brokers=1, secure=False) as it:
        for name in it.controllers:
            if name != SURVIVOR:
                it.kill(name)
        until(lambda: "no majority" in it.not_ready(SURVIVOR), "the leader to be lost")
        with shared(it):
            yield it


def check_advice(cluster: Running, message: str) -> None:
    assert "has no majority, as far as controller 101 can tell: 2 of 3 voters are needed" in message
    assert f"102 at {cluster.address('controller-2')}, controller 103 at " in message
    assert "klamm quorum recover" in message


def test_kafka_metadata_quorum(cluster: Running, capsys: pytest.CaptureFixture[str]) -> None:
    words = ["--bootstrap-server", cluster.bootstrap_servers, "describe", "--status"]
    assert command.run_tool(metadata_quorum.run, words) == 1
    check_advice(cluster, capsys.readouterr().err)


def test_a_command_that_finds_the_controllers_through_brokers(cluster: Running) -> None:
    status, _, complaint = klamm("status", "--bootstrap-server", cluster.bootstrap_servers)
    assert status == 3
    check_advice(cluster, complaint)


@pytest.mark.parametrize("words", [("topics", "list"), ("reassign", "--list")])
def test_a_brokers_lists_are_marked_as_last_known(cluster: Running, words: tuple[str, ...]) -> None:
    status, _, note = klamm(*words, "--dir", str(cluster.directory))
    assert status == 0
    assert "last known state" in note


def test_a_change_through_a_broker(cluster: Running) -> None:
    topic = CreatableTopic(name="orders", num_partitions=1, replication_factor=1)
    request = CreateTopicsRequest(topics=[topic], timeout_ms=2_000)

    async def create(client: KafkaClient) -> str:
        return str((await client.any(request)).topics[0].error_message)

    check_advice(
        cluster, KafkaClient.run(cluster.bootstrap_servers, PROCESSES_S, PLAIN_TEXT, create)
    )


def test_a_command_with_a_shorter_timeout_than_the_broker(cluster: Running) -> None:
    where = "--bootstrap-server", cluster.bootstrap_servers
    status, _, complaint = klamm("topics", "create", "orders", "--timeout", "1", *where)
    assert status != 0
    check_advice(cluster, complaint)


def test_an_election_whose_response_has_no_message(
    cluster: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(elections, "TIMEOUT_MS", 100)

    async def elect(client: KafkaClient) -> None:
        await elections.elect(client, elections.ElectionType.PREFERRED)

    with pytest.raises(KlammError) as caught:
        KafkaClient.run(cluster.bootstrap_servers, PROCESSES_S, PLAIN_TEXT, elect)
    check_advice(cluster, str(caught.value))


async def test_a_query_of_the_python_client(cluster: Running) -> None:
    """The page and the fixture use it."""
    client = cluster.controller_client()
    try:
        with pytest.raises(UnreachableError) as caught:
            await client.describe_cluster(metadata_pb2.DescribeClusterRequest(), 300)
    finally:
        await client.close()
    check_advice(cluster, str(caught.value))


def test_grpc(cluster: Running) -> None:
    with cluster.channel(SURVIVOR) as channel:
        queries = metadata_pb2_grpc.MetadataServiceStub(channel)
        found = queries.FindController(metadata_pb2.FindControllerRequest())
        check_advice(cluster, found.no_leader_reason)
        assert found.no_leader.reason == quorum_pb2.NO_LEADER_REASON_NO_MAJORITY
        assert sorted(found.no_leader.concerned) == [102, 103]
        described = queries.DescribeQuorum(metadata_pb2.MetadataServiceDescribeQuorumRequest())
        check_advice(cluster, described.no_leader_reason)
        soon = metadata_pb2.Consistency(timeout_ms=10)
        with pytest.raises(grpc.RpcError) as caught:
            queries.DescribeCluster(metadata_pb2.DescribeClusterRequest(consistency=soon))
        check_advice(cluster, str(caught.value))
        delete = admin_pb2.DeleteTopicsRequest(topics=[admin_pb2.TopicReference(name="orders")])
        with pytest.raises(grpc.RpcError) as caught:
            admin_pb2_grpc.AdminServiceStub(channel).DeleteTopics(delete)
        check_advice(cluster, str(caught.value))


async def test_a_client_without_a_limit_for_the_whole_call(cluster: Running) -> None:
    """The REST API uses one."""
    client = KafkaClient(cluster.bootstrap_servers, 1.0)
    with closing(client), pytest.raises(CommitUnknownError) as caught:
        await topics.create(client, "orders")
    check_advice(cluster, str(caught.value))
