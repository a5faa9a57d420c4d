"""When the log is synced: one fsync at a time, and none while the log is truncated."""

import asyncio
import errno
from typing import cast

import pytest

from controller.quorum.disk.flusher import Flusher
from controller.quorum.driver_interfaces import OnFlushed, Store
from controller.raft.events import LogFlushed
from klamm.common.errors import StorageError, UnflushedError
from klamm.common.ids import Offset


class FakeStore:
    """A store whose fsyncs end when the test says so."""

    def __init__(self) -> None:
        self.under_way: list[OnFlushed] = []

    def flush(self, done: OnFlushed) -> None:
        self.under_way.append(done)

    def end(self, outcome: Offset | BaseException) -> None:
        (done,) = self.under_way
        self.under_way.clear()
        done(outcome)


class FlushedStore:
    def __init__(self) -> None:
        self.store = FakeStore()
        self.done: list[LogFlushed] = []
        self.failed: list[BaseException] = []
        self.flusher = Flusher(cast("Store", self.store), self.done.append, self.failed.append)


@pytest.fixture
def world() -> FlushedStore:
    return FlushedStore()


async def turns(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_appends_during_an_fsync_share_the_next_one(world: FlushedStore) -> None:
    world.flusher.sync()
    world.flusher.sync()
    world.flusher.sync()
    world.store.end(Offset(1))
    assert world.done == [LogFlushed(Offset(1), 0)]
    world.store.end(Offset(3))
    assert world.store.under_way == []
    assert world.done[1:] == [LogFlushed(Offset(3), 0)]


async def test_the_log_is_not_truncated_during_an_fsync(world: FlushedStore) -> None:
    world.flusher.sync()
    cut = asyncio.ensure_future(world.flusher.paused().__aenter__())
    await turns()
    assert not cut.done()
    world.store.end(Offset(1))
    await turns()
    assert cut.done()


@pytest.mark.parametrize("short", [True, False])
async def test_no_fsync_begins_while_the_log_is_truncated(
    world: FlushedStore, monkeypatch: pytest.MonkeyPatch, short: bool
) -> None:
    """It would report records as durable that do not exist any more. This includes a repeated
    fsync."""
    monkeypatch.setattr("controller.quorum.disk.flusher.RETRY_S", 0.0)
    world.flusher.sync()
    world.store.end(UnflushedError("log", 0, OSError(errno.EMFILE, "")) if short else Offset(1))
    async with world.flusher.paused():
        if not short:
            world.flusher.sync()
        await turns()
        assert world.store.under_way == []
        world.flusher.truncations += 1
    world.store.end(Offset(1))
    assert world.done[-1] == LogFlushed(Offset(1), 1)
    assert world.store.under_way == []


async def test_no_fsync_begins_after_a_failed_one(world: FlushedStore) -> None:
    """Neither for later appends nor before a truncation."""
    world.flusher.sync()
    world.flusher.sync()
    broken = StorageError("EIO")
    world.store.end(broken)
    world.flusher.sync()
    assert (world.failed, world.done, world.store.under_way) == ([broken], [], [])


async def test_no_fsync_begins_after_a_failed_truncation(world: FlushedStore) -> None:
    cut = world.flusher.paused()
    await cut.__aenter__()
    world.flusher.sync()
    assert not await cut.__aexit__(StorageError, StorageError("EIO"), None)
    assert world.store.under_way == []


async def test_no_fsync_begins_after_the_end(
    world: FlushedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("controller.quorum.disk.flusher.RETRY_S", 0.0)
    world.flusher.sync()
    world.store.end(UnflushedError("log", 0, OSError(errno.EMFILE, "")))
    world.flusher.stop()
    await turns()
    world.flusher.sync()
    assert world.store.under_way == []


async def test_an_append_that_fails_during_an_fsync_is_reported(
    world: FlushedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error is not raised when the fsync ends, because no caller could catch it."""
    world.flusher.sync()
    world.flusher.sync()

    def flush(done: OnFlushed) -> None:
        raise error

    error = StorageError("cannot append")
    monkeypatch.setattr(world.store, "flush", flush)
    world.store.end(Offset(1))
    assert world.failed == [error]
