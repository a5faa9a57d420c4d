"""Replicas on simulated disks, which can fail or be full."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from broker.replica.compaction import Compaction
from broker.replica.partition import Partition
from klamm import node
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.deadline import wait_until
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, Replicas, batch, partition_image

DATA = Path("/data")

COMPACT = {
    "cleanup.policy": "compact",
    "internal.segment.bytes": "300",
    "index.interval.bytes": "100",
    "min.insync.replicas": "1",
    "min.cleanable.dirty.ratio": "0",
}


async def start(files: SimFiles, boot_id: str = "monday") -> Replicas:
    replicas = Replicas(DATA, boot_id, files)
    await replicas.manager.load()
    return replicas


async def save_checkpoints(replicas: Replicas) -> None:
    """Run until the broker may be unfenced."""
    running = asyncio.create_task(replicas.manager.run())
    await wait_until(lambda: replicas.session.times_ready > 0)
    await node.cancel_and_wait([running])


async def serving() -> tuple[SimFiles, Replicas]:
    """A broker with two flushed records, which are later than its checkpoint."""
    files = SimFiles()
    files.make_directory(DATA)
    replicas = await start(files)
    replicas.publish(partition_image(isr=(ME,)))
    await save_checkpoints(replicas)
    for value in (b"1", b"2"):
        replicas.partition().append_as_leader(batch(value), requires_min_isr=False)
    replicas.partition().log.flush()
    return files, replicas


def replicas_on(tmp_path: Path, files: SimFiles) -> Replicas:
    files.make_directory(tmp_path)
    return Replicas(tmp_path, files=files, replica_lag_time_max_ms="100")


def refused(partition: Partition) -> None:
    with pytest.raises(ApiError) as caught:
        partition.append_as_leader(batch(b"too much"), requires_min_isr=False)
    assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    assert partition.offline_reason is None


class CompactedPartition:
    """A broker with a compacted partition on a simulated disk."""

    def __init__(self, directory: Path) -> None:
        self.files = SimFiles()
        self.files.make_directory(directory)
        self.replicas = Replicas(directory, files=self.files)
        self.replicas.publish(partition_image(isr=(ME,)), configs=COMPACT)
        self.compaction = Compaction((), self.replicas.config, self.replicas.clock)

    @property
    def partition(self) -> Partition:
        return self.replicas.partition()

    def produce(self, rng: Random, batches: int) -> None:
        for _ in range(batches):
            self.partition.append_as_leader(keyed(rng), requires_min_isr=False)

    async def compact(self) -> None:
        await self.compaction.compact(self.partition)


def keyed(rng: Random) -> memoryview:
    records = [
        NewRecord(key=rng.choice((b"a", b"b", b"c", b"d")), value=rng.choice((None, b"1", b"22")))
        for _ in range(rng.randint(1, 4))
    ]
    made = build_batch(
        records, base_offset=Offset(0), leader_epoch=Epoch(0), timestamp_ms=1_700_000_000_000
    )
    return memoryview(bytearray(made))
