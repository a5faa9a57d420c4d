"""A dynamic quorum (KIP-853), made with Kafka's commands as Kafka's documentation says."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from klamm.common.ids import format_uuid, random_uuid
from klamm.local_cluster.processes.node_process import node_environment
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command
from tests.process.running import ask_page, free_address

pytestmark = pytest.mark.process

NODES = (1, 2, 3)
AUTO_JOIN = "controller.quorum.auto.join.enable=true"


class Nodes:
    """Three nodes, each with all three in controller.quorum.bootstrap.servers."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.addresses = {node: free_address() for node in NODES}
        self.broker = free_address()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def file(self, node: int) -> str:
        return str(self.root / f"{node}.properties")

    def log(self, node: int) -> str:
        return (self.root / f"{node}.log").read_text()

    def begin(self, node: int, how: str, more: str = "", *, has_broker: bool = False) -> None:
        """Format an empty directory with the option `how`, and start the node."""
        if node in self.processes:
            self.stop(node)
            shutil.rmtree(self.root / str(node))
        roles = "controller"
        listeners = f"CONTROLLER://{self.addresses[node]}"
        if has_broker:
            roles = f"broker,{roles}"
            listeners = f"PLAINTEXT://{self.broker},{listeners}"
        Path(self.file(node)).write_text(
            f"process.roles={roles}\nnode.id={node}\nlisteners={listeners}\n"
            f"controller.listener.names=CONTROLLER\nlog.dirs={self.root / str(node)}\n"
            f"controller.quorum.bootstrap.servers={','.join(self.addresses.values())}\n{more}\n"
        )
        kafka_command("kafka-storage", "format", "-t", "orders", "-c", self.file(node), how)
        with (self.root / f"{node}.log").open("wb") as log:
            command = [sys.executable, "-m", "klamm.server", self.file(node)]
            self.processes[node] = subprocess.Popen(
                command, stdout=log, stderr=log, env=node_environment()
            )

    def stop(self, node: int) -> None:
        process = self.processes.pop(node)
        process.terminate()
        assert process.wait(PROCESSES_S) == 0, self.log(node)
        assert "Traceback" not in self.log(node)

    def tool(self, *words: str) -> str:
        """Run `kafka-metadata-quorum` with the controllers."""
        servers = ",".join(self.addresses.values())
        return kafka_command("kafka-metadata-quorum", "--bootstrap-controller", servers, *words)

    def voters(self) -> dict[int, str]:
        """The directory id of each voter. The quorum must have a majority."""
        found = re.search(r"CurrentVoters: +(.*)", self.tool("describe", "--status"))
        assert found is not None
        return {voter["id"]: voter.get("directoryId") for voter in json.loads(found[1])}

    def wait_for(self, node: int, text: str) -> None:
        until(lambda: text in self.log(node), f"node {node} to log {text!r}")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    it = Nodes(tmp_path)
    yield it
    for process in it.processes.values():
        process.kill()
        process.wait()


def test_a_quorum_grows_from_a_standalone_controller(nodes: Nodes) -> None:
    nodes.begin(2, "--no-initial-controllers", has_broker=True)
    nodes.begin(1, "--standalone")
    nodes.wait_for(2, "it is an observer. Add it with")
    assert list(nodes.voters()) == [1]

    add = ("--command-config", nodes.file(2), "add-controller")
    kafka_command("kafka-metadata-quorum", "--bootstrap-server", nodes.broker, *add)
    nodes.begin(3, "--no-initial-controllers")
    nodes.wait_for(3, "it is an observer")
    nodes.tool("--command-config", nodes.file(3), "add-controller")
    voters = nodes.voters()
    assert list(voters) == [1, 2, 3]

    nodes.tool("remove-controller", "-i", "1", f"--controller-directory-id={voters[1]}")
    assert list(nodes.voters()) == [2, 3]


def test_with_auto_join_disks_can_be_replaced_in_turn(nodes: Nodes) -> None:
    """A start script formats each empty directory as the first time, also with --standalone."""
    pages = {node: free_address() for node in NODES}

    def begin(node: int) -> None:
        how = "--standalone" if node == 1 else "--no-initial-controllers"
        nodes.begin(node, how, f"{AUTO_JOIN}\nklamm.http.port={pages[node].rpartition(':')[2]}")

    def wait_ready(node: int) -> None:
        until(lambda: ask_page(f"http://{pages[node]}/readyz")[0] == 200, f"{node} to be ready")

    for node in NODES:
        begin(node)
    for node in NODES:
        wait_ready(node)
    for node in (1, 2):
        before = nodes.voters()
        assert list(before) == [1, 2, 3]
        begin(node)
        wait_ready(node)
        after = nodes.voters()
        assert [voter for voter in NODES if after[voter] != before[voter]] == [node]
    assert "the cluster already exists: starting as an observer" in nodes.log(1)


def test_initial_controllers_begin_a_cluster_together(nodes: Nodes) -> None:
    listed = (f"{node}@{at}:{format_uuid(random_uuid())}" for node, at in nodes.addresses.items())
    option = f"--initial-controllers={','.join(listed)}"
    for node in NODES:
        nodes.begin(node, option)
    until(lambda: any("became leader" in nodes.log(node) for node in NODES), "a leader")
    until(lambda: all(nodes.voters().values()), "the log to name all disks")

    nodes.begin(3, option)
    nodes.wait_for(3, "its disk is new, and voter 3 is still the former disk")
