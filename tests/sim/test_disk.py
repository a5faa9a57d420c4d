"""Tests of the simulated disk: what it may lose, and what it must keep."""

import errno
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from tests.sim.disk import SimFiles

DIRECTORY = Path("/data")
PATH = DIRECTORY / "file"


def disk(capacity: int | None = None) -> SimFiles:
    made = SimFiles(capacity=capacity)
    made.make_directory(DIRECTORY)
    return made


def contents_after_crashes(
    prepare: Callable[[SimFiles], None], seeds: int = 200
) -> set[bytes | None]:
    found: set[bytes | None] = set()
    for seed in range(seeds):
        files = disk()
        prepare(files)
        files.crash(Random(seed))
        found.add(files.content(PATH) if files.exists(PATH) else None)
    return found


def durable(files: SimFiles) -> None:
    file = files.open(PATH)
    file.append(b"abc")
    file.sync()
    files.sync_directory(DIRECTORY)


def test_synced_data_survives_a_crash() -> None:
    assert contents_after_crashes(durable) == {b"abc"}


def test_a_new_file_survives_only_if_its_directory_was_synced() -> None:
    def prepare(files: SimFiles) -> None:
        files.open(PATH).append(b"abc")
        files.open(PATH).sync()

    assert contents_after_crashes(prepare) == {None, b"abc"}


def test_any_part_of_an_unsynced_append_may_survive() -> None:
    def prepare(files: SimFiles) -> None:
        durable(files)
        files.open(PATH).append(b"def")

    found = contents_after_crashes(prepare)
    assert {b"abc", b"abcd", b"abcde", b"abcdef"} <= found
    assert all(content is not None and content.startswith(b"abc") for content in found)
    # Sometimes there is garbage up to the end of the sector.
    assert {len(data) for data in found if data is not None} == {3, 4, 5, 6, 512}


def test_an_unsynced_truncation_may_be_lost() -> None:
    def prepare(files: SimFiles) -> None:
        durable(files)
        file = files.open(PATH)
        file.truncate(1)
        file.append(b"Z")

    found = {
        content for content in contents_after_crashes(prepare) if content and len(content) < 100
    }
    assert found == {b"abc", b"a", b"aZ"}


def test_an_unsynced_rename_may_be_lost() -> None:
    def prepare(files: SimFiles) -> None:
        durable(files)
        new = DIRECTORY / "new"
        files.open(new).append(b"xyz")
        files.open(new).sync()
        files.rename(new, PATH)

    assert contents_after_crashes(prepare) == {b"abc", b"xyz"}


def test_an_unsynced_removal_may_be_lost() -> None:
    def prepare(files: SimFiles) -> None:
        durable(files)
        files.remove(PATH)

    assert contents_after_crashes(prepare) == {b"abc", None}


def test_data_of_a_failed_sync_is_never_written() -> None:
    files = disk()
    durable(files)
    file = files.open(PATH)
    file.append(b"def")
    files.fail("sync")
    with pytest.raises(OSError, match="Input/output error"):
        file.sync()
    assert file.read_at(0, 9) == b"abcdef"
    file.append(b"ghi")
    file.sync()
    files.crash(Random(0))
    assert files.content(PATH) == b"abc\0\0\0ghi"


def test_data_written_after_a_truncation_can_be_synced() -> None:
    """Otherwise a small file that is written again after a failed sync would be lost for good."""
    files = disk()
    durable(files)
    file = files.open(PATH)
    file.append(b"def")
    files.fail("sync", once=True)
    with pytest.raises(OSError, match="Input/output error"):
        file.sync()
    file.truncate(0)
    file.append(b"ghijkl")
    file.sync()
    files.crash(Random(0))
    assert files.content(PATH) == b"ghijkl"


def test_a_full_disk_accepts_as_much_as_fits() -> None:
    files = disk(capacity=5)
    file = files.open(PATH)
    file.append(b"abc")
    with pytest.raises(OSError, match="No space left") as caught:
        file.append(b"def")
    assert caught.value.errno == errno.ENOSPC
    assert files.content(PATH) == b"abcde"
    files.heal()
    file.append(b"f")


def test_killing_a_process_loses_no_data_but_its_files_cannot_be_used() -> None:
    files = disk()
    file = files.open(PATH)
    file.append(b"abc")
    files.kill()
    with pytest.raises(OSError, match="before the crash"):
        file.append(b"def")
    assert files.content(PATH) == b"abc"


def test_the_same_seed_loses_the_same_data() -> None:
    def run(seed: int) -> dict[Path, bytes]:
        files = disk()
        for at in range(20):
            files.open(DIRECTORY / str(at)).append(b"%d" % at * 40)
            if at % 3 == 0:
                files.sync_directory(DIRECTORY)
        files.crash(Random(seed))
        return files.snapshot()

    assert run(7) == run(7)
    assert run(7) != run(8)


@pytest.mark.parametrize(("is_synced", "names"), [(False, {"old", "new"}), (True, {"new"})])
def test_a_directory_may_have_its_former_name_until_that_is_synced(
    is_synced: bool, names: set[str]
) -> None:
    found: set[str] = set()
    for seed in range(20):
        files = disk()
        files.forgets_moves = True
        files.make_directory(DIRECTORY / "old")
        files.replace_content(DIRECTORY / "old" / "file", b"kept")
        files.rename(DIRECTORY / "old", DIRECTORY / "new")
        if is_synced:
            files.sync_directory(DIRECTORY)
        files.crash(Random(seed))
        (name,) = files.list(DIRECTORY)
        assert files.content(DIRECTORY / name / "file") == b"kept"
        found.add(name)
    assert found == names
