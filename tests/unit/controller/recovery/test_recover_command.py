"""The command `klamm quorum recover`: its questions, refusals and effects.

The directories are on a real file system, because each of them has a lock.
"""

import asyncio
import io
import json
from pathlib import Path
from uuid import UUID

import pytest

from controller.quorum.disk.known_voters import has_peers_check
from controller.quorum.disk.store import LogStore
from controller.recovery.__main__ import main
from controller.recovery.inspection import _format_control, _format_record
from klamm.common.ids import NodeId
from klamm.directory import LOCK, DataDirectory
from klamm.storage.files import SystemFiles
from klamm.storage.log import LogConfig
from klamm.v1 import records_pb2 as pb
from tests.clock import FakeClock
from tests.unit.controller.recovery.directories import CLUSTER, SNAPSHOT, node, path

Told = pytest.CaptureFixture[str]


@pytest.fixture
async def three(tmp_path: Path) -> dict[int, Path]:
    """Voters 1 to 3, of which the third has a snapshot instead of the beginning of its log."""
    files = SystemFiles()
    await node(files, 1, ((1, 30),), root=tmp_path)
    await node(files, 2, ((1, 39), (2, 3)), root=tmp_path)
    await node(files, 3, ((2, 5),), root=tmp_path, snapshot=SNAPSHOT)
    where = {node_id: path(node_id, tmp_path) for node_id in (1, 2, 3)}
    for number in (1, 2):
        DataDirectory.open(where[number], CLUSTER, NodeId(number)).close()
    return where


def everything(where: dict[int, Path]) -> dict[Path, tuple[int, bytes]]:
    """All files, with the time of their last change."""
    files = [
        one_path for root in where.values() for one_path in root.rglob("*") if one_path.is_file()
    ]
    return {file: (file.stat().st_mtime_ns, file.read_bytes()) for file in files}


def words(where: dict[int, Path], *nodes: int) -> list[str]:
    return [word for number in nodes for word in ("--dir", str(where[number]))]


def test_a_dry_run_changes_no_file_and_creates_no_lock(
    three: dict[int, Path], capsys: Told
) -> None:
    before = everything(three)
    assert (three[1] / LOCK) in before
    assert main([*words(three, 1, 2, 3), "--dry-run"]) == 0
    assert "Node 3 was chosen to be the only voter" in capsys.readouterr().out
    assert main([*words(three, 3), "--dry-run", "--output", "json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert (told["chosen"], told["has_majority"], told["account"]) == (3, False, None)
    assert told["unknown_from_offset"] == 45
    assert everything(three) == before
    assert not (three[3] / LOCK).exists()


@pytest.mark.parametrize("nodes", [(4,), (1, 4)], ids=["alone", "beside a damaged log"])
def test_an_empty_log_is_refused(
    three: dict[int, Path], tmp_path: Path, capsys: Told, nodes: tuple[int, ...]
) -> None:
    """An operator has named a new disk. The log of a survivor would be replaced by nothing."""
    where = three | {4: path(4, tmp_path)}
    DataDirectory.open(where[4], CLUSTER, NodeId(4)).close()
    peers = has_peers_check(NodeId(4), configured=True)
    LogStore.open(SystemFiles(), where[4], FakeClock(), LogConfig(), has_peers=peers).close()
    (segment,) = where[1].rglob("*.log")
    content = bytearray(segment.read_bytes())
    content[len(content) // 2] ^= 1
    segment.write_bytes(content)
    before = everything(where)
    assert main([*words(where, *nodes), "--yes"]) == 1
    assert "is empty, so a recovery from it would lose all topics" in capsys.readouterr().err
    assert everything(where).keys() == before.keys()


async def test_a_survivor_that_is_no_voter_is_reported(tmp_path: Path, capsys: Told) -> None:
    """It was removed, or was never added. The voters in its log may all be running."""
    await node(SystemFiles(), 7, ((1, 3),), root=tmp_path)
    DataDirectory.open(path(7, tmp_path), CLUSTER, NodeId(7)).close()
    command = ["--dir", str(path(7, tmp_path)), "--dry-run"]
    assert await asyncio.to_thread(main, command) == 0
    told = capsys.readouterr().out
    assert "It is not a voter according to this log" in told
    assert "Are voters [1, 2, 3] permanently lost?" in told


def test_a_voter_is_not_reported_as_an_observer(three: dict[int, Path], capsys: Told) -> None:
    assert main([*words(three, 1), "--dry-run"]) == 0
    assert "not a voter" not in capsys.readouterr().out


@pytest.mark.parametrize("typed", ["", "\n", "y\n", "yes\n", f"{CLUSTER}x\n", f"not {CLUSTER}\n"])
def test_without_the_cluster_id_as_answer_nothing_changes(
    three: dict[int, Path], typed: str, capsys: Told, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = everything(three)
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    assert main(words(three, 3)) == 1
    told = capsys.readouterr()
    assert "Type the cluster id to continue" in told.err
    assert "That is not the cluster id. Nothing was changed." in told.err
    assert "Committed records from offset 45 onward may be lost" in told.out, (
        "the loss must be shown before the question"
    )
    assert everything(three) == before


def test_with_the_cluster_id_as_answer_a_new_quorum_begins(
    three: dict[int, Path], capsys: Told, monkeypatch: pytest.MonkeyPatch
) -> None:
    others = {number: three[number] for number in (1, 2)}
    before = everything(others)
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{CLUSTER}\n"))
    assert main(words(three, 3)) == 0
    assert "Node 3 is the only voter as of epoch 1000002" in capsys.readouterr().out
    assert everything(others) == before
    monkeypatch.setattr("sys.stdin", io.StringIO())
    assert main([*words(three, 3), "--yes"]) == 1, "the recovered voter is a majority now"
    assert "A majority of the voters survived" in capsys.readouterr().err


def test_a_majority_of_survivors_is_refused_even_with_yes(
    three: dict[int, Path], capsys: Told
) -> None:
    before = everything(three)
    for nodes in ((1, 2), (1, 2, 3)):
        assert main([*words(three, *nodes), "--yes"]) == 1
        assert "start those nodes, and they will elect a leader" in capsys.readouterr().err
    assert everything(three) == before


def test_a_directory_in_use_is_refused(three: dict[int, Path], capsys: Told) -> None:
    used = DataDirectory.open(three[1], CLUSTER, NodeId(1))
    assert main([*words(three, 1, 3), "--dry-run"]) == 1
    used.close()
    assert "in use by another process" in capsys.readouterr().err
    assert main([*words(three, 1, 1), "--dry-run"]) == 1
    assert "A directory is listed twice" in capsys.readouterr().err


def test_if_all_logs_are_damaged_the_error_recommends_a_backup(
    three: dict[int, Path], capsys: Told
) -> None:
    (log,) = three[3].glob("*/*.log")
    data = bytearray(log.read_bytes())
    data[80] ^= 1
    log.write_bytes(data)
    before = everything(three)
    assert main([*words(three, 3), "--yes"]) == 1
    told = capsys.readouterr()
    assert "! ignored everything after the damage" in told.out
    assert "klamm metadata restore" in told.err
    assert everything(three) == before


def test_records_are_shown_with_readable_ids_and_names() -> None:
    """An operator reads them to decide whether they may be lost."""
    record = pb.MetadataRecord()
    record.topic.topic_id = UUID(int=5).bytes
    record.topic.name = "orders"
    assert (
        _format_record(record.SerializeToString())
        == "topic(topic_id=AAAAAAAAAAAAAAAAAAAABQ, name=orders)"
    )
    several = pb.MetadataRecord()
    several.partition.topic_id = UUID(int=5).bytes
    several.partition.partitions.add(partition=1, replicas=[1, 2], leader=2)
    assert _format_record(several.SerializeToString()) == (
        "partition(topic_id=AAAAAAAAAAAAAAAAAAAABQ, "
        "partitions(partition=1, replicas=1, replicas=2, leader=2))"
    )
    assert _format_record(b"\xff") == "an unreadable record"
    assert (_format_control(2), _format_control(6), _format_control(99)) == (
        "leader_change",
        "voters",
        "control record 99",
    )
