"""The cluster of deploy/docker-compose.yml, as clients on the host see it."""

import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

import grpc
from confluent_kafka.admin import AdminClient, NewTopic

from klamm.v1 import metadata_pb2, metadata_pb2_grpc
from tests.deadline import PROCESSES_S, until
from tests.docker.engine import ROOT, Project, docker
from tests.process.workload import Report, Workload

FILE = ROOT / "deploy" / "docker-compose.yml"
SECURE = FILE.with_name("secure.yml")
CONTROLLERS = ("klamm-controller-1", "klamm-controller-2", "klamm-controller-3")
NODES = (*CONTROLLERS, "klamm-broker-4", "klamm-broker-5", "klamm-broker-6")
CONSOLE = "klamm-console"
ON_THE_HOST = "127.0.0.1:19492,127.0.0.1:19592,127.0.0.1:19692"
IMPATIENT = {"socket.timeout.ms": 3_000, "topic.metadata.refresh.interval.ms": 1_000}
"""By default, a producer would wait a minute for a frozen broker."""


def project(compose: list[str]) -> Project:
    return Project([*compose, "-f", str(FILE)])


def remove_all(compose: list[str]) -> None:
    """Remove the cluster, with all profiles, and with or without security."""
    command = [*compose, "--profile", "four", "--profile", "five", "-f", str(FILE)]
    Project(command).remove()
    if docker("volume", "ls", "--quiet", "--filter=name=klamm-secure-"):
        Project([*command, "-f", str(SECURE)]).remove()


def first_line(url: str) -> str | None:
    """The first line of the response to a GET request. None if the request fails."""
    try:
        with urllib.request.urlopen(url, timeout=5) as response:
            return str(response.readline().decode())
    except OSError:
        return None


def wait_until_ready() -> None:
    """Wait for the six nodes. This asks what their health checks ask, but those run only every few
    seconds."""
    urls = [f"http://127.0.0.1:19{node_id}94/readyz" for node_id in range(1, len(NODES) + 1)]
    until(lambda: all(first_line(url) is not None for url in urls), "six ready nodes")


def console_shows_a_leader() -> bool:
    return '"leader": "controller-' in (first_line("http://localhost:19099/events") or "")


def create_topic(name: str, replicas: list[int]) -> None:
    """Create a topic with one partition, and wait until its three replicas are in sync."""
    admin = AdminClient({"bootstrap.servers": ON_THE_HOST, "log_level": 0})
    until(lambda: len(admin.list_topics(timeout=PROCESSES_S).brokers) == 3, "three brokers")
    admin.create_topics([NewTopic(name, 1, replica_assignment=[replicas])])[name].result(
        PROCESSES_S
    )
    until(lambda: is_whole(name), "three replicas in sync")


def describe(topic: str, controller_id: int) -> metadata_pb2.DescribeTopicsResponse | None:
    """Ask a controller for a topic. Returns None if it does not respond, or has no quorum."""
    with grpc.insecure_channel(f"localhost:19{controller_id}93") as channel:
        request = metadata_pb2.DescribeTopicsRequest(names=[topic])
        try:
            return metadata_pb2_grpc.MetadataServiceStub(channel).DescribeTopics(request, timeout=1)
        except grpc.RpcError:
            return None


def leaders(topic: str, controller_id: int) -> dict[str, int]:
    """The ids of the active controller and of the broker that leads partition 0, by kind of node.
    Empty if the controller does not respond."""
    response = describe(topic, controller_id)
    if response is None:
        return {}
    partition = response.topics[0].partitions[0]
    return {"controller": response.header.leader_id, "broker": partition.leader_id}


def is_whole(topic: str) -> bool:
    """Whether all controllers are in the quorum, and all replicas of partition 0 are in sync."""
    responses = (describe(topic, controller_id) for controller_id in (1, 2, 3))
    return all(each and len(each.topics[0].partitions[0].isr) == 3 for each in responses)


@contextmanager
def producing(topic: str) -> Iterator[Workload]:
    """Produce to partition 0. At the end, check that every record was acknowledged, and is in the
    log exactly once and in order."""
    with Workload({"bootstrap.servers": ON_THE_HOST}, topic, 1, IMPATIENT) as workload:
        yield workload
    assert workload.report() == Report(acknowledged=workload.sent, read=workload.sent)
