"""A node that is frozen or cut off closes no connection. It is replaced all the same, long before
Kafka's timeouts, and a node that is only busy is not."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from functools import partial

import pytest

from klamm_tools.testing import Cluster
from tests.node_logs import open_pings
from tests.process.failures.busy_broker import BROKER_ID
from tests.process.workload import Workload, check, read_back

pytestmark = pytest.mark.process

NEVER_MS = "3600000"


@pytest.fixture
def kafka() -> Iterator[Cluster]:
    """Its timeouts never pass, so only pings can notice a lost node."""
    timeouts = ("broker.session.timeout.ms", "controller.quorum.fetch.timeout.ms")
    with Cluster(controllers=3, brokers=3, config=dict.fromkeys(timeouts, NEVER_MS)) as started:
        started.create_topic("orders", partitions=3)
        yield started
        assert not [node for node in started.nodes if "Traceback" in started.log(node)]


def wait_for_pings(kafka: Cluster) -> None:
    """Wait until each node has a connection with pings to each other controller."""

    def is_pinged(node: str, count: int) -> bool:
        log = kafka.log(node)
        return open_pings(log) == count

    counts = {node: 3 if node in kafka.brokers else 2 for node in kafka.nodes}
    kafka.until(lambda: kafka.in_sync() and all(map(is_pinged, counts, counts.values())))


@pytest.mark.smoke
@pytest.mark.parametrize("lose", [Cluster.paused, Cluster.cut], ids=["frozen", "cut off"])
@pytest.mark.parametrize(
    "leader",
    [Cluster.active_controller, lambda kafka: kafka.leader("orders")],
    ids=["controller", "broker"],
)
def test_a_lost_leader_is_replaced(
    kafka: Cluster,
    lose: Callable[..., AbstractContextManager[object]],
    leader: Callable[[Cluster], str],
) -> None:
    wait_for_pings(kafka)
    lost = leader(kafka)
    with lose(kafka, lost):
        kafka.until(lambda: leader(kafka) != lost)


def test_a_broker_that_is_lost_with_the_active_controller_is_replaced(kafka: Cluster) -> None:
    wait_for_pings(kafka)
    broker = kafka.leader("orders")
    with kafka.paused(kafka.active_controller()), kafka.paused(broker):
        kafka.until(lambda: kafka.leader("orders") != broker)


def test_a_leader_without_controllers_loses_no_record_that_it_has_acknowledged_alone(
    kafka: Cluster,
) -> None:
    kafka.create_topic("alone")
    wait_for_pings(kafka)
    lost = kafka.leader("alone")
    config = {"acks": "1", "enable.idempotence": "false"}
    with Workload(kafka.client_settings, "alone", 1, config) as load:
        load.wait_acknowledged(50)
        with kafka.cut(lost, *kafka.controllers):
            kafka.until(lambda: kafka.leader("alone") != lost)
            load.wait_acknowledged(200)
    kafka.until(kafka.in_sync)
    report = check(load.acknowledged, read_back(kafka.client_settings, "alone", 1))
    assert (report.lost, report.moved) == ([], [])


def test_a_broker_whose_event_loop_is_blocked_is_not_fenced(kafka: Cluster) -> None:
    """Another broker, which is frozen later, shows that there was enough time to fence it."""
    wait_for_pings(kafka)
    layout = kafka.layout
    arguments = layout.cluster_id, *(controller.address for controller in layout.controllers)
    command = [sys.executable, "-m", "tests.process.failures.busy_broker", *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as busy:
        assert busy.stdout is not None
        assert busy.stdout.readline() == b"busy\n"
        frozen = kafka.leader("orders")
        with kafka.paused(frozen):
            kafka.until(lambda: kafka.leader("orders") != frozen)
        assert f"broker-{BROKER_ID}: state active -> fenced" not in kafka.timeline()
    kafka.until(lambda: f"broker-{BROKER_ID}: state active -> fenced" in kafka.timeline())


def test_nodes_that_were_paused_together_blame_nobody() -> None:
    """The pause is longer than each of these timeouts."""
    timeouts = "broker.session.timeout.ms", "replica.lag.time.max.ms"
    config = {"broker.heartbeat.interval.ms": "500", **dict.fromkeys(timeouts, "4000")}
    with Cluster(brokers=3, config=config) as kafka:
        kafka.create_topic("orders")
        with Workload(kafka.client_settings, "orders", 1, {}) as load:
            load.wait_acknowledged(50)
            with ExitStack() as paused:
                for node in *kafka.controllers, *kafka.brokers:
                    paused.enter_context(kafka.paused(node))
                with pytest.raises(TimeoutError):
                    load.wait_acknowledged(1_000, deadline_s=5)
            load.wait_acknowledged(200)
        assert "-> fenced" not in kafka.timeline()
        assert not [node for node in kafka.brokers if "isr proposed" in kafka.log(node)]


def test_with_kafkas_timing_a_killed_node_is_replaced_only_after_its_timeout() -> None:
    config = {
        "klamm.fast.failover.enable": "false",
        "broker.session.timeout.ms": "2000",
        "broker.heartbeat.interval.ms": "300",
    }
    with Cluster(controllers=3, brokers=2, config=config) as kafka:
        kafka.create_topic("orders")
        for leader in (partial(kafka.leader, "orders"), partial(kafka.active_controller)):
            killed = leader()
            began_s = time.monotonic()
            kafka.kill(killed)
            kafka.until(lambda: leader() != killed)  # noqa: B023 - it is called at once
            # Two seconds after the last heartbeat, or the last fetch.
            assert time.monotonic() - began_s > 1.0
