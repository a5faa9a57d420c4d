"""The event loop goes on while a thread flushes a log."""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from unittest import mock

import pytest

from broker.replica import expiry, flushing
from klamm.common.errors import NoSpaceError
from klamm.common.ids import Epoch, Offset
from klamm.storage.log import Log, LogConfig
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.deadline import DEADLINE_S, wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.replica.disks import CompactedPartition


@asynccontextmanager
async def slow_flush(log: Log, files: SimFiles) -> AsyncIterator[None]:
    """A thread is in the middle of a flush for as long as the block lasts."""
    has_begun = threading.Event()
    may_end = threading.Event()

    def stall() -> None:
        if threading.current_thread().name.startswith("flush"):
            has_begun.set()
            assert may_end.wait(DEADLINE_S), "the event loop has waited for the flush"

    files.before_operation = stall
    flush = asyncio.get_running_loop().run_in_executor(flushing._THREADS, log.flush)
    await wait_until(has_begun.is_set)
    try:
        yield
    finally:
        may_end.set()
        await asyncio.wait([flush])
        assert flush.exception() is None or log.is_closed


async def expire(world: CompactedPartition) -> None:
    world.partition.delete_before(world.partition.high_watermark)
    await expiry._expire(world.partition)


async def compact(world: CompactedPartition) -> None:
    """As if the slow flush had begun after the one with which a pass begins."""
    with mock.patch.object(world.partition.log, "flush"):
        await world.compact()


@pytest.mark.parametrize("work", [expire, compact])
async def test_retention_and_compaction_await_a_flush(
    tmp_path: Path, work: Callable[[CompactedPartition], Awaitable[None]]
) -> None:
    world = CompactedPartition(tmp_path)
    world.produce(Random(1), 40)
    world.replicas.hold_flushes()
    world.produce(Random(2), 1)
    log = world.partition.log
    size_bytes = log.size_bytes
    async with slow_flush(log, world.files):
        with mock.patch.object(log, "_wait_for_flush", wraps=log._wait_for_flush) as wait:
            working = asyncio.ensure_future(work(world))
            await wait_until(lambda: wait.called)
        assert log.size_bytes == size_bytes
    await working
    assert log.size_bytes < size_bytes


async def test_a_topic_is_deleted_during_a_flush(tmp_path: Path) -> None:
    world = CompactedPartition(tmp_path)
    world.replicas.hold_flushes()
    world.produce(Random(1), 5)
    log = world.partition.log
    async with slow_flush(log, world.files):
        world.replicas.remove()
        assert not world.files.exists(log.directory)


def batch_at(offset: int) -> bytes:
    records = [NewRecord(value=bytes(100))]
    return bytes(
        build_batch(records, base_offset=Offset(offset), leader_epoch=Epoch(1), timestamp_ms=1)
    )


def append(log: Log) -> None:
    assert log.append(batch_at(1)) == 2


def read(log: Log) -> None:
    assert log.read(Offset(0), 1_000) == batch_at(0)


@pytest.mark.parametrize("next_use", [append, read, Log.close])
@pytest.mark.parametrize("room_bytes", [30, 300], ids=["in a batch", "after a roll"])
async def test_an_append_that_fails_during_a_flush_is_undone_before_the_next_use(
    room_bytes: int, next_use: Callable[[Log], None]
) -> None:
    files = SimFiles()
    log = Log.open(files, Path("/log"), LogConfig(segment_bytes=2 * len(batch_at(0))))
    log.append(batch_at(0))
    async with slow_flush(log, files):
        files.fill(room_bytes)
        with pytest.raises(NoSpaceError):
            log.append(batch_at(1) + batch_at(2))
        files.heal()
        for use in (append, read):
            with pytest.raises(NoSpaceError):
                use(log)
    assert log.describe_flushed() is None, "a start would trust the files"
    next_use(log)
    log.flush()
    segments = [data for path, data in files.durable().items() if path.suffix == ".log"]
    assert segments == [b"".join(map(batch_at, range(log.end_offset)))]
