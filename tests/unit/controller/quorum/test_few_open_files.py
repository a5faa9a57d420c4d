"""With few free file descriptors, votes and new segments succeed or are refused, and the store
continues when there are more. Uses real files, and counts how many are open."""

import errno
import os
from pathlib import Path

import pytest

from controller.quorum.disk.known_voters import has_peers_check
from controller.quorum.disk.startup_recovery import open_disk
from controller.quorum.disk.store import LogStore
from controller.raft.effects import AppendRecords, SaveQuorumState
from controller.raft.voters import ReplicaKey
from klamm.common.clock import SystemClock
from klamm.common.errors import NoSpaceError
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.storage import files as files_module
from klamm.storage.files import SystemFiles
from klamm.storage.log import LogConfig
from klamm.storage.log_config import OnCorruption
from klamm.storage.records import NewRecord
from tests.unit.controller.quorum.flushes import flushed

OTHERS = has_peers_check(NodeId(1), configured=True)
CONFIG = LogConfig(segment_bytes=300, on_corruption=OnCorruption.REFUSE)
PLENTY = 1 << 20


class FakeOs:
    """The operating system, with a limit for open files."""

    def __init__(self) -> None:
        self.left = PLENTY
        self._opened: set[int] = set()
        """For membership only. Files that other tests left open are closed by the garbage
        collector."""

    def __getattr__(self, name: str) -> object:
        return getattr(os, name)

    def open(self, path: Path, flags: int, mode: int = 0o777) -> int:
        if self.left <= 0:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), str(path))
        self.left -= 1
        fd = os.open(path, flags, mode)
        self._opened.add(fd)
        return fd

    def close(self, fd: int) -> None:
        self.left += fd in self._opened
        self._opened.discard(fd)
        os.close(fd)


@pytest.fixture
def few(monkeypatch: pytest.MonkeyPatch) -> FakeOs:
    it = FakeOs()
    monkeypatch.setattr(files_module, "os", it)
    return it


def opened(root: Path) -> LogStore:
    return LogStore.open(SystemFiles(), root, SystemClock(), CONFIG, has_peers=OTHERS)


def vote(epoch: int) -> SaveQuorumState:
    voted = ReplicaKey(node_id=NodeId(2))
    return SaveQuorumState(epoch=Epoch(epoch), voted_for=voted, leader=NO_NODE)


@pytest.mark.parametrize("left", range(5))
async def test_a_vote_is_saved_or_refused(left: int, few: FakeOs, tmp_path: Path) -> None:
    store = opened(tmp_path)
    await store.save(vote(1))
    few.left = left
    if left:
        await store.save(vote(2_500))
    else:
        with pytest.raises(NoSpaceError, match="too many open files"):
            await store.save(vote(2_500))
    few.left = PLENTY
    await store.save(vote(5_000))
    store.close()
    found = open_disk(SystemFiles(), tmp_path, CONFIG, has_peers=OTHERS)
    assert found.saved.epoch == 5_000
    assert found.recovery_reason is None


@pytest.mark.slow
@pytest.mark.parametrize("left", range(5))
async def test_a_new_segment_is_created_or_refused(left: int, few: FakeOs, tmp_path: Path) -> None:
    store = opened(tmp_path)
    await store.save(vote(1))
    few.left = left
    end = 0
    refused = 0

    def append() -> None:
        records = (NewRecord(value=b"v" * 30),)
        store.append_records(
            AppendRecords(base_offset=Offset(end), epoch=Epoch(1), records=records)
        )

    for _ in range(30):
        try:
            append()
        except NoSpaceError:
            refused += 1
        else:
            end += 1
        assert await flushed(store) == end
    assert refused
    with pytest.raises(NoSpaceError, match="too many open files"):
        append()
    few.left = PLENTY
    for _ in range(20):
        append()
        end += 1
    assert await flushed(store) == end
    store.close()
    found = open_disk(SystemFiles(), tmp_path, CONFIG, has_peers=OTHERS)
    assert (found.log.end_offset, found.recovery_reason) == (end, None)


async def test_the_check_for_free_space_works_without_a_file_descriptor(
    few: FakeOs, tmp_path: Path
) -> None:
    """It normally opens files."""
    store = opened(tmp_path)
    few.left = 0
    assert not store.is_full()
    few.left = PLENTY
    store.close()
