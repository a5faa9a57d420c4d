"""The producer state of a large log is computed in pieces, so that other clients are served."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from broker.replica import producer_state_manager
from broker.replica.follower import FetchAnswer
from broker.replica.partition import Partition
from broker.replica.producer_state_manager import PIECE_BYTES, ProducerStateManager
from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset, OffsetAndEpoch
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image
from tests.unit.broker.replica.brokers import restarted


def send(held: Partition, producer_id: int, sequence: int) -> None:
    data = batch(
        bytes(PIECE_BYTES), producer_id=producer_id, producer_epoch=0, base_sequence=sequence
    )
    held.append_as_leader(data, needs_in_sync=False)


def check_state(held: Partition, *producers: int) -> None:
    """Check that the state has these producers, and is that of the log."""
    fresh = ProducerStateManager()
    fresh.replay(held.log, Offset(0), now_ms=0)
    assert {*held.producers.table} == {*fresh.table} == {*producers}
    for producer in producers:
        assert held.producers.table[producer].batches == fresh.table[producer].batches


async def test_before_a_truncation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a restart, only the state at the end of the log is known."""
    monkeypatch.setattr(producer_state_manager, "NEAR_RECORDS", 1)
    before = Replicas(tmp_path)
    before.publish(partition_image(replicas=(ME, TWO)))
    for producer_id in (1, 2, 3, 4):
        send(before.partition(), producer_id, 0)
    again = await restarted(before)
    again.publish(partition_image(replicas=(ME, TWO), leader=TWO, leader_epoch=2))
    held = again.partition()
    work = list[Iterator[None]]()
    held._context.in_pieces = work.append
    position = held.fetch_position()
    assert position is not None
    diverging = OffsetAndEpoch(epoch=position.last_fetched_epoch, offset=Offset(3))
    answer = FetchAnswer(position=position, diverging=diverging)
    for _ in range(2):
        assert held.on_fetch_answered(answer, b"") is ErrorCode.REPLICA_NOT_AVAILABLE
        assert held.log.end_offset == 4
    (steps,) = work
    assert len(list(steps)) == 3
    assert held.on_fetch_answered(answer, b"") is ErrorCode.NONE
    assert held.log.end_offset == 3
    check_state(held, 1, 2, 3)
