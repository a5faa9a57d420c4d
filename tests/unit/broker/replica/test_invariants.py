"""A partition notices a bug that violates its invariants, but no disk or peer can violate them."""

import errno
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from broker.replica import follower, retention
from broker.replica.follower import FollowerState, PartitionResponse
from broker.replica.partition import Partition
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.record_batch import assign_offsets
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import append
from tests.unit.broker.replica.disks import DATA

FOLLOWS = partition_image(leader=TWO)


def leading(replicas: Replicas) -> Partition:
    """A leader with one record, which is not committed."""
    replicas.publish(partition_image())
    append(replicas, b"1")
    return replicas.partition()


def respond(partition: Partition, records: bytes = b"", **fields: Any) -> ErrorCode:
    """Give a follower a response of its leader."""
    position = partition.fetch_position()
    assert position is not None
    response = PartitionResponse(position=position, has_records=bool(records), **fields)
    return partition.on_fetch_response(response, records)


def at_offset(offset: int, *values: bytes) -> memoryview:
    records = batch(*values)
    assign_offsets(records, Offset(offset), Epoch(1))
    return records


def take_both_roles(partition: Partition) -> None:
    partition.follower = FollowerState(
        leader=TWO, leader_epoch=Epoch(1), partition_epoch=1, high_watermark=Offset(0)
    )


def commit_without_the_role(partition: Partition) -> None:
    partition.high_watermark = Offset(1)


def append_without_the_role(partition: Partition) -> None:
    partition.log.append(at_offset(1, b"2"))


@pytest.mark.parametrize(
    ("bug", "message"),
    [
        (take_both_roles, "one role at a time"),
        (commit_without_the_role, "the same high watermark"),
        (append_without_the_role, "where its log ends"),
    ],
)
async def test_a_wrong_state_is_noticed_when_time_passes(
    replicas: Replicas, bug: Callable[[Partition], None], message: str
) -> None:
    partition = leading(replicas)
    partition.on_time_passed(0)
    bug(partition)
    with pytest.raises(AssertionError, match=message):
        partition.on_time_passed(0)


async def test_an_uncommitted_record_is_not_deleted(replicas: Replicas) -> None:
    with pytest.raises(AssertionError, match="only committed records are deleted"):
        leading(replicas).delete_before(Offset(1))


async def test_an_uncommitted_record_does_not_expire(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "expired_before", lambda *_, **__: Offset(1))
    with pytest.raises(AssertionError, match="only committed records expire"):
        leading(replicas).expire()


async def test_a_follower_does_not_commit_records_that_it_lacks(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    replicas.publish(FOLLOWS)
    assert respond(replicas.partition(), high_watermark=7) is ErrorCode.NONE
    monkeypatch.setattr(
        follower, "on_caught_up_to", lambda state, _, told: replace(state, high_watermark=told)
    )
    with pytest.raises(AssertionError, match="beyond the end of the log"):
        respond(replicas.partition(), high_watermark=7)


async def test_a_leader_that_names_offsets_within_a_batch_stops_no_follower(
    replicas: Replicas,
) -> None:
    replicas.publish(FOLLOWS)
    partition = replicas.partition()
    respond(partition, bytes(at_offset(0, b"1", b"2", b"3")), high_watermark=2)
    respond(partition, diverging=OffsetAndEpoch(Epoch(1), Offset(2)))
    assert partition.log.end_offset < partition.high_watermark
    partition.on_time_passed(0)
    respond(partition, high_watermark=2, log_start_offset=2)
    replicas.publish(partition_image(leader_epoch=2, partition_epoch=2, isr=(ME,)))
    partition.on_time_passed(0)


async def test_a_disk_that_fails_while_a_log_is_emptied_stops_no_broker() -> None:
    files = SimFiles()
    files.make_directory(DATA)
    replicas = Replicas(DATA, files=files)
    replicas.publish(FOLLOWS)
    partition = replicas.partition()
    files.fail("sync_directory", errno.EIO)
    respond(partition, error=ErrorCode.OFFSET_OUT_OF_RANGE, log_start_offset=7)
    replicas.flush()
    assert partition.offline_reason is not None
    partition.on_time_passed(0)
    partition.retire()
