"""Idempotent producers: whether a batch is new, a duplicate or out of order."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.replica.producer_state import (
    ALL_PRODUCERS_MAX,
    NO_PRODUCERS,
    PRODUCERS_MAX,
    PRODUCERS_MIN,
    RECENT_MS,
    SEQUENCE_MAX,
    Duplicate,
    IncomingBatch,
    Marker,
    Producers,
    check,
    next_producer_limit,
    with_batch,
    with_marker,
    without_expired,
)
from klamm.common.errors import ErrorCode
from klamm.common.ids import Offset

PID = 77


def batch(first: int, count: int = 1, epoch: int = 0) -> IncomingBatch:
    return IncomingBatch(
        producer_id=PID, epoch=epoch, first_sequence=first, last_offset_delta=count - 1
    )


def after(*batches: IncomingBatch) -> Producers:
    """Returns the producer state after these batches, beginning at offset 100."""
    producers = NO_PRODUCERS
    offset = 100
    for one_batch in batches:
        producers = with_batch(producers, one_batch, Offset(offset), now_ms=0)
        offset += one_batch.last_offset_delta + 1
    return producers


SIX_BATCHES = [batch(number) for number in range(6)]


@pytest.mark.parametrize(
    ("before", "now", "verdict"),
    [
        # An unknown producer may begin with any sequence number: its state may have expired.
        ([], batch(0), ErrorCode.NONE),
        ([], batch(5), ErrorCode.NONE),
        # Otherwise only the next sequence number is accepted.
        ([batch(0, 3)], batch(3), ErrorCode.NONE),
        ([batch(0, 3)], batch(4), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        ([batch(0, 3)], batch(2), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        # A retry gets the first offset, also after four more batches.
        ([batch(0, 3)], batch(0, 3), Duplicate(Offset(100), Offset(102))),
        (SIX_BATCHES, batch(5), Duplicate(Offset(105), Offset(105))),
        (SIX_BATCHES, batch(1), Duplicate(Offset(101), Offset(101))),
        # Too old to be remembered, or only similar to an earlier batch.
        (SIX_BATCHES, batch(0), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        ([batch(0, 3)], batch(0, 2), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        # Producer epochs.
        ([batch(0, epoch=4)], batch(1, epoch=3), ErrorCode.INVALID_PRODUCER_EPOCH),
        ([batch(0, epoch=4)], batch(0, epoch=5), ErrorCode.NONE),
        ([batch(0, epoch=4)], batch(1, epoch=5), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        # After 2^31 - 1 comes 0, between batches and within one.
        ([batch(SEQUENCE_MAX)], batch(0), ErrorCode.NONE),
        ([batch(SEQUENCE_MAX - 1, 4)], batch(2), ErrorCode.NONE),
        (
            [batch(SEQUENCE_MAX - 1, 4)],
            batch(SEQUENCE_MAX - 1, 4),
            Duplicate(Offset(100), Offset(103)),
        ),
    ],
)
def test_which_batches_are_accepted(
    before: list[IncomingBatch], now: IncomingBatch, verdict: Duplicate | ErrorCode
) -> None:
    assert check(after(*before), now) == verdict


@given(st.lists(st.integers(1, 9), min_size=1, max_size=20), st.integers(0, SEQUENCE_MAX))
def test_each_batch_is_appended_once(counts: list[int], first: int) -> None:
    producers = NO_PRODUCERS
    sequence = first
    offset = 0
    for count in counts:
        sent = batch(sequence, count)
        assert check(producers, sent) is ErrorCode.NONE
        producers = with_batch(producers, sent, Offset(offset), now_ms=0)
        assert check(producers, sent) == Duplicate(Offset(offset), Offset(offset + count - 1))
        sequence = (sequence + count) % (SEQUENCE_MAX + 1)
        offset += count


def test_inactive_producers_expire() -> None:
    producers = with_batch(NO_PRODUCERS, batch(0), Offset(0), now_ms=1_000)
    assert PID in without_expired(producers, now_ms=1_999, expiration_ms=1_000)
    assert PID not in without_expired(producers, now_ms=2_000, expiration_ms=1_000)


def test_the_least_active_producers_are_forgotten_if_there_are_too_many() -> None:
    some = with_batch(NO_PRODUCERS, batch(0), Offset(0), now_ms=1)
    entry = some[PID]
    many = NO_PRODUCERS.update(dict.fromkeys(range(PRODUCERS_MAX), entry))
    newest = IncomingBatch(producer_id=-5, epoch=0, first_sequence=0, last_offset_delta=0)
    left = without_expired(
        with_batch(many, newest, Offset(1), now_ms=2),
        now_ms=RECENT_MS + 2,
        expiration_ms=2 * RECENT_MS,
    )
    assert len(left) == PRODUCERS_MAX
    assert -5 in left


def test_the_partitions_with_the_most_producers_lose_some_if_a_broker_has_too_many() -> None:
    sizes = [90_000] * 10 + [200] * 100
    limit = PRODUCERS_MAX
    for _ in range(20):
        limit = next_producer_limit(limit, sum(sizes))
        sizes = [min(size, limit) for size in sizes]
    assert sum(sizes) <= ALL_PRODUCERS_MAX
    assert sizes[-1] == 200
    assert next_producer_limit(PRODUCERS_MAX, 0) == PRODUCERS_MAX
    assert next_producer_limit(PRODUCERS_MIN, 10**9) == PRODUCERS_MIN


def test_a_producer_of_which_only_a_marker_is_known_must_begin_with_sequence_0() -> None:
    """As in Kafka, although an unknown producer may begin with any."""
    producers = with_marker(
        NO_PRODUCERS, Marker(PID, 0, True, coordinator_epoch=0), Offset(8), now_ms=0
    )
    assert check(producers, batch(1)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert check(producers, batch(0, epoch=1)) is ErrorCode.NONE
