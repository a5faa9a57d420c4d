"""A follower's truncation takes effect at once, and reaches the files with the next flush."""

import threading
from copy import deepcopy
from pathlib import Path
from random import Random

import pytest

from broker.replica import recovery_points
from broker.replica.disk.checkpoint_files import RECOVERY_POINTS
from broker.replica.follower import PartitionResponse
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.common.time_slices import TimeSlices
from klamm.storage.checkpoint import read_offsets
from klamm.storage.log import Log
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.worlds import ME, TWO, batch, partition_image
from tests.unit.broker.replica.brokers import append, two_brokers
from tests.unit.broker.replica.power_cuts import DATA, NAME, Broker, restarted

UNCLEAN = partition_image(leader=TWO, leader_epoch=2, isr=(TWO,))._replace(unclean_epoch=Epoch(2))

EACH_KIND = pytest.mark.parametrize("end_offset", [5, 100], ids=["to an offset", "fully"])


async def follower() -> Broker:
    """A replica with 14 records in several segments, all below its recovery point."""
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead()
    broker.produce(14)
    await broker.checkpoint()
    broker.replicas.publish(UNCLEAN)
    return broker


def truncate(broker: Broker, end_offset: int) -> ErrorCode:
    position = broker.partition.fetch_position()
    assert position is not None
    if end_offset < position.fetch_offset:
        diverging = OffsetAndEpoch(Epoch(1), Offset(end_offset))
        response = PartitionResponse(position=position, diverging=diverging)
    else:
        error = ErrorCode.OFFSET_OUT_OF_RANGE
        start = Offset(end_offset)
        response = PartitionResponse(position=position, error=error, log_start_offset=start)
    return broker.partition.on_fetch_response(response, b"")


async def end_after_a_power_cut(broker: Broker) -> Offset:
    files = deepcopy(broker.files)
    files.crash(Random(1))
    partition = await restarted(files)
    assert partition.log.damaged_from is None
    assert not partition.loss_evidence.was_damaged
    return partition.log.end_offset


class FlushInProgress:
    """Another thread holds the lock of a log during the block."""

    def __init__(self, log: Log) -> None:
        self._has_begun = threading.Event()
        self._may_end = threading.Event()
        self._thread = threading.Thread(
            target=log.unless_truncated, args=(log.validity_token, self._wait)
        )

    def _wait(self) -> None:
        self._has_begun.set()
        self._may_end.wait(DEADLINE_S)

    def __enter__(self) -> None:
        self._thread.start()
        assert self._has_begun.wait(DEADLINE_S)

    def __exit__(self, *_: object) -> None:
        self._may_end.set()
        self._thread.join(DEADLINE_S)


@EACH_KIND
async def test_only_the_flush_changes_the_files(end_offset: int) -> None:
    broker = await follower()
    syncs: list[None] = []
    broker.files.check_sync = lambda: syncs.append(None)
    assert truncate(broker, end_offset) is ErrorCode.NONE
    assert (broker.partition.log.end_offset, syncs) == (end_offset, [])
    assert (broker.partition.needs_flush, await end_after_a_power_cut(broker)) == (True, 14)
    broker.replicas.flush()
    assert not broker.partition.needs_flush
    assert await end_after_a_power_cut(broker) == end_offset


@EACH_KIND
async def test_a_truncation_does_not_wait_for_a_flush(end_offset: int) -> None:
    broker = await follower()
    partition = broker.partition
    with FlushInProgress(partition.log):
        assert truncate(broker, end_offset) is ErrorCode.REPLICA_NOT_AVAILABLE
        assert (partition.log.end_offset, partition.high_watermark) == (14, 14)
    assert truncate(broker, end_offset) is ErrorCode.NONE


@EACH_KIND
async def test_a_new_leader_appends_once_its_truncation_is_flushed(end_offset: int) -> None:
    broker = await follower()
    truncate(broker, end_offset)
    broker.replicas.flush_in_threads()
    broker.lead(epoch=3)
    with pytest.raises(ApiError) as refused:
        broker.partition.append_as_leader(batch(b"new"), requires_min_isr=False)
    assert refused.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
    await wait_until(lambda: not broker.partition.needs_flush)
    broker.partition.append_as_leader(batch(b"new"), requires_min_isr=False)
    await wait_until(lambda: broker.partition.high_watermark == end_offset + 1)
    assert await end_after_a_power_cut(broker) == end_offset + 1


@EACH_KIND
async def test_a_checkpoint_claims_nothing_that_is_not_flushed(end_offset: int) -> None:
    broker = await follower()
    truncate(broker, end_offset)
    log_directory = broker.replicas.manager._log_directory
    await recovery_points._checkpoint_each(iter([broker.partition]), TimeSlices(), log_directory)
    await broker.replicas.manager.save_log_starts()
    assert read_offsets(broker.files, DATA / RECOVERY_POINTS)[NAME] <= 5
    assert await end_after_a_power_cut(broker) == 14


@EACH_KIND
async def test_a_shutdown_finishes_a_truncation(end_offset: int) -> None:
    broker = await follower()
    truncate(broker, end_offset)
    await broker.replicas.manager.stop()
    assert await end_after_a_power_cut(broker) == end_offset


@pytest.mark.parametrize("first", [0, 2, 6, 7, 13])
@pytest.mark.parametrize("second", [0, 1, 5, 100])
async def test_one_flush_finishes_several_truncations(first: int, second: int) -> None:
    """A replica that drops its damaged records may find more damage before them."""
    broker = await follower()
    storage = broker.partition.storage
    storage.begin_truncation_to(Offset(first))
    if second < first:
        storage.begin_truncation_to(Offset(second))
    else:
        storage.begin_full_truncation(Offset(second))
    storage.log.flush()
    assert storage.log.end_offset == await end_after_a_power_cut(broker) == second


async def test_a_damaged_log_is_dropped_after_its_flush_and_before_its_first_fetch() -> None:
    broker = Broker()
    await broker.replicas.manager.load()
    broker.lead()
    broker.produce(14)
    partition = broker.partition
    damaged = partition.log.readers()[1].segment
    damaged.file.is_damaged = True
    with FlushInProgress(partition.log):
        broker.replicas.publish(UNCLEAN)
    assert (partition.log.end_offset, partition.needs_flush) == (14, True)
    for needs_flush in (True, False):
        broker.replicas.flush()
        assert partition.log.end_offset == damaged.base_offset
        assert partition.needs_flush is needs_flush
    assert partition.follower is not None
    assert partition.high_watermark == partition.follower.high_watermark == damaged.base_offset


async def test_a_follower_starts_within_a_batch_and_flushes_in_threads(tmp_path: Path) -> None:
    async with two_brokers(tmp_path) as (one, two):
        two.flush_in_threads()
        one.publish(partition_image(replicas=(ME, TWO), isr=(ME,)))
        one.partition().append_as_leader(batch(b"1", b"2", b"3"), requires_min_isr=False)
        append(one, b"4")
        one.partition().delete_before(Offset(2))
        two.publish(partition_image(replicas=(ME, TWO), isr=(ME,)))
        await wait_until(lambda: two.partition().log.flushed_offset == 4)
        assert two.partition().log_start_offset == 2
