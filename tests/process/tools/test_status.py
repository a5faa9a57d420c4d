"""With any number of dead nodes, the verdict of `klamm status` agrees with real writes."""

import json
import re
import shutil
from pathlib import Path
from typing import Any

import grpc
import pytest
from confluent_kafka import Producer
from google.protobuf.json_format import ParseDict

from klamm.common.errors import KlammError
from klamm.v1 import admin_pb2 as admin
from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm.v1.records_pb2 import CONFIG_RESOURCE_TYPE_TOPIC
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.running import Running, running

pytestmark = pytest.mark.process

PARTITIONS = 3
TOPICS = {"strict": "3", "usual": "2", "lax": "1"}
"""Each topic's `min.insync.replicas`, so that every dead broker stops one more topic."""

FAILURE_MS = 1_500
"""How long to try something that the verdict says will fail."""


@pytest.mark.parametrize(
    "dead_controllers",
    [pytest.param(0, marks=pytest.mark.long), 1, 2, pytest.param(3, marks=pytest.mark.long)],
)
def test_the_verdict_agrees_with_real_writes(dead_controllers: int, tmp_path: Path) -> None:
    has_majority = dead_controllers < 2
    with running(tmp_path / "dir", secure=False) as cluster:
        for topic, minimum in TOPICS.items():
            cluster.fresh_topic(topic, PARTITIONS, 3, **{"min.insync.replicas": minimum})
        for controller in cluster.controllers[:dead_controllers]:
            cluster.kill(controller)
        for dead_brokers in range(4):
            if dead_brokers:
                cluster.kill(f"broker-{dead_brokers}")
            if has_majority:
                check_with_majority(cluster, dead_controllers, dead_brokers)
            else:
                verdict = status(cluster)["verdict"]
                assert verdict["metadata"]["answer"] in ("no", "unknown")
                assert verdict["writes"]["answer"] == "unknown"
        if not has_majority:
            with pytest.raises(KlammError):
                cluster.do(change_metadata(cluster, FAILURE_MS))


def test_brokers_that_freeze_together_are_named_before_they_are_fenced() -> None:
    settings = {"broker.session.timeout.ms": "600000"}
    with Cluster(controllers=1, brokers=2, config=settings) as cluster:
        command = "status", "--controller", cluster.controller_addresses[0]

        def writes() -> Any:
            return json.loads(klamm(*command, "-o", "json")[1])["verdict"]["writes"]

        with cluster.paused("broker-1"), cluster.paused("broker-2"):
            until(lambda: writes()["unresponsive"], "a broker to be named")
            assert writes()["answer"] == "unknown"
            assert re.search(r"broker-\d +unresponsive", klamm(*command)[1])
        until(lambda: writes()["answer"] == "yes", "the brokers to return")


def test_a_leader_whose_metadata_is_stuck_is_named_but_not_fenced(tmp_path: Path) -> None:
    """The controller's disk is rolled back, so the running broker rejects its log."""
    directory = tmp_path / "cluster"
    data = directory / "controller-1" / "data"
    with Cluster(controllers=1, brokers=1, topics="old:1:1", directory=directory) as cluster:
        command = "status", "--controller", cluster.controller_addresses[0]

        def described() -> Any:
            return json.loads(klamm(*command, "-o", "json")[1])

        with cluster.paused("controller-1"):
            shutil.copytree(data, tmp_path / "copy")
        cluster.create_topic("forgotten")
        cluster.kill("controller-1")
        shutil.rmtree(data)
        (tmp_path / "copy").rename(data)
        cluster.start_node("controller-1")

        until(lambda: described()["verdict"]["writes"]["stuck"] == ["broker-1"], "a stuck broker")
        assert described()["brokers"][0]["stuck"]
        text = klamm(*command)[1]
        assert "Unknown. The metadata of broker-1 is stuck" in text
        assert re.search(r"broker-1 +active, metadata stuck", text)
        cluster.restart("broker-1")
        until(lambda: described()["verdict"]["writes"]["answer"] == "yes", "the broker to recover")


def check_with_majority(cluster: Running, dead_controllers: int, dead_brokers: int) -> None:
    described: dict[str, Any] = {}

    def is_settled() -> bool:
        described.update(status(cluster))
        states = [broker["state"] for broker in described["brokers"] or ()]
        return states.count("fenced") == dead_brokers and described["can_lose"] is not None

    until(is_settled, "the dead brokers to be fenced")
    metadata, writes, tolerance = described["verdict"].values()
    assert metadata["answer"] == "yes"
    cluster.do(change_metadata(cluster, round(1_000 * PROCESSES_S)))
    assert writes["answer"] == ("yes", "partly", "partly", "no")[dead_brokers]
    assert writes["bring_back"] == [f"broker-{number + 1}" for number in range(dead_brokers)]
    assert tolerance["fragile_topics"] == ([] if dead_brokers else ["strict"])
    assert (tolerance["controllers"], tolerance["brokers"]) == (1 - dead_controllers, 0)
    topics = list(TOPICS)
    failures = failed_writes(cluster, topics[dead_brokers:], round(1_000 * PROCESSES_S))
    failures += failed_writes(cluster, topics[:dead_brokers], FAILURE_MS)
    assert failures == writes["partitions"]["rejecting"]


def status(cluster: Running) -> Any:
    """Ask by address, as with containers, so that the command cannot see the processes."""
    addresses = ",".join(map(cluster.address, cluster.controllers))
    return json.loads(klamm("status", "--controller", addresses, "-o", "json")[1])


async def change_metadata(cluster: Running, timeout_ms: int) -> None:
    request = admin.IncrementalAlterConfigsRequest()
    resource = request.resources.add(resource_type=CONFIG_RESOURCE_TYPE_TOPIC, resource_name="lax")
    running_count = list(cluster.nodes.values()).count("running")
    resource.alterations.add(
        key="retention.ms",
        operation=admin.ALTER_CONFIG_OPERATION_SET,
        value=f"999999{running_count}",
    )
    async with cluster.controller_client() as client:
        (result,) = (await client.incremental_alter_configs(request, timeout_ms)).results
    assert not result.error_code


def failed_writes(cluster: Running, topics: list[str], timeout_ms: int) -> int:
    """Write to each partition of these topics with `acks=all`, and count the failures."""
    settings = {"acks": "all", "message.timeout.ms": timeout_ms, "log_level": 0}
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, **settings})
    errors: list[object] = []
    for topic in topics:
        for partition in range(PARTITIONS):
            producer.produce(
                topic, b"x", partition=partition, on_delivery=lambda error, _: errors.append(error)
            )
    assert producer.flush(2 * PROCESSES_S) == 0
    return sum(error is not None for error in errors)


def test_acls_that_no_broker_enforces_do_not_look_enforced(tmp_path: Path) -> None:
    with running(tmp_path / "dir", controllers=1, brokers=2, secure=False) as cluster:

        def notes() -> str:
            status = klamm("status", "-o", "json", "--dir", str(cluster.directory))[1]
            return " ".join(json.loads(status)["notes"])

        assert "ACLs" not in notes()
        acl = {"resource_type": 2, "resource_name": "a", "pattern_type": 3, "host": "*"}
        acl |= {"principal": "User:a", "operation": 3, "permission": 2}
        with grpc.insecure_channel(cluster.address("controller-1")) as channel:
            request = ParseDict({"added": [acl]}, admin.AlterAclsRequest())
            response = AdminServiceStub(channel).AlterAcls(request, timeout=PROCESSES_S)
        assert [added.error_code for added in response.added] == [0]
        assert response.warning.startswith("ACLs have no effect on broker-1 and broker-2.")
        assert response.warning in notes()
