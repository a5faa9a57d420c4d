"""One test cannot break the shared cluster for the tests after it."""

import os
import signal
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from klamm_tools.local_cluster import cuts, nodes
from tests.deadline import until
from tests.process.running import Running
from tests.process.shared_cluster import checking_nodes

pytestmark = pytest.mark.process

NODE = "broker-1"


def enter(block: AbstractContextManager[object]) -> None:
    with block:
        pass


ROUTES: dict[str, Callable[[Running], object]] = {
    "kill": lambda cluster: cluster.kill(NODE),
    "stop": lambda cluster: cluster.stop(NODE),
    "pause": lambda cluster: cluster.pause(NODE),
    "restart": lambda cluster: cluster.restart(NODE),
    "killed": lambda cluster: enter(cluster.killed(NODE)),
    "stopped": lambda cluster: enter(cluster.stopped(NODE)),
    "paused": lambda cluster: enter(cluster.paused(NODE)),
    "cut": lambda cluster: enter(cluster.cut(NODE)),
    "fault": lambda cluster: cluster.fault("Produce", then="broker killed"),
    "harness kill": lambda cluster: cluster.do(nodes.kill(cluster.harness, NODE)),
    "harness cut": lambda cluster: cluster.do(cuts.disconnect(cluster.harness, [NODE])),
    "local stop_node": lambda cluster: cluster.do(cluster.cluster.stop_node(NODE)),
    "local stop": lambda cluster: cluster.do(cluster.cluster.stop()),
    "local add": lambda cluster: cluster.do(cluster.cluster.add_controller(104)),
    "local remove": lambda cluster: cluster.do(cluster.cluster.remove_controller("controller-1")),
    "node kill": lambda cluster: cluster.do(cluster.cluster.node(NODE).kill()),
    "node close": lambda cluster: cluster.do(cluster.cluster.node(NODE).close()),
    "node pause": lambda cluster: cluster.cluster.node(NODE).pause(),
}


def processes(cluster: Running) -> dict[str, tuple[int | None, str]]:
    return {name: (node.pid, node.state) for name, node in cluster.cluster.nodes.items()}


@pytest.mark.parametrize("route", ROUTES)
def test_it_refuses_to_take_a_node_down(cluster: Running, route: str) -> None:
    before = processes(cluster)
    with pytest.raises(AssertionError, match="Use the fixture `own_cluster`"):
        ROUTES[route](cluster)
    assert processes(cluster) == before


def test_a_lost_node_or_a_traceback_fails_only_one_test(own_cluster: Running) -> None:
    node = own_cluster.cluster.node(NODE)

    def kill_by_process_id() -> None:
        assert node.pid is not None
        os.kill(node.pid, signal.SIGKILL)
        until(lambda: not node.running, "the node to end")

    with pytest.raises(AssertionError, match=f"{NODE} ended"), checking_nodes(own_cluster):
        kill_by_process_id()
    assert node.running

    with (
        pytest.raises(AssertionError, match=rf"(?s){NODE}\.log: .*Traceback: planted"),
        checking_nodes(own_cluster),
        node.log_file.open("a") as log,
    ):
        log.write("Traceback: planted\n")

    with checking_nodes(own_cluster):
        own_cluster.fresh_topic("orders", 1)
        own_cluster.wait_in_sync()
