"""Nodes that cannot start log one sentence with the reason, and exit with 1. The cluster is not
affected."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.environment import node_environment
from tests.deadline import PROCESSES_S
from tests.process.raw_broker import RawBroker, batch_of
from tests.process.running import Running

pytestmark = pytest.mark.process

TOPIC = "unmoved"
OTHER_CLUSTER = "AAAAAAAAAAAAAAAAAAAAAQ"


@dataclass
class Extra:
    """An additional node: a copy of the configuration of `of` with some keys changed, in a new
    directory."""

    cluster: Running
    directory: Path
    of: str = "broker-1"
    keys: dict[str, str] = field(default_factory=dict)

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def kind(self) -> str:
        return self.of.partition("-")[0]

    def meta(self) -> Path:
        """A copy of that node's meta.properties, which a test can damage."""
        self.data.mkdir(parents=True)
        name = "meta.properties"
        shutil.copy(self.cluster.directory / self.of / "data" / name, self.data / name)
        return self.data / name

    def refused(self) -> str:
        """Start the node. Returns what it writes to stderr before it exits with 1."""
        file = self.directory / "server.properties"
        layout = self.cluster.cluster.layout
        listener = "CONTROLLER" if self.kind == "controller" else "PLAINTEXT"
        text = layout.properties(self.cluster.cluster.node(self.of).layout)
        keys = {
            "log.dirs": str(self.data),
            "listeners": f"{listener}://127.0.0.1:0",
            "klamm.http.port": "0",
            **self.keys,
        }
        file.write_text(text + "".join(f"{key}={value}\n" for key, value in keys.items()))
        done = subprocess.run(
            [sys.executable, "-m", self.kind, str(file)],
            capture_output=True,
            text=True,
            timeout=PROCESSES_S,
            check=False,
            env=node_environment(),
        )
        assert done.returncode == 1, done
        assert "Traceback" not in done.stdout + done.stderr, done.stdout + done.stderr
        _, refusal, sentence = done.stderr.partition(f"klamm {self.kind}: ")
        assert refusal, done.stderr
        return sentence


@pytest.fixture(scope="module")
def leader(cluster: Running) -> str:
    cluster.fresh_topic(TOPIC, 1)
    cluster.wait_in_sync()
    return cluster.address(f"broker-{cluster.topics(TOPIC)[0].partitions[0].leader_id}")


@pytest.fixture(autouse=True)
def unharmed(cluster: Running, leader: str) -> Iterator[None]:
    """Check that the cluster still serves, with the same brokers in sync."""
    yield
    with RawBroker(leader) as raw:
        assert raw.produce(TOPIC, batch_of(b"after")) == 0
    cluster.wait_in_sync()


@pytest.fixture
def extra(cluster: Running, tmp_path: Path) -> Extra:
    return Extra(cluster, tmp_path)


def test_a_broker_of_another_cluster(extra: Extra) -> None:
    extra.keys = {"cluster.id": OTHER_CLUSTER, "node.id": "9"}
    said = extra.refused()
    assert OTHER_CLUSTER in said, said
    assert "cluster" in said


def test_a_second_broker_with_the_same_id(extra: Extra) -> None:
    """It waits at first, because the session of a dead broker may not have ended yet."""
    extra.keys = {"broker.heartbeat.interval.ms": "200"}
    said = extra.refused()
    assert "another process is running as broker 1" in said


def test_a_controller_that_is_not_among_the_voters(extra: Extra) -> None:
    extra.of = "controller-1"
    extra.keys = {"node.id": "9"}
    said = extra.refused()
    assert "9" in said
    assert "controller.quorum.voters" in said


@pytest.mark.parametrize("of", ["broker-1", "controller-1"])
@pytest.mark.parametrize("key", ["listeners", "klamm.http.port"])
def test_a_port_in_use(extra: Extra, of: str, key: str) -> None:
    extra.of = of
    layout = extra.cluster.cluster.node("broker-2").layout
    listener = "PLAINTEXT" if of == "broker-1" else "CONTROLLER"
    if key == "listeners":
        port = layout.port
        value = f"{listener}://{layout.address}"
    else:
        port = layout.http_port
        value = str(layout.http_port)
    extra.keys = {key: value}
    assert str(port) in extra.refused()


@pytest.mark.parametrize("of", ["broker-1", "controller-1"])
def test_a_directory_that_another_process_uses(extra: Extra, of: str) -> None:
    extra.of = of
    data = extra.cluster.directory / of / "data"
    extra.keys = {"log.dirs": str(data)}
    said = extra.refused()
    assert str(data) in said
    assert "in use" in said


@pytest.mark.parametrize("of", ["broker-1", "controller-1"])
def test_a_directory_of_another_cluster(extra: Extra, of: str) -> None:
    extra.of = of
    meta = extra.meta()
    text = meta.read_text().replace(extra.cluster.cluster.layout.cluster_id, OTHER_CLUSTER)
    text = text.partition("checksum")[0]  # A person's file has no checksum.
    meta.write_text(text)
    said = extra.refused()
    assert OTHER_CLUSTER in said
    assert str(extra.data) in said
    assert meta.read_text() == text


@pytest.mark.parametrize("of", ["broker-1", "controller-1"])
def test_a_damaged_meta_properties(extra: Extra, of: str) -> None:
    """tests/unit/klamm/test_directory.py has all reasons to refuse a directory."""
    extra.of = of
    meta = extra.meta()
    meta.write_text("version=1\n")
    assert str(meta) in extra.refused()
    assert meta.read_text() == "version=1\n"


def test_a_directory_with_unknown_files(extra: Extra) -> None:
    extra.data.mkdir()
    (extra.data / "thesis.txt").write_text("years of work")
    assert "thesis.txt" in extra.refused()
    assert (extra.data / "thesis.txt").read_text() == "years of work"


def test_all_errors_in_a_configuration_are_reported_together(extra: Extra) -> None:
    extra.keys = {
        "num.partitions": "many",
        "num.partition": "1",
        "broker.heartbeat.interval.ms": "0",
    }
    said = extra.refused()
    for key in extra.keys:
        assert key in said
