"""What a partition knows about transactions: which are open, which were aborted, and what it
refuses."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.replica import producer_state_manager
from broker.replica.markers import marker_batch
from broker.replica.producer_state import (
    EPOCH_MAX,
    NO_PRODUCERS,
    Duplicate,
    IncomingBatch,
    Marker,
    Producers,
    check,
    check_marker,
    check_transaction,
    last_marker_offset,
    with_batch,
    with_marker,
    without_expired,
)
from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset
from klamm.storage.log import Log
from klamm.storage.record_batch import build_batch, empty_batch, iter_batches
from klamm.storage.records import NewRecord
from tests.sim.disk import SimFiles

PID = 7
NOW_MS = 5
CHECKSUM_AT = 17
PRODUCER_ID_AT = 43
"""Positions in the header of a batch."""


def batch(sequence: int = 0, epoch: int = 1, transactional: bool = True) -> IncomingBatch:
    return IncomingBatch(
        producer_id=PID,
        epoch=epoch,
        first_sequence=sequence,
        last_offset_delta=0,
        is_transactional=transactional,
    )


def marker(epoch: int = 1, coordinator_epoch: int = 3) -> Marker:
    return Marker(PID, epoch, is_commit=True, coordinator_epoch=coordinator_epoch)


def raised(epoch: int) -> Marker:
    """A marker of transaction version 2."""
    return marker(epoch)._replace(transaction_version=2)


def after(*events: IncomingBatch | Marker) -> Producers:
    """Returns the producer state after these batches and markers, beginning at offset 10."""
    table = NO_PRODUCERS
    for offset, event in enumerate(events, 10):
        if isinstance(event, Marker):
            table = with_marker(table, event, Offset(offset), NOW_MS)
        else:
            table = with_batch(table, event, Offset(offset), NOW_MS)
    return table


WRONG = ErrorCode.INVALID_TXN_STATE
FENCED = ErrorCode.TRANSACTION_COORDINATOR_FENCED


@pytest.mark.parametrize(
    ("before", "now", "verification_guard", "code"),
    [
        ([], batch(), None, WRONG),
        ([], batch(), -1, ErrorCode.NONE),
        ([batch()], batch(1), None, ErrorCode.NONE),
        ([batch()], batch(1, transactional=False), None, WRONG),
        ([batch(transactional=False)], batch(1, transactional=False), None, ErrorCode.NONE),
        # It was verified, but then the transaction has ended.
        ([batch(), marker()], batch(1), -1, WRONG),
        ([batch(), marker()], batch(1), 11, ErrorCode.NONE),
        ([batch(), marker(), batch(1), marker()], batch(2), 11, WRONG),
        # From a new epoch, while a transaction of the old one is open.
        ([batch()], batch(epoch=2), None, WRONG),
    ],
)
def test_which_transactional_batches_are_accepted(
    before: list[IncomingBatch | Marker],
    now: IncomingBatch,
    verification_guard: int | None,
    code: ErrorCode,
) -> None:
    at = None if verification_guard is None else Offset(verification_guard)
    assert check_transaction(after(*before), now, at) is code


@pytest.mark.parametrize(
    ("before", "now", "code"),
    [
        ([], marker(), ErrorCode.NONE),
        ([batch()], marker(), ErrorCode.NONE),
        ([batch()], marker(epoch=2), ErrorCode.NONE),
        ([batch(epoch=2)], marker(), ErrorCode.INVALID_PRODUCER_EPOCH),
        ([batch(), marker()], marker(), ErrorCode.NONE),
        ([marker()], marker(coordinator_epoch=2), FENCED),
        ([marker(), batch()], marker(coordinator_epoch=2), FENCED),
        ([], raised(2), ErrorCode.NONE),
        ([batch()], raised(2), ErrorCode.NONE),
        ([batch(), raised(2)], raised(2), Duplicate(Offset(11), Offset(11))),
        ([batch(), raised(2), batch(epoch=2)], raised(2), ErrorCode.INVALID_PRODUCER_EPOCH),
        ([batch(epoch=EPOCH_MAX)], raised(EPOCH_MAX), ErrorCode.NONE),
    ],
)
def test_which_markers_are_accepted(
    before: list[IncomingBatch | Marker], now: Marker, code: Duplicate | ErrorCode
) -> None:
    assert check_marker(after(*before), now) == code


def test_a_marker_does_not_change_the_sequence_number() -> None:
    table = after(batch(), marker())
    assert check(table, batch(1)) is ErrorCode.NONE, (
        "sequence numbers must continue in the next transaction"
    )
    assert check(table, batch(2)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    table = after(batch(), marker(epoch=2))
    assert check(table, batch(1)) is ErrorCode.INVALID_PRODUCER_EPOCH
    assert check(table, batch(1, epoch=2)) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert check(table, batch(0, epoch=2)) is ErrorCode.NONE
    assert last_marker_offset(table, PID) == 11


def test_a_batch_of_an_ended_transaction_has_no_duplicate() -> None:
    assert check(after(batch()), batch()) == Duplicate(Offset(10), Offset(10))
    assert check(after(batch(), marker()), batch()) is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_open_transactions_do_not_expire() -> None:
    assert PID in without_expired(after(batch()), NOW_MS + 100, 10)
    assert PID not in without_expired(after(batch(), marker()), NOW_MS + 100, 10)


class ProducerLog:
    """A log with its producer state."""

    def __init__(self) -> None:
        self.files = SimFiles()
        self.log = Log.open(self.files, Path("/log"))
        self.memory = ProducerStateManager()
        self.sequences: dict[int, int] = {}

    def write(self, producer_id: int) -> None:
        sequence = self.sequences.get(producer_id, 0)
        self.sequences[producer_id] = sequence + 1
        self._append(
            build_batch(
                [NewRecord(value=b"v")],
                base_offset=self.log.end_offset,
                leader_epoch=Epoch(1),
                timestamp_ms=0,
                transactional=True,
                producer_id=producer_id,
                producer_epoch=0,
                base_sequence=sequence,
            )
        )

    def end(self, producer_id: int, is_commit: bool) -> None:
        of = Marker(producer_id, 0, is_commit, 0)
        made = marker_batch(of, Epoch(1), 0)
        made[:8] = self.log.end_offset.to_bytes(8)
        self._append(bytes(made))

    def _append(self, data: bytes) -> None:
        ((header, batch),) = iter_batches(data)
        self.log.append(data)
        self.memory.apply_batch(header, batch, NOW_MS)

    def cut(self, count: int) -> None:
        end = Offset(max(0, self.log.end_offset - count))
        self.memory = self.memory.truncated(end, self.log, NOW_MS)
        self.log.truncate_to(end)


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.integers(1, 3)),
        st.tuples(st.sampled_from(["commit", "abort"]), st.integers(1, 3)),
        st.tuples(st.just("cut"), st.integers(1, 9)),
    ),
    max_size=50,
)


def facts(memory: ProducerStateManager) -> tuple[object, ...]:
    return memory.table, list(memory.aborted), memory.first_unstable_offset


@pytest.mark.slow
@given(STEPS, st.integers(1, 4))
def test_open_and_aborted_transactions_are_those_in_the_log(
    steps: list[tuple[str, int]], spacing: int
) -> None:
    """After any truncation. Compares the state after a replay, from a snapshot, and from a simple
    implementation."""
    real = producer_state_manager.SAVE_INTERVAL_BATCHES
    producer_state_manager.SAVE_INTERVAL_BATCHES = spacing
    try:
        world = ProducerLog()
        for kind, value in steps:
            if kind == "write":
                world.write(value)
            elif kind == "cut":
                world.cut(value)
            else:
                world.end(value, kind == "commit")
            world.memory.on_high_watermark(world.log.end_offset)
            fresh = ProducerStateManager()
            fresh.replay(world.log, Offset(0), NOW_MS)
            assert facts(world.memory) == facts(fresh)
            restored = ProducerStateManager()
            data = world.memory.snapshot(world.log.epochs)
            assert restored.restore(data, world.log.epochs, NOW_MS) == world.log.end_offset
            assert facts(restored) == facts(fresh)
            began = [
                producer.txn_first_offset
                for producer in fresh.table.values()
                if producer.txn_first_offset >= 0
            ]
            assert fresh.first_unstable_offset == min(began, default=None)
    finally:
        producer_state_manager.SAVE_INTERVAL_BATCHES = real


@given(STEPS, st.integers(0, 50), st.integers(0, 50))
def test_the_aborted_transactions_of_a_range(
    steps: list[tuple[str, int]], start: int, end: int
) -> None:
    world = ProducerLog()
    for kind, value in steps:
        if kind == "write":
            world.write(value)
        elif kind != "cut":
            world.end(value, kind == "commit")
            world.memory.on_high_watermark(world.log.end_offset)
    found = world.memory.aborted_between(Offset(start), Offset(end))
    assert found == [
        transaction
        for transaction in world.memory.aborted
        if transaction.marker_offset >= start and transaction.first_offset < end
    ]


def test_a_transaction_ends_for_readers_when_its_marker_is_committed() -> None:
    world = ProducerLog()
    world.write(1)
    world.write(2)
    world.end(2, is_commit=True)
    world.end(1, is_commit=True)
    memory = world.memory
    assert memory.first_unstable_offset == 0
    memory.on_high_watermark(Offset(3))
    assert memory.first_unstable_offset == 0, "the next leader may not have the marker"
    memory.on_high_watermark(Offset(4))
    assert memory.first_unstable_offset is None


def test_transactions_before_the_log_start_are_forgotten() -> None:
    world = ProducerLog()
    for _ in range(3):
        world.write(1)
        world.end(1, is_commit=False)
    world.memory.expire(NOW_MS, 1_000, Offset(4))
    assert [transaction.first_offset for transaction in world.memory.aborted] == [4]


def test_a_truncation_does_not_reopen_a_transaction_of_an_expired_producer() -> None:
    """Once, the state went back to a table that was saved during the transaction. Consumers with
    read_committed then waited for its end for ever."""
    world = ProducerLog()
    world.write(1)
    world.memory.begin_at(world.log.end_offset)
    world.end(1, is_commit=True)
    world.memory.on_high_watermark(world.log.end_offset)
    world.memory.expire(NOW_MS + 2, expiration_ms=1, log_start_offset=Offset(0))
    assert not world.memory.has_state
    world.log.append(empty_batch(Offset(2), Offset(2), Epoch(1)))
    world.cut(1)
    assert world.memory.first_unstable_offset is None


def test_a_truncation_does_not_reopen_a_transaction_whose_marker_is_deleted() -> None:
    world = ProducerLog()
    world.write(1)
    world.memory.begin_at(world.log.end_offset)
    world.end(1, is_commit=True)
    world.log.roll()
    world.log.delete_before(Offset(2))
    world.write(2)
    state = world.memory.truncated(Offset(2), world.log, NOW_MS)
    assert (list(state.table), state.first_unstable_offset) == ([1], None)


def test_a_transaction_ends_if_its_marker_is_deleted_between_two_pieces_of_a_replay() -> None:
    world = ProducerLog()
    world.write(1)
    world.end(1, is_commit=True)
    world.log.roll()
    world.write(2)
    state, start = world.memory.saved_state_before(Offset(2), world.log)
    pieces = state.replay_in_pieces(world.log, start, NOW_MS, piece_bytes=1, up_to=Offset(2))
    next(pieces)
    world.log.delete_before(Offset(2))
    list(pieces)
    assert state.first_unstable_offset is None


def test_a_truncation_keeps_no_sequence_number_whose_successor_was_compacted() -> None:
    """The producer's next batch would be out of order."""
    world = ProducerLog()
    for _ in range(3):
        world.write(1)
    compacted = ProducerLog().log
    compacted.truncate_fully_and_start_at(Offset(1))
    compacted.append(empty_batch(Offset(1), Offset(1), Epoch(1)))
    assert not world.memory.truncated(Offset(2), compacted, NOW_MS).table


def test_a_snapshot_does_not_reopen_a_transaction_whose_marker_is_purged() -> None:
    """The snapshot is from before the marker. The state of later producers must be complete."""
    world = ProducerLog()
    world.write(1)
    snapshot = world.memory.snapshot(world.log.epochs)
    restored = ProducerStateManager()
    start = restored.restore(snapshot, world.log.epochs, NOW_MS)
    assert restored.first_unstable_offset == 0

    later = ProducerLog()
    later.log.append(empty_batch(Offset(0), Offset(1), Epoch(1), is_purged=True))
    later.write(2)
    later.end(2, is_commit=False)
    later.write(3)
    restored.replay(later.log, start, NOW_MS)
    assert restored.table == later.memory.table
    assert (list(restored.aborted), restored.first_unstable_offset) == (
        list(later.memory.aborted),
        4,
    )
