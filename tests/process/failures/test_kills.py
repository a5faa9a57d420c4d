"""Nodes are killed, paused and stopped while a producer writes: no acknowledged record is lost.

Topics have three replicas and min.insync.replicas=2, and the producer uses acks=all.
`workload.check` compares what was acknowledged with what is read in the end.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from klamm.common.errors import ErrorCode
from tests.deadline import PROCESSES_S
from tests.process.kill_scenarios import (
    GO_ON,
    PARTITIONS,
    assert_clean,
    kill_controller_and_leader,
    workload,
)
from tests.process.raw_broker import RawBroker, batch_of
from tests.process.running import Running, running
from tests.process.workload import Workload, check, read_back

pytestmark = [pytest.mark.process, pytest.mark.kills]

SESSION_TIMEOUT_MS = 2_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    """A cluster of its own, because these tests kill its nodes."""
    overrides = {
        "broker.session.timeout.ms": str(SESSION_TIMEOUT_MS),
        "broker.heartbeat.interval.ms": "300",
    }
    with running(tmp_path_factory.mktemp("kills") / "dir", overrides) as it:
        yield it


def kill_each(cluster: Running, load: Workload, *names: str) -> None:
    """Kill the nodes one after the other, each time waiting until all replicas are in sync."""
    for name in names:
        load.wait_acknowledged(GO_ON)
        cluster.kill(name)
        load.wait_acknowledged(GO_ON)
        cluster.start_node(name)
        cluster.wait_in_sync()


def test_no_record_is_lost_when_each_node_is_killed(cluster: Running) -> None:
    with workload(cluster, "killed") as load:
        kill_each(cluster, load, *cluster.controllers, *cluster.brokers)
    assert_clean(load.report())


def test_a_leader_killed_under_a_producer_without_idempotence(cluster: Running) -> None:
    """Its retries may duplicate a record, but nothing else may."""
    with workload(cluster, "plain", enable_idempotence="false") as load:
        kill_each(cluster, load, cluster.leader("plain"))
    report = load.report()
    assert not (report.lost + report.moved)
    assert report.failed == []


@pytest.mark.smoke
def test_the_active_controller_and_a_leader_killed_at_once(cluster: Running) -> None:
    kill_controller_and_leader(cluster)


def test_a_broker_paused_for_longer_than_its_session(cluster: Running) -> None:
    with workload(cluster, "paused") as load:
        load.wait_acknowledged(GO_ON)
        leader = cluster.topics("paused")[0].partitions[0].leader_id
        cluster.pause(f"broker-{leader}")
        try:
            cluster.wait_fenced(leader, deadline_s=PROCESSES_S)
        finally:
            cluster.resume(f"broker-{leader}")
        cluster.wait_in_sync()
        load.wait_acknowledged(GO_ON)
    assert_clean(load.report())


def test_the_active_controller_paused_until_another_leads(cluster: Running) -> None:
    with workload(cluster, "paused-controller") as load:
        load.wait_acknowledged(GO_ON)
        former = cluster.active_controller()
        cluster.pause(former)
        try:
            cluster.wait_active_controller(other_than=former)
            load.wait_acknowledged(GO_ON)
        finally:
            cluster.resume(former)
        cluster.wait_in_sync()
        load.wait_acknowledged(GO_ON)
    assert_clean(load.report())


def test_stopping_brokers_transfer_their_partitions_first(cluster: Running) -> None:
    with workload(cluster, "stopped") as load:
        for name in cluster.brokers:
            load.wait_acknowledged(GO_ON)
            cluster.stop(name)
            load.wait_acknowledged(GO_ON)
            cluster.start_node(name)
            cluster.wait_in_sync()
    assert_clean(load.report())


def test_a_stopping_broker_tells_connected_clients_that_it_no_longer_leads(
    cluster: Running,
) -> None:
    """It once closed their connections at once, and librdkafka's transactions hung."""
    cluster.fresh_topic("told", 1)
    cluster.wait_in_sync()
    name = cluster.leader("told", 0)
    log = cluster.directory / "logs" / f"{name}.log"
    begin = len(log.read_text())

    async def has_moved() -> bool:
        return "leadership moved" in log.read_text()[begin:]

    with RawBroker(cluster.address(name), cluster.tls) as client, ThreadPoolExecutor() as threads:
        client.produce("told", batch_of(b"before"))
        stopped = threads.submit(cluster.stop, name)
        cluster.wait_for(has_moved, "the controlled shutdown", PROCESSES_S)
        assert client.produce("told", batch_of(b"after")) == ErrorCode.NOT_LEADER_OR_FOLLOWER
        stopped.result()
        assert client.is_closed()
    cluster.start_node(name)
    cluster.wait_in_sync()


def test_a_stopping_broker_does_not_wait_without_clients_or_without_other_brokers(
    tmp_path: Path,
) -> None:
    with running(tmp_path / "dir", controllers=1) as own:
        own.fresh_topic("followed", 3)  # So brokers are connected to each other.
        own.wait_in_sync()
        own.stop("broker-3")
        with RawBroker(own.address("broker-1"), own.tls) as client:
            client.produce("followed", batch_of(b"record"))
            own.do(own.cluster.stop())
        for name in own.brokers:
            log = (own.directory / "logs" / f"{name}.log").read_text()
            assert "leadership moved" in log
            assert "closing client connections" not in log


def test_the_whole_cluster_is_stopped_and_started_again(cluster: Running) -> None:
    with workload(cluster, "kept") as load:
        load.wait_acknowledged(GO_ON)
    before = {topic.name: topic for topic in cluster.topics()}
    cluster.do(cluster.cluster.stop())
    cluster.do(cluster.cluster.start())
    cluster.wait_in_sync()
    after = {topic.name: topic for topic in cluster.topics()}
    assert {name: topic.topic_id for name, topic in after.items()} == {
        name: topic.topic_id for name, topic in before.items()
    }
    assert_clean(load.report())
    with Workload(cluster.client_settings, "kept", PARTITIONS) as more:
        more.wait_acknowledged(GO_ON)


@pytest.mark.smoke
def test_all_nodes_are_killed_at_once(cluster: Running) -> None:
    """Like a power cut after which the disks have everything: all acknowledged records remain."""
    with workload(cluster, "cut") as load:
        load.wait_acknowledged(GO_ON)
    for name in (*cluster.controllers, *cluster.brokers):
        cluster.kill(name)
    cluster.do(cluster.cluster.start())
    cluster.wait_in_sync()
    read = read_back(cluster.client_settings, "cut", PARTITIONS)
    assert_clean(check(load.acknowledged, read))
