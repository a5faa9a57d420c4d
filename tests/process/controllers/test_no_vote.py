"""A controller without a vote is not healthy, and says how it gets one."""

import shutil
from collections.abc import Iterator

import pytest
from grpc_health.v1 import health_pb2

from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.running import Running, check_health, running

pytestmark = pytest.mark.process

NODE = "controller-2"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with running(tmp_path_factory.mktemp("no-vote") / "dir", brokers=1, secure=False) as it:
        yield it


def is_serving(cluster: Running, service: str = "") -> bool:
    with cluster.channel(NODE) as channel:
        return check_health(channel, service).status == health_pb2.HealthCheckResponse.SERVING


def follow_advice(cluster: Running, advice: str) -> None:
    """Run the command that the controller names, after which it must become healthy."""
    assert f"`klamm {advice}`" in cluster.not_ready(NODE)
    until(lambda: advice in cluster.log(NODE), "the advice in its log")
    until(lambda: not is_serving(cluster), "gRPC's health check to fail")
    assert is_serving(cluster, "klamm.v1.MetadataService")
    status, _, complaint = klamm(*advice.split(), "--dir", str(cluster.directory))
    assert status == 0, complaint
    until(lambda: not cluster.not_ready(NODE) and is_serving(cluster), "it to be healthy")


def test_a_new_disk_is_not_healthy_until_it_replaces_the_old_one(cluster: Running) -> None:
    cluster.stop(NODE)
    shutil.rmtree(cluster.directory / NODE / "data")
    said: list[str] = []
    cluster.do(cluster.cluster.start_node(NODE, PROCESSES_S, said.append))
    assert "is not a voter: its disk is new" in said[-1]
    follow_advice(cluster, "quorum replace --id 102")


def test_a_removed_controller_is_not_healthy_until_it_is_added_again(cluster: Running) -> None:
    controllers = ",".join(cluster.cluster.controller_addresses)
    assert klamm("quorum", "remove", "--id", "102", "--controller", controllers)[0] == 0
    until(lambda: "it was removed" in cluster.not_ready(NODE), "it to learn of its removal")
    follow_advice(cluster, "quorum add --id 102 --readmit")
