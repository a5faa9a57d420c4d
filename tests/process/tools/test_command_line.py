"""`klamm up` and all other commands with real nodes."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from klamm.common.errors import UnreachableError
from klamm_tools.admin_client import producer_consumer
from klamm_tools.local_cluster import lifecycle
from klamm_tools.local_cluster.processes import state
from klamm_tools.local_cluster.processes.ports import is_bindable
from tests.child_process import child_process
from tests.deadline import PROCESSES_S, until
from tests.process import doc_pages
from tests.process.commands import klamm
from tests.process.running import ask_page, free_address, free_port

pytestmark = pytest.mark.process

CONTROLLERS = {101: "controller-1", 102: "controller-2", 103: "controller-3"}
NODE_FAULTS = ("kill", "stop", "pause", "restart")


@dataclass(frozen=True)
class Terminal:
    """Runs commands for one cluster."""

    directory: Path
    refused: tuple[str, ...] = ()
    """The commands that tests may not run, because they share the cluster."""

    def type(
        self,
        *arguments: str,
        status: int = 0,
        stdin: str = "",
        here: bool = True,
        timeout_s: float = PROCESSES_S,
    ) -> "subprocess.CompletedProcess[str]":
        self._check_allowed(arguments[0])
        where = ("--dir", str(self.directory)) if here else ()
        done = subprocess.run(
            [sys.executable, "-m", "klamm_tools.cli", *arguments, *where],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
            env={**os.environ, "KLAMM_STATE_DIR": str(self.directory / "state")},
        )
        assert done.returncode == status, done.stdout + done.stderr
        assert "Traceback" not in done.stdout + done.stderr
        return done

    def json(self, *arguments: str, here: bool = True) -> Any:
        """The result of a command. It runs in this process, which is much quicker."""
        self._check_allowed(arguments[0])
        where = ("--dir", str(self.directory)) if here else ()
        with patch.dict(os.environ, KLAMM_STATE_DIR=str(self.directory / "state")):
            status, told, complaint = klamm(*arguments, *where, "-o", "json")
        assert status == 0, told + complaint
        return json.loads(told)

    @property
    def file(self) -> dict[str, Any]:
        told: dict[str, Any] = json.loads((self.directory / "cluster.json").read_text())
        return told

    def _check_allowed(self, command: str) -> None:
        assert command not in self.refused, f"`klamm {command}` needs the fixture `own_terminal`"


@contextmanager
def cluster_up(terminal: Terminal) -> Iterator[Terminal]:
    said = terminal.type("up", "--detach", "--base-port", "0").stdout
    try:
        assert "Kafka Server started" not in said
        yield terminal
    finally:
        terminal.type("down")
    assert {broker["pid"] for broker in terminal.file["brokers"]} == {None}


@pytest.fixture(scope="module")
def terminal(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    directory = tmp_path_factory.mktemp("cluster") / "dir"
    with cluster_up(Terminal(directory, refused=NODE_FAULTS)) as started:
        yield started


@pytest.fixture
def own_terminal(tmp_path: Path) -> Iterator[Terminal]:
    """For a test that takes nodes down."""
    with cluster_up(Terminal(tmp_path / "dir")) as started:
        yield started


def test_cluster_json_names_processes_and_addresses(terminal: Terminal) -> None:
    told = terminal.file
    assert list(told)[:4] == ["cluster_id", "bootstrap_servers", "controllers", "brokers"]
    assert list(told)[4:] == ["can_cut", "cuts", "cut_links", "node_events"]
    process = ["id", "pid", "paused"]
    assert [list(controller) for controller in told["controllers"]] == [[*process, "grpc"]] * 3
    assert [list(broker) for broker in told["brokers"]] == [[*process, "kafka", "rack"]] * 3
    for controller in (*told["controllers"], *told["brokers"]):
        os.kill(controller["pid"], 0)


def test_only_the_owner_can_read_the_files(terminal: Terminal) -> None:
    """Settings have passwords, and the metadata log has credentials derived from them."""
    assert not [path for path in terminal.directory.rglob("*") if path.stat().st_mode & 0o077]


def test_topics_from_creation_to_deletion(terminal: Terminal) -> None:
    made = terminal.json("topics", "create", "short", "-p", "2", "-c", "retention.ms=1000")
    assert (made["partitions"], made["replication_factor"]) == (2, 3)
    assert "short" in [row["name"] for row in terminal.json("topics", "list")]
    topic = terminal.json("topics", "describe", "short")[0]
    assert topic["configs"] == {"retention.ms": "1000"}
    assert [len(partition["replicas"]) for partition in topic["partitions"]] == [3, 3]
    refused = terminal.type("topics", "create", "short", status=1)
    assert "TOPIC_ALREADY_EXISTS" in refused.stderr
    assert (
        "INVALID_CONFIG"
        in terminal.type("topics", "create", "bad", "-c", "retention.ms=soon", status=1).stderr
    )
    terminal.type("topics", "delete", "short")
    assert "short" not in [row["name"] for row in terminal.json("topics", "list")]


def test_conditional_commands_change_only_what_was_described(terminal: Terminal) -> None:
    where = ("--dir", str(terminal.directory))

    def describe() -> Any:
        return terminal.json("topics", "describe", "guarded")[0]

    def change(command: str, topic: Any) -> tuple[int, str, str]:
        return klamm(*command.split(), f"--if-unchanged-since={topic['metadata_offset']}", *where)

    terminal.json("topics", "create", "guarded", "-p", "1", "-r", "3", "-c", "segment.ms=60000")
    stale = describe()
    terminal.json("reassign", "guarded", "-r", "2")  # Through Kafka's protocol.
    for command in (
        "topics alter guarded -c retention.ms=-1 --delete-config segment.ms",
        "topics alter guarded -p 2",
        "reassign guarded -r 1",
        "reassign guarded -r 1",  # There is nothing to move, and it still counts.
        "reassign guarded --cancel",
        "topics delete guarded missing --if-exists",
    ):
        status, _, error = change(command, stale)
        assert (status, "INVALID_UPDATE_VERSION" in error) == (1, True), (command, error)
        stale = describe()
        status, _, error = change(command, stale)
        assert status == 0, (command, error)
    assert stale["configs"] == {"retention.ms": "-1"}
    assert [len(partition["replicas"]) for partition in stale["partitions"]] == [1, 1]
    assert "Unknown topic" in klamm("topics", "describe", "guarded", *where)[2]


@pytest.mark.smoke
def test_records_are_produced_and_consumed(terminal: Terminal) -> None:
    terminal.json("topics", "create", "letters", "-p", "3")
    lines = "".join(f"k{number}:value {number}\n" for number in range(100))
    said = terminal.type("produce", "letters", "--key-separator", ":", stdin=lines).stderr
    assert "100 acknowledged, 0 failed." in said
    read = terminal.type(
        "consume", "letters", "--from-beginning", "-n", "100", "--key-separator", ":"
    ).stdout
    assert sorted(read.splitlines()) == sorted(lines.splitlines())
    some = terminal.type("consume", "letters", "--from-beginning", "-n", "100", "-o", "json").stdout
    records = [json.loads(line) for line in some.splitlines()]
    assert {record["value"] for record in records} == {f"value {number}" for number in range(100)}
    assert "UNKNOWN_TOPIC" in terminal.type("consume", "nowhere", status=1).stderr
    for group in ((), ("--group", "readers")):  # However short the timeout, nothing is left out.
        words = ("consume", "letters", "--from-beginning", "--timeout", "0.1", *group)
        assert len(terminal.type(*words).stdout.splitlines()) == 100


def test_status_and_brokers(terminal: Terminal) -> None:
    quorum = terminal.json("quorum", "describe")
    assert quorum["leader_id"] in CONTROLLERS
    assert [voter["id"] for voter in quorum["current_voters"]] == [*CONTROLLERS]
    names = CONTROLLERS | {node_id: f"broker-{node_id}" for node_id in (1, 2, 3)}
    assert all(replica["name"] == names[replica["node_id"]] for replica in quorum["replicas"])
    status = terminal.json("status")
    assert status["leader_id"] == quorum["leader_id"]
    assert [broker["state"] for broker in status["brokers"]] == ["active"] * 3
    assert [row["id"] for row in terminal.json("brokers", "list")] == [1, 2, 3]
    log = terminal.type("metadata", "dump").stdout.splitlines()
    assert [json.loads(name)["offset"] for name in log] == list(range(len(log)))
    image = terminal.json("metadata", "dump", "--image")
    assert image["cluster_id"] == terminal.file["cluster_id"]


def test_events_are_followed_through_a_broker(terminal: Terminal) -> None:
    """Only controllers know the changes. Brokers return the addresses of controllers."""
    command = [sys.executable, "-u", "-m", "klamm_tools.cli", "events", "--follow"]
    command += ["--bootstrap-server", terminal.file["brokers"][0]["kafka"]]
    with child_process(command, stdout=subprocess.PIPE, text=True) as watching:
        assert watching.stdout is not None
        assert watching.stdout.readline()
        terminal.json("topics", "create", "seen")
        while "a client created seen" not in watching.stdout.readline():
            assert watching.poll() is None


@pytest.mark.smoke
def test_a_failover_is_explained(own_terminal: Terminal) -> None:
    own_terminal.json(
        "topics", "create", "explained", "-p", "1", "-r", "3", "-c", "retention.ms=60000"
    )
    (topic,) = own_terminal.json("topics", "describe", "explained")
    leader = topic["partitions"][0]["leader_id"]
    began_ms = time.time() * 1_000
    own_terminal.type("kill", f"broker-{leader}")

    def reasons() -> dict[str, Any]:
        facts = own_terminal.json("why", "explained", "0")
        return {fact["field"]: fact["decision"] for fact in facts}

    while (why := reasons())["leader"]["request"] == "CreateTopics":
        pass  # A deadline for the whole test ends it.
    assert why["leader"]["what"] == f"broker-{leader} disconnected"
    assert why["replicas"]["what"] == "a client created explained"
    assert "retention.ms" in why
    told = own_terminal.type("events", "--since", "1m").stdout
    steps = [f"broker-{leader} was killed", f"broker-{leader} disconnected"]
    assert told.index(steps[0]) < told.index(steps[1])
    assert f"explained-0: leader {leader} -> " in told
    offset = why["leader"]["offset"]
    before = own_terminal.json("metadata", "dump", "--image", "--at", str(offset))
    (topic,) = (topic for topic in before["topics"] if topic["name"] == "explained")
    assert topic["partitions"][0]["leader_id"] == leader, "it is the state before the decision"
    assert why["leader"]["at_ms"] >= began_ms


def test_a_cluster_is_found_by_any_address(terminal: Terminal) -> None:
    told = terminal.file
    cluster_id = told["cluster_id"]
    for option, node, key in (
        ("--controller", "controllers", "grpc"),
        ("--bootstrap-server", "brokers", "kafka"),
    ):
        for row in told[node]:
            found = terminal.json("status", option, row[key], here=False)
            assert found["cluster_id"] == cluster_id
            terminal.json("topics", "create", f"from-{row['id']}", option, row[key], here=False)
    assert terminal.json("status", here=False)["cluster_id"] == cluster_id


@pytest.mark.parametrize("node", ["controller-1", "broker-1"])
def test_a_node_is_killed_and_started_again(own_terminal: Terminal, node: str) -> None:
    kind, _, node_id = node.partition("-")
    row = int(node_id) - 1
    before = own_terminal.file[f"{kind}s"][row]["pid"]
    own_terminal.type("kill", node)
    assert own_terminal.file[f"{kind}s"][row]["pid"] is None
    with pytest.raises(ProcessLookupError):
        os.kill(before, 0)
    # With two replicas, one could be on the dead broker, and acks=all would wait.
    own_terminal.json("topics", "create", f"without-{node}", "-r", "3")
    own_terminal.type("produce", f"without-{node}", stdin="on it goes\n")
    own_terminal.type("start", node)
    os.kill(own_terminal.file[f"{kind}s"][row]["pid"], 0)


def test_a_node_is_paused_stopped_and_started(own_terminal: Terminal) -> None:
    assert (
        own_terminal.type("pause", "controller-103").stdout == "controller-3 paused\n"
    )  # By node.id.
    own_terminal.type("pause", "broker-3")
    resumed = own_terminal.type("resume", "controller-3", "broker-3", "controller-103").stdout
    assert resumed == "controller-3 resumed\nbroker-3 resumed\n"
    own_terminal.type("stop", "broker-3")
    assert own_terminal.file["brokers"][2]["pid"] is None
    assert own_terminal.type("kill", "broker-3").stdout == "broker-3 is already down\n"
    assert "broker-3 is down: start it" in own_terminal.type("resume", "broker-3", status=1).stderr
    own_terminal.type("start", "broker-3")
    assert (
        "Unknown node broker-9"
        in own_terminal.type("kill", "broker-3", "broker-9", status=1).stderr
    )
    assert own_terminal.type("start", "broker-3").stdout == "broker-3 is already running\n"


def test_a_partition_without_a_leader_does_not_pass_for_empty(own_terminal: Terminal) -> None:
    own_terminal.json("topics", "create", "lonely", "-p", "1", "-r", "1")
    (topic,) = own_terminal.json("topics", "describe", "lonely")
    leader = f"broker-{topic['partitions'][0]['leader_id']}"
    config = producer_consumer.client_config(own_terminal.file["bootstrap_servers"])
    own_terminal.type("kill", leader)
    messages = producer_consumer.consume(
        config, "lonely", None, from_beginning=True, timeout_s=3, idle_s=0.1
    )
    with pytest.raises(UnreachableError, match="lonely-0 could not be read to the end"):
        next(messages)


def test_the_leadership_is_transferred(terminal: Terminal) -> None:
    former = terminal.json("quorum", "describe")["leader_id"]
    target = next(controller for controller in CONTROLLERS if controller != former)
    done = terminal.json("quorum", "transfer", "--to", CONTROLLERS[target])
    assert (done["former_leader_id"], done["leader_id"]) == (former, target)
    assert terminal.json("quorum", "describe")["leader_id"] == target
    refused = terminal.type("quorum", "transfer", "--to", "9", status=1).stderr
    assert "controller 9 is not a voter; the voters are 101, 102, 103" in refused


def test_a_second_cluster_in_the_same_directory_is_refused(terminal: Terminal) -> None:
    assert "is already running in" in terminal.type("up", status=1).stderr


def test_up_names_a_port_in_use(terminal: Terminal, tmp_path: Path) -> None:
    port = terminal.file["brokers"][0]["kafka"].rpartition(":")[2]
    other = Terminal(tmp_path / "other")
    assert f"Port {port} is in use" in other.type("up", "--base-port", port, status=1).stderr


def test_the_tour_succeeds(tmp_path: Path) -> None:
    other = Terminal(tmp_path / "tour")
    said = other.type("tour", "--leave", "--base-port", "0").stdout
    assert "kill -STOP broker-" in said
    assert "Verified: all" in said

    readme = (doc_pages.ROOT / "README.md").read_text()
    shown = [line.rstrip("…") for line in readme.splitlines() if line.startswith("▸")]
    printed = " ".join(without_numbers(said).split())
    assert shown
    assert [line for line in shown if without_numbers(line) not in printed] == []


def without_numbers(text: str) -> str:
    return re.sub(r"\d+(,\d{3})*", "N", text)


def test_a_node_is_restarted_and_its_log_shows_that(own_terminal: Terminal) -> None:
    starts = own_terminal.type("logs", "broker-3").stdout.count("Kafka Server started")
    assert own_terminal.type("restart", "broker-3").stdout == "broker-3 restarted\n"
    assert own_terminal.type("logs", "broker-3").stdout.count("Kafka Server started") == starts + 1
    assert len(own_terminal.type("logs", "controller-101", "--tail", "2").stdout.splitlines()) == 2


def test_a_followed_log_goes_on_after_its_rotation(terminal: Terminal, tmp_path: Path) -> None:
    shutil.copy(terminal.directory / "cluster.json", tmp_path)
    log = tmp_path / "logs" / "broker-1.log"
    log.parent.mkdir()
    log.write_text("a line before the rotation\n")
    command = [
        sys.executable,
        "-m",
        "klamm_tools.cli",
        "logs",
        "broker-1",
        "-f",
        "--dir",
        str(tmp_path),
    ]
    with child_process(command, stdout=subprocess.PIPE, text=True) as following:
        assert following.stdout is not None
        assert following.stdout.readline() == "a line before the rotation\n"
        log.write_text("after it\n")
        assert following.stdout.readline() == "after it\n"


def test_a_cluster_that_cannot_be_cut_says_how_to_start_one(terminal: Terminal) -> None:
    assert "`klamm up --http`" in terminal.type("cut", "broker-1", status=1).stderr


def test_a_cluster_remembers_its_http_address_until_it_is_turned_off(tmp_path: Path) -> None:
    terminal = Terminal(tmp_path / "dir")
    address = free_address()

    def up(*options: str) -> str:
        said = terminal.type("up", "--detach", *options).stdout
        terminal.type("down")
        return said

    up("--base-port=0", "--controllers=1", "--brokers=1", "--http-listen", address)
    assert f"http://{address}/" in up()
    said = up("--no-http", "--announce-brokers")
    assert "console" not in said
    assert said.count("Kafka Server started") == 1
    assert state.http_address(tmp_path / "dir") is None


def test_a_second_up_reports_the_running_cluster_and_not_its_http_port(tmp_path: Path) -> None:
    terminal = Terminal(tmp_path / "dir")
    listen = f"--http-listen={free_address()}"
    terminal.type("up", "--detach", "--base-port=0", "--controllers=1", "--brokers=1", listen)
    try:
        for options in ((), ("--detach", listen)):
            assert "is already running in" in terminal.type("up", *options, status=1).stderr
    finally:
        terminal.type("down")


@pytest.mark.parametrize("has_open_console", [False, True], ids=["at-once", "open-console"])
def test_down_returns_when_the_cluster_can_start_again(
    tmp_path: Path, has_open_console: bool
) -> None:
    terminal = Terminal(tmp_path / "dir")
    port = free_port()
    options = ("--base-port=0", "--controllers=1", "--brokers=1", f"--http-listen=127.0.0.1:{port}")
    terminal.type("up", "--detach", *options)
    with ExitStack() as console:
        if has_open_console:
            url = f"http://127.0.0.1:{port}/events"
            console.enter_context(urllib.request.urlopen(url, timeout=PROCESSES_S)).readline()
        # In this process, because the end of another one would give the supervisor time.
        assert lifecycle.stop(terminal.directory)
        assert is_bindable(port)
    # The next `klamm up --detach` prints what is appended to this file.
    output = (terminal.directory / "logs" / "supervisor.log").read_text()
    assert output.endswith(f":{port}/\nThe cluster is down.\n")


def test_two_sides_are_separated_and_healed(tmp_path: Path) -> None:
    terminal = Terminal(tmp_path / "dir")
    address = free_address()
    terminal.type("up", "--detach", "--base-port", "0", "--http-listen", address)
    try:

        def fenced() -> list[int]:
            brokers = terminal.json("brokers", "list", "--timeout", "60")
            return [broker["id"] for broker in brokers if broker["state"] == "fenced"]

        leader_id = terminal.json("status")["leader_id"]
        side = [CONTROLLERS[leader_id], "broker-1"]
        assert terminal.json("cut", *side, *side) == [{"id": 1, "side": side, "others": []}]
        until(lambda: fenced() == [1], "the other side to fence broker 1")
        assert terminal.json("status")["leader_id"] != leader_id
        listed = json.loads(ask_page(f"http://{address}/api/cuts")[1])
        words = f"{side[0]}, broker-1 cut off from the other side"
        assert listed == [
            {"id": 1, "node": side[0], "along_with": side[1:], "others": [], "description": words}
        ]
        assert f"already exists: {words}." in terminal.type("cut", *side[::-1], status=1).stderr
        assert len(terminal.json("cut", "broker-2", "--from", "broker-3")) == 2
        assert terminal.type("cut", "--heal", "broker-3").stdout == f"{words}\n"

        mistake = terminal.type("cut", "broker-2", "--from", "broker-3,broker-2", status=1)
        assert "broker-2 cannot be cut off from itself" in mistake.stderr
        assert terminal.json("cut", "--heal") == []
        until(lambda: not fenced(), "broker 1 to return")
    finally:
        terminal.type("down")
