"""Three real processes keep every acknowledged write when their leader is killed."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.ports import PortLocks, choose_ports
from tests.deadline import DEADLINE_S, until

pytestmark = pytest.mark.process

PROGRAM = Path(__file__).with_name("replicated_dict.py")


class Nodes:
    """The three nodes, by id."""

    def __init__(self, directory: Path, ports: tuple[int, ...]) -> None:
        self._directory = directory
        self._raft_ports = ports[:3]
        self._http_ports = ports[3:]
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node_id: int) -> None:
        command = [sys.executable, str(PROGRAM), str(node_id)]
        command += ["--raft-ports", *map(str, self._raft_ports)]
        command += ["--http-ports", *map(str, self._http_ports)]
        self.running[node_id] = subprocess.Popen(command, cwd=self._directory)

    def kill(self, node_id: int) -> None:
        process = self.running.pop(node_id)
        process.kill()
        process.wait()

    def request(self, node_id: int, method: str, key: str, body: bytes = b"") -> tuple[int, bytes]:
        """The status and body of the response; 503 if the node is not listening yet."""
        assert self.running[node_id].poll() is None, f"node {node_id} has exited"
        port = self._http_ports[node_id - 1]
        with closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as connection:
            try:
                connection.request(method, f"/{key}", body)
            except ConnectionRefusedError:
                return HTTPStatus.SERVICE_UNAVAILABLE, b""
            response = connection.getresponse()
            return response.status, response.read()

    def are_ready(self) -> bool:
        statuses = {self.request(node_id, "GET", "")[0] for node_id in self.running}
        return statuses == {HTTPStatus.NO_CONTENT}

    def put(self, key: str, value: bytes) -> int:
        """Write to each node until one accepts, and return that node: the leader."""
        leaders: list[int] = []

        def is_accepted() -> bool:
            for node_id in self.running:
                status, _ = self.request(node_id, "PUT", key, value)
                if status == HTTPStatus.NO_CONTENT:
                    leaders.append(node_id)
            return bool(leaders)

        until(is_accepted, "a leader to accept the write")
        return leaders[0]

    def get(self, node_id: int, key: str) -> tuple[int, bytes]:
        """The node's first response other than "try again", so that a stale read is noticed."""
        responses: list[tuple[int, bytes]] = []

        def has_responded() -> bool:
            responses.append(self.request(node_id, "GET", key))
            status, _ = responses[-1]
            return status != HTTPStatus.SERVICE_UNAVAILABLE

        until(has_responded, f"node {node_id} to serve a read")
        return responses[-1]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with closing(PortLocks()) as locks:
        nodes = Nodes(tmp_path, choose_ports(0, 3, locks))
        for node_id in (1, 2, 3):
            nodes.start(node_id)
        yield nodes
        for node_id in list(nodes.running):
            nodes.kill(node_id)


def test_writes_survive_a_killed_leader(nodes: Nodes) -> None:
    until(nodes.are_ready, "every node to have a vote")
    leader = nodes.put("color", b"red")
    nodes.kill(leader)

    nodes.put("size", b"large")
    nodes.start(leader)

    for node_id in (leader, *nodes.running):
        assert nodes.get(node_id, "color") == (HTTPStatus.OK, b"red")
        assert nodes.get(node_id, "size") == (HTTPStatus.OK, b"large")
        assert nodes.get(node_id, "shape") == (HTTPStatus.NOT_FOUND, b"")
