"""Which batches of a producer that a partition does not know have to wait for a refused one."""

from uuid import UUID

import pytest

from broker.replica import refused_batches
from broker.replica.producer_state import SEQUENCE_MAX, IncomingBatch
from broker.replica.refused_batches import GIVE_UP_AFTER_MS, RefusedBatches, must_wait, next_refusal
from klamm.common.errors import ErrorCode
from klamm.common.ids import TopicId, TopicPartition

NAME = TopicPartition("orders", 0)
TOPIC_ID = TopicId(UUID(int=1))
FULL = ErrorCode.KAFKA_STORAGE_ERROR
LATE = GIVE_UP_AFTER_MS

Arrival = tuple[int, int, int]
"""Epoch, sequence number and time of a batch."""


def batch(sequence: int, epoch: int = 0, producer_id: int = 7) -> IncomingBatch:
    return IncomingBatch(
        producer_id=producer_id, epoch=epoch, first_sequence=sequence, last_offset_delta=0
    )


CASES: dict[str, tuple[list[Arrival], Arrival, bool]] = {
    "the next batch": ([(0, 0, 0)], (0, 1, 0), True),
    "however late it is": ([(0, 0, 0)], (0, 1, 100 * LATE), True),
    "in the middle of a sequence": ([(0, 40, 0)], (0, 45, 0), True),
    "after a wrap-around": ([(0, SEQUENCE_MAX, 0)], (0, 0, 0), True),
    "the retry": ([(0, 0, 0), (0, 1, 0)], (0, 0, 0), False),
    "an earlier batch": ([(0, 5, 0)], (0, 4, 0), False),
    "after an earlier batch was refused": ([(0, 5, 0), (0, 4, 0)], (0, 5, 0), True),
    "a new epoch": ([(0, 0, 0)], (1, 1, 0), False),
    "after a refusal in the new epoch": ([(0, 3, 0), (1, 0, 0)], (1, 1, 0), True),
    "after a straggler of the old epoch": ([(1, 0, 0), (0, 3, 0)], (1, 1, 0), True),
    "repeated too soon": ([(0, 0, 0), (0, 1, 0)], (0, 1, LATE - 1), True),
    "repeated for long enough": ([(0, 0, 0), (0, 1, 0), (0, 1, 9)], (0, 1, LATE), False),
    "repeated, as is the refused one": ([(0, 0, 0), (0, 1, 0), (0, 0, 9)], (0, 1, LATE), True),
    "repeated, but not the earliest": ([(0, 0, 0), (0, 1, 0), (0, 2, 0)], (0, 2, LATE), True),
    "nor if that came later": ([(0, 0, 0), (0, 2, 0), (0, 1, 0)], (0, 2, LATE), True),
    "two were given up": ([(0, 0, 0), (0, 1, 0), (0, 2, LATE)], (0, 2, 2 * LATE), False),
    "behind the new first one": ([(0, 0, 0), (0, 1, 0), (0, 1, LATE)], (0, 2, LATE), True),
}


@pytest.mark.parametrize(("before", "arrival", "waits"), CASES.values(), ids=CASES)
def test_whether_a_batch_must_wait(before: list[Arrival], arrival: Arrival, waits: bool) -> None:
    refusal = None
    for epoch, sequence, now_ms in before:
        refusal = next_refusal(refusal, batch(sequence, epoch), now_ms)
    epoch, sequence, now_ms = arrival
    assert refusal is not None
    assert must_wait(refusal, batch(sequence, epoch), now_ms) == waits


def test_a_refusal_concerns_one_producer_in_one_partition() -> None:
    batches = RefusedBatches()
    batches.on_refused(NAME, batch(3), FULL, 0)
    batches.on_appended(NAME, TOPIC_ID, [8])
    assert batches.expected_sequence(NAME, TOPIC_ID, batch(4), 0) == 3
    assert batches.expected_sequence(NAME, TOPIC_ID, batch(4, producer_id=8), 0) is None
    assert batches.expected_sequence(TopicPartition("orders", 1), TOPIC_ID, batch(4), 0) is None
    batches.on_appended(NAME, TOPIC_ID, [7])
    assert len(batches) == 0


def test_what_cannot_be_sent_again_with_success_is_not_remembered() -> None:
    batches = RefusedBatches()
    batches.on_refused(NAME, batch(0), ErrorCode.INVALID_RECORD, 0)
    batches.on_refused(("x" * 250, 0), batch(0), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, 0)
    assert len(batches) == 0


def test_beyond_the_limit_idle_partitions_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(refused_batches, "REFUSALS_MAX", 2)
    batches = RefusedBatches()
    names = [TopicPartition("orders", index) for index in range(3)]
    for index in 0, 1, 0, 2:
        batches.on_refused(names[index], batch(0), FULL, 0)
    assert [batches.expected_sequence(name, TOPIC_ID, batch(1), 0) for name in names] == [
        0,
        None,
        0,
    ]
    for producer_id in range(10):
        batches.on_refused(NAME, batch(0, producer_id=producer_id), FULL, 0)
    assert len(batches) == 2


def test_a_refusal_is_remembered_for_a_topic_with_the_longest_name() -> None:
    name = TopicPartition("x" * 249, 0)
    batches = RefusedBatches()
    batches.on_refused(name, batch(0), FULL, 0)
    assert batches.expected_sequence(name, TOPIC_ID, batch(1), 0) == 0
