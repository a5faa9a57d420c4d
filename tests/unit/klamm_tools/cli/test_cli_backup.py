"""`klamm metadata backup` writes a complete file or keeps the old one, and leaves no other
files."""

import errno
import json
import os
import random
from pathlib import Path

import pytest
from aiofiles.threadpool.binary import AsyncBufferedIOBase
from typer.testing import CliRunner

from klamm.metadata.backup import read
from klamm.storage.checkpoint import write_atomically
from klamm.storage.files import SystemFile, SystemFiles
from klamm_tools.cli.app import app, run
from klamm_tools.cli.backup import finalize
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.klamm.metadata.files import backup_of
from tests.unit.klamm.metadata.histories import history
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers

HERE = ("--controller", "c1:9093")
IMAGE = history(random.Random(4), 120)[1]
DATA = backup_of(IMAGE)


@pytest.fixture(autouse=True)
def state_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path / "state"))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "backups").mkdir()
    return tmp_path / "backups"


def back_up(path: Path, *more: str, sends: tuple[bytes, ...] = (DATA,)) -> int:
    controllers = FakeControllers(backups=list(sends))
    words = ["metadata", "backup", str(path), *more, *HERE]
    return run(words, controllers.network())


def test_the_output_describes_the_backup(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = folder / "monday.klamm"
    assert back_up(path, "-o", "json") == 0
    told = json.loads(capsys.readouterr().out)
    assert path.read_bytes() == DATA
    assert told == {
        "file": str(path),
        "size_bytes": len(DATA),
        "record_count": read(SystemFiles(), path).record_count,
        "cluster_id": "orders",
        "offset": 120,
        "epoch": 1,
        "taken_timestamp_ms": 9,
        "taken_by": 2,
        "topic_count": len(IMAGE.topics.by_id),
        "partition_count": sum(len(topic.partitions) for topic in IMAGE.topics.by_id.values()),
        "broker_count": len(IMAGE.brokers),
    }
    assert back_up(path, "--force") == 0
    assert "the metadata of cluster orders up to offset 120 of epoch 1" in capsys.readouterr().out
    assert [path.name for path in folder.iterdir()] == ["monday.klamm"]


@pytest.mark.parametrize("data", [DATA, DATA[:-3]], ids=["complete", "damaged"])
@pytest.mark.parametrize("format_", ["table", "json"])
def test_the_progress_has_a_line_of_its_own(
    folder: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    format_: str,
    data: bytes,
) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    back_up(folder / "monday.klamm", "-o", format_, sends=(data,))
    assert f" {len(data):,} bytes \n" in capsys.readouterr().err


def test_a_backup_that_begins_again_at_another_controller_is_complete(folder: Path) -> None:
    assert back_up(folder / "it", sends=(DATA[:-3], DATA)) == 0
    assert (folder / "it").read_bytes() == DATA


def test_an_existing_file_is_not_overwritten(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = folder / "monday.klamm"
    path.write_bytes(b"precious")
    assert back_up(path) == 1
    assert "exists. Choose" in capsys.readouterr().err
    assert path.read_bytes() == b"precious"


@pytest.mark.parametrize(
    "sends", [(DATA[:-1],), (DATA[:100] + b"\1" + DATA[101:],), (backup_of(IMAGE, named=False),)]
)
def test_a_damaged_backup_is_not_kept(
    folder: Path, sends: tuple[bytes, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    path = folder / "monday.klamm"
    path.write_bytes(b"precious")
    assert back_up(path, "--force", sends=sends) == 1
    assert "The downloaded backup was damaged" in capsys.readouterr().err
    assert path.read_bytes() == b"precious"
    assert [path.name for path in folder.iterdir()] == ["monday.klamm"]


def test_unreachable_controllers_exit_with_3(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    controllers = FakeControllers(down=True)
    assert run(["metadata", "backup", str(folder / "it"), *HERE], controllers.network()) == 3
    assert "No controller responded" in capsys.readouterr().err
    assert list(folder.iterdir()) == []


def test_an_error_if_the_file_cannot_be_written(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert back_up(folder) == 1
    assert "is a directory" in capsys.readouterr().err
    assert back_up(folder / "nowhere" / "it") == 1
    assert f"{folder / 'nowhere'} does not exist" in capsys.readouterr().err


@pytest.mark.parametrize(("file", "fails"), [(AsyncBufferedIOBase, "write"), (SystemFile, "sync")])
def test_a_full_disk_leaves_the_old_file(
    folder: Path,
    file: type,
    fails: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(file, fails, full)
    path = folder / "monday.klamm"
    path.write_bytes(b"precious")
    assert back_up(path, "--force") == 1
    assert "No space left on device" in capsys.readouterr().err
    assert path.read_bytes() == b"precious"
    assert [path.name for path in folder.iterdir()] == ["monday.klamm"]


def test_a_power_cut_leaves_the_old_or_the_new_file() -> None:
    path = Path("/backups/monday.klamm")
    part = Path("/backups/.monday.klamm.7.part")
    olds = news = 0
    for operation in range(100):
        files = SimFiles()
        files.make_directory(path.parent)
        write_atomically(files, path, b"precious")
        file = files.open(part)
        file.append(DATA)
        files.crash_at_operation = files.operations + operation
        ended = True
        try:
            finalize(files, part, path)
        except PowerCutError:
            ended = False
        files.crash(random.Random(operation))
        there = files.open(path)
        data = there.read_at(0, there.size)
        assert data in (b"precious", DATA)
        olds = olds + (data != DATA)
        news = news + (data == DATA)
        if ended:
            assert data == DATA, "the command succeeded, but the file is incomplete"
            break
    assert olds > 1
    assert news > 0


def test_metadata_dump_reads_a_backup_with_any_name(folder: Path) -> None:
    path = folder / "monday.klamm"
    path.write_bytes(DATA)
    shown = CliRunner().invoke(app, ["metadata", "dump", "--log-dir", str(path)])
    assert shown.exit_code == 0, shown.output
    lines = [json.loads(line) for line in shown.output.splitlines()]
    assert lines[0]["snapshot_header"]["backup"] == {
        "cluster_id": "orders",
        "end_offset": 120,
        "epoch": 1,
        "taken_timestamp_ms": 9,
        "taken_by": 2,
    }
    assert "snapshot_footer" in lines[-1]
    path.write_bytes(DATA[:-1])
    assert run(["metadata", "dump", "--log-dir", str(path)]) == 1


@pytest.mark.parametrize(
    ("name", "why"),
    [("layout.json", "the directory of a cluster"), ("server.properties", "already exists")],
)
def test_restore_refuses_a_directory_that_is_used_for_something_else(
    name: str, why: str, folder: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    source = tmp_path / "monday.klamm"
    source.write_bytes(DATA)
    (folder / name).write_text("{}")
    assert run(["metadata", "restore", "--from", str(source), "--dir", str(folder)]) == 1
    assert why in capsys.readouterr().err
    assert [path.name for path in folder.iterdir()] == [name]
