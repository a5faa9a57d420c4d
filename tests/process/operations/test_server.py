"""`kafka-server-start` runs a controller and a broker with a common configuration file."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from klamm_tools.kafka_cli import server_stop
from klamm_tools.local_cluster.processes import cluster_file
from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.running import free_address, parent_of
from tests.process.server import Server

if sys.platform != "linux":
    pytest.skip("needs /proc", allow_module_level=True)

pytestmark = pytest.mark.process


class CombinedNode(Server):
    """Both processes, with a file like Kafka's for a combined node."""

    def __init__(self, directory: Path, advertised: str | None = None) -> None:
        super().__init__(directory, "node")
        self.kafka = free_address()
        quorum = free_address()
        self.configure(
            f"""process.roles=broker,controller
node.id=1
cluster.id=one
controller.quorum.voters=1@{quorum}
listeners=PLAINTEXT://{self.kafka},CONTROLLER://{quorum}
advertised.listeners=PLAINTEXT://{advertised or self.kafka}
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
"""
        )

    def nodes(self) -> set[int]:
        return nodes_with(self.file)

    def pid(self, role: str) -> int:
        return next(
            pid
            for pid in self.nodes()
            if role.encode() in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        )


def nodes_with(file: Path) -> set[int]:
    """Nodes whose configuration is `file`."""
    found = set()
    prefix = bytes(file)
    for path in Path("/proc").glob("[0-9]*"):
        try:
            words = (path / "cmdline").read_bytes().rstrip(b"\0").split(b"\0")
        except OSError:
            continue
        is_node = b"broker" in words or b"controller" in words
        if is_node and any(word.startswith(prefix) for word in words):
            found.add(int(path.name))
    return found


@pytest.fixture
def server(tmp_path: Path) -> Iterator[CombinedNode]:
    with checked_node(tmp_path) as server:
        yield server


@contextmanager
def checked_node(directory: Path, advertised: str | None = None) -> Iterator[CombinedNode]:
    """Kills the node after the block, and checks that it left no process and no traceback."""
    with CombinedNode(directory, advertised) as server:
        yield server
    until(lambda: not server.nodes(), "its nodes to end")
    assert "Traceback" not in server.log()


def test_one_node_is_a_cluster_and_keeps_its_data(server: CombinedNode) -> None:
    for run in range(2):
        server.start()
        server.wait_logged("RUNNING")
        producer = Producer({"bootstrap.servers": server.kafka, "log_level": 0})
        producer.produce("orders", str(run))
        assert producer.flush(PROCESSES_S) == 0
        consumer = Consumer(
            {
                "bootstrap.servers": server.kafka,
                "group.id": f"group-{run}",
                "auto.offset.reset": "earliest",
                "log_level": 0,
            }
        )
        consumer.subscribe(["orders"])
        read = [message.value() for message in consumer.consume(run + 1, PROCESSES_S)]
        assert read == [b"0", b"1"][: run + 1]
        consumer.close()
        assert server.stop() == 0, server.log()
        assert not server.nodes()
        assert "cluster.id=one" in (server.data / "meta.properties").read_text()


def test_a_node_with_the_data_of_one_role_does_not_take_both(server: CombinedNode) -> None:
    server.data.mkdir()
    (server.data / "meta.properties").touch()
    server.start()
    assert server.process.wait(PROCESSES_S) == 1
    assert "holds the data of a node with a single role" in server.log()


def test_a_user_of_kafka_storage_is_the_first_to_log_in(server: CombinedNode) -> None:
    login = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="ada" '
    server.add_properties(
        "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "sasl.enabled.mechanisms=SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512",
        f'listener.name.plaintext.scram-sha-512.sasl.jaas.config={login}password="books";',
    )
    server.format("--add-scram", "SCRAM-SHA-512=[name=ada,password=books]", cluster_id="one")
    server.start()
    server.wait_logged("RUNNING")
    producer = Producer(
        {
            "bootstrap.servers": server.kafka,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "ada",
            "sasl.password": "books",
            "log_level": 0,
        }
    )
    assert producer.list_topics(timeout=PROCESSES_S).cluster_id == "one"


@pytest.mark.smoke
def test_a_formatted_node_starts_with_kafkas_own_file(server: CombinedNode) -> None:
    """It has neither a cluster id nor voters."""
    lines = server.file.read_text().splitlines()
    quorum = next(line for line in lines if "voters" in line).partition("@")[2]
    kept = [line for line in lines if not line.startswith(("cluster.id", "controller.quorum"))]
    kept.append(f"controller.quorum.bootstrap.servers={quorum}")
    server.file.write_text("\n".join(kept))
    server.format("--standalone", cluster_id="two")
    server.start()
    server.wait_logged("RUNNING")
    producer = Producer({"bootstrap.servers": server.kafka, "log_level": 0})
    producer.produce("orders", "one")
    assert producer.flush(PROCESSES_S) == 0


@pytest.fixture
def lost_server(tmp_path: Path) -> Iterator[CombinedNode]:
    with checked_node(tmp_path, advertised="kafka.invalid:9092") as server:
        yield server


def test_the_error_names_an_advertised_host_that_does_not_resolve(
    lost_server: CombinedNode,
) -> None:
    lost_server.start()
    lost_server.wait_logged("RUNNING")
    at = "--bootstrap-server", lost_server.kafka
    assert klamm("topics", "create", "lost", *at)[0] == 0
    status, _, complaint = klamm("produce", "lost", "--timeout", "3", *at, typed="one\n")
    assert (status, "kafka.invalid:9092" in complaint) == (3, True), complaint


@pytest.mark.parametrize("victim", ["controller", "broker"])
def test_both_processes_end_together(server: CombinedNode, victim: str) -> None:
    server.start()
    server.wait_logged("RUNNING")
    os.kill(server.pid(victim), signal.SIGKILL)
    assert server.process.wait(PROCESSES_S) == 1
    assert f"the {victim} was killed by SIGKILL" in server.log()
    until(lambda: not server.nodes(), "its nodes to end")


def test_killing_the_parent_crashes_both_roles(server: CombinedNode) -> None:
    server.start()
    server.wait_logged("RUNNING")
    server.kill()
    until(lambda: not server.nodes(), "its nodes to end")
    assert "shutting down" not in server.log()
    assert not (server.data / "broker/.kafka_cleanshutdown").exists()


def test_killing_the_parent_aborts_a_controlled_shutdown(server: CombinedNode) -> None:
    server.start()
    server.wait_logged("RUNNING")
    os.kill(server.pid("controller"), signal.SIGSTOP)  # So the controlled shutdown has to wait.
    server.process.terminate()
    server.wait_logged("shutting down")
    server.kill()
    until(lambda: not server.nodes(), "its nodes to end")
    assert not (server.data / "broker/.kafka_cleanshutdown").exists()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def test_a_signal_to_all_processes_stops_the_broker_first(
    server: CombinedNode, number: int
) -> None:
    """This is how systemd stops a unit: with SIGTERM by default, and with SendSIGHUP=yes."""
    server.start()
    server.wait_logged("RUNNING")
    for pid in (*server.nodes(), server.process.pid):
        os.kill(pid, number)
    assert server.process.wait(PROCESSES_S) == 0, server.log()
    assert (server.data / "broker/.kafka_cleanshutdown").exists()
    _, broker_stops, _ = server.log().split("shutting down: the parent")
    assert "leadership moved to other brokers" in broker_stops


def test_sigterm_stops_a_paused_broker_gracefully(server: CombinedNode) -> None:
    server.start()
    server.wait_logged("RUNNING")
    os.kill(server.pid("broker"), signal.SIGSTOP)
    assert server.stop() == 0, server.log()


def test_a_second_ctrl_c_kills_both_processes(server: CombinedNode) -> None:
    server.start()
    server.wait_logged("RUNNING")
    os.kill(server.pid("controller"), signal.SIGSTOP)  # So the controlled shutdown has to wait.
    server.process.send_signal(signal.SIGINT)
    server.wait_logged("shutting down: the parent")
    server.process.send_signal(signal.SIGINT)
    assert server.process.wait(PROCESSES_S) == 1
    assert not server.nodes()
    assert not (server.data / "broker/.kafka_cleanshutdown").exists()


def test_a_daemon_runs_until_kafka_server_stop(server: CombinedNode) -> None:
    node_id = 1_000_000 + os.getpid()  # Other tests' nodes on this machine must not be stopped.
    text = server.file.read_text().replace("id=1\n", f"id={node_id}\n")
    server.file.write_text(text.replace("=1@", f"={node_id}@"))
    # The daemon chooses this name for its output.
    (server.home / "kafkaServer.out").symlink_to(server.log_file)
    command = [sys.executable, "-m", "klamm_tools.server", "-daemon", str(server.file)]
    environment = {**os.environ, "LOG_DIR": str(server.home)}
    subprocess.run(command, env=environment, capture_output=True, timeout=PROCESSES_S, check=True)
    try:
        until(lambda: "RUNNING" in server.log(), "it to serve")
        for pid in server.nodes():
            (ignored,) = re.findall(r"SigIgn:\t(\w+)", Path(f"/proc/{pid}/status").read_text())
            assert int(ignored, 16) & (1 << (signal.SIGHUP - 1)), "a daemon must ignore SIGHUP"
        assert server_stop.run([f"--node-id={node_id}", "--process-role=broker"]) == 1
    finally:
        assert server_stop.run([f"--node-id={node_id}"]) == 0
    until(lambda: not server.nodes(), "its nodes to end")
    assert (server.data / "broker/.kafka_cleanshutdown").exists()


def test_killing_klamm_up_crashes_its_nodes(tmp_path: Path) -> None:
    """A killed test run must leave no processes. With KLAMM_BROKERS, `klamm up` is also the process
    that `docker kill` hits first."""
    command = [sys.executable, "-m", "klamm_tools.cli", "up", "--dir", str(tmp_path / "dir")]
    command += ["--controllers", "1", "--brokers", "1", "--base-port", "0"]
    environment = {**os.environ, "KLAMM_STATE_DIR": str(tmp_path)}
    owner = subprocess.Popen(command, stdout=subprocess.DEVNULL, env=environment)

    def pids() -> list[int | None]:
        """None for a node that does not run."""
        cluster = cluster_file.read(tmp_path / "dir")
        return [node.pid for node in (*cluster.controllers, *cluster.brokers)]

    def logs() -> str:
        return "".join(path.read_text() for path in tmp_path.glob("dir/*/*.log"))

    try:
        until(lambda: "RUNNING" in logs() and all(pids()), "both nodes")
        fork_servers = {Path(f"/proc/{parent_of(pid)}") for pid in filter(None, pids())}
    finally:
        owner.kill()
        owner.wait()
    until(lambda: not any(pids()), "them to end")
    until(lambda: not any(map(Path.exists, fork_servers)), "their parent to end")
    assert "shutting down" not in logs()
