"""A dynamic quorum (KIP-853), made with Kafka's commands as Kafka's documentation says."""

import json
import re

import pytest

from klamm.common.ids import format_uuid, random_uuid
from tests.deadline import until
from tests.process.commands import kafka_command
from tests.process.launcher import AUTO_JOIN, Nodes
from tests.process.running import ask_page, free_address

pytestmark = pytest.mark.process

NODES = (1, 2, 3)


@pytest.fixture(autouse=True)
def three_addresses(nodes: Nodes) -> None:
    """Each node has all three in controller.quorum.bootstrap.servers."""
    nodes.addresses = {node: free_address() for node in NODES}


def begin(nodes: Nodes, node: int, how: str, *settings: str, roles: str = "controller") -> None:
    """Format an empty directory with the option `how`, and start the node."""
    if nodes.server(node).is_running():
        nodes.stop(node)
    servers = f"controller.quorum.bootstrap.servers={nodes.servers}"
    nodes.configure(node, servers, *settings, roles=roles)
    nodes.format(node, how)
    nodes.start(node)


def tool(nodes: Nodes, *words: str) -> str:
    """Run `kafka-metadata-quorum` with the controllers."""
    return kafka_command("kafka-metadata-quorum", "--bootstrap-controller", nodes.servers, *words)


def disks(nodes: Nodes) -> dict[int, str]:
    """The directory id of each voter. The quorum must have a majority."""
    found = re.search(r"CurrentVoters: +(.*)", tool(nodes, "describe", "--status"))
    assert found is not None
    return {voter["id"]: voter.get("directoryId") for voter in json.loads(found[1])}


@pytest.mark.smoke
def test_a_quorum_grows_from_a_standalone_controller(nodes: Nodes) -> None:
    begin(nodes, 2, "--no-initial-controllers", roles="broker,controller")
    begin(nodes, 1, "--standalone")
    nodes.wait_logged(2, "it is an observer. Add it with")
    assert list(disks(nodes)) == [1]

    add = ("--command-config", nodes.file(2), "add-controller")
    kafka_command("kafka-metadata-quorum", "--bootstrap-server", nodes.bootstrap, *add)
    begin(nodes, 3, "--no-initial-controllers")
    nodes.wait_logged(3, "it is an observer")
    tool(nodes, "--command-config", nodes.file(3), "add-controller")
    voters = disks(nodes)
    assert list(voters) == [1, 2, 3]

    tool(nodes, "remove-controller", "-i", "1", f"--controller-directory-id={voters[1]}")
    assert list(disks(nodes)) == [2, 3]


def test_with_auto_join_disks_can_be_replaced_in_turn(nodes: Nodes) -> None:
    """A start script formats each empty directory as the first time, also with --standalone."""
    pages = {node: free_address() for node in NODES}

    def run_script(node: int) -> None:
        how = "--standalone" if node == 1 else "--no-initial-controllers"
        begin(nodes, node, how, AUTO_JOIN, f"klamm.http.port={pages[node].rpartition(':')[2]}")

    def wait_ready(node: int) -> None:
        until(lambda: ask_page(f"http://{pages[node]}/readyz")[0] == 200, f"{node} to be ready")

    for node in NODES:
        run_script(node)
    for node in NODES:
        wait_ready(node)
    for node in (1, 2):
        before = disks(nodes)
        assert list(before) == [1, 2, 3]
        run_script(node)
        wait_ready(node)
        after = disks(nodes)
        assert [voter for voter in NODES if after[voter] != before[voter]] == [node]
    assert "the cluster already exists: starting as an observer" in nodes.log(1)


def test_initial_controllers_begin_a_cluster_together(nodes: Nodes) -> None:
    listed = (f"{node}@{at}:{format_uuid(random_uuid())}" for node, at in nodes.addresses.items())
    option = f"--initial-controllers={','.join(listed)}"
    for node in NODES:
        begin(nodes, node, option)
    until(lambda: any("became leader" in nodes.log(node) for node in NODES), "a leader")
    until(lambda: all(disks(nodes).values()), "the log to name all disks")

    begin(nodes, 3, option)
    nodes.wait_logged(3, "its disk is new, and the voter set still has its former disk")
