"""The producer state of a large log is computed in pieces, so that other clients are served."""

import errno
from collections.abc import Iterator
from itertools import islice

import pytest

from broker.replica import producer_state_manager
from broker.replica.follower import PartitionResponse
from broker.replica.partition import Partition
from broker.replica.producer_state_manager import PIECE_BYTES, ProducerStateManager
from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset, OffsetAndEpoch
from tests.sim.disk import SimFiles
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.disks import DATA, replicas_on, start


def send(held: Partition, producer_id: int, sequence: int) -> None:
    data = batch(
        bytes(PIECE_BYTES), producer_id=producer_id, producer_epoch=0, base_sequence=sequence
    )
    held.append_as_leader(data, requires_min_isr=False)


def check_state(held: Partition, *producers: int) -> None:
    """Check that the state has these producers, and is that of the log."""
    fresh = ProducerStateManager()
    fresh.replay(held.log, Offset(0), now_ms=0)
    assert {*held.producers.table} == {*fresh.table} == {*producers}
    for producer in producers:
        assert held.producers.table[producer].batches == fresh.table[producer].batches


class Follower:
    """A follower with a batch of each of four producers, after a restart: only the state at the end
    of its log is known. Its leader lacks the last batch."""

    def __init__(self, files: SimFiles, replicas: Replicas) -> None:
        self.files = files
        self.replicas = replicas
        self.partition = replicas.partition()
        self.work = list[Iterator[None]]()
        self.partition._context.run_in_steps = self.work.append

    def diverge(self, offset: int = 3) -> ErrorCode:
        position = self.partition.fetch_position()
        assert position is not None
        diverging = OffsetAndEpoch(epoch=position.last_fetched_epoch, offset=Offset(offset))
        answer = PartitionResponse(position=position, diverging=diverging)
        return self.partition.on_fetch_response(answer, b"")


@pytest.fixture
async def follower(monkeypatch: pytest.MonkeyPatch) -> Follower:
    monkeypatch.setattr(producer_state_manager, "QUICK_REPLAY_RECORDS_MAX", 1)
    files = SimFiles()
    before = replicas_on(DATA, files)
    before.publish(partition_image(replicas=(ME, TWO)))
    for producer_id in (1, 2, 3, 4):
        send(before.partition(), producer_id, 0)
    await before.manager.stop()
    again = await start(files)
    again.publish(partition_image(replicas=(ME, TWO), leader=TWO, leader_epoch=2))
    return Follower(files, again)


async def test_before_a_truncation(follower: Follower) -> None:
    for _ in range(2):
        assert follower.diverge() is ErrorCode.REPLICA_NOT_AVAILABLE
        assert follower.partition.log.end_offset == 4
    (steps,) = follower.work
    assert len(list(steps)) == 3
    assert follower.diverge() is ErrorCode.NONE
    assert follower.partition.log.end_offset == 3
    check_state(follower.partition, 1, 2, 3)


@pytest.mark.parametrize("pieces", [0, 1])
async def test_a_replay_ends_when_its_topic_is_deleted(follower: Follower, pieces: int) -> None:
    """Once, it ended the broker."""
    follower.diverge()
    (steps,) = follower.work
    assert len(list(islice(steps, pieces))) == pieces
    follower.replicas.remove()
    assert list(steps) == []


@pytest.mark.parametrize("pieces", [0, 1])
async def test_a_replay_for_another_offset_is_not_used(follower: Follower, pieces: int) -> None:
    follower.diverge(3)
    assert len(list(islice(follower.work[0], pieces))) == pieces
    follower.diverge(2)
    for steps in reversed(follower.work):
        list(steps)
    assert follower.diverge(2) is ErrorCode.NONE
    check_state(follower.partition, 1, 2)


async def test_a_replay_without_a_free_descriptor_is_repeated(follower: Follower) -> None:
    follower.files.fail("open", errno.EMFILE)
    for _ in range(2):
        assert follower.diverge() is ErrorCode.REPLICA_NOT_AVAILABLE
        list(follower.work.pop())
    assert follower.diverge() is ErrorCode.NONE
    check_state(follower.partition, 1, 2, 3)


async def test_a_replay_that_cannot_read_the_log_truncates_nothing(follower: Follower) -> None:
    follower.diverge()
    follower.files.fail("read", path=".log")
    list(follower.work.pop())
    assert follower.partition.offline_reason is not None
    assert follower.partition.log.end_offset == 4
