"""Snapshots of the simulated state machine: written at random times, and loaded by nodes that lag.

A snapshot contains the checksums of all committed batches below its end, so that a node which loads
it can check them.
"""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager

from aiofiles.os import wrap

from controller.quorum.control_records import build_snapshot_footer, build_snapshot_header
from controller.quorum.quorum import Quorum
from controller.quorum.state_machine import SnapshotPoint
from controller.quorum.wire import downloads
from controller.raft import download
from klamm.common.errors import KlammError, StorageError
from klamm.common.ids import Offset
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.sim.chance import exponential
from tests.sim.driver.world import DriverWorld, Node

RECORDS_A_BATCH = 40


@contextmanager
def small() -> Iterator[None]:
    """Use small chunks, so that a snapshot takes several, and a short hold time for slow
    downloads."""
    patches = (
        (download, "CHUNK_BYTES_FIRST", 700),
        (download, "CHUNK_BYTES_MIN", 200),
        (download, "CHUNK_BYTES_MAX", 1_500),
        (downloads, "HOLD_MS", 300),
    )
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in patches]
    for owner, name, value in patches:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, was in before:
            setattr(owner, name, was)


class Snapshots:
    def __init__(self, world: DriverWorld) -> None:
        self._world = world
        self._rng = random.Random(f"snapshots {world.seed}")
        self._every_s = self._rng.choice((0.2, 0.8, 1e9))

    async def go_on(self) -> None:
        """Write snapshots, or trim logs to them, until cancelled."""
        world = self._world
        rng = self._rng
        while True:
            await asyncio.sleep(exponential(rng, self._every_s))
            running = [node for node in world.nodes if node.running]
            if not running:
                continue
            node = rng.choice(running)
            assert node.quorum is not None
            held = node.quorum.snapshots
            if held and rng.random() < 0.4:
                node.quorum.trim(rng.choice(held).snapshot_id)
            else:
                world.network.spawn(node.incarnation, self.write, node, node.quorum)

    async def write(self, node: Node, quorum: Quorum) -> None:
        """Write a snapshot of everything that the node has applied, if its disk allows that."""
        end = node.recorder.end
        try:
            point = quorum.snapshot_point(end) if end else None
        except StorageError:
            return  # The node ends because of this error.
        if point is None:
            return
        data = encode(point, self._world.history.checksums(end))
        try:
            part = quorum.snapshot_files.create(point.snapshot_id)
            part.append(data)
            await wrap(part.finish)()
        except (OSError, KlammError):
            return  # A later snapshot may succeed.
        quorum.on_snapshot_written(point.snapshot_id, len(data))
        self._world.tell("snapshot", node.incarnation, end)


def encode(point: SnapshotPoint, values: list[bytes]) -> bytes:
    epoch = point.snapshot_id.epoch
    batches = [
        build_snapshot_header(point.voters, epoch=epoch, last_timestamp_ms=0, timestamp_ms=0)
    ]
    offset = 2
    for first in range(0, len(values), RECORDS_A_BATCH):
        records = [NewRecord(value=value) for value in values[first : first + RECORDS_A_BATCH]]
        batches.append(
            build_batch(
                records,
                base_offset=Offset(offset),
                leader_epoch=epoch,
                timestamp_ms=0,
                base_sequence=epoch,
            )
        )
        offset += len(records)
    batches.append(build_snapshot_footer(Offset(offset), epoch=epoch, timestamp_ms=0))
    return b"".join(batches)
