"""A broker on a simulated disk, whose power can be cut before any operation."""

from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path

from broker.replica import recovery_points
from broker.replica.follower import PartitionResponse
from broker.replica.partition import Partition
from klamm.common.errors import ErrorCode
from klamm.common.ids import LOG_START, Epoch, Offset, OffsetAndEpoch, TopicPartition
from klamm.common.time_slices import TimeSlices
from klamm.storage.record_batch import BatchHeader, build_batch, iter_batches, read_records
from klamm.storage.records import NewRecord
from tests.clock import FakeClock
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TOPIC, TWO, Replicas, partition_image

DATA = Path("/data")
NAME = TopicPartition(TOPIC, 0)
DIRECTORY = DATA / str(NAME)
SMALL_SEGMENTS = {"internal.segment.bytes": "300", "index.interval.bytes": "100"}
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}


@dataclass
class Promises:
    """What must hold after a crash."""

    flushed: dict[bytes, int] = field(default_factory=dict)
    """Each key has this value, or a later one. Values are numbers that ascend."""
    deleted_before: Offset = LOG_START
    """No earlier record can be read."""


class Broker:
    """A broker with one partition, and a copy of its disk from before each operation."""

    def __init__(self) -> None:
        self.files = SimFiles()
        self.files.make_directory(DATA)
        self.replicas = Replicas(DATA, "monday", self.files)
        self.promises = Promises()
        self.moments: list[tuple[SimFiles, Promises]] = []
        self._written: dict[bytes, int] = {}
        self._count = 0

    @property
    def partition(self) -> Partition:
        return self.replicas.partition()

    def record_moments(self) -> None:
        self.files.before_operation = lambda: self.note_moment()  # A method would be copied, too.

    def note_moment(self) -> None:
        self.moments.append(deepcopy((self.files, self.promises)))

    def lead(self, epoch: int = 1, configs: dict[str, str] | None = None) -> None:
        image = partition_image(isr=(ME,), leader_epoch=epoch)
        self.replicas.publish(image, configs=SMALL_SEGMENTS | (configs or {}))

    def produce(self, count: int, keys: int = 1_000) -> None:
        """Append batches, and commit them all with one flush."""
        self.replicas.hold_flushes()
        for _ in range(count):
            self._count += 1
            key = b"%d" % (self._count % keys)
            self._written[key] = self._count
            self.partition.append_as_leader(batch_of(key, self._count), requires_min_isr=False)
        self.replicas.flush()
        self.promises.flushed = self._written.copy()

    async def checkpoint(self) -> None:
        """Do all periodic work on checkpoints once."""
        manager = self.replicas.manager
        await manager.save_log_starts()
        await recovery_points._checkpoint_each(
            iter([self.partition]), TimeSlices(), manager._log_directory
        )
        self.promises.flushed = self._written.copy()
        manager._log_directory.checkpoint_files.write_recovery_points()
        manager._log_directory.write_flushed_logs()

    def give_up(self, start: int, end: int) -> None:
        """The records in this range of offsets may be deleted from now on."""
        for header, batch in batches_of(self.partition):
            for record in read_records(batch) if start <= header.base_offset < end else ():
                self._written.pop(record.key or b"", None)
                self.promises.flushed.pop(record.key or b"", None)

    async def delete_before(self, offset: int) -> None:
        self.give_up(0, offset)
        self.partition.delete_before(Offset(offset))
        await self.replicas.manager.save_log_starts()
        self.promises.deleted_before = Offset(offset)

    def follow_after_unclean_election(self, error: ErrorCode, offset: int) -> None:
        """The new leader's log ends at `offset`; with OFFSET_OUT_OF_RANGE, it begins there."""
        image = partition_image(leader=TWO, leader_epoch=2)._replace(unclean_epoch=Epoch(2))
        self.replicas.publish(image)
        position = self.partition.fetch_position()
        assert position is not None
        if error is ErrorCode.NONE:
            self.give_up(offset, self.partition.log.end_offset)
            diverging = OffsetAndEpoch(epoch=Epoch(1), offset=Offset(offset))
            answer = PartitionResponse(position=position, diverging=diverging)
        else:
            self.give_up(0, self.partition.log.end_offset)
            answer = PartitionResponse(
                position=position, error=error, log_start_offset=Offset(offset)
            )
        self.promises.deleted_before = min(self.promises.deleted_before, Offset(offset))
        self.partition.on_fetch_response(answer, b"")
        if self.partition.log.is_truncating:
            self.replicas.flush()


def batch_of(key: bytes, value: int) -> memoryview:
    records = [NewRecord(key=key, value=b"%d" % value)]
    now_ms = FakeClock().wall_ms()
    batch = build_batch(records, base_offset=Offset(0), leader_epoch=Epoch(0), timestamp_ms=now_ms)
    return memoryview(bytearray(batch))


def batches_of(partition: Partition) -> list[tuple[BatchHeader, memoryview]]:
    """All that a consumer can read."""
    batches: list[tuple[BatchHeader, memoryview]] = []
    offset = partition.log_start_offset
    while offset < partition.log.end_offset:
        batches += iter_batches(partition.log.read_verified(offset, 10_000))
        offset = batches[-1][0].next_offset
    return batches


async def restarted(files: SimFiles, leader_epoch: int = 9) -> Partition:
    replicas = Replicas(DATA, "tuesday", files)
    await replicas.manager.load()
    replicas.publish(partition_image(isr=(ME,), leader_epoch=leader_epoch))
    return replicas.partition()
