"""What a broker does about lost and damaged records."""

import asyncio
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from broker.replica import verification
from broker.replica.context import PartitionFetchParams
from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS
from broker.replica.follower import PartitionResponse
from klamm.common.errors import ApiError, ErrorCode, StorageError
from klamm.common.ids import NO_NODE, NodeId, Offset
from klamm.storage.checkpoint import write_offsets
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import LENGTH_END, MAGIC_AT
from tests.deadline import wait_until
from tests.unit.broker.api.worlds import EPOCHS, ME, THREE, TWO, Replicas, partition_image
from tests.unit.broker.replica.brokers import OTHER_ID, append, restarted, started

DELTA_AT = 23
"""The position of `last_offset_delta` in a batch."""


class TestLosses:
    """Other brokers believe that this replica has all records, but it has not. This is reported
    before it serves."""

    async def broker_with(self, replicas: Replicas, *values: bytes) -> None:
        """A broker that has committed all records alone. It was killed after a checkpoint."""
        await replicas.manager.load()
        replicas.publish(partition_image(isr=(ME,)), configs={"min.insync.replicas": "1"})
        append(replicas, *values)
        assert replicas.partition().high_watermark == len(values)
        await replicas.manager.save_log_starts()

    async def back(self, replicas: Replicas, leader: NodeId = NO_NODE, **image: Any) -> Replicas:
        again = await started(replicas)
        again.publish(partition_image(leader=leader, **image))
        return again

    async def test_a_killed_broker_has_lost_nothing(self, replicas: Replicas) -> None:
        await self.broker_with(replicas, b"1", b"2")
        again = await self.back(replicas)
        assert again.losses.reported == []
        assert again.partition().high_watermark == 2

    @pytest.mark.parametrize("what", ["orders-0", "."])
    async def test_a_missing_log_is_reported(self, replicas: Replicas, what: str) -> None:
        await self.broker_with(replicas, b"1", b"2")
        for path in list((replicas.directory / what).iterdir()):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        if (replicas.directory / "orders-0").exists():
            (replicas.directory / "orders-0").rmdir()
        await self.assert_is_reported_until_received(replicas, (0, None, False))

    async def assert_is_reported_until_received(
        self, replicas: Replicas, report: tuple[int, None, bool]
    ) -> None:
        """The broker is killed before the controllers have the report."""
        for _ in range(2):
            again = await started(replicas)
            again.losses.are_all_received = False
            again.publish(partition_image(leader=NO_NODE))
            assert again.losses.reported == [report]
        again.losses.are_all_received = True
        again.manager.checkpoints.on_losses_received()
        again.manager.roles.create_next()
        assert again.partition().log.end_offset == 0

    async def test_a_log_without_the_checkpoints_has_lost_nothing(self, replicas: Replicas) -> None:
        await self.broker_with(replicas, b"1", b"2")
        for path in replicas.directory.glob("*checkpoint"):
            path.unlink()
        again = await self.back(replicas)
        assert again.losses.reported == []
        assert again.partition().log.end_offset == 2

    async def test_a_missing_log_without_a_checkpoint_is_a_possible_loss(
        self, replicas: Replicas
    ) -> None:
        """It may never have existed."""
        await self.broker_with(replicas, b"1", b"2")
        write_offsets(SystemFiles(), replicas.directory / HIGH_WATERMARKS, {})
        shutil.rmtree(replicas.directory / "orders-0")
        await self.assert_is_reported_until_received(replicas, (0, None, True))

    async def test_a_recreated_topic_has_lost_nothing(self, replicas: Replicas) -> None:
        """Until the next checkpoint, the old one describes the former topic with the same name."""
        await self.broker_with(replicas, b"1", b"2", b"3")
        replicas.publish(partition_image(), topic_id=OTHER_ID)
        append(replicas, b"not committed")
        for _ in range(2):
            again = await started(replicas)
            again.publish(partition_image(leader=TWO), topic_id=OTHER_ID)
            assert again.losses.reported == []
            assert (again.partition().log.end_offset, again.partition().high_watermark) == (1, 0)

    async def test_a_missing_log_outside_of_the_isr_matters_only_without_a_leader(
        self, replicas: Replicas
    ) -> None:
        """Then an unclean election may follow, which has to avoid it."""
        await self.broker_with(replicas, b"1")
        shutil.rmtree(replicas.directory / "orders-0")
        others = (TWO, THREE)
        assert (await self.back(replicas, isr=others)).losses.reported == [(0, None, False)]
        assert (await self.back(replicas, leader=TWO, isr=others)).losses.reported == []

    @pytest.mark.parametrize("where", [0.3, 0.99])
    async def test_a_log_that_was_truncated_because_of_damage_is_reported(
        self, replicas: Replicas, where: float
    ) -> None:
        """At the next start, the log is valid again, but still too short."""
        await self.broker_with(replicas, *(b"%d" % number for number in range(9)))
        (path,) = (replicas.directory / "orders-0").glob("*.log")
        data = bytearray(path.read_bytes())
        data[int(where * len(data))] ^= 1
        path.write_bytes(data)
        again = await self.back(replicas)
        assert again.losses.reported == [(0, None, False)]
        assert again.partition().log.end_offset == again.partition().high_watermark < 9
        assert (await self.back(replicas)).losses.reported == [(0, None, False)]

    async def test_a_log_without_its_first_segment_is_fetched_again(
        self, replicas: Replicas
    ) -> None:
        """As a leader it would tell the followers to delete these records, too."""
        await self.broker_with(replicas, b"1", b"2")
        replicas.partition().log.roll()
        append(replicas, b"3")
        min((replicas.directory / "orders-0").glob("*.log")).unlink()
        again = await self.back(replicas)
        assert again.losses.reported == [(0, None, False)]
        held = again.partition()
        again.publish(partition_image(isr=(), leader=NO_NODE, leader_epoch=2))
        assert held.log.end_offset == 3, "nothing may be deleted while there is no leader"
        again.publish(partition_image(isr=(TWO,), leader=TWO, leader_epoch=3))
        assert (held.log.log_start_offset, held.log.end_offset, held.high_watermark) == (0, 0, 0)

    async def test_a_record_of_an_epoch_that_never_was_is_a_loss(self, replicas: Replicas) -> None:
        """Otherwise the log would seem to be newer than that of the leader."""
        await self.broker_with(replicas, b"1", b"2")
        (path,) = (replicas.directory / "orders-0").glob("*.log")
        data = bytearray(path.read_bytes())
        data[len(data) // 2 + MAGIC_AT - 1] ^= 64
        path.write_bytes(data)
        again = await self.back(replicas)
        assert again.losses.reported == [(0, None, False)]
        assert again.partition().log.end_offset == again.partition().high_watermark == 1

    async def test_an_unfinished_write_is_a_possible_loss(self, tmp_path: Path) -> None:
        """It cannot be told from a damaged length that is followed by one. After a possible loss,
        the last known leader is still elected if no replica is complete."""
        before = Replicas(tmp_path, boot_id="monday")
        await self.broker_with(before, b"1", b"2")
        (path,) = (tmp_path / "orders-0").glob("*.log")
        append(before, b"never acknowledged")
        path.write_bytes(path.read_bytes()[:-3])
        for _ in range(2):  # It is killed again before the controllers know.
            after = Replicas(tmp_path, boot_id="monday")
            await after.manager.load()
            after.publish(partition_image(leader=NO_NODE))
            assert after.losses.reported == [(0, None, True)]
            assert after.partition().log.end_offset == after.partition().high_watermark == 2


class TestDamage:
    """A byte in the second of three batches has changed since the log was opened."""

    async def damaged(self, replicas: Replicas, *isr: NodeId) -> Replicas:
        replicas.publish(partition_image(isr=isr))
        append(replicas, b"1", b"2", b"3")
        again = await restarted(replicas)
        (path,) = (replicas.directory / "orders-0").glob("*.log")
        data = bytearray(path.read_bytes())
        data[len(data) // 2 + 20] ^= 1
        path.write_bytes(data)
        again.publish(partition_image(isr=isr))
        return again

    def read(self, replicas: Replicas, offset: int, by: NodeId = NO_NODE) -> bytes:
        row = PartitionFetchParams(fetch_offset=Offset(offset), max_bytes=1, replica_id=by)
        return bytes(replicas.partition().read(row, at_least_one_batch=True).records)

    async def test_consumers_do_not_skip_what_an_eligible_replica_has(
        self, replicas: Replicas
    ) -> None:
        again = await self.damaged(replicas, ME)
        again.publish(partition_image(isr=(ME,), partition_epoch=2)._replace(elr=(TWO,)))
        with pytest.raises(ApiError, match="checksum") as raised:
            self.read(again, 1)
        assert raised.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert again.losses.reported == [(0, None, False)]

    async def test_the_only_replica_in_sync_serves_its_undamaged_records(
        self, replicas: Replicas
    ) -> None:
        again = await self.damaged(replicas, ME)
        assert self.read(again, 0)
        with pytest.raises(ApiError, match="checksum") as raised:
            self.read(again, 1)
        assert raised.value.code is ErrorCode.CORRUPT_MESSAGE
        assert self.read(again, 2)
        again.partition().on_time_passed(0)
        assert again.losses.reported == [], "if it stopped meanwhile, it would not be elected again"
        again.publish(partition_image(isr=(ME, TWO), partition_epoch=2))
        again.partition().on_time_passed(0)
        assert again.losses.reported == [(0, None, False)], "another replica is back"

    @pytest.mark.parametrize("index", [0, 1, 2])
    @pytest.mark.parametrize("byte", [0, LENGTH_END - 1, MAGIC_AT, DELTA_AT])
    async def test_consumers_get_what_follows_a_damaged_header(
        self, replicas: Replicas, index: int, byte: int
    ) -> None:
        """Without its length, nobody could tell where the next batch begins."""
        replicas.publish(partition_image(isr=(ME,)))
        append(replicas, b"1", b"2", b"3")
        whole = [self.read(replicas, number) for number in range(3)]
        again = await restarted(replicas)
        (path,) = (replicas.directory / "orders-0").glob("*.log")
        data = bytearray(path.read_bytes())
        data[index * len(data) // 3 + byte] ^= 64
        path.write_bytes(data)
        again.publish(partition_image(isr=(ME,)))
        assert [self.read(again, number) for number in range(3)] == whole
        again.publish(partition_image(isr=(ME, TWO), partition_epoch=2))
        again.partition().on_time_passed(0)
        assert set(again.losses.reported) == {(0, None, False)}

    async def test_with_other_replicas_a_damaged_leader_resigns_and_fetches_again(
        self, replicas: Replicas
    ) -> None:
        again = await self.damaged(replicas, ME, TWO)
        with pytest.raises(ApiError) as raised:
            self.read(again, 1, by=TWO)
        assert raised.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
        held = again.partition()
        again.publish(partition_image(isr=(ME, TWO), leader=TWO, leader_epoch=2))
        assert held.log.end_offset == 3, (
            "the log must not be deleted while the replica is in the ISR"
        )
        again.publish(partition_image(isr=(TWO,), leader=TWO, leader_epoch=2, partition_epoch=3))
        assert held.log.end_offset == 3, "this leader may count on what it has acknowledged"
        again.publish(partition_image(isr=(TWO,), leader=TWO, leader_epoch=3, partition_epoch=4))
        assert held.log.end_offset == held.high_watermark == 0
        position = held.fetch_position()
        assert position is not None
        assert position.fetch_offset == 0

    async def test_followers_go_on_behind_what_no_complete_replica_has(
        self, replicas: Replicas, tmp_path: Path
    ) -> None:
        """Otherwise they would never be in sync again. When one of them leads, it says that the
        records are lost, but does not ask for another leader: that would never end."""
        again = await self.damaged(replicas, ME)
        other = Replicas(tmp_path / "other", node_id=str(TWO))
        other.directory.mkdir()
        other.session.broker_epoch = EPOCHS[TWO]
        await other.manager.load()
        image = partition_image(isr=(ME,), replicas=(ME, TWO), leader_epoch=1)
        other.publish(image)
        follower = other.partition()
        leader = again.partition()
        while follower.log.end_offset < leader.log.end_offset:
            records = self.read(again, follower.log.end_offset, by=TWO)
            position = follower.fetch_position()
            assert position is not None
            answer = PartitionResponse(
                position=position, has_records=True, high_watermark=Offset(3)
            )
            assert follower.on_fetch_response(answer, records) is ErrorCode.NONE
        other.losses.reported.clear()
        other.publish(partition_image(isr=(TWO,), replicas=(ME, TWO), leader=TWO, leader_epoch=2))
        assert self.read(other, 0) == self.read(again, 0)
        assert self.read(other, 2) == self.read(again, 2)
        with pytest.raises(ApiError) as raised:
            self.read(other, 1)
        assert raised.value.code is ErrorCode.CORRUPT_MESSAGE
        assert self.read(other, 1, by=ME) == self.read(again, 1, by=TWO)
        assert await verification.verify_from(follower, Offset(1), 1) == 2
        assert other.losses.reported == []

    async def with_a_producers_last_batch_damaged(
        self, replicas: Replicas, *isr: NodeId
    ) -> Replicas:
        """The broker has started without a snapshot of its producers, and has skipped the batch
        with the sequence number 1 when it replayed the log."""
        replicas.publish(partition_image(isr=isr))
        for sequence in range(2):
            append(replicas, b"1", producer_id=7, producer_epoch=0, base_sequence=sequence)
        append(replicas, b"3")
        await replicas.manager.stop()
        (replicas.directory / "orders-0" / "producers.snapshot").unlink()
        (path,) = (replicas.directory / "orders-0").glob("*.log")
        data = bytearray(path.read_bytes())
        data[len(data) // 2 + 20] ^= 1
        path.write_bytes(data)
        again = await started(replicas)
        again.publish(partition_image(isr=isr))
        return again

    @pytest.mark.parametrize("sequence", [1, 2], ids=["a retry", "the next batch"])
    async def test_a_leader_with_incomplete_producer_state_leaves_producers_to_its_successor(
        self, replicas: Replicas, sequence: int
    ) -> None:
        """It would store the retry a second time, and reject the next batch as out of order."""
        again = await self.with_a_producers_last_batch_damaged(replicas, ME, TWO)
        with pytest.raises(ApiError) as raised:
            append(again, b"4", producer_id=7, producer_epoch=0, base_sequence=sequence)
        assert raised.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
        again.partition().on_time_passed(0)
        assert (0, None, False) in again.losses.reported

    async def test_the_only_replica_in_sync_serves_producers_despite_incomplete_state(
        self, replicas: Replicas
    ) -> None:
        again = await self.with_a_producers_last_batch_damaged(replicas, ME)
        append(again, b"4", producer_id=8, producer_epoch=0, base_sequence=0)
        assert again.partition().log.end_offset == 4

    async def test_damage_is_not_reported_while_there_is_no_leader(
        self, replicas: Replicas
    ) -> None:
        """After a report, the controllers would never elect this replica, although it may have the
        only copy of what is not damaged."""
        again = await self.damaged(replicas, ME)
        again.publish(partition_image(isr=(ME,), leader=NO_NODE, leader_epoch=1))
        held = again.partition()
        again.losses.reported.clear()
        await verification.verify_from(held, await verification.verify_from(held, Offset(0), 1), 1)
        held.on_time_passed(again.clock.monotonic_ms())
        assert held.log.damaged_from == 0
        assert again.losses.reported == []
        again.publish(partition_image(isr=(ME, TWO), leader_epoch=2))
        held.on_time_passed(again.clock.monotonic_ms())
        assert again.losses.reported == [(0, None, False)]

    async def test_damage_is_found_by_reading_the_whole_log(self, replicas: Replicas) -> None:
        again = await self.damaged(replicas, ME, TWO)
        held = again.partition()
        at = Offset(0)
        while at < held.log.end_offset:
            at = await verification.verify_from(held, at, 1)
        assert again.losses.reported == [(0, None, False)]


async def test_a_verification_that_does_not_advance_leaves_its_partition(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise no other log of the broker would be verified again."""
    replicas.publish(partition_image())
    append(replicas, b"1")
    read = Mock(side_effect=[b"", AssertionError("the same offset is read again")])
    monkeypatch.setattr(replicas.partition().log, "read_verified", read)
    await verification._verify(replicas.partition())
    read.assert_called_once()


async def test_a_leader_whose_disk_has_failed_asks_for_another_one(replicas: Replicas) -> None:
    replicas.publish(partition_image(isr=(ME, TWO)))
    append(replicas, b"1")
    held = replicas.partition()
    replicas.losses.reported.clear()  # A new replica has nothing.
    held.on_flush_failed(StorageError("gone"))
    assert replicas.losses.reported == [(0, None, True)]
    replicas.publish(partition_image(isr=(TWO,), leader=TWO, leader_epoch=2))
    held.on_time_passed(0)
    assert replicas.losses.reported == [(0, None, True)]


@pytest.mark.parametrize("isr", [(ME, TWO), (TWO,)], ids=["in sync", "about to join"])
async def test_a_follower_whose_log_has_failed_reports_that_until_the_next_epoch(
    replicas: Replicas, isr: tuple[NodeId, ...]
) -> None:
    replicas.publish(partition_image(isr=isr, leader=TWO))
    held = replicas.partition()
    replicas.losses.reported.clear()  # A new replica has nothing.
    held.on_flush_failed(StorageError("gone"))
    assert replicas.losses.reported == [(0, None, True)]
    replicas.publish(partition_image(isr=(TWO,), leader=TWO, leader_epoch=2))
    held.on_time_passed(0)
    assert replicas.losses.reported == [(0, None, True)]


async def test_a_leader_without_a_directory_asks_for_another_one(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    replicas = Replicas(tmp_path / "data", replica_lag_time_max_ms="2")
    await replicas.manager.load()
    replicas.directory.rmdir()
    replicas.directory.touch()
    replicas.publish(partition_image())
    replicas.losses.reported.clear()  # A new replica has nothing.
    running = asyncio.create_task(replicas.manager.run())
    await wait_until(lambda: replicas.losses.reported)
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running
    assert replicas.losses.reported[0] == (0, None, True)
