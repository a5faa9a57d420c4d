"""After the loss of a majority of the voters, a survivor continues, and the old voters are
refused."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from tests.deadline import until
from tests.process.launcher import Nodes, register, registered
from tests.process.running import free_address
from tests.unit.controller.recovery.directories import ID, SOURCE, prepare

pytestmark = pytest.mark.process


def test_one_of_three_voters_continues_and_an_old_one_with_a_longer_log_is_refused(
    nodes: Nodes, tmp_path: Path
) -> None:
    nodes.first()
    for node in (2, 3):
        nodes.join(node)
    asyncio.run(register(nodes, 1_001))
    until(lambda: nodes.has_all(3), "the survivor to have it")
    nodes.kill(3)
    asyncio.run(register(nodes, 1_002))  # The survivor does not know this record.
    nodes.kill(2)
    shutil.rmtree(tmp_path / "2")
    data = str(nodes.data(3))
    recover = ("quorum", "recover", "--dir", data)
    until(lambda: nodes.run(*recover, "--dry-run")[0] == 0, "the lock to be free")
    refused = ("quorum", "recover", "--dir", str(nodes.data(1)), "--dry-run")
    assert "in use by another process" in nodes.klamm(*refused, fails=True)
    nodes.kill(1)
    told = json.loads(nodes.klamm(*recover, "--yes", "-o", "json"))
    assert told["chosen"] == 3
    account = json.loads(Path(told["account"]).read_text())
    assert {removed_voter["id"] for removed_voter in account["removed_voters"]} == {1, 2}
    del nodes.addresses[2]
    nodes.start(3)
    until(lambda: nodes.voters() == [3], "the survivor to lead")
    asyncio.run(register(nodes, 1_003))
    _check_old_voter_is_refused(nodes)
    nodes.join(2)
    assert nodes.voters() == [2, 3]
    there = asyncio.run(registered((nodes.addresses[3],)))
    assert {1_001, 1_003} <= there
    assert 1_002 not in there


def _check_old_voter_is_refused(nodes: Nodes) -> None:
    nodes.start(1)
    until(lambda: 1 in nodes.observers(), "the old one to follow")
    described = nodes.describe()
    assert described["leader_id"] == 3
    assert [voter["id"] for voter in described["current_voters"]] == [3]
    assert "removed" in nodes.ask("quorum", "add", "--id", "1", fails=True)


SMALL = (
    "metadata.log.segment.bytes=65536",
    "metadata.log.max.record.bytes.between.snapshots=32768",
    "metadata.max.retention.bytes=131072",
)


def test_the_command_asks_before_it_changes_files_and_refuses_a_majority(
    nodes: Nodes, tmp_path: Path
) -> None:
    """The survivors' logs begin at a snapshot."""
    _three_with_snapshots(nodes, tmp_path)
    brokers = asyncio.run(registered(tuple(nodes.addresses.values())))
    cluster_id = nodes.describe()["cluster_id"]
    for node in (1, 2, 3):
        nodes.kill(node)
    one, two, three = (str(tmp_path / name / "data") for name in "123")
    (nodes.data(2) / ".lock").unlink()  # As in a copy of the directory.
    before = _everything(tmp_path)
    pair = ("--dir", one, "--dir", two)
    alone = ("--dir", three)
    recover = ("quorum", "recover")
    told = json.loads(nodes.klamm(*recover, *pair, "--dry-run", "-o", "json"))
    assert told["has_majority"]
    assert {survivor["log_start_offset"] > 0 for survivor in told["survivors"]} == {True}
    assert "A majority of the voters" in nodes.klamm(*recover, *pair, "--yes", fails=True)
    asked = nodes.klamm(*recover, *alone, typed="yes\n", fails=True)
    assert "Type the cluster id to continue" in asked
    assert "That is not the cluster id. Nothing was changed." in asked
    assert _everything(tmp_path) == before
    done = nodes.klamm(*recover, *alone, typed=f"{cluster_id}\n")
    assert "Node 3 is the only voter" in done
    del nodes.addresses[1], nodes.addresses[2]
    nodes.start(3)
    until(lambda: nodes.voters() == [3], "the survivor to lead")
    assert asyncio.run(registered((nodes.addresses[3],))) == brokers


def _three_with_snapshots(nodes: Nodes, root: Path) -> None:
    nodes.first(*SMALL)
    for node in (2, 3):
        nodes.join(node, *SMALL)
    begun = 1_000

    def all_begin_later() -> bool:
        nonlocal begun
        asyncio.run(register(nodes, *range(begun, begun + 20), fat=True))
        begun += 20
        return all(_begins_at(root / name) > 0 for name in "123")

    until(all_begin_later, "all three logs to begin at a snapshot")


def _begins_at(where: Path) -> int:
    """The first offset of the metadata log."""
    return min(int(path.stem) for path in where.glob("data/__cluster_metadata-0/*.log"))


def _everything(root: Path) -> dict[Path, tuple[int, bytes]]:
    """All files in all directories, with the time of their last change."""
    files = [path for path in root.rglob("data/**/*") if path.is_file()]
    return {file: (file.stat().st_mtime_ns, file.read_bytes()) for file in files}


@pytest.mark.smoke
def test_a_snapshot_is_restored_into_a_new_cluster(nodes: Nodes, tmp_path: Path) -> None:
    _, data = prepare()
    source = tmp_path / SOURCE.name
    source.write_bytes(data)
    where = nodes.directory(1)
    nodes.cluster_id = "another"
    nodes.addresses[1] = free_address()
    servers = f"controller.quorum.bootstrap.servers={nodes.addresses[1]}"
    nodes.configure(1, f"cluster.id={nodes.cluster_id}", servers)
    nodes.format(1, "--standalone")
    restored = ("metadata", "restore", "--from", str(source), "--dir", str(where))
    source.write_bytes(data[:-1])
    assert SOURCE.name in nodes.klamm(*restored, fails=True)
    source.write_bytes(data)
    nodes.klamm(*restored)
    assert "already" in nodes.klamm(*restored, fails=True)
    nodes.start(1)
    until(lambda: nodes.voters() == [1], "the only voter")
    described = nodes.describe()
    assert described["cluster_id"] == "another"
    assert described["high_watermark"] > ID.offset
