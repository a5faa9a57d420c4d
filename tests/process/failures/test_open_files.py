"""Many connections to nodes with few file descriptors."""

import os
import resource
import select
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from confluent_kafka import Producer

from klamm.common.errors import ErrorCode
from klamm.controller_client.client import ControllerClient
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.v1 import admin_pb2
from klamm_tools.local_cluster.processes.layout import NodeLayout
from klamm_tools.local_cluster.processes.node_process import python_module
from tests.deadline import PROCESSES_S, until
from tests.process.raw_broker import RawBroker
from tests.process.running import Running, running
from tests.process.shared_cluster import shared

if sys.platform != "linux":
    pytest.skip("needs prlimit", allow_module_level=True)

pytestmark = pytest.mark.process

FILES = 200
"""The limit of open files for each node."""

FLOOD = 300


def with_few_files(node: NodeLayout, properties: Path) -> Sequence[str]:
    """The command line of a node with a limit for open files."""
    return ("prlimit", f"--nofile={FILES}", *python_module(node, properties))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    directory = tmp_path_factory.mktemp("files") / "dir"
    with running(directory, command=with_few_files) as started, shared(started):
        yield started


@contextmanager
def flood(address: str) -> Iterator[list[socket.socket]]:
    """Open connections that send nothing."""
    host, _, port = address.rpartition(":")
    with ExitStack() as connections:
        yield [
            connections.enter_context(socket.create_connection((host, int(port)), PROCESSES_S))
            for _ in range(FLOOD)
        ]


def count_closed(connections: list[socket.socket]) -> int:
    """The number of connections that the other side has closed."""
    poll = select.poll()
    for connection in connections:
        poll.register(connection, select.POLLRDHUP)
    gone = select.POLLRDHUP | select.POLLHUP | select.POLLERR
    return sum(bool(events & gone) for _, events in poll.poll(0))


async def create(client: ControllerClient, name: str) -> bool:
    topic = admin_pb2.NewTopic(name=name, num_partitions=1, replication_factor=1)
    answer = await client.create_topics(admin_pb2.CreateTopicsRequest(topics=[topic]))
    return answer.results[0].error_code == 0


@pytest.mark.parametrize("kind", ["controller", "broker"])
def test_too_many_connections_are_closed_and_the_node_serves_others(
    cluster: Running, cleanup: ExitStack, kind: str
) -> None:
    """Older connections are served, and new ones afterwards."""
    cluster.fresh_topic(f"{kind}-before", 3)
    victim = cluster.active_controller() if kind == "controller" else cluster.brokers[0]
    pid = cluster.cluster.node(victim).pid
    assert pid is not None

    async def new_client() -> ControllerClient:
        return ControllerClient(cluster.cluster.controller_addresses)

    client = cluster.do(new_client())
    cleanup.callback(lambda: cluster.do(client.close()))
    assert cluster.do(create(client, f"{kind}-connected"))
    with flood(cluster.address(victim)) as connections:

        async def refused() -> bool:
            return count_closed(connections) >= FLOOD - FILES

        cluster.wait_for(refused, "the flood to be sent away", PROCESSES_S)
        assert len(os.listdir(f"/proc/{pid}/fd")) < FILES
        assert cluster.do(create(client, f"{kind}-meanwhile"))
    cluster.fresh_topic(f"{kind}-after", 3)
    cluster.wait_in_sync()
    assert cluster.cluster.node(victim).running, "the node has ended"
    assert "no connections are accepted" not in cluster.log(victim), (
        "the node had no file descriptors left"
    )


def test_more_partitions_than_files(cluster: Running) -> None:
    """New ones wait until others are deleted. The existing ones are replicated all the time."""
    cluster.fresh_topic("existing", 3)
    cluster.wait_in_sync()
    cluster.fresh_topic("many", FILES)
    victim = cluster.brokers[0]

    async def short() -> bool:
        return "too many open files" in cluster.not_ready(victim)

    cluster.wait_for(short, "a partition to be refused", PROCESSES_S)
    until(lambda: cluster.metric(victim, "broker_unusable_partitions"), "the metric to show it")
    cluster.wait_metric(victim, "klamm_ready", 0)
    producer = Producer({**cluster.client_settings, "acks": "all"})
    for _ in range(9):
        producer.produce("existing", b"x")
    assert producer.flush(PROCESSES_S) == 0
    cluster.delete_topics("many")
    cluster.wait_in_sync()
    cluster.wait_metric(victim, "broker_unusable_partitions", 0)


def test_a_broker_without_any_free_descriptor(cluster: Running) -> None:
    """Clients that are connected get errors after which they retry, and then their answer."""
    victim = cluster.brokers[0]
    pid = cluster.cluster.node(victim).pid
    assert pid is not None
    request = FindCoordinatorRequest(coordinator_keys=["group"])

    with RawBroker(cluster.address(victim)) as client:

        def find() -> ErrorCode:
            (found,) = client.ask(ApiKey.FIND_COORDINATOR, 4, request).coordinators
            return ErrorCode(found.error_code)

        async def is_found() -> bool:
            return find() is ErrorCode.NONE

        client.ask(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())  # It has been accepted.
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, FILES))
        try:
            assert find() in {ErrorCode.NONE, ErrorCode.COORDINATOR_NOT_AVAILABLE}
        finally:
            resource.prlimit(pid, resource.RLIMIT_NOFILE, (FILES, FILES))
        cluster.wait_for(is_found, "the coordinator", PROCESSES_S)
    cluster.wait_in_sync()
