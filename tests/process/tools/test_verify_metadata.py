"""`klamm verify` notices when real controllers lose metadata or serve stale reads."""

import json
import re
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S
from tests.process.commands import kafka_command, klamm
from tests.process.secured import ADMIN, SecuredNode
from tests.process.verifying import verifying

pytestmark = pytest.mark.process

MISSED = r"A linearizable read at (\S+) missed committed metadata"

PLANTER = """
import sys
import time

if "fork_server" in " ".join(sys.orig_argv):
    from controller.server.freshness import Freshness

    real_image = Freshness.image
{bug}
    Freshness.image = image
"""

STALE_STANDBY = """
    first_reads = {}
    led_epochs = set()

    async def image(self, consistency):
        fresh = await real_image(self, consistency)
        epoch = self._quorum.epoch
        since_s, stale = first_reads.setdefault(epoch, (time.monotonic(), fresh))
        if self._quorum.leader == self._quorum.node_id:
            led_epochs.add(epoch)
        is_bystander = epoch > min(first_reads) and led_epochs.isdisjoint({epoch - 1, epoch})
        return stale if is_bystander and time.monotonic() - since_s < 1 else fresh
"""
"""A planted bug: for one second after an election, a controller that is neither the old leader
nor the new one answers all reads from the same image."""

UNCONFIRMED_LEADER = """
    async def image(self, consistency):
        if self._quorum.leader == self._quorum.node_id and self._metadata.image.provenance.offset:
            return self._metadata.image
        return await real_image(self, consistency)
"""
"""A planted bug: a controller that believes that it leads does not ask a majority to confirm it."""

FAILOVERS_MAX = 2
"""The bug usually shows in the first failover, but a busy machine can miss its one second."""

Rewrite = Callable[[str, bytes], bytes]
"""Maps a call's name and request to the request that is forwarded."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as started:
        yield started


@contextmanager
def grpc_proxy(backend: str, rewrite: Rewrite) -> Iterator[str]:
    """The address of a proxy that forwards unary calls to a controller."""

    class Forwarder(grpc.GenericRpcHandler):
        def service(self, details: Any) -> Any:
            call: Any = channel.unary_unary(details.method)

            def forward(request: bytes, context: Any) -> Any:
                try:
                    request = rewrite(details.method.rpartition("/")[2], request)
                    return call(request, timeout=PROCESSES_S)
                except grpc.RpcError as error:
                    context.set_trailing_metadata(error.trailing_metadata())
                    context.abort(error.code(), error.details())

            return grpc.unary_unary_rpc_method_handler(forward)

    with ThreadPoolExecutor(16) as threads, grpc.insecure_channel(backend) as channel:
        server = grpc.server(threads, handlers=[Forwarder()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(grace=None).wait()


def test_a_quorum_that_goes_back_to_an_older_disk_has_lost_changes(
    cluster: Cluster, tmp_path: Path
) -> None:
    disk = cluster.layout.directory / "controller-1" / "data"
    with verifying("--controller", cluster.controller_addresses[0]) as verifier:
        with cluster.killed("controller-1"):
            copy = shutil.copytree(disk, tmp_path / "copy")
        verifier.wait_for_changes(3)
        with cluster.killed("controller-1"):
            shutil.rmtree(disk)
            shutil.copytree(copy, disk)
        verifier.wait_for_changes(2)  # Both configs have been overwritten, so only history tells.
        verifier.press_ctrl_c()
        report = verifier.report("failed")
    assert report["metadata"]["lost"] > 0
    assert report["lost"] == 0


def test_a_controller_that_answers_from_the_past_serves_stale_reads(cluster: Cluster) -> None:
    past: list[metadata.Consistency] = []

    def read_the_past(call: str, data: bytes) -> bytes:
        if call != "DescribeTopics":
            return data
        request = metadata.DescribeTopicsRequest.FromString(data)
        for consistency in past:
            request.consistency.CopyFrom(consistency)
        return request.SerializeToString()

    address = cluster.controller_addresses[0]
    with (
        grpc_proxy(address, read_the_past) as proxy,
        verifying("--controller", f"{address},{proxy}") as verifier,
    ):
        exact = metadata.CONSISTENCY_LEVEL_EXACT
        past.append(metadata.Consistency(level=exact, offset=end_offset(address)))
        verifier.wait_for(MISSED)
        past.clear()
        verifier.press_ctrl_c()
        report = verifier.report("failed")
    assert report["metadata"]["stale_reads"] > 0
    assert report["metadata"]["lost"] == report["lost"] == 0


@pytest.fixture
def planted(tmp_path: Path, bug: str) -> Iterator[str]:
    """The directory of a cluster with a planted bug. It runs under `klamm up`, because
    the clusters of this process share one fork server."""
    (tmp_path / "sitecustomize.py").write_text(PLANTER.format(bug=bug))
    directory = str(tmp_path / "cluster")
    options = ("--detach", "--http", "--brokers", "1", "--base-port", "0", "--dir", directory)
    status, _, errors = klamm("up", *options, environment={"PYTHONPATH": str(tmp_path)})
    assert status == 0, errors
    yield directory
    klamm("down", "--dir", directory)


@pytest.mark.parametrize(
    ("bug", "fault", "repair"),
    [(UNCONFIRMED_LEADER, "cut", ("cut", "--heal")), (STALE_STANDBY, "pause", ("resume",))],
    ids=["cut", "pause"],
)
def test_reads_that_are_stale_only_just_after_an_election_are_found(
    planted: str, fault: str, repair: tuple[str, ...]
) -> None:
    def run(*words: str) -> str:
        status, output, errors = klamm(*words, "--dir", planted)
        assert status == 0, errors
        return output

    with verifying("--dir", planted) as verifier:
        controllers = json.loads(run("quorum", "describe", "-o", "json"))["controllers"]
        (leader,) = (each["name"] for each in controllers if each["state"] == "active")
        for _ in range(FAILOVERS_MAX):
            start = len(verifier.stderr.read_text())
            run(fault, leader)
            successor = verifier.wait_for(rf"(\S+) took over from {leader}", start=start)[1]
            verifier.wait_for_changes(1)
            run(*repair, leader)
            if re.search(MISSED, verifier.stderr.read_text()):
                break
            leader = successor
        verifier.press_ctrl_c()
        report = verifier.report("failed")
    assert report["metadata"]["stale_reads"] > 0
    assert report["metadata"]["lost"] == report["lost"] == 0


def end_offset(address: str) -> int:
    with grpc.insecure_channel(address) as channel:
        request = metadata.DescribeClusterRequest()
        return MetadataServiceStub(channel).DescribeCluster(request, PROCESSES_S).header.offset


def test_a_topic_that_vanishes_fails_the_check_without_a_wait(cluster: Cluster) -> None:
    options = ("--controller", cluster.controller_addresses[0], "--recovery-timeout", "3600")
    with verifying(*options) as verifier:
        cluster.delete_topics(verifier.topic)
        verifier.wait_for(MISSED)
        verifier.press_ctrl_c()
        assert verifier.report("failed")["metadata"]["topic_lost"]
        assert "inspect it" not in verifier.stderr.read_text()


def test_without_a_final_read_the_check_is_inconclusive(cluster: Cluster) -> None:
    options = ("--controller", cluster.controller_addresses[0], "--recovery-timeout", "5")
    with verifying(*options) as verifier:
        cluster.kill("controller-1")
        verifier.press_ctrl_c()
        report = verifier.report("inconclusive")
    assert report["metadata"]["not_judged"] == "The quorum is not answering"


def test_a_user_who_may_not_alter_configs_gets_a_verdict_on_the_records(tmp_path: Path) -> None:
    node = SecuredNode(tmp_path)

    def login(user: str) -> tuple[str, ...]:
        file = tmp_path / f"{user}.properties"
        file.write_text(
            "security.protocol=SSL\n"
            f"ssl.truststore.location={node.authority}\n"
            f"ssl.keystore.location={tmp_path / user}.pem\n"
        )
        return "--bootstrap-server", node.mutual, "--command-config", str(file)

    with node:
        node.start()
        node.wait_logged("Kafka Server started")
        allow = (*login("admin"), "--add", "--allow-principal", ADMIN.replace("admin", "alice"))
        operations = ("Create", "Write", "Read", "Delete", "DescribeConfigs")
        topics = ("--topic", "klamm-verify-", "--resource-pattern-type", "prefixed")
        kafka_command("kafka-acls", *allow, *topics, *(f"--operation={it}" for it in operations))
        kafka_command("kafka-acls", *allow, "--cluster", "--operation=Describe")
        with verifying(*login("alice"), "--duration", "0.1") as verifier:
            report = verifier.report("passed")
    assert "TOPIC_AUTHORIZATION_FAILED" in report["metadata"]["not_checked"]
    assert report["longest_quorum_pause_ms"] is not None
