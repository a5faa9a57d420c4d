"""A controller without a vote is not healthy, and says how it gets one."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from grpc_health.v1 import health_pb2

from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.running import Running, check_health, running

pytestmark = pytest.mark.process

NODE = "controller-2"


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "dir", brokers=1, secure=False) as it:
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


def test_a_new_disk_is_not_healthy_until_it_replaces_the_old_one(own_cluster: Running) -> None:
    own_cluster.stop(NODE)
    shutil.rmtree(own_cluster.directory / NODE / "data")
    said: list[str] = []
    own_cluster.do(own_cluster.cluster.start_node(NODE, PROCESSES_S, said.append))
    assert "is not a voter: its disk is new" in said[-1]
    follow_advice(own_cluster, "quorum replace --id 102")


def test_a_removed_controller_is_not_healthy_until_it_is_added_again(own_cluster: Running) -> None:
    controllers = ",".join(own_cluster.cluster.controller_addresses)
    assert klamm("quorum", "remove", "--id", "102", "--controller", controllers)[0] == 0
    until(lambda: "it was removed" in own_cluster.not_ready(NODE), "it to learn of its removal")
    follow_advice(own_cluster, "quorum add --id 102 --readmit")
