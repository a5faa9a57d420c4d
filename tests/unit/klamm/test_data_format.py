"""Every program refuses data of another format with one message, and leaves them as they are."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from controller.quorum import control_records
from controller.quorum.disk.startup_recovery import METADATA_LOG, check_data_format
from controller.recovery.__main__ import main as recovery
from klamm.common.data_format import FORMAT, FORMAT_KEY, UNNUMBERED, FormatError
from klamm.common.errors import StartError
from klamm.common.ids import NodeId
from klamm.config.load import Arguments, read_file
from klamm.directory import LOCK, META_PROPERTIES, DataDirectory
from klamm.storage.checksummed_text import encode_lines
from klamm.storage.files import SystemFiles
from klamm_tools import server
from klamm_tools.cli import app
from klamm_tools.container import plan, volumes
from klamm_tools.container.machine import RealMachine
from klamm_tools.kafka_cli import command, storage
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from tests.unit.controller.recovery.directories import SOURCE, prepare
from tests.unit.klamm_tools.cli.cluster_json import write_cluster_json

Told = pytest.CaptureFixture[str]
Snapshot = Callable[[Path, int], Path]

NO_FORMAT = f"has no {FORMAT_KEY}"
LATER = f"was written by a later version of Klamm: it has data format {FORMAT + 1}"
KAFKAS_KEYS = "version=1\ncluster.id=c\nnode.id=1\ndirectory.id=JEXY6aqzQY-32P5TStzaFg\n"
BOTH = "node.id=1\ncluster.id=c\nprocess.roles=broker,controller\ncontroller.quorum.voters=1@h:9093"


def formatted(path: Path, found: int = UNNUMBERED) -> Path:
    """A directory as `kafka-storage format` of another version leaves it, but without a lock
    file."""
    key = "" if found == UNNUMBERED else f"{FORMAT_KEY}={found}\n"
    path.mkdir(parents=True)
    (path / META_PROPERTIES).write_bytes(encode_lines(f"{KAFKAS_KEYS}{key}".encode()))
    return path


def used(path: Path, found: int = UNNUMBERED) -> Path:
    (formatted(path, found) / METADATA_LOG).mkdir()
    (path / METADATA_LOG / f"{0:020}.log").write_bytes(b"records")
    return path


@pytest.fixture
def snapshot(monkeypatch: pytest.MonkeyPatch) -> Snapshot:
    """Writes a snapshot of the given format into a directory."""

    def write(directory: Path, found: int) -> Path:
        with monkeypatch.context() as patch:
            patch.setattr(control_records, "FORMAT", found)
            _, data = prepare()
        (directory / SOURCE.name).write_bytes(data)
        return directory / SOURCE.name

    return write


def tree(root: Path) -> dict[Path, tuple[int, bytes | None]]:
    return {
        path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else None)
        for path in root.rglob("*")
    }


def open_directory(path: Path) -> None:
    DataDirectory.open(path, "c", NodeId(1)).close()


@pytest.mark.parametrize(("found", "said"), [(UNNUMBERED, NO_FORMAT), (FORMAT + 1, LATER)])
def test_a_node_refuses_a_directory(tmp_path: Path, found: int, said: str) -> None:
    path = used(tmp_path / "data", found)
    before = tree(tmp_path)
    with pytest.raises(FormatError, match=f"{path} {said}, and this version reads only"):
        open_directory(path)
    assert tree(tmp_path) == before


@pytest.mark.parametrize("name", [LOCK, "bootstrap.checkpoint", "lost+found"])
def test_a_directory_without_data_gets_the_format(tmp_path: Path, name: str) -> None:
    path = formatted(tmp_path / "data")
    (path / name).touch()
    open_directory(path)
    assert (path / META_PROPERTIES).read_text().startswith(f"{KAFKAS_KEYS}{FORMAT_KEY}={FORMAT}\n")


def test_a_later_format_is_refused_even_without_data(tmp_path: Path) -> None:
    with pytest.raises(FormatError, match=LATER):
        open_directory(formatted(tmp_path / "data", FORMAT + 1))


def test_data_of_kafka_are_called_so(tmp_path: Path) -> None:
    path = used(tmp_path / "data")
    (path / META_PROPERTIES).write_text(f"#\n#Sat Nov 21 04:00:00 UTC 2026\n{KAFKAS_KEYS}")
    with pytest.raises(StartError, match=f"Apache Kafka, and has {METADATA_LOG}"):
        open_directory(path)


@pytest.mark.parametrize("old", ["data", "data/broker", "data/controller"])
def test_neither_role_is_started_or_formatted_beside_unnumbered_data(
    tmp_path: Path, old: str, capsys: Told
) -> None:
    used(tmp_path / old)
    config = tmp_path / "server.properties"
    config.write_text(f"{BOTH}\nlog.dirs={tmp_path}/data\n")
    before = tree(tmp_path)
    with pytest.raises(FormatError, match=NO_FORMAT):
        server.commands(read_file(config))
    for words in (["info"], ["format", "-t", "c"], ["format", "-t", "c", "--ignore-formatted"]):
        assert command.run_tool(storage.run, [*words, "-c", str(config)]) == 1
        assert NO_FORMAT in "".join(capsys.readouterr())
    assert tree(tmp_path) == before


def test_a_volume_that_had_both_roles_is_accepted_for_one(tmp_path: Path) -> None:
    """Its top meta.properties is only a mark, and has no format."""
    config = tmp_path / "server.properties"
    config.write_text(f"{BOTH}\nlog.dirs={tmp_path}/data\n")
    assert command.run_tool(storage.run, ["format", "-t", "c", "-c", str(config)]) == 0
    config.write_text(config.read_text().replace("broker,controller", "controller"))
    assert list(server.commands(read_file(config))) == ["controller"]


@pytest.mark.parametrize("options", [[], ["--detach"]])
def test_klamm_up_refuses_a_cluster(tmp_path: Path, options: list[str], capsys: Told) -> None:
    used(tmp_path / "broker-4" / "data")
    before = tree(tmp_path)
    assert app.run(["up", "--dir", str(tmp_path), *options]) == 1
    said = capsys.readouterr().err
    assert said.count(NO_FORMAT) == 1
    assert f"the version that started it, and delete it with `rm -r {tmp_path}`" in said
    with pytest.raises(FormatError):
        LocalCluster.open(tmp_path)
    assert tree(tmp_path) == before


def test_klamm_restart_stops_no_node_that_could_not_start_again(
    tmp_path: Path, capsys: Told
) -> None:
    """Klamm was updated while the cluster ran."""
    used(tmp_path / "broker-4" / "data")
    broker = {"id": 4, "pid": None, "kafka": "localhost:9092", "rack": None}
    write_cluster_json(tmp_path, [], [broker])
    assert app.run(["restart", "broker-4", "--dir", str(tmp_path)]) == 1
    assert NO_FORMAT in capsys.readouterr().err


@pytest.mark.parametrize(
    ("variables", "old"),
    [
        ({}, "broker"),
        ({"KLAMM_BROKERS": "3"}, "cluster/controller-1/data"),
        ({"KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181"}, "node"),
        ({"KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181"}, "broker"),
        ({"ZOOKEEPER_CLIENT_PORT": "2181"}, "klamm-controller/controller"),
    ],
)
def test_a_container_refuses_a_volume(tmp_path: Path, variables: dict[str, str], old: str) -> None:
    path = used(tmp_path / old)
    volume = os.fspath(path if old == "node" else tmp_path)
    key = "ZOO_DATA_DIR" if "ZOOKEEPER_CLIENT_PORT" in variables else "KAFKA_LOG_DIRS"
    listener = {"KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:9092"}
    chosen = plan.plan(Arguments(), {**variables, **listener, key: volume}, RealMachine())
    with pytest.raises(FormatError, match=f"{path} {NO_FORMAT}.*docker compose down -v"):
        volumes.check(chosen)


def test_recover_and_restore_refuse_a_directory(
    tmp_path: Path, snapshot: Snapshot, capsys: Told
) -> None:
    path = used(tmp_path / "data")
    source = snapshot(tmp_path, FORMAT)
    before = tree(tmp_path)
    for words in (["--yes"], ["--dry-run"], ["--restore", str(source)]):
        assert recovery(["--dir", str(path), *words]) == 1
        assert f"{path} {NO_FORMAT}" in capsys.readouterr().err
    assert tree(tmp_path) == before


@pytest.mark.parametrize(("found", "said"), [(UNNUMBERED, NO_FORMAT), (FORMAT + 1, LATER)])
def test_restore_refuses_a_snapshot(
    tmp_path: Path, snapshot: Snapshot, found: int, said: str, capsys: Told
) -> None:
    source = snapshot(tmp_path, found)
    open_directory(tmp_path / "formatted")
    before = tree(tmp_path)
    assert app.run(["metadata", "restore", "--from", str(source), "--dir", f"{tmp_path}/new"]) == 1
    assert recovery(["--restore", str(source), "--dir", f"{tmp_path}/formatted"]) == 1
    lines = capsys.readouterr().err.splitlines()
    assert [line.startswith(f"klamm: The file {source} {said}") for line in lines] == [True] * 2
    assert tree(tmp_path) == before


def test_a_controller_refuses_a_snapshot_that_was_copied_into_its_directory(
    tmp_path: Path, snapshot: Snapshot
) -> None:
    open_directory(tmp_path)
    (tmp_path / METADATA_LOG).mkdir()
    snapshot(tmp_path / METADATA_LOG, FORMAT)
    check_data_format(SystemFiles(), tmp_path)
    path = snapshot(tmp_path / METADATA_LOG, UNNUMBERED)
    with pytest.raises(FormatError, match=f"{path} {NO_FORMAT}"):
        check_data_format(SystemFiles(), tmp_path)
