"""A cluster of the baseline is upgraded to this version, node by node and under traffic.

While the versions are mixed, nodes are killed, and each version has to take over from the other.
The tests need the baseline commit in git.
"""

import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

from klamm.telemetry import build
from klamm.v1.metadata_pb2 import WatchPartitionsRequest
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from klamm_tools.local_cluster.processes.layout import NodeLayout
from klamm_tools.local_cluster.processes.node_process import python_module
from tests.baseline import source
from tests.child_process import child_process
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command, klamm, run_kafka_command
from tests.process.kill_scenarios import EXACTLY_ONCE
from tests.process.running import Running, running
from tests.process.workload import ATTEMPT_S, Placed, Workload, read_back

pytestmark = [pytest.mark.process, pytest.mark.system]

PARTITIONS = 6
PROTOCOLS = ("classic", "consumer")
RECORDS_PER_TRANSACTION = 2_000
"""At most. The application has to keep up with a workload."""
STORED = {"min.insync.replicas": "2"}
"""The baseline stores this for the whole cluster. It differs from the default for two replicas."""


class Versions:
    """Which nodes run the baseline's source, and which have been upgraded."""

    def __init__(self, baseline: Path) -> None:
        self.baseline = baseline
        self.upgraded: set[str] = set()

    def command(self, node: NodeLayout, properties: Path) -> Sequence[str]:
        command = python_module(node, properties)
        return command if node.name in self.upgraded else source.with_source(self.baseline, command)

    def check(self, cluster: Running) -> None:
        """Check that each node runs the code that it should."""
        old_digest = build.digest_of(self.baseline / "klamm")
        for node in (*cluster.controllers, *cluster.brokers):
            digest = build.DIGEST if node in self.upgraded else old_digest
            assert f'klamm_build_info{{build="{digest}"' in cluster.metrics(node), node


class Traffic:
    """For each protocol of groups, a producer with acks=all, and an application that doubles the
    producer's numbers in transactions."""

    def __init__(self, cluster: Running, stack: ExitStack) -> None:
        """`stack` ends the clients."""
        self._cluster = cluster
        self._workloads: list[Workload] = []
        self._observers: dict[str, Consumer] = {}
        """By topic: a consumer with the group id of the application, which does not join."""
        for topic in PROTOCOLS:
            for name in (topic, f"{topic}-doubled"):
                cluster.fresh_topic(name, PARTITIONS, min_insync_replicas="2")
            workload = Workload(cluster.client_settings, topic, PARTITIONS)
            self._workloads.append(stack.enter_context(workload))
            stack.enter_context(application(cluster, topic))
            # With read_committed, it would wait until no transaction with offsets is open.
            settings = {"group.id": topic, "isolation.level": "read_uncommitted"}
            observer = Consumer({**cluster.client_settings, **settings})
            self._observers[topic] = stack.enter_context(closing(observer))

    def wait_for_progress(self) -> None:
        """Wait until each partition has accepted records, and the applications have committed
        records that were sent after this call."""
        starts = [(len(workload.acknowledged), workload.sent) for workload in self._workloads]
        for workload, (acknowledged, sent) in zip(self._workloads, starts, strict=True):
            topic = workload.topic
            until(partial(has_all_partitions, workload, acknowledged), f"writes to {topic}")
            until(partial(self._has_processed, topic, sent + 1), f"a transaction of {topic}")

    def check(self) -> None:
        """Stop the producers. No record may be lost, and each must have exactly one result."""
        for workload in self._workloads:
            workload.stop()
        for workload in self._workloads:
            report = workload.report()
            assert report.clean, report
            assert report.failed == []
            until(partial(self._has_processed, workload.topic, report.read), "the last transaction")
            doubled = [(record.partition, 2 * record.value) for record in workload.acknowledged]
            assert sorted(self._results(workload.topic, len(doubled))) == sorted(doubled)

    def _has_processed(self, topic: str, count: int) -> bool:
        """Whether the application has committed the offsets of so many records of its input."""
        partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
        try:
            committed = self._observers[topic].committed(partitions, timeout=ATTEMPT_S)
        except KafkaException:
            return False  # The group's coordinator is down, or still loading.
        return sum(max(partition.offset, 0) for partition in committed) >= count

    def _results(self, topic: str, count: int) -> list[tuple[int, int]]:
        """The partition and the value of each result. Waits until there are at least `count`: the
        markers of the last transaction may arrive after its offsets were committed."""
        results: list[Placed] = []

        def read() -> bool:
            results[:] = read_back(self._cluster.client_settings, f"{topic}-doubled", PARTITIONS)
            return len(results) >= count

        until(read, "all results")
        return [(result.partition, result.value) for result in results]


def has_all_partitions(workload: Workload, since: int) -> bool:
    return len({record.partition for record in workload.acknowledged[since:]}) == PARTITIONS


@contextmanager
def application(cluster: Running, protocol: str) -> Iterator[None]:
    """Run the exactly-once application on the topic that is named like the protocol."""
    settings = json.dumps(cluster.client_settings)
    arguments = (settings, protocol, f"{protocol}-doubled", protocol, str(RECORDS_PER_TRANSACTION))
    with child_process([sys.executable, "-c", EXACTLY_ONCE, *arguments]):
        yield


@pytest.fixture
def versions(tmp_path: Path) -> Versions:
    commit = source.require_baseline()
    return Versions(source.export(commit, tmp_path / "baseline", *source.NODES))


@pytest.mark.parametrize("first", ["controller", "broker"])
def test_a_rolling_upgrade_loses_nothing(tmp_path: Path, versions: Versions, first: str) -> None:
    prepare = partial(source.format_with, versions.baseline)
    with (
        running(
            tmp_path / "cluster", STORED, prepare=prepare, command=versions.command, secure=False
        ) as cluster,
        ExitStack() as stack,
    ):
        traffic = Traffic(cluster, stack)
        nodes = (*cluster.controllers, *cluster.brokers)
        token = ""
        for node in sorted(nodes, key=lambda name: not name.startswith(first)):
            versions.check(cluster)
            traffic.wait_for_progress()
            token = resume_at_each_controller(cluster, token)
            if node.endswith("-3"):
                cluster.kill(node)  # This version also has to read what a crash has left.
            else:
                cluster.stop(node)
            versions.upgraded.add(node)
            start_and_wait(cluster, node)
            if node.endswith("-1"):
                # It is the only one of its kind with this version.
                for victim in (node, node.replace("-1", "-2")):
                    kill_while_it_leads(cluster, traffic, victim)
        versions.check(cluster)
        remove_stored_minimum(cluster)
        traffic.wait_for_progress()
        traffic.check()
        resume_at_each_controller(cluster, token)


def remove_stored_minimum(cluster: Running) -> None:
    """Follow the upgrade steps that replace the stored `min.insync.replicas` with the default."""
    cluster.fresh_topic("pair", 1, replicas=2)
    server = cluster.command_options()
    removal = (*server, "--alter", "--broker-defaults", "--delete-config", "min.insync.replicas")
    assert run_kafka_command("kafka-configs", *removal)[0] != 0
    assert cluster.topics("pair")[0].min_insync_replicas == 2
    kafka_command("kafka-features", *server, "upgrade", "--metadata", "4.0-IV3")
    kafka_command("kafka-configs", *removal)
    assert cluster.topics("pair")[0].min_insync_replicas == 1


def resume_at_each_controller(cluster: Running, token: str) -> str:
    """Pass the token of a watch from one controller to the next. Returns the last token."""
    for name in cluster.controllers:
        with cluster.channel(name) as channel:
            request = WatchPartitionsRequest(topics=["absent"], resume_token=token)
            call = MetadataServiceStub(channel).WatchPartitions(request, timeout=PROCESSES_S)
            token = next(response.resume_token for response in call if response.synced)
    return token


def start_and_wait(cluster: Running, node: str) -> None:
    """Start a node, and wait as the how-to says."""
    cluster.start_node(node)
    until(lambda: cluster.page(node, "readyz")[0] == 200, f"{node} to be ready")
    cluster.wait_in_sync(PROCESSES_S)


def try_to_lead(cluster: Running, node: str) -> bool:
    """Make a controller active, or a broker the leader of its share of the partitions. Returns
    whether that has succeeded."""
    if node in cluster.controllers:
        status, _, _ = klamm("quorum", "transfer", "--to", node, "--dir", str(cluster.directory))
        return status == 0
    options = ("--election-type", "preferred", "--all-topic-partitions")
    run_kafka_command(
        "kafka-leader-election", *options, "--bootstrap-server", cluster.bootstrap_servers
    )
    return node in {cluster.leader(PROTOCOLS[0], partition) for partition in range(PARTITIONS)}


def kill_while_it_leads(cluster: Running, traffic: Traffic, node: str) -> None:
    """Let a node handle traffic and a change of the metadata as a leader. Then kill it, and start
    it again."""
    until(partial(try_to_lead, cluster, node), f"{node} to lead")
    cluster.fresh_topic(f"before-{node}", 3)
    traffic.wait_for_progress()
    cluster.kill(node)
    traffic.wait_for_progress()
    start_and_wait(cluster, node)
    cluster.produce(f"before-{node}", "written")
    assert cluster.records(f"before-{node}") == ["written"]
