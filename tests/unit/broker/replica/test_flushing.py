"""Logs are flushed in threads, and records count only once they are on the disk."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from broker.replica import expiry, flushing
from broker.replica.disk.log_directory import producers_saver
from broker.replica.flushing import Flusher
from broker.replica.manager import HANG_MS
from klamm.common.ids import Offset
from tests.deadline import DEADLINE_S, wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import append, lead, two_brokers
from tests.unit.broker.replica.disks import CompactedPartition, replicas_on


class Gate:
    """Holds up the threads that pass it, until it is opened."""

    def __init__(self) -> None:
        self.passes = 0
        self._is_open = threading.Event()

    def __call__(self, *_: object) -> None:
        self.passes += 1
        assert threading.current_thread() is not threading.main_thread(), "the event loop waits"
        assert self._is_open.wait(DEADLINE_S)

    def open(self) -> None:
        self._is_open.set()


@pytest.fixture
def gate() -> Iterator[Gate]:
    made = Gate()
    yield made
    made.open()


def leading(tmp_path: Path, gate: Gate) -> Replicas:
    """The only replica of two partitions. The segment of the first is synced behind the gate."""
    files = SimFiles()
    replicas = replicas_on(tmp_path, files)
    replicas.publish(*(partition_image(index, replicas=(ME,)) for index in range(2)))
    replicas.flush_in_threads()
    files.before_sync = lambda path: gate() if path.match("orders-0/*.log") else None
    return replicas


async def test_all_that_arrives_during_a_flush_shares_the_next(tmp_path: Path, gate: Gate) -> None:
    replicas = leading(tmp_path, gate)
    append(replicas, b"first")
    await wait_until(lambda: gate.passes)
    append(replicas, *[b"later"] * 20)
    assert replicas.partition().high_watermark == 0
    gate.open()
    await wait_until(lambda: replicas.partition().high_watermark == 21)
    assert gate.passes == 2


async def test_a_hanging_flush_stalls_no_other_log_but_fences_the_broker(
    tmp_path: Path, gate: Gate
) -> None:
    replicas = leading(tmp_path, gate)
    append(replicas, b"hangs")
    await wait_until(lambda: gate.passes)
    replicas.partition(1).append_as_leader(batch(b"passes"), requires_min_isr=False)
    await wait_until(lambda: replicas.partition(1).high_watermark == 1)
    replicas.clock.now_ms += HANG_MS - 1
    assert not replicas.manager.is_disk_hanging()
    replicas.clock.now_ms += 1
    assert replicas.manager.is_disk_hanging()
    gate.open()
    await wait_until(lambda: replicas.partition().high_watermark == 1)
    assert not replicas.manager.is_disk_hanging()


@pytest.mark.parametrize("call", ["fsync", "rename"])
async def test_a_hanging_checkpoint_fences_the_broker_while_other_logs_are_flushed(
    tmp_path: Path, gate: Gate, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Retention and later checkpoints wait for it, even if no write does."""
    files = SimFiles()
    replicas = replicas_on(tmp_path, files)
    replicas.publish(*(partition_image(index, replicas=(ME,)) for index in range(2)))
    append(replicas, b"idle")
    if call == "fsync":
        files.before_sync = lambda path: gate() if path.match("orders-0/*.tmp") else None
    else:
        monkeypatch.setattr(files, "rename", gate)
    partition = replicas.partition()
    saving = asyncio.create_task(
        asyncio.to_thread(producers_saver(partition.log, partition.producers))
    )
    await wait_until(lambda: gate.passes)
    replicas.clock.now_ms += HANG_MS
    replicas.partition(1).append_as_leader(batch(b"passes"), requires_min_isr=False)
    assert replicas.manager.is_disk_hanging()
    gate.open()
    await saving
    assert not replicas.manager.is_disk_hanging()


async def test_a_long_flush_is_no_hang_if_each_of_its_fsyncs_returns(tmp_path: Path) -> None:
    files = SimFiles()
    replicas = replicas_on(tmp_path, files)
    replicas.publish(partition_image(replicas=(ME,)))
    replicas.flush_in_threads()
    verdicts: list[bool] = []

    def take_almost_too_long(_: Path) -> None:
        replicas.clock.now_ms += HANG_MS - 1
        verdicts.append(replicas.manager.is_disk_hanging())

    files.before_sync = take_almost_too_long
    append(replicas, b"also needs a line in the epoch checkpoint")
    await wait_until(lambda: replicas.partition().high_watermark == 1)
    assert verdicts == [False, False]


async def test_more_logs_than_threads_are_each_flushed_once() -> None:
    flusher = Flusher()
    replicas: list[Any] = [Mock() for _ in range(10 * flushing.PARALLEL_FLUSHES)]
    error = OSError("too many open files")
    replicas[1].log.flush.side_effect = error
    for replica in replicas * 2:
        flusher.add(replica)
    await wait_until(lambda: all(replica.on_flush_ended.called for replica in replicas))
    assert {replica.log.flush.call_count for replica in replicas} == {1}
    assert [one for one in replicas if one.on_flush_failed.called] == [replicas[1]]
    replicas[1].on_flush_failed.assert_called_once_with(error)


@pytest.mark.parametrize("work", ["retention", "compaction"])
async def test_continuous_flushes_leave_room_for_removals(tmp_path: Path, work: str) -> None:
    """A record arrives during every flush, so that the next one is due at once."""
    world = CompactedPartition(tmp_path)
    rng = Random(1)
    world.produce(rng, 40)
    partition = world.partition
    first_size = partition.log.readers()[0].segment.file.size_bytes
    world.replicas.flush_in_threads()
    loop = asyncio.get_running_loop()

    async def produce() -> None:
        world.produce(rng, 1)

    def produce_meanwhile(path: Path) -> None:
        if threading.current_thread().name.startswith("flush") and path.suffix == ".log":
            asyncio.run_coroutine_threadsafe(produce(), loop).result(DEADLINE_S)

    world.files.before_sync = produce_meanwhile
    world.produce(rng, 1)
    await wait_until(lambda: partition.high_watermark > 120)
    async with asyncio.timeout(DEADLINE_S):
        if work == "retention":
            partition.delete_before(Offset(40))
            await expiry._expire(partition)
            assert partition.log.log_start_offset > 0
        else:
            await world.compact()
            assert partition.log.readers()[0].segment.file.size_bytes < first_size
    world.files.before_sync = lambda _: None
    await wait_until(lambda: partition.high_watermark == partition.log.end_offset)


async def test_a_follower_reports_records_only_after_its_flush(tmp_path: Path) -> None:
    async with two_brokers(tmp_path) as (one, two):
        two.hold_flushes()
        lead((one, two), ME, 1)
        append(one, b"a")
        await wait_until(lambda: two.partition().log.end_offset == 1)
        await wait_until(lambda: two.manager._context.flusher.add.called)  # type: ignore[attr-defined]
        assert one.partition().high_watermark == 0
        two.flush()
        await wait_until(lambda: one.partition().high_watermark == 1)


async def test_a_new_leader_flushes_what_it_has_fetched(tmp_path: Path) -> None:
    async with two_brokers(tmp_path) as (one, two):
        two.hold_flushes()
        lead((one, two), ME, 1)
        append(one, b"a")
        await wait_until(lambda: two.partition().log.end_offset == 1)
        two.flush_in_threads()
        two.publish(partition_image(leader=TWO, leader_epoch=3, isr=(TWO,)))
        assert two.partition().high_watermark == 0
        await wait_until(lambda: two.partition().high_watermark == 1)
