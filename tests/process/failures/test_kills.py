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


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    """With short sessions, so that paused brokers are fenced sooner."""
    overrides = {
        "broker.session.timeout.ms": str(SESSION_TIMEOUT_MS),
        "broker.heartbeat.interval.ms": "300",
    }
    with running(tmp_path / "dir", overrides) as it:
        yield it


def kill_each(cluster: Running, load: Workload, *names: str) -> None:
    """Kill the nodes one after the other, each time waiting until all replicas are in sync."""
    for name in names:
        load.wait_acknowledged(GO_ON)
        cluster.kill(name)
        load.wait_acknowledged(GO_ON)
        cluster.start_node(name)
        cluster.wait_in_sync()


def test_no_record_is_lost_when_each_node_is_killed(own_cluster: Running) -> None:
    with workload(own_cluster, "killed") as load:
        kill_each(own_cluster, load, *own_cluster.controllers, *own_cluster.brokers)
    assert_clean(load.report())


def test_a_leader_killed_under_a_producer_without_idempotence(own_cluster: Running) -> None:
    """Its retries may duplicate a record, but nothing else may."""
    with workload(own_cluster, "plain", enable_idempotence="false") as load:
        kill_each(own_cluster, load, own_cluster.leader("plain"))
    report = load.report()
    assert not (report.lost + report.moved)
    assert report.failed == []


@pytest.mark.smoke
def test_the_active_controller_and_a_leader_killed_at_once(own_cluster: Running) -> None:
    kill_controller_and_leader(own_cluster)


def test_a_broker_paused_for_longer_than_its_session(own_cluster: Running) -> None:
    with workload(own_cluster, "paused") as load:
        load.wait_acknowledged(GO_ON)
        leader = own_cluster.topics("paused")[0].partitions[0].leader_id
        own_cluster.pause(f"broker-{leader}")
        try:
            own_cluster.wait_fenced(leader, deadline_s=PROCESSES_S)
        finally:
            own_cluster.resume(f"broker-{leader}")
        own_cluster.wait_in_sync()
        load.wait_acknowledged(GO_ON)
    assert_clean(load.report())


def test_the_active_controller_paused_until_another_leads(own_cluster: Running) -> None:
    with workload(own_cluster, "paused-controller") as load:
        load.wait_acknowledged(GO_ON)
        former = own_cluster.active_controller()
        own_cluster.pause(former)
        try:
            own_cluster.wait_active_controller(other_than=former)
            load.wait_acknowledged(GO_ON)
        finally:
            own_cluster.resume(former)
        own_cluster.wait_in_sync()
        load.wait_acknowledged(GO_ON)
    assert_clean(load.report())


def test_stopping_brokers_transfer_their_partitions_first(own_cluster: Running) -> None:
    with workload(own_cluster, "stopped") as load:
        for name in own_cluster.brokers:
            load.wait_acknowledged(GO_ON)
            own_cluster.stop(name)
            load.wait_acknowledged(GO_ON)
            own_cluster.start_node(name)
            own_cluster.wait_in_sync()
    assert_clean(load.report())


def test_a_stopping_broker_tells_connected_clients_that_it_no_longer_leads(
    own_cluster: Running,
) -> None:
    """It once closed their connections at once, and librdkafka's transactions hung."""
    own_cluster.fresh_topic("told", 1)
    own_cluster.wait_in_sync()
    name = own_cluster.leader("told", 0)
    log = own_cluster.directory / "logs" / f"{name}.log"
    begin = len(log.read_text())

    async def has_moved() -> bool:
        return "leadership moved" in log.read_text()[begin:]

    with (
        RawBroker(own_cluster.address(name), own_cluster.tls) as client,
        ThreadPoolExecutor() as threads,
    ):
        client.produce("told", batch_of(b"before"))
        stopped = threads.submit(own_cluster.stop, name)
        own_cluster.wait_for(has_moved, "the controlled shutdown", PROCESSES_S)
        assert client.produce("told", batch_of(b"after")) == ErrorCode.NOT_LEADER_OR_FOLLOWER
        stopped.result()
        assert client.is_closed()
    own_cluster.start_node(name)
    own_cluster.wait_in_sync()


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


def test_the_whole_cluster_is_stopped_and_started_again(own_cluster: Running) -> None:
    with workload(own_cluster, "kept") as load:
        load.wait_acknowledged(GO_ON)
    before = {topic.name: topic for topic in own_cluster.topics()}
    own_cluster.do(own_cluster.cluster.stop())
    own_cluster.do(own_cluster.cluster.start())
    own_cluster.wait_in_sync()
    after = {topic.name: topic for topic in own_cluster.topics()}
    assert {name: topic.topic_id for name, topic in after.items()} == {
        name: topic.topic_id for name, topic in before.items()
    }
    assert_clean(load.report())
    with Workload(own_cluster.client_settings, "kept", PARTITIONS) as more:
        more.wait_acknowledged(GO_ON)


@pytest.mark.smoke
def test_all_nodes_are_killed_at_once(own_cluster: Running) -> None:
    """Like a power cut after which the disks have everything: all acknowledged records remain."""
    with workload(own_cluster, "cut") as load:
        load.wait_acknowledged(GO_ON)
    for name in (*own_cluster.controllers, *own_cluster.brokers):
        own_cluster.kill(name)
    own_cluster.do(own_cluster.cluster.start())
    own_cluster.wait_in_sync()
    read = read_back(own_cluster.client_settings, "cut", PARTITIONS)
    assert_clean(check(load.acknowledged, read))
