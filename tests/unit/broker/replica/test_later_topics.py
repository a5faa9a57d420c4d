"""Nothing of a deleted topic reaches a later one with the same name: no work in a thread, and no
entry of a checkpoint."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from broker.replica import expiry, recovery_points
from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS
from broker.replica.partition import Partition
from klamm import node
from klamm.common.ids import Offset, TopicPartition
from klamm.storage.checkpoint import read_offsets
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import BatchHeader, build_batch, peek_header
from klamm.storage.records import NewRecord
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.worlds import ME, TOPIC, Replicas, partition_image
from tests.unit.broker.replica.brokers import OTHER_ID, append, started

ALONE = partition_image(replicas=(ME,))
COMPACTED = {"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": "0"}
OFFSETS = HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS
NEVER = 10**9


class StallingFiles(SystemFiles):
    """One call that a thread makes stalls before it takes effect, until the test lets it go on."""

    def __init__(self, calls_before: int) -> None:
        super().__init__()
        self.stalled = threading.Event()
        self.may_go_on = threading.Event()
        self.calls_left = calls_before
        for name in ("open", "open_existing", "exists", "rename", "remove"):
            setattr(self, name, self._stalling(getattr(self, name)))

    def _stalling(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def stall_and_call(*args: Any) -> Any:
            if threading.current_thread() is not threading.main_thread():
                self.calls_left -= 1
                if self.calls_left == -1:
                    self.stalled.set()
                    self.may_go_on.wait(DEADLINE_S)
            return call(*args)

        return stall_and_call


async def expire(replicas: Replicas, partition: Partition) -> None:
    partition.delete_before(Offset(2))
    await expiry._expire(partition)


async def compact(replicas: Replicas, partition: Partition) -> None:
    await replicas.manager._compaction.compact(partition)


async def flush(replicas: Replicas, partition: Partition) -> None:
    await recovery_points._checkpoint(partition, replicas.manager._log_directory)


@pytest.mark.slow
@pytest.mark.parametrize("work", [expire, compact, flush])
async def test_work_in_a_thread_does_not_reach_the_files_of_a_later_topic(
    tmp_path: Path, work: Callable[[Replicas, Partition], Awaitable[None]]
) -> None:
    """The topic is replaced during each call of the work in turn."""
    calls_before = 0
    while await replace_during(tmp_path / str(calls_before), work, calls_before):
        calls_before += 1
    assert calls_before > 2


async def replace_during(
    directory: Path, work: Callable[[Replicas, Partition], Awaitable[None]], calls_before: int
) -> bool:
    """Returns False if the work has ended before that call."""

    files = StallingFiles(calls_before)
    files.make_directory(directory)
    replicas = Replicas(directory, files=files)
    replicas.publish(ALONE, configs=COMPACTED)
    former = replicas.partition()
    for value in (b"1", b"2"):
        former.storage.append(*keyed(former, value))
        former.log.roll()
    former.high_watermark = former.log.end_offset
    working = asyncio.ensure_future(work(replicas, former))
    await wait_until(lambda: files.stalled.is_set() or working.done())
    if not files.stalled.is_set():
        return False
    replicas.publish(ALONE, topic_id=OTHER_ID, configs={})
    files.may_go_on.set()
    await asyncio.gather(working, return_exceptions=True)
    replicas.manager.roles.retry_creations()
    if replicas.manager.partition(TOPIC, 0) is None:
        replicas.manager.roles.create_next()
    names = {path.name for path in (directory / "orders-0").iterdir()}
    assert names == {f"{0:020d}.log", "partition.metadata", f"{OTHER_ID.hex}.younger"}
    return True


def keyed(partition: Partition, value: bytes) -> tuple[memoryview, list[BatchHeader]]:
    data = build_batch(
        [NewRecord(key=b"key", value=value)],
        base_offset=partition.log.end_offset,
        leader_epoch=partition.leader_epoch,
        timestamp_ms=1_700_000_000_000,
    )
    return memoryview(data), [peek_header(data)]


async def checkpoint(replicas: Replicas) -> None:
    await replicas.manager.save_log_starts()


async def former_topic(directory: Path) -> Replicas:
    """A broker whose checkpoints have all offsets of a partition: 2, and the log start offset 1."""
    replicas = Replicas(directory, log_flush_offset_checkpoint_interval_ms="1")
    await replicas.manager.load()
    replicas.publish(ALONE)
    append(replicas, b"1", b"2")
    replicas.partition().delete_before(Offset(1))
    await checkpoint(replicas)
    running = asyncio.create_task(replicas.manager.run())
    await wait_until(lambda: all(read_offsets(SystemFiles(), directory / name) for name in OFFSETS))
    await node.cancel_and_wait([running])
    return replicas


async def assert_is_unaffected(replicas: Replicas) -> None:
    """Append a record to the later topic, kill the broker, and see what it finds."""
    append(replicas, b"new")
    again = await started(replicas)
    assert (
        again.manager._log_directory.checkpoint_files.recovery_point(TopicPartition(TOPIC, 0)) == 0
    )
    again.publish(ALONE, topic_id=OTHER_ID)
    assert again.losses.reported == []
    assert again.partition().log_start_offset == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True], ids=["one process", "killed in between"])
@pytest.mark.parametrize("checkpoints", ["none", "in between", "afterwards"])
async def test_the_offsets_of_a_deleted_topic_do_not_apply_to_a_later_one(
    tmp_path: Path, is_killed: bool, checkpoints: str
) -> None:
    replicas = await former_topic(tmp_path)
    replicas.remove()
    if is_killed:
        replicas = await started(replicas)
        replicas.publish()
    if checkpoints == "in between":
        await checkpoint(replicas)
    replicas.publish(ALONE, topic_id=OTHER_ID)
    if checkpoints == "afterwards":
        await checkpoint(replicas)
    await assert_is_unaffected(replicas)


async def test_nor_if_the_later_one_is_created_during_a_checkpoint(tmp_path: Path) -> None:
    await former_topic(tmp_path)
    files = StallingFiles(calls_before=NEVER)
    replicas = Replicas(tmp_path, files=files)
    await replicas.manager.load()
    replicas.publish(ALONE)
    replicas.remove()
    files.calls_left = 0
    saving = asyncio.create_task(checkpoint(replicas))
    await wait_until(files.stalled.is_set)
    replicas.publish(ALONE, topic_id=OTHER_ID)
    try:
        await assert_is_unaffected(replicas)
    finally:
        files.may_go_on.set()
        await saving
