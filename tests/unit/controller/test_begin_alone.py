"""When a controller with an empty directory may begin a new cluster; see also
tests/process/controllers/test_members.py."""

from contextlib import closing
from pathlib import Path

import pytest

from controller.first_start import check_unformatted_directory, use_initial_controllers
from controller.quorum.disk.bounds import read_bounds
from controller.quorum.disk.startup_recovery import NEW_DISK
from klamm.common.errors import StartError
from klamm.common.ids import format_uuid
from klamm.config.controller import ControllerConfig
from klamm.config.load import Arguments, load_controller
from klamm.directory import DataDirectory
from klamm.storage.files import SystemFiles
from klamm_tools.kafka_cli import storage

ALONE = {"controller.quorum.voters": "1@127.0.0.1:9093"}
JOINS = {
    "controller.quorum.voters": "",
    "controller.quorum.bootstrap.servers": "127.0.0.1:9093",
}


@pytest.mark.parametrize(
    ("keys", "formatted", "refused"),
    [
        (ALONE, False, True),
        (ALONE, True, False),
        ({**ALONE, "klamm.quorum.begin.alone": "true"}, False, False),
        # Other voters do not vote for a node that has lost its disk, and an observer does not vote.
        ({}, False, False),
        (JOINS, False, False),
        ({**JOINS, "listeners": "CONTROLLER://127.0.0.1:9093"}, False, True),
        ({**JOINS, "listeners": "CONTROLLER://127.0.0.1:9093"}, True, False),
    ],
)
def test_a_single_controller_needs_a_formatted_directory_or_permission(
    keys: dict[str, str], formatted: bool, refused: bool, tmp_path: Path
) -> None:
    config = ControllerConfig.for_tests(**keys)
    if formatted:
        DataDirectory.open(tmp_path, config.cluster_id, config.node_id).close()
    if not refused:
        check_unformatted_directory(config, tmp_path, SystemFiles())
        return
    with pytest.raises(StartError, match="is empty, and") as caught:
        check_unformatted_directory(config, tmp_path, SystemFiles())
    assert str(tmp_path) in str(caught.value)
    assert list(tmp_path.iterdir()) == []


def counts_as_wiped(path: Path) -> bool:
    bounds = read_bounds(SystemFiles(), path)
    return bounds is not None and bounds.recovery_reason == NEW_DISK


def test_one_of_several_voters_records_that_its_disk_may_have_been_wiped(tmp_path: Path) -> None:
    """But only if the directory is new."""
    config = ControllerConfig.for_tests()
    files = SystemFiles()
    assert len(config.controller_quorum_voters) > 1
    new = tmp_path / "new"
    check_unformatted_directory(config, new, files)
    assert counts_as_wiped(new)
    check_unformatted_directory(config, new, files)
    DataDirectory.open(new, config.cluster_id, config.node_id).close()
    assert counts_as_wiped(new), (
        "after an interrupted start, the directory must still count as wiped"
    )

    formatted = tmp_path / "formatted"
    DataDirectory.open(formatted, config.cluster_id, config.node_id).close()
    check_unformatted_directory(config, formatted, files)
    assert not counts_as_wiped(formatted)

    strange = tmp_path / "strange"
    strange.mkdir()
    (strange / "__cluster_metadata-0").mkdir()
    (strange / "quorum-bounds").write_bytes(b"what somebody may want")
    check_unformatted_directory(config, strange, files)
    assert (strange / "quorum-bounds").read_bytes() == b"what somebody may want"

    joins = tmp_path / "joins"
    check_unformatted_directory(ControllerConfig.for_tests(**JOINS), joins, files)
    assert not joins.exists(), "an observer does not vote, so nothing needs to be recorded"


def test_a_directory_that_cannot_be_created_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(StartError, match="cannot be created or written: Not a directory"):
        check_unformatted_directory(
            ControllerConfig.for_tests(), tmp_path / "file" / "in", SystemFiles()
        )


DISK = "JEXY6aqzQY-32P5TStzaFg"
TWO = f"--initial-controllers=1@one:9093:{DISK},2@two:9093:{DISK}"


@pytest.mark.parametrize(
    ("option", "servers", "listener", "voters"),
    [
        ("--standalone", "one:9093,127.0.0.1:1", "one:9093", "1@one:9093"),
        ("--no-initial-controllers", "one:9093", "one:9093", ""),
        (TWO, "one:9093", ":9093", "1@one:9093,2@two:9093"),
        (TWO, "two:9093", "moved:1", "1@moved:1,2@two:9093"),
    ],
)
async def test_the_format_decides_who_the_first_voters_are(
    option: str, servers: str, listener: str, voters: str, tmp_path: Path
) -> None:
    file = tmp_path / "server.properties"
    data = tmp_path / "data"
    file.write_text(
        f"process.roles=controller\nnode.id=1\nlog.dirs={data}\nlisteners=CONTROLLER://{listener}\n"
        f"controller.quorum.bootstrap.servers={servers}\n"
    )
    assert storage.run(["format", "-t", "orders", "-c", str(file), option]) == 0
    config = load_controller(Arguments(file), {})
    with closing(DataDirectory.open(data, config.cluster_id, config.node_id)) as directory:
        config = await use_initial_controllers(config, directory, SystemFiles())
        assert format_uuid(directory.directory_id) != DISK
    assert ",".join(map(str, config.controller_quorum_voters)) == voters
    assert counts_as_wiped(data) == (option == TWO)
