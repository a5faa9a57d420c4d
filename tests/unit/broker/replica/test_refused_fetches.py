"""Responses of a leader that a follower must not apply to its log."""

import errno

import pytest

from broker.replica.follower import PartitionResponse
from broker.replica.partition import Partition
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.record_batch import assign_offsets, empty_batch
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import append
from tests.unit.broker.replica.disks import DATA, replicas_on


@pytest.fixture
def files() -> SimFiles:
    return SimFiles()


@pytest.fixture
def replicas(files: SimFiles) -> Replicas:
    """A follower in leader epoch 2, with three committed records of epoch 1."""
    replicas = replicas_on(DATA, files)
    replicas.publish(partition_image(replicas=(ME,)))
    append(replicas, b"1", b"2", b"3")
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, partition_epoch=2))
    replicas.losses.reported.clear()
    return replicas


def at(offset: int) -> bytes:
    """A batch of the leader, with one record."""
    records = batch(b"fetched")
    assign_offsets(records, Offset(offset), Epoch(2))
    return bytes(records)


def damaged(records: bytes, position: int = -1) -> bytes:
    changed = bytearray(records)
    changed[position] ^= 1
    return bytes(changed)


def with_records(partition: Partition) -> PartitionResponse:
    position = partition.fetch_position()
    assert position is not None
    return PartitionResponse(position=position, has_records=True, high_watermark=Offset(9))


@pytest.mark.parametrize(
    "records",
    [
        pytest.param(at(2), id="a record that it has"),
        pytest.param(at(4), id="a gap"),
        pytest.param(at(3) + at(3), id="a batch twice"),
        pytest.param(at(3) + at(5), id="a gap between batches"),
        pytest.param(at(3) + damaged(at(4)), id="a damaged batch"),
        pytest.param(
            damaged(empty_batch(Offset(1), Offset(5), Epoch(2)), position=26),
            id="a filler with a damaged last offset",
        ),
    ],
)
def test_records_that_do_not_continue_the_log_are_not_appended(
    replicas: Replicas, records: bytes
) -> None:
    follows = replicas.partition()
    assert follows.on_fetch_response(with_records(follows), records) is ErrorCode.CORRUPT_MESSAGE
    assert (follows.log.end_offset, follows.high_watermark) == (3, 3)
    assert follows.on_fetch_response(with_records(follows), at(3)) is ErrorCode.NONE
    assert follows.log.end_offset == 4


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("is_empty", [False, True], ids=["shorter log", "empty log"])
def test_a_follower_keeps_committed_records_that_its_leader_has_lost(
    replicas: Replicas, is_empty: bool, is_damaged: bool
) -> None:
    """It reports the leader, unless its own log is damaged, and so may be the wrong one."""
    follows = replicas.partition()
    follows.log.active_segment.file.is_damaged = is_damaged
    position = with_records(follows).position
    answer = PartitionResponse(position=position, diverging=OffsetAndEpoch(Epoch(1), Offset(2)))
    if is_empty:
        code = ErrorCode.OFFSET_OUT_OF_RANGE
        answer = PartitionResponse(position=position, error=code, log_start_offset=Offset(0))
    for _ in range(2):
        assert follows.on_fetch_response(answer, b"") is ErrorCode.OFFSET_OUT_OF_RANGE
    assert (follows.log.end_offset, follows.high_watermark) == (3, 3)
    assert replicas.losses.reported == ([] if is_damaged else [(0, 2, False)] * 2)


def test_a_follower_whose_disk_has_failed_acknowledges_nothing_more(
    replicas: Replicas, files: SimFiles
) -> None:
    follows = replicas.partition()
    answer = with_records(follows)
    files.fail("append", errno.EIO, path=".log")
    for _ in range(2):
        follows.on_fetch_response(answer, at(3))
        assert follows.fetch_position() is None
        assert (follows.log.end_offset, follows.high_watermark) == (3, 3)
