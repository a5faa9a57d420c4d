"""Which errors of a disk end its broker. tests/sim/brokers/sick_disks.py has what follows."""

import asyncio
import errno
from pathlib import Path
from random import Random

import pytest

from broker.replica.disk_watch import DiskWatch
from klamm.common.errors import StartError
from klamm.storage.files import SystemFiles
from tests.sim.disk import SimFiles
from tests.sim.loop import SimulatedLoop

DATA = Path("/data")


def watch_for_a_minute(files: SimFiles) -> str:
    """The message with which the broker exits; empty if it does not."""
    abandoned = asyncio.Event()
    watch = DiskWatch(files, DATA, abandon=abandoned.set)

    async def run() -> str:
        try:
            await asyncio.wait_for(watch.run(), 60)
        except StartError as error:
            assert abandoned.is_set()
            return str(error)
        except TimeoutError:
            assert not abandoned.is_set()
        return ""

    return SimulatedLoop(Random(0)).run_world(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "text"), [(errno.EIO, "Input/output error"), (errno.EROFS, "Read-only file system")]
)
def test_the_message_names_the_directory_and_the_error(code: int, text: str) -> None:
    files = SimFiles()
    files.fail_whole(code)
    assert f"the disk of /data has failed: {text}. Repair" in watch_for_a_minute(files)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE])
def test_a_disk_without_room_has_not_failed(code: int) -> None:
    files = SimFiles()
    files.fail_whole(code)
    assert watch_for_a_minute(files) == ""


def test_one_error_is_no_failed_disk() -> None:
    files = SimFiles()
    files.fail("open", errno.EIO)
    assert watch_for_a_minute(files) == ""


def test_a_probe_leaves_no_file(tmp_path: Path) -> None:
    SystemFiles().probe(tmp_path)
    assert list(tmp_path.iterdir()) == []
