"""A log whose records are all deleted keeps their last leader epoch and their producers, but never
the producers of another history."""

from random import Random
from typing import Literal

import pytest

from broker.replica import expiry, producer_state_manager, recovery_points
from broker.replica.partition import Partition
from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.ids import NO_EPOCH, NO_NODE, NO_OFFSET, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.common.time_slices import TimeSlices
from klamm.metadata.image import PartitionImage
from klamm.storage.epochs import EpochChain
from klamm.storage.record_batch import peek_header
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import EPOCHS, ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import response_to_fetch
from tests.unit.broker.replica.disks import DATA, save_checkpoints

End = Literal["stop", "kill", "power"]

CONFIGS = {"min.insync.replicas": "1", "internal.segment.bytes": "100"}
"""Each batch gets a segment."""
IDEMPOTENT = 7
TRANSACTIONAL = 8
FETCHES_MAX = 20

each_end = pytest.mark.parametrize("end", ["stop", "kill", "power"])


class Broker:
    """A broker on a simulated disk."""

    def __init__(self, node_id: NodeId) -> None:
        self.id = node_id
        self.files = SimFiles()
        self.files.make_directory(DATA)
        self._boots = 0

    @property
    def partition(self) -> Partition:
        return self.replicas.partition()

    async def start(self, image: PartitionImage) -> "Broker":
        self.replicas = Replicas(DATA, f"boot {self._boots}", self.files, node_id=str(self.id))
        self.replicas.session.broker_epoch = EPOCHS[self.id]
        await self.replicas.manager.load()
        self.replicas.publish(image, configs=CONFIGS)
        await save_checkpoints(self.replicas)  # Otherwise the next start sets the log aside.
        return self

    async def restart(self, end: End, image: PartitionImage, seed: int = 0) -> None:
        if end == "stop":
            await self.replicas.manager.stop()
        self.files.kill()
        if end == "power":
            self._boots += 1
            self.files.scatters = seed % 2 == 1
            self.files.crash(Random(seed))
        await self.start(image)
        assert not [name for name in self.files.list(DATA) if name.endswith("-stray")]

    def send(self, sequence: int) -> Offset:
        """Returns the offset that the idempotent producer is told."""
        records = batch(b"v", producer_id=IDEMPOTENT, producer_epoch=0, base_sequence=sequence)
        return self.partition.append_as_leader(records, False, is_resent=True).base_offset

    def send_plain(self, count: int) -> None:
        for _ in range(count):
            self.partition.append_as_leader(batch(b"plain"), requires_min_isr=False)

    def begin_transaction(self) -> None:
        records = batch(
            b"v", producer_id=TRANSACTIONAL, producer_epoch=0, base_sequence=0, transactional=True
        )
        self.partition.append_as_leader(
            records, requires_min_isr=False, verification_guard=NO_OFFSET
        )

    async def delete_all(self) -> None:
        self.partition.delete_before(self.partition.log.end_offset)
        await self.replicas.manager.save_log_starts()
        await expiry._expire(self.partition)

    async def checkpoint(self) -> None:
        manager = self.replicas.manager
        await manager.save_log_starts()
        await recovery_points._checkpoint_each(iter(manager), TimeSlices(), manager._log_directory)
        manager._log_directory.write_flushed_logs()

    def catch_up_with(self, leader: "Broker") -> None:
        """Fetch until the leader has nothing to send and nothing to correct."""
        for _ in range(FETCHES_MAX):
            response, records = response_to_fetch(
                leader.partition, self.partition, self.id, EPOCHS[self.id], max_bytes=1_000
            )
            self.partition.on_fetch_response(response, records)
            if self.partition.log.is_truncating:
                self.partition.queue_flush(lambda: None)
            if not (response.error or response.diverging or records):
                return
        raise AssertionError(f"broker {self.id} does not catch up: {response}")


def led_by(leader: NodeId, epoch: int, unclean_epoch: int = NO_EPOCH) -> PartitionImage:
    image = partition_image(
        leader=leader, leader_epoch=epoch, partition_epoch=epoch, replicas=(ME, TWO), isr=(leader,)
    )
    return image._replace(unclean_epoch=Epoch(unclean_epoch))


async def with_three_batches() -> Broker:
    broker = await Broker(ME).start(led_by(ME, 1))
    for sequence in range(3):
        broker.send(sequence)
    return broker


@each_end
@pytest.mark.parametrize("by_retention", [False, True])
async def test_a_retry_of_a_deleted_record_is_not_stored_again(
    end: End, by_retention: bool
) -> None:
    broker = await with_three_batches()
    if by_retention:
        broker.replicas.publish(led_by(ME, 1), configs=CONFIGS | {"retention.bytes": "0"})
        await expiry._expire(broker.partition)
    else:
        await broker.delete_all()
    for epoch in (2, 3):
        await broker.restart(end, led_by(ME, epoch))
        assert (broker.send(2), broker.partition.log.size_bytes) == (2, 0)
        await broker.checkpoint()  # The next start reads `flushed-logs`.


@pytest.mark.parametrize("seed", range(30))
async def test_producers_are_kept_if_the_power_fails_just_after_a_new_record(seed: int) -> None:
    """The line of the new leader epoch may be torn."""
    broker = await with_three_batches()
    await broker.delete_all()
    broker.replicas.publish(led_by(ME, 2))
    broker.send_plain(1)
    await broker.restart("power", led_by(ME, 3), seed)
    assert broker.send(2) == 2


@each_end
async def test_a_full_disk_is_freed_and_the_producers_are_saved_afterwards(end: End) -> None:
    broker = await with_three_batches()
    await broker.checkpoint()
    broker.send(3)
    broker.files.fill(room=0)
    await broker.delete_all()
    assert len(broker.partition.log.readers()) == 1
    broker.files.capacity = None
    await broker.delete_all()  # The last segment needs a successor.
    await broker.checkpoint()
    await broker.restart(end, led_by(ME, 2))
    assert (broker.send(3), broker.partition.log.size_bytes) == (3, 0)


async def test_the_producers_are_saved_as_soon_as_a_removal_has_made_room() -> None:
    broker = await with_three_batches()
    broker.send_plain(30)
    broker.partition.delete_before(Offset(32))
    await broker.replicas.manager.save_log_starts()
    broker.files.fill(room=0)
    await expiry._expire(broker.partition)
    broker.files.capacity = None
    await broker.restart("kill", led_by(ME, 2))
    assert broker.send(2) == 2


@each_end
async def test_the_reported_end_of_an_emptied_log_has_its_last_epoch(end: End) -> None:
    """Otherwise a recovery would prefer it to new records at its offsets."""
    broker = await with_three_batches()
    await broker.delete_all()
    await broker.restart(end, led_by(ME, 2)._replace(leader=NO_NODE, isr=()))
    reported = broker.replicas.losses.ends[0]
    assert (reported.last_epoch, reported.offset) == (1, 3)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("is_own_tail", [False, True])
async def test_the_truncation_of_an_uncommitted_tail_keeps_the_producers_of_deleted_records(
    restarts: bool, is_own_tail: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A table that was saved among the deleted records has an outdated sequence number."""
    monkeypatch.setattr(producer_state_manager, "SAVE_INTERVAL_BATCHES", 2)
    one = await with_three_batches()
    two = await Broker(TWO).start(led_by(ME, 1))
    two.catch_up_with(one)
    await one.delete_all()
    one.replicas.publish(led_by(ME, 2)._replace(isr=(ME, TWO)))
    if is_own_tail:
        one.send(3)
    else:
        one.send_plain(1)
    await one.checkpoint()
    two.replicas.publish(led_by(TWO, 3))
    if restarts:
        await one.restart("kill", led_by(TWO, 3))
    one.replicas.publish(led_by(TWO, 3))
    one.catch_up_with(two)
    one.replicas.publish(led_by(ME, 4))
    assert (one.send(2), one.partition.log.end_offset) == (2, 3)
    assert (one.send(3), one.partition.log.end_offset) == (3, 4)


async def emptied_beside_a_short_log() -> tuple[Broker, Broker]:
    """Broker 2 has the first batch. Broker 1 has deleted that, two more of the same producer, and
    the first one of an open transaction."""
    one = await Broker(ME).start(led_by(ME, 1))
    two = await Broker(TWO).start(led_by(ME, 1))
    one.send(0)
    two.catch_up_with(one)
    one.replicas.publish(led_by(ME, 2))  # The high watermark no longer waits for broker 2.
    one.send(1)
    one.send(2)
    one.begin_transaction()
    await one.delete_all()
    return one, two


@each_end
@pytest.mark.parametrize("new_records", [1, 3, 5], ids=["fewer", "as many", "more"])
@pytest.mark.parametrize("leaders_log", ["whole", "emptied", "reset"])
async def test_producers_of_another_history_are_forgotten(
    end: End, new_records: int, leaders_log: str
) -> None:
    """Otherwise new batches would count as duplicates, and the transaction would never end."""
    one, two = await emptied_beside_a_short_log()
    elected = led_by(TWO, 3, unclean_epoch=3)
    two.replicas.publish(elected)
    two.send_plain(new_records)
    end_offset = two.partition.log.end_offset
    if leaders_log == "emptied":
        await two.delete_all()
    elif leaders_log == "reset":
        two.partition.storage.begin_full_truncation(end_offset)
        two.partition.log.flush()
    await one.restart(end, elected)
    one.catch_up_with(two)
    assert one.partition.log_start_offset == two.partition.log_start_offset
    one.partition.log.flush()

    await one.restart(end, led_by(ME, 4, unclean_epoch=3))  # Its old snapshot may still be there.
    assert one.send(1) == end_offset
    assert one.partition.last_stable_offset == end_offset + 1


async def test_a_follower_with_the_same_history_keeps_its_producers() -> None:
    one = await with_three_batches()
    two = await Broker(TWO).start(led_by(ME, 1))
    two.catch_up_with(one)
    for broker in (one, two):
        await broker.delete_all()
        await broker.restart("kill", led_by(ME, 2, unclean_epoch=2))
    two.catch_up_with(one)
    two.replicas.publish(led_by(TWO, 3, unclean_epoch=2))
    assert (two.send(2), two.partition.log.size_bytes) == (2, 0)


@each_end
async def test_an_emptied_follower_reports_a_leader_that_lacks_its_records(end: End) -> None:
    """A recovery has elected that leader, and has seen no sign of a loss. If the follower went on
    at its own end, it would skip the new records before that."""
    one, two = await emptied_beside_a_short_log()
    two.replicas.publish(led_by(TWO, 3))
    two.send_plain(5)
    await one.restart(end, led_by(TWO, 3))
    response, records = response_to_fetch(two.partition, one.partition, ME, EPOCHS[ME], 1_000)
    one.partition.on_fetch_response(response, records)
    assert (0, 3, False) in one.replicas.losses.reported
    assert one.partition.log.end_offset == 4


def test_a_snapshot_without_an_epoch_fits_no_log() -> None:
    """Two logs that were reset to the same offset may have had different records before it."""
    reset = EpochChain().begin_at(OffsetAndEpoch(NO_EPOCH, Offset(5)))
    saved = ProducerStateManager()
    records = batch(b"v", producer_id=IDEMPOTENT, producer_epoch=0, base_sequence=0)
    saved.on_appended(peek_header(records), Offset(4), now_ms=0)
    restored = ProducerStateManager()
    restored.restore(saved.snapshot(reset), reset, now_ms=0)
    assert not restored.has_state


async def test_an_emptied_follower_copies_records_of_an_earlier_epoch_at_its_offsets() -> None:
    """Two unclean elections have led back to a log that the follower had left."""
    one = await Broker(ME).start(led_by(ME, 2, unclean_epoch=2))
    one.send_plain(3)
    await one.delete_all()
    two = await Broker(TWO).start(led_by(TWO, 1))
    two.send_plain(5)
    elected = led_by(TWO, 3, unclean_epoch=3)
    two.replicas.publish(elected)
    await one.restart("kill", elected)
    one.catch_up_with(two)
    assert one.partition.log.epochs == two.partition.log.epochs
