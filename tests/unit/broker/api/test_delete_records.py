"""DeleteRecords moves the log start offset on all replicas."""

import asyncio
import errno
from pathlib import Path
from unittest.mock import Mock

import pytest

from broker.api import delete_records
from broker.replica.context import PartitionFetchParams
from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS, LOG_STARTS
from controller.recovery.distrust import with_expiry_paused
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, NodeId, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.broker.api.worlds import (
    EPOCHS,
    ME,
    TOPIC,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)
from tests.unit.broker.replica.brokers import append, lead, two_brokers


def led(replicas: Replicas, *isr: NodeId, **configs: str) -> None:
    """A partition with three committed records, and an uncommitted one if there is a follower."""
    own = {key.replace("_", "."): value for key, value in configs.items()}
    replicas.publish(partition_image(replicas=isr), configs=own)
    held = replicas.partition()
    for _ in range(3):
        held.append_as_leader(batch(b"v"), requires_min_isr=False)
    if TWO in isr:
        fetched(replicas, 3, 0)


def fetched(replicas: Replicas, offset: int, start: int, last_epoch: int = -1) -> None:
    """Fetch as the follower, whose log begins at `start`."""
    held = replicas.partition()
    row = PartitionFetchParams(
        fetch_offset=Offset(offset),
        max_bytes=1,
        replica_id=TWO,
        replica_epoch=EPOCHS[TWO],
        log_start_offset=Offset(start),
        last_fetched_epoch=Epoch(last_epoch),
    )
    held.read(row, at_least_one_batch=False)


async def delete(
    replicas: Replicas, offset: int, timeout_ms: int = DEADLINE_MS, partition: int = 0
) -> DeleteRecordsPartitionResult:
    row = DeleteRecordsPartition(partition_index=partition, offset=offset)
    topics = [DeleteRecordsTopic(name=TOPIC, partitions=[row])]
    request = DeleteRecordsRequest(topics=topics, timeout_ms=timeout_ms)
    response = await delete_records.handle(
        replicas.services, context(ApiKey.DELETE_RECORDS, 2), request
    )
    return response.topics[0].partitions[0]


@pytest.mark.parametrize(("offset", "low_watermark"), [(2, 2), (0, 0), (-1, 3)])
async def test_records_are_deleted(tmp_path: Path, offset: int, low_watermark: int) -> None:
    led(replicas := Replicas(tmp_path), ME)
    answer = await delete(replicas, offset)
    assert (answer.error_code, answer.low_watermark) == (0, low_watermark)


async def test_the_new_log_start_is_on_the_disk_when_the_client_gets_its_answer(
    tmp_path: Path,
) -> None:
    """Otherwise, a crash before the next checkpoint would bring the records back."""
    long = {"replica.high.watermark.checkpoint.interval.ms": "100000000"}
    led(replicas := Replicas(tmp_path, **long), ME)
    running = asyncio.create_task(replicas.manager.run())
    record = tmp_path / LOG_STARTS
    async with asyncio.timeout(DEADLINE_S):
        await wait_until(lambda: (tmp_path / HIGH_WATERMARKS).exists())
        await delete(replicas, 2)
    assert f"{TOPIC} 0 2" in record.read_text()
    running.cancel()


async def test_the_response_waits_for_the_followers(tmp_path: Path) -> None:
    led(replicas := Replicas(tmp_path), ME, TWO)
    assert (await delete(replicas, 2, 1)).error_code == ErrorCode.REQUEST_TIMED_OUT
    answer = asyncio.create_task(delete(replicas, 2))
    await wait_until(lambda: replicas.partition().deletion_waits)
    fetched(replicas, 3, 1)
    assert replicas.partition().deletion_waits
    fetched(replicas, 3, 2)
    assert (await answer).low_watermark == 2


@pytest.mark.parametrize(
    ("offset", "partition", "policy", "code"),
    [
        (4, 0, "delete", ErrorCode.OFFSET_OUT_OF_RANGE),
        (-2, 0, "delete", ErrorCode.OFFSET_OUT_OF_RANGE),
        (1, 0, "compact", ErrorCode.POLICY_VIOLATION),
        (1, 9, "delete", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    ],
)
async def test_invalid_requests_are_refused(
    tmp_path: Path, offset: int, partition: int, policy: str, code: ErrorCode
) -> None:
    led(replicas := Replicas(tmp_path), ME, cleanup_policy=policy)
    answer = await delete(replicas, offset, partition=partition)
    assert (answer.error_code, answer.low_watermark) == (code, -1)


async def test_a_former_leader_does_not_vouch_for_the_followers(tmp_path: Path) -> None:
    led(replicas := Replicas(tmp_path), ME, TWO)
    response = asyncio.create_task(delete(replicas, 2))
    await wait_until(lambda: replicas.partition().log_start_offset == 2)
    fetched(replicas, 3, 1)
    replicas.publish(
        partition_image(leader=TWO, leader_epoch=2, partition_epoch=2, replicas=(ME, TWO))
    )
    assert (await response).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_a_replica_that_may_be_elected_is_awaited_even_if_it_is_down(tmp_path: Path) -> None:
    led(replicas := Replicas(tmp_path), ME, TWO, min_insync_replicas="2")
    image = partition_image(replicas=(ME, TWO), isr=(ME,), partition_epoch=2)
    replicas.manager._context.active_brokers.pop(TWO)
    replicas.partition().become_leader(image._replace(elr=(TWO,)))
    assert (await delete(replicas, 2, 1)).error_code == ErrorCode.REQUEST_TIMED_OUT
    assert replicas.partition().log_start_offset == 2


async def test_a_follower_that_leaves_the_isr_is_no_longer_awaited(tmp_path: Path) -> None:
    led(replicas := Replicas(tmp_path), ME, TWO)
    response = asyncio.create_task(delete(replicas, 2))
    await wait_until(lambda: replicas.partition().deletion_waits)
    replicas.manager._context.active_brokers.pop(TWO)
    image = partition_image(replicas=(ME, TWO), isr=(ME,), partition_epoch=2)
    replicas.partition().become_leader(image)
    assert (await response).low_watermark == 2


def test_a_follower_joins_only_once_it_has_saved_the_deletion(tmp_path: Path) -> None:
    led(replicas := Replicas(tmp_path), ME)
    replicas.publish(partition_image(replicas=(ME, TWO), isr=(ME,), partition_epoch=2))
    replicas.partition().delete_before(Offset(2))
    fetched(replicas, 3, 1)
    replicas.partition().on_time_passed(replicas.clock.now_ms)
    assert replicas.proposals.asked == []
    fetched(replicas, 3, 2)
    assert [change.isr for change, _ in replicas.proposals.asked] == [(ME, TWO)]


async def test_on_a_full_disk_the_records_go_first_and_the_save_follows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    led(replicas := Replicas(tmp_path), ME)
    with monkeypatch.context() as full:
        no_space = Mock(side_effect=OSError(errno.ENOSPC, "full"))
        full.setattr("klamm.storage.checkpoint.write_temporary", no_space)
        assert (await delete(replicas, 2, 1)).error_code == ErrorCode.REQUEST_TIMED_OUT
        response = asyncio.create_task(delete(replicas, 2))
        await wait_until(lambda: replicas.partition().deletion_waits)
    assert replicas.partition().log_start_offset == 2
    await replicas.manager.save_log_starts()
    assert (await response).low_watermark == 2


async def test_a_follower_saves_the_deletion_and_reports_it_at_once(tmp_path: Path) -> None:
    never = {"replica.high.watermark.checkpoint.interval.ms": "100000000"}
    never |= {"replica.fetch.wait.max.ms": "100000000", "replica.lag.time.max.ms": "200000000"}
    never |= {"replica.socket.timeout.ms": "200000000"}
    async with two_brokers(tmp_path, **never) as both:
        lead(both, ME, 1)
        append(both[0], b"a", b"b", b"c")
        await wait_until(lambda: both[0].partition().high_watermark == 3)
        assert (await delete(both[0], 2, DEADLINE_MS // 2)).low_watermark == 2
        assert f"{TOPIC} 0 2" in (both[1].directory / LOG_STARTS).read_text()


@pytest.mark.parametrize(
    ("is_restored", "last_epoch", "start"),
    [
        pytest.param(True, 1, 2, id="the same records"),
        pytest.param(True, 0, 0, id="other records at these offsets"),
        pytest.param(True, -1, 0, id="no epoch to compare"),
        pytest.param(False, 1, 0, id="no restore"),
    ],
)
async def test_after_a_restore_a_leader_deletes_what_its_follower_has_deleted(
    replicas: Replicas, is_restored: bool, last_epoch: int, start: int
) -> None:
    if is_restored:
        replicas.image = with_expiry_paused(replicas.image)
    led(replicas, ME, TWO)
    fetched(replicas, 3, 2, last_epoch)
    assert replicas.partition().log_start_offset == start
