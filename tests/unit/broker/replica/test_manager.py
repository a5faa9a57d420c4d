"""The replica manager: from metadata to leaders and followers, and over restarts of the broker."""

import asyncio
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from broker.replica import maintenance
from broker.replica.isr import IsrResponse
from broker.replica.loss_verdict import SavedLogState
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, Epoch, Offset, TopicId, TopicPartition
from klamm.common.persistent_map import Map
from klamm.metadata.records import ResourceType
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.broker.api.worlds import (
    EPOCHS,
    ME,
    THREE,
    TOPIC,
    TOPIC_ID,
    TWO,
    Delta,
    Replicas,
    batch,
    partition_image,
    publish,
)
from tests.unit.broker.replica.brokers import (
    OTHER_ID,
    append,
    directories,
    lead,
    restarted,
    started,
    two_brokers,
)


class TestRoles:
    def test_a_replica_leads_follows_or_does_neither(self, replicas: Replicas) -> None:
        replicas.publish(
            partition_image(0),
            partition_image(1, leader=TWO),
            partition_image(2, leader=NO_NODE),
            partition_image(3, replicas=(TWO, THREE), leader=TWO),
        )
        assert replicas.partition(0).leader is not None
        assert replicas.partition(1).follower is not None
        assert replicas.partition(2).fetch_position() is None
        assert replicas.manager.partition(TOPIC, 3) is None
        assert replicas.manager.followed_count == 1
        assert directories(replicas) == ["orders-0", "orders-1", "orders-2"]

    def test_metadata_from_before_the_registration_is_ignored(self, replicas: Replicas) -> None:
        """It may show partitions that the former process led."""
        replicas.session.broker_epoch = Offset(99)
        replicas.publish(partition_image())
        assert len(replicas.manager) == 0
        replicas.session.broker_epoch = EPOCHS[ME]
        replicas.publish(partition_image())
        assert replicas.partition().leader is not None

    def test_a_new_isr_does_not_begin_a_new_epoch(self, replicas: Replicas) -> None:
        replicas.publish(partition_image())
        before = replicas.partition().leader
        replicas.publish(partition_image(isr=(ME, TWO), partition_epoch=2))
        after = replicas.partition().leader
        assert before is not None
        assert after is not None
        assert after.epoch_state.isr == (ME, TWO)
        assert after.followers == before.followers

    def test_a_recreated_topic_gets_a_new_log(self, replicas: Replicas) -> None:
        replicas.publish(partition_image())
        append(replicas, b"of the former life")
        replicas.publish(partition_image(), topic_id=OTHER_ID)
        assert replicas.partition().topic_id == OTHER_ID
        assert replicas.partition().log.end_offset == 0

    def test_the_log_of_a_deleted_topic_is_removed(self, replicas: Replicas) -> None:
        replicas.publish(partition_image())
        gone = replicas.partition()
        replicas.remove()
        assert len(replicas.manager) == 0
        assert directories(replicas) == [f"orders-0.{TOPIC_ID.hex}-delete"]
        with pytest.raises(ApiError) as refused:
            gone.require_leader()
        assert refused.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER

    def test_a_topic_with_the_longest_name_can_be_deleted(self, replicas: Replicas) -> None:
        """File names may have at most 255 bytes."""
        topic = "a" * 249
        replicas.publish(partition_image(), topic=topic)
        replicas.remove(topic)
        assert [directory[-7:] for directory in directories(replicas)] == ["-delete"]
        (replicas.directory / f"{topic}-0").mkdir()
        (replicas.directory / f"{topic}-0" / "notes.txt").touch()
        replicas.publish(partition_image(), topic=topic, topic_id=OTHER_ID)
        endings = sorted(directory[-7:] for directory in directories(replicas))
        assert endings == ["-delete", "0-stray", "aaaaa-0"]

    def test_the_log_is_removed_when_the_partition_has_moved_away(self, replicas: Replicas) -> None:
        replicas.publish(partition_image())
        replicas.publish(
            partition_image(replicas=(TWO, THREE), leader=TWO, leader_epoch=2, partition_epoch=2)
        )
        assert len(replicas.manager) == 0

    @pytest.mark.may_skip
    def test_a_partition_whose_directory_cannot_be_created_is_offline(
        self, replicas: Replicas
    ) -> None:
        replicas.directory.joinpath("orders-0").write_text("in the way")
        replicas.directory.joinpath("orders-0.0-stray").mkdir()
        replicas.directory.chmod(0o500)
        try:
            (replicas.directory / "probe").touch()
        except PermissionError:
            pass
        else:
            pytest.skip("permissions do not bind this user")
        replicas.publish(partition_image())
        replicas.directory.chmod(0o700)
        refusal = replicas.manager.missing_partition_error(partition_name())
        assert refusal.code is ErrorCode.KAFKA_STORAGE_ERROR

    def test_a_disk_that_fails_takes_the_partition_offline(self, replicas: Replicas) -> None:
        replicas.publish(partition_image())
        broken = replicas.partition()
        broken.log._failure.record("write to", OSError(5, "Input/output error"))
        for _ in range(2):
            with pytest.raises(ApiError) as refused:
                append(replicas, b"x")
            assert refused.value.code is ErrorCode.KAFKA_STORAGE_ERROR


def partition_name() -> TopicPartition:
    return TopicPartition(TOPIC, 0)


class TestRestart:
    async def test_a_clean_restart_keeps_everything(self, replicas: Replicas) -> None:
        replicas.publish(partition_image(replicas=(ME,)))
        append(replicas, b"a", producer_id=3, producer_epoch=0, base_sequence=0)
        again = await restarted(replicas)
        assert again.manager.clean_shutdown_epoch == EPOCHS[ME]
        again.publish(partition_image(replicas=(ME, TWO), isr=(ME, TWO), leader_epoch=2))
        kept = again.partition()
        assert (kept.log.end_offset, kept.high_watermark) == (1, 1)
        retried = batch(b"a", producer_id=3, producer_epoch=0, base_sequence=0)
        assert kept.append_as_leader(retried, requires_min_isr=False).base_offset == 0
        third = await started(again)
        assert third.manager.clean_shutdown_epoch == -1, "the epoch must be used only once"

    async def test_the_previous_broker_epoch_is_known(self, replicas: Replicas) -> None:
        replicas.publish(partition_image(replicas=(ME,)))
        running = asyncio.create_task(replicas.manager.run())
        await wait_until(lambda: (replicas.directory / "broker-epoch").exists())
        running.cancel()
        await asyncio.wait([running])
        again = await started(replicas)
        assert again.manager.previous_broker_epoch == EPOCHS[ME]
        third = await started(again)
        assert third.manager.previous_broker_epoch == EPOCHS[ME], "also after a failed start"

    async def test_after_a_crash_the_producer_state_is_rebuilt_from_the_log(
        self, replicas: Replicas
    ) -> None:
        replicas.publish(partition_image(replicas=(ME,)))
        append(replicas, b"a", producer_id=3, producer_epoch=0, base_sequence=0)
        again = await started(replicas)
        assert again.manager.clean_shutdown_epoch == -1
        again.publish(partition_image(leader_epoch=2))
        retried = batch(b"a", producer_id=3, producer_epoch=0, base_sequence=0)
        appended = again.partition().append_as_leader(retried, requires_min_isr=False)
        assert appended.base_offset == 0
        assert again.partition().high_watermark == 0, (
            "the high watermark must come from the followers"
        )

    async def test_logs_of_topics_deleted_meanwhile_are_removed(self, replicas: Replicas) -> None:
        """They were deleted, or deleted and recreated, while this broker was down."""
        replicas.publish(partition_image())
        replicas.publish(partition_image(), topic="gone", topic_id=OTHER_ID)
        append(replicas, b"a")
        again = await restarted(replicas)
        again.publish(partition_image(), topic_id=TopicId(UUID(int=5)))
        assert again.partition().log.end_offset == 0
        assert again.manager.partition("gone", 0) is None
        assert directories(again) == [
            f"gone-0.{OTHER_ID.hex}-delete",
            "orders-0",
            f"orders-0.{TOPIC_ID.hex}-delete",
        ]
        third = await started(again)
        assert directories(third) == ["orders-0"], (
            "a deleted partition must be removed at the next start at the latest"
        )


class TestReplication:
    async def test_a_follower_gets_records_and_the_high_watermark(self, tmp_path: Path) -> None:
        async with two_brokers(tmp_path) as both:
            one, two = both
            lead(both, ME, 1)
            append(one, b"a", b"b")
            await wait_until(lambda: one.partition().high_watermark == 2)
            assert two.partition().log.end_offset == 2
            append(one, b"c")
            await wait_until(lambda: two.partition().high_watermark >= 2)

    async def test_a_new_partition_is_fetched_at_once(self, tmp_path: Path) -> None:
        long_ms = str(10 * DEADLINE_MS)
        keys = {"replica_fetch_wait_max_ms": long_ms, "replica_lag_time_max_ms": long_ms}
        async with two_brokers(tmp_path, **keys) as both:
            one, _ = both
            lead(both, ME, 1, 0)
            await wait_until(lambda: one.manager.purgatory.fetch_count == 1)
            lead(both, ME, 1, 0, 1)
            one.partition(1).append_as_leader(batch(b"x"), requires_min_isr=True)
            await wait_until(lambda: one.partition(1).high_watermark == 1)

    async def test_a_leader_that_does_not_know_its_role_yet_is_asked_again_soon(
        self, tmp_path: Path
    ) -> None:
        async with two_brokers(tmp_path) as (one, two):
            two.publish(partition_image(leader=ME, replicas=(ME, TWO)))
            await wait_until(lambda: two.session.times_ready > 0)
            for _ in range(50):
                await asyncio.sleep(0)
            one.publish(partition_image(leader=ME, replicas=(ME, TWO)))
            append(one, b"a")
            two.clock.now_ms += 5
            await wait_until(lambda: one.partition().high_watermark == 1)

    async def test_a_former_leader_truncates_records_that_no_other_replica_has(
        self, tmp_path: Path
    ) -> None:
        async with two_brokers(tmp_path) as both:
            one, two = both
            lead(both, ME, 1)
            append(one, b"a")
            await wait_until(lambda: one.partition().high_watermark == 1)
            # TWO leads, but ONE does not know it yet.
            image = partition_image(
                leader=TWO, leader_epoch=2, partition_epoch=2, replicas=(ME, TWO)
            )
            two.publish(image)
            append(one, b"lost", producer_id=9, producer_epoch=0, base_sequence=0)
            append(two, b"kept")
            one.publish(image)
            await wait_until(lambda: two.partition().high_watermark == 2)
            assert one.partition().log.epochs == two.partition().log.epochs
            assert one.partition().log.epochs.last_epoch == 2
            assert 9 not in one.partition().producers.table, (
                "the producer's state must be removed with its records"
            )

    async def test_a_follower_flushes_its_backlog_before_it_joins_the_isr(
        self, tmp_path: Path
    ) -> None:
        async with two_brokers(tmp_path) as (one, two):
            image = partition_image(replicas=(ME, TWO), isr=(ME,))
            one.publish(image)
            append(one, b"a", b"b")
            two.publish(image)
            await wait_until(lambda: one.proposals.asked)
            assert two.partition().log.flushed_offset == 2

    async def test_a_truncation_lowers_the_saved_high_watermark(self, tmp_path: Path) -> None:
        """Otherwise a kill before the next checkpoint would look like a loss of records."""
        rarely = {"replica_high_watermark_checkpoint_interval_ms": str(10 * DEADLINE_MS)}
        async with two_brokers(tmp_path, **rarely) as (one, two):
            one.publish(partition_image(replicas=(ME, TWO), isr=(ME,)))
            append(one, b"given up")
            await wait_until(lambda: one.session.times_ready > 0)
            await one.manager.checkpoints.save(one.manager)
            one.partition().log.flush()
            elected = partition_image(leader=TWO, leader_epoch=2, replicas=(ME, TWO), isr=(TWO,))
            for replicas in (two, one):
                replicas.publish(elected._replace(unclean_epoch=Epoch(2)))
            await wait_until(lambda: one.partition().log.end_offset == 0)
            saved = one.manager._log_directory.checkpoint_files.read_high_watermarks()
            assert saved == {one.partition().name: SavedLogState(Offset(0))}

    async def test_a_broker_fetches_nothing_before_it_may_replace_its_saved_high_watermarks(
        self, tmp_path: Path
    ) -> None:
        """After a truncation and a crash, it would take uncommitted records for committed."""
        async with two_brokers(tmp_path) as (one, two):
            lead((one, two), ME, 1)
            two.losses.are_all_received = False
            append(one, b"a")
            await wait_until(lambda: one.session.times_ready > 0)
            for _ in range(50):
                await asyncio.sleep(0)
            assert two.partition().log.end_offset == 0
            two.losses.are_all_received = True
            await two.manager.checkpoints.save(two.manager)
            await wait_until(lambda: two.partition().log.end_offset == 1)

    async def test_the_isr_shrinks_and_expands(self, tmp_path: Path) -> None:
        async with two_brokers(tmp_path) as both:
            one, two = both
            lead(both, ME, 1)
            await wait_until(lambda: one.manager.purgatory.fetch_count == 1)
            two.publish(partition_image(leader=NO_NODE, leader_epoch=2, replicas=(ME, TWO)))
            append(one, b"a")
            await wait_until(lambda: one.manager.purgatory.fetch_count == 0)
            one.clock.now_ms += 60_000
            one.partition().on_time_passed(one.clock.now_ms)
            ((change, answered),) = one.proposals.asked
            assert change.isr == (ME,)
            answered(
                IsrResponse(
                    error=ErrorCode.NONE, leader_epoch=Epoch(1), partition_epoch=2, isr=(ME,)
                )
            )
            assert one.partition().high_watermark == 1
            image = partition_image(
                leader=ME, leader_epoch=3, partition_epoch=3, replicas=(ME, TWO), isr=(ME,)
            )
            two.publish(image)
            one.publish(image)
            await wait_until(lambda: len(one.proposals.asked) == 2)
            assert one.proposals.asked[1][0].isr == (ME, TWO)
            assert one.proposals.asked[1][0].members[1].broker_epoch == EPOCHS[TWO]

    async def test_a_follower_joins_the_isr_as_soon_as_its_broker_is_active(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Its only fetch may have come before the leader knew that."""
        long_ms = 10 * DEADLINE_MS
        monkeypatch.setattr("broker.replica.maintenance.TICK_MS_MAX", long_ms)
        keys = {"replica_fetch_wait_max_ms": str(long_ms), "replica_lag_time_max_ms": str(long_ms)}
        async with two_brokers(tmp_path, **keys) as (one, two):
            image = partition_image(leader=ME, replicas=(ME, TWO), isr=(ME,))
            brokers = one.image.brokers
            fenced = replace(brokers[TWO], fenced=True)
            one.image = replace(one.image, brokers=brokers.set(TWO, fenced))
            one.publish(image)
            two.publish(image)
            await wait_until(lambda: one.manager.purgatory.fetch_count == 1)
            assert not one.proposals.asked
            one.image = replace(one.image, brokers=brokers)
            one.publish(image)
            await wait_until(lambda: bool(one.proposals.asked))
            assert one.proposals.asked[0][0].isr == (ME, TWO)


def test_changed_configs_apply_to_partitions_at_once(replicas: Replicas) -> None:
    """The leader uses min.insync.replicas. Topics with the same configuration share one object."""
    names = ("a", "b", "c")
    for number, name in enumerate(names):
        replicas.publish(partition_image(), topic=name, topic_id=TopicId(UUID(int=number + 1)))
    partitions = [found for name in names if (found := replicas.manager.partition(name, 0))]
    assert len(partitions) == 3
    assert len({id(one_partition.config) for one_partition in partitions}) == 1, (
        "partitions with the same configuration must share it"
    )

    def configure(*alike: str, **keys: str) -> None:
        own = Map({key.replace("_", "."): value for key, value in keys.items()})
        changed = {(ResourceType.TOPIC, name) for name in alike}
        configs = replicas.image.configs.update(dict.fromkeys(changed, own))
        replicas.image = replace(replicas.image, configs=configs)
        nobodys = (ResourceType.TOPIC, "nobody's"), (ResourceType.BROKER, "a")
        delta = Delta(configs_changed={*changed, *nobodys})
        publish(replicas.manager, delta, replicas.image)

    configure("a", "b", min_insync_replicas="2", segment_bytes="2000000")
    configure("c", segment_bytes="3000000")
    assert partitions[0].config is partitions[1].config
    assert [one_partition.config.min_insync_replicas for one_partition in partitions] == [2, 2, 1]
    assert [
        one_partition.require_leader().epoch_state.min_insync for one_partition in partitions
    ] == [
        2,
        2,
        1,
    ]
    assert [one_partition.log.config.segment_bytes for one_partition in partitions] == [
        2_000_000
    ] * 2 + [3_000_000]
    replicas.publish(partition_image(), topic="c", topic_id=TopicId(UUID(int=9)))
    made_again = replicas.partition(0, "c")
    assert made_again.config == partitions.pop().config
    partitions.append(made_again)
    configure("a", "b", "c")
    assert [
        one_partition.require_leader().epoch_state.min_insync for one_partition in partitions
    ] == [1] * 3
    assert {one_partition.config.segment_bytes for one_partition in partitions} == {1 << 30}


@pytest.mark.slow
async def test_producers_expire_after_the_time_that_is_set_now(replicas: Replicas) -> None:
    replicas.publish(partition_image(isr=(ME,)))
    held = replicas.partition()
    held.append_as_leader(batch(b"a", producer_id=5, producer_epoch=0, base_sequence=0), False)
    ticking = asyncio.create_task(maintenance.tick([held], replicas.config, held._context))
    replicas.config.dynamic.update({"producer.id.expiration.ms": "1"})
    await asyncio.sleep(0)
    replicas.clock.now_ms += maintenance.PRODUCER_EXPIRATION_CHECK_INTERVAL_MS
    await wait_until(lambda: not held.producers.table)
    ticking.cancel()
