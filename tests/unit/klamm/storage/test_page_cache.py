"""Reads that refuse to wait for the disk, with the kernel's real page cache."""

import os
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from klamm.storage.files import SystemFile, SystemFiles
from klamm.storage.page_cache import NotCachedError, cached_only, waiting_for_disk

if sys.platform != "linux":
    pytest.skip("only Linux tells what is cached", allow_module_level=True)

DATA = bytes(range(256)) * 16_384


@pytest.fixture
def evicted(tmp_path: Path) -> Iterator[SystemFile]:
    """A file that is not in the page cache."""
    with closing(SystemFiles().open(tmp_path / "file")) as file:
        file.append(DATA)
        file.sync()
        try:
            os.preadv(file.fileno(), [bytearray(1)], 0, os.RWF_NOWAIT)
        except OSError:
            pytest.skip("this file system does not tell what is cached")
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        yield file


@pytest.mark.parametrize("method", ["read_at", "slice"])
def test_a_read_succeeds_after_the_load_that_it_has_asked_for(
    evicted: SystemFile, method: str
) -> None:
    """The kernel begins to read at a miss, so a fast disk may be done in time. It cannot be for
    all of a file, in each of many attempts."""
    read = getattr(evicted, method)
    for _ in range(100):
        try:
            with cached_only():
                read(1, len(DATA) - 1)
        except NotCachedError as miss:
            list(miss.load)
            break
        os.posix_fadvise(evicted.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    else:
        pytest.fail("no read has missed the cache")
    assert bytes(read(1, len(DATA) - 1)) == DATA[1:]


def test_other_reads_wait_for_the_disk(evicted: SystemFile) -> None:
    with cached_only(), waiting_for_disk():
        assert evicted.read_at(0, len(DATA) + 1) == DATA
