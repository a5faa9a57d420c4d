"""Nothing of a deleted topic reaches a later one with the same name: no work in a thread, and no
entry of a checkpoint."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from broker.replica import maintenance
from broker.replica.partition import Partition
from klamm.common.ids import Offset
from klamm.common.log.files import SystemFiles
from klamm.common.log.record_batch import BatchHeader, build_batch, peek_header
from klamm.common.log.records import NewRecord
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.worlds import ME, TOPIC, Replicas, partition_image
from tests.unit.broker.replica.test_manager import OTHER_ID

ALONE = partition_image(replicas=(ME,))
COMPACTED = {"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": "0"}


class StallingFiles(SystemFiles):
    """One call that a thread makes stalls before it takes effect, until the test lets it go on."""

    def __init__(self, calls_before: int) -> None:
        self.stalled = threading.Event()
        self.may_go_on = threading.Event()
        self._calls_left = calls_before
        for name in ("open", "open_existing", "exists", "rename", "remove"):
            setattr(self, name, self._stalling(getattr(self, name)))

    def _stalling(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def stall_and_call(*args: Any) -> Any:
            if threading.current_thread() is not threading.main_thread():
                self._calls_left -= 1
                if self._calls_left == -1:
                    self.stalled.set()
                    self.may_go_on.wait(DEADLINE_S)
            return call(*args)

        return stall_and_call


async def expire(replicas: Replicas, partition: Partition) -> None:
    partition.delete_before(Offset(2))
    await maintenance._expire(partition)


async def compact(replicas: Replicas, partition: Partition) -> None:
    await replicas.manager._compaction.compact(partition)


async def flush(replicas: Replicas, partition: Partition) -> None:
    await maintenance._checkpoint(partition, replicas.manager._storage)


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
    if former.log._disk.locked():  # The deletion would wait for this call.
        files.may_go_on.set()
    replicas.publish(ALONE, topic_id=OTHER_ID, configs={})
    files.may_go_on.set()
    await asyncio.gather(working, return_exceptions=True)
    replicas.manager.retry_creations()
    if replicas.manager.partition(TOPIC, 0) is None:
        replicas.manager.create_next()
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
