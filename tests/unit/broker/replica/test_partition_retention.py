"""Old records are deleted by time, by size and by request, and the new log start offset is known
everywhere."""

import asyncio
import errno
import os
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from broker.replica import expiry
from broker.replica.context import PartitionFetchParams
from broker.replica.follower import PartitionResponse
from broker.replica.partition import Partition
from broker.replica.retention import SegmentSummary, expired_before
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_EPOCH, Epoch, Offset, TopicId
from klamm.storage.index import NO_TIMESTAMP
from tests.deadline import wait_until
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import OTHER_ID, append, restarted, started, two_brokers

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS
TIME_ENTRY_BYTES = 12


def segments(*ages_ms: int | None) -> list[SegmentSummary]:
    """Segments with ten records and 100 bytes each. None is a segment without timestamps."""
    return [
        SegmentSummary(Offset(10 * at + 10), 100, NO_TIMESTAMP if age is None else HOUR_MS - age)
        for at, age in enumerate(ages_ms)
    ]


@pytest.mark.parametrize(
    ("ages", "high_watermark", "retention_ms", "retention_bytes", "start"),
    [
        ((500, 400, 10), 30, -1, -1, None),
        ((500, 400, 10), 30, 450, -1, 10),
        ((500, 400, 10), 30, 100, -1, 20),
        ((500, 400, 200), 30, 100, -1, 30),
        ((500, 400, 200), 25, 100, -1, 20),  # The last segment is not committed.
        ((10, 400), 20, 100, -1, None),  # Only from the beginning of the log.
        ((None, 400), 20, 100, -1, 20),  # A segment without timestamps does not keep later ones.
        ((None, 10), 20, 100, -1, None),
        ((400, None), 20, 100, -1, 10),
        ((1, 1, 1), 30, -1, 250, None),
        ((1, 1, 1), 30, -1, 200, 10),
        ((1, 1, 1), 30, -1, 0, 30),
        ((500, 1, 1), 30, 100, 100, 20),
    ],
)
def test_which_segments_are_deleted(
    ages: tuple[int | None, ...],
    high_watermark: int,
    retention_ms: int,
    retention_bytes: int,
    start: int | None,
) -> None:
    found = expired_before(
        segments(*ages),
        size_bytes=100 * len(ages),
        high_watermark=Offset(high_watermark),
        now_ms=HOUR_MS,
        retention_ms=retention_ms,
        retention_bytes=retention_bytes,
    )
    assert found == start


def filled(replicas: Replicas, *ages_ms: int, **configs: str) -> Partition:
    """A partition that only this broker has, with one record in each segment."""
    own = {key.replace("_", "."): value for key, value in configs.items()}
    own |= {"min.insync.replicas": "1", "internal.segment.bytes": "100"}
    replicas.publish(partition_image(isr=(ME,)), configs=own)
    held = replicas.partition()
    for age_ms in ages_ms:
        record = batch(b"v", timestamp_ms=replicas.clock.wall_ms() - age_ms)
        held.append_as_leader(record, requires_min_isr=False)
    return held


def expire(held: Partition) -> None:
    for segment in held.expire():
        segment.remove()


def files(replicas: Replicas) -> list[int]:
    return sorted(int(path.stem) for path in (replicas.directory / "orders-0").glob("*.log"))


async def test_the_log_start_after_retention_is_kept_over_a_restart(replicas: Replicas) -> None:
    await replicas.manager.load()
    held = filled(replicas, 5_000, 4_000, 10, retention_ms="1000")
    expire(held)
    assert (held.log_start_offset, files(replicas)) == (2, [2])
    with pytest.raises(ApiError) as raised:
        held.read(PartitionFetchParams(fetch_offset=Offset(1), max_bytes=100), True)
    assert raised.value.code is ErrorCode.OFFSET_OUT_OF_RANGE
    replicas.clock.now_ms += 5_000
    expire(held)
    assert (held.log_start_offset, held.log.end_offset, files(replicas)) == (3, 3, [3])
    again = await restarted(replicas)
    again.publish(partition_image(isr=(ME,)))
    assert again.partition().log_start_offset == again.partition().log.end_offset == 3


async def test_expired_segments_that_cannot_be_deleted_take_only_the_partition_offline(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once, the broker ended. The next start finds all segments again, without a gap."""
    held = filled(replicas, 9_000, 9_000, 0, retention_ms="5000")

    def refused(_: Path) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(Path, "unlink", refused)
    expiring = asyncio.create_task(expiry.expire_all([held], interval_ms=1, context=held._context))
    await wait_until(lambda: not held.is_usable)
    assert not expiring.done()
    expiring.cancel()
    assert files(replicas) == [0, 1, 2]


def test_records_without_timestamps_have_the_age_of_their_file(replicas: Replicas) -> None:
    held = filled(replicas, retention_ms="1000")
    held.append_as_leader(batch(b"v", timestamp_ms=-1), requires_min_isr=False)
    (path,) = (replicas.directory / "orders-0").glob("*.log")
    written_s = replicas.clock.wall_ms() / 1_000
    for age_s, start in ((0, 0), (2, 1)):
        os.utime(path, (written_s, written_s - age_s))
        expire(held)
        assert held.log_start_offset == start


@pytest.mark.slow
@pytest.mark.parametrize("at", range(0, 66, 5))
async def test_damaged_segments_have_the_age_of_their_file(tmp_path: Path, at: int) -> None:
    """A damaged timestamp, or indexes that cannot be loaded, once kept them and all later ones for
    ever, if no other replica has a copy."""
    before = Replicas(tmp_path)
    await before.manager.load()
    filled(before, 9_000, 9_000, 0)
    await before.manager.stop()
    path = tmp_path / "orders-0" / f"{0:020d}.log"
    path.write_bytes(path.read_bytes()[:at] + b"\x7f" * (path.stat().st_size - at))
    again = Replicas(tmp_path)
    await again.manager.load()  # This may write to the file.
    written_s = again.clock.wall_ms() / 1_000 - 9
    os.utime(path, (written_s, written_s))
    again.publish(partition_image(isr=(ME,)), configs={"retention.ms": "5000"})
    held = again.partition()
    expire(held)
    assert (held.log_start_offset, held.log.end_offset) == (2, 3)


def test_retention_does_not_apply_to_compacted_topics(replicas: Replicas) -> None:
    held = filled(replicas, 5_000, 4_000, cleanup_policy="compact", retention_ms="1")
    expire(held)
    assert held.log_start_offset == 0


async def test_records_deleted_from_a_part_of_a_segment_stay_deleted(replicas: Replicas) -> None:
    await replicas.manager.load()
    replicas.publish(partition_image(isr=(ME,)), configs={"min.insync.replicas": "1"})
    held = replicas.partition()
    for _ in range(5):
        held.append_as_leader(batch(b"v"), requires_min_isr=False)
    held.retention.raise_to(Offset(3))
    expire(held)
    assert (held.log_start_offset, files(replicas)) == (3, [0])
    again = await restarted(replicas)
    again.publish(partition_image(isr=(ME,)))
    assert again.partition().log_start_offset == 3


@pytest.mark.parametrize("is_down", [True, False])
async def test_the_log_of_a_new_topic_begins_at_0(replicas: Replicas, is_down: bool) -> None:
    """Even if records of a former topic with this name were deleted."""
    await replicas.manager.load()
    filled(replicas, *[0] * 3).retention.raise_to(Offset(3))
    again = await restarted(replicas)
    if not is_down:
        again.publish(partition_image(), topic="other", topic_id=OTHER_ID)
    again.publish(partition_image(isr=(ME,)), topic_id=TopicId(UUID(int=5)))
    again.partition().append_as_leader(batch(b"v"), requires_min_isr=False)
    assert again.partition().log_start_offset == 0


def test_a_follower_has_the_log_start_offset_of_its_leader(replicas: Replicas) -> None:
    """If this is within a batch, the follower gets the whole batch."""
    replicas.publish(partition_image(leader=TWO))
    held = replicas.partition()

    def answer(start: int, **more: Any) -> PartitionResponse:
        position = held.fetch_position()
        assert position is not None
        return PartitionResponse(position=position, log_start_offset=Offset(start), **more)

    refused = answer(2, error=ErrorCode.OFFSET_OUT_OF_RANGE)
    held.on_fetch_response(refused, b"")
    assert (held.log_start_offset, held.log.end_offset) == (2, 2)
    replicas.flush()
    three = batch(b"1", b"2", b"3")
    held.on_fetch_response(answer(2, has_records=True, high_watermark=Offset(3)), three)
    replicas.flush()
    assert (held.log_start_offset, held.log.end_offset, held.high_watermark) == (2, 3, 3)
    held.on_fetch_response(answer(3, high_watermark=Offset(3)), b"")
    assert held.log_start_offset == 3


@pytest.mark.parametrize("new_records", [4, 5, 7])
@pytest.mark.parametrize(("deleted_before", "knows_epoch"), [(3, True), (5, True), (5, False)])
async def test_a_follower_copies_new_records_at_offsets_that_it_had_deleted(
    tmp_path: Path, deleted_before: int, knows_epoch: bool, new_records: int
) -> None:
    """Otherwise it would have all replicas delete them once it leads."""
    async with two_brokers(tmp_path) as (one, two):
        held = filled(one, *[0] * 5)
        held.delete_before(Offset(deleted_before))
        expire(held)
        if not knows_epoch:  # As after a reset to a leader's start.
            held.storage.begin_full_truncation(Offset(deleted_before))
        elected = partition_image(leader=TWO, leader_epoch=2, partition_epoch=2, isr=(TWO,))
        elected = elected._replace(unclean_epoch=Epoch(2))
        two.publish(elected)
        append(two, *[b"new"] * new_records)
        one.publish(elected)

        def has_caught_up() -> bool:
            one.clock.now_ms += 10  # A back-off follows each flush.
            return held.log.epochs.entries == two.partition().log.epochs.entries

        await wait_until(has_caught_up)
        assert (held.log_start_offset, held.log.end_offset) == (0, new_records)


@pytest.mark.parametrize(
    ("changes", "last_epoch", "has_fetched", "begins_anew"),
    [
        pytest.param({}, NO_EPOCH, False, True, id="its first fetch"),
        pytest.param({}, 2, False, False, id="it knows its last epoch"),
        pytest.param({}, NO_EPOCH, True, False, id="it has fetched in this leader epoch"),
        pytest.param({"isr": (ME, TWO)}, NO_EPOCH, False, False, id="it is in sync"),
        pytest.param({"elr": (TWO,)}, NO_EPOCH, False, False, id="it is eligible"),
        pytest.param({"unclean_epoch": NO_EPOCH}, NO_EPOCH, False, False, id="no unclean election"),
    ],
)
def test_which_follower_has_to_begin_at_the_leaders_start(
    replicas: Replicas,
    changes: dict[str, Any],
    last_epoch: Epoch,
    has_fetched: bool,
    begins_anew: bool,
) -> None:
    image = partition_image(isr=(ME,), leader_epoch=2)._replace(unclean_epoch=Epoch(2))
    replicas.publish(image._replace(**changes))
    append(replicas, *[b"new"] * 7)
    held = replicas.partition()

    def fetch(offset: int) -> None:
        row = PartitionFetchParams(
            fetch_offset=Offset(offset),
            max_bytes=1_000,
            replica_id=TWO,
            last_fetched_epoch=last_epoch,
        )
        held.read(row, at_least_one_batch=True)

    if has_fetched:
        fetch(0)
    refused = pytest.raises(ApiError, check=lambda e: e.code is ErrorCode.OFFSET_OUT_OF_RANGE)
    with refused if begins_anew else nullcontext():
        fetch(5)


def test_a_follower_expires_records_only_as_far_as_its_leader_has(replicas: Replicas) -> None:
    """Its clock may be wrong."""
    held = filled(replicas, 0, 0, 0)
    replicas.publish(partition_image(leader=TWO, leader_epoch=9))
    replicas.clock.now_ms += YEAR_MS
    expire(held)
    assert (held.log_start_offset, files(replicas)) == (0, [0, 1, 2])
    position = held.fetch_position()
    assert position is not None
    response = PartitionResponse(
        position=position, log_start_offset=Offset(2), high_watermark=Offset(3)
    )
    held.on_fetch_response(response, b"")
    expire(held)
    assert (held.log_start_offset, files(replicas)) == (2, [2])


def test_a_follower_limits_the_size_of_its_log(replicas: Replicas) -> None:
    held = filled(replicas, 0, 0, 0)
    replicas.publish(partition_image(leader=TWO, leader_epoch=9), configs={"retention.bytes": "1"})
    expire(held)
    assert files(replicas) == [2]


def test_a_leader_that_may_have_been_replaced_expires_nothing_by_time(replicas: Replicas) -> None:
    """A machine that wakes up from a long pause may have any time."""
    held = filled(replicas, 0, 0, 0)
    replicas.publish(partition_image(isr=(ME, TWO), partition_epoch=9))
    replicas.session.in_session = False
    replicas.clock.now_ms += YEAR_MS
    expire(held)
    assert held.log_start_offset == 0
    replicas.session.in_session = True
    expire(held)
    assert held.log_start_offset == 3


def test_segment_ms_limits_the_time_between_a_segments_records(replicas: Replicas) -> None:
    replicas.publish(partition_image(isr=(ME,)), configs={"segment.ms": "1000"})
    held = replicas.partition()
    for age_ms in (5_000, 4_500, 3_900, 10):
        record = batch(b"v", timestamp_ms=replicas.clock.wall_ms() - age_ms)
        held.append_as_leader(record, requires_min_isr=False)
    assert files(replicas) == [0, 2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("old_batches", [5, 2_500])
async def test_a_time_index_without_its_end_lets_no_young_record_expire(
    replicas: Replicas, old_batches: int
) -> None:
    """The young record is not among the last ones, which the loading of the index looks at."""
    await replicas.manager.load()
    configs = {"min.insync.replicas": "1", "index.interval.bytes": "0", "retention.ms": "1000"}
    replicas.publish(partition_image(isr=(ME,)), configs=configs)
    for age_ms in (*[5_000] * old_batches, 10, 5_000, 5_000):
        record = batch(b"v", timestamp_ms=replicas.clock.wall_ms() - age_ms)
        replicas.partition().append_as_leader(record, requires_min_isr=False)
    replicas.partition().log.roll()
    await replicas.manager.stop()
    index = replicas.directory / "orders-0" / f"{0:020d}.timeindex"
    index.write_bytes(index.read_bytes()[:TIME_ENTRY_BYTES])
    again = await started(replicas)
    again.publish(partition_image(isr=(ME,)), configs=configs)
    partition = again.partition()
    partition.log.read(Offset(1), 1)  # This loads the indexes.
    await expiry._expire(partition)
    assert partition.log_start_offset == 0
    again.clock.now_ms += 1_000
    await expiry._expire(partition)
    assert partition.log_start_offset == partition.log.end_offset
    await again.manager.stop()
