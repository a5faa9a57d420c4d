"""The effect of each request on a transaction, with the error codes and epochs of Apache Kafka."""

from dataclasses import replace
from typing import Any

import pytest

from broker.replica.producer_state import EPOCH_MAX, ProducerEpoch
from broker.transactions import state
from broker.transactions.state import Transaction, TransactionStatus
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.storage.record_batch import NO_PRODUCER_ID

ONE = TopicPartition("t", 1)
TWO = TopicPartition("t", 2)
ID = 40
NEW_ID = 41
EPOCH = 5
NOW_MS = 1_000
MINE = ProducerEpoch(ID, EPOCH)


def known(status: TransactionStatus = TransactionStatus.EMPTY, **more: Any) -> Transaction:
    partitions = (
        frozenset([ONE]) if status in (TransactionStatus.ONGOING, *state.PREPARED) else frozenset()
    )
    made = Transaction(
        producer_id=ID,
        epoch=EPOCH,
        timeout_ms=60,
        last_update_ms=NOW_MS,
        start_ms=NOW_MS,
        status=status,
        partitions=partitions,
    )
    return replace(made, **more)


def begun(before: Transaction | None, asked: ProducerEpoch | None = None) -> Transaction:
    return state.init_producer(before, asked, 70, NEW_ID, NOW_MS)


@pytest.mark.parametrize(
    ("before", "asked", "after"),
    [
        (None, None, (NEW_ID, 0)),
        # The former producer is fenced.
        (known(), None, (ID, 6)),
        (known(TransactionStatus.COMPLETE_COMMIT), None, (ID, 6)),
        # A producer continues after an error, and retries if it got no response (KIP-360).
        (known(), MINE, (ID, 6)),
        (known(previous_producer_id=ID), ProducerEpoch(ID, 4), (ID, EPOCH)),
        # All epochs of the producer id are used up, so there is another id.
        (known(epoch=EPOCH_MAX - 1), None, (NEW_ID, 0)),
        (known(epoch=EPOCH_MAX), None, (NEW_ID, 0)),
        (known(epoch=EPOCH_MAX - 1), ProducerEpoch(ID, EPOCH_MAX - 1), (NEW_ID, 0)),
        (
            known(epoch=0, previous_producer_id=39),
            ProducerEpoch(39, EPOCH_MAX - 1),
            (ID, 0),
        ),
    ],
)
def test_init_producer_id(
    before: Transaction | None, asked: ProducerEpoch | None, after: tuple[int, int]
) -> None:
    made = begun(before, asked)
    assert made.producer == after
    assert made.status is TransactionStatus.EMPTY


@pytest.mark.parametrize(
    "asked", [ProducerEpoch(ID, 4), ProducerEpoch(ID, 6), ProducerEpoch(99, EPOCH)]
)
def test_a_fenced_producer_cannot_begin_again(asked: ProducerEpoch) -> None:
    with pytest.raises(ApiError) as raised:
        begun(known(), asked)
    assert raised.value.code is ErrorCode.PRODUCER_FENCED


def test_partitions_are_added() -> None:
    made = state.add_partitions(known(), MINE, frozenset([ONE]), 0, 7)
    assert (made.status, made.partitions, made.start_ms) == (
        TransactionStatus.ONGOING,
        frozenset([ONE]),
        7,
    )
    assert state.add_partitions(made, MINE, frozenset([ONE]), 0, 8) is made, (
        "an unchanged transaction must not be written"
    )
    more = state.add_partitions(made, MINE, frozenset([TWO]), 0, 9)
    assert (more.partitions, more.start_ms) == (frozenset([ONE, TWO]), 7)
    after = state.add_partitions(
        known(TransactionStatus.COMPLETE_ABORT), MINE, frozenset([TWO]), 0, 9
    )
    assert after.partitions == {TWO}


@pytest.mark.parametrize(
    ("before", "producer", "code"),
    [
        (None, MINE, ErrorCode.INVALID_PRODUCER_ID_MAPPING),
        (known(), ProducerEpoch(99, EPOCH), ErrorCode.INVALID_PRODUCER_ID_MAPPING),
        (known(), ProducerEpoch(ID, 4), ErrorCode.PRODUCER_FENCED),
        (known(), ProducerEpoch(ID, 6), ErrorCode.PRODUCER_FENCED),
    ],
)
def test_wrong_producer_ids_and_epochs_are_refused(
    before: Transaction | None, producer: ProducerEpoch, code: ErrorCode
) -> None:
    for ask in (
        lambda: state.add_partitions(before, producer, frozenset([ONE]), 0, NOW_MS),
        lambda: state.end_transaction(before, producer, True, 0, NEW_ID, NOW_MS),
        lambda: state.end_transaction(before, producer, True, 2, NEW_ID, NOW_MS),
        lambda: state.check_partition(before, producer, ONE),
    ):
        with pytest.raises(ApiError) as raised:
            ask()
        assert raised.value.code is code


ABORTABLE = ErrorCode.TRANSACTION_ABORTABLE


@pytest.mark.parametrize(
    ("before", "partition", "code"),
    [
        (known(TransactionStatus.ONGOING), ONE, ErrorCode.NONE),
        (known(TransactionStatus.ONGOING), TWO, ABORTABLE),
        (known(TransactionStatus.COMPLETE_COMMIT), ONE, ABORTABLE),
        (known(), ONE, ABORTABLE),
    ],
)
def test_partitions_are_verified(
    before: Transaction, partition: TopicPartition, code: ErrorCode
) -> None:
    assert state.check_partition(before, MINE, partition) is code


@pytest.mark.parametrize("status", state.PREPARED)
def test_no_partition_is_added_while_the_transaction_ends(status: TransactionStatus) -> None:
    with pytest.raises(ApiError) as raised:
        state.check_partition(known(status), MINE, ONE)
    assert raised.value.code is ErrorCode.CONCURRENT_TRANSACTIONS


COMMIT = True
ABORT = False


@pytest.mark.parametrize(
    ("status", "is_commit", "after"),
    [
        (TransactionStatus.ONGOING, COMMIT, TransactionStatus.PREPARE_COMMIT),
        (TransactionStatus.ONGOING, ABORT, TransactionStatus.PREPARE_ABORT),
        # A retry, as after a lost response.
        (TransactionStatus.COMPLETE_COMMIT, COMMIT, TransactionStatus.COMPLETE_COMMIT),
        (TransactionStatus.COMPLETE_ABORT, ABORT, TransactionStatus.COMPLETE_ABORT),
        (TransactionStatus.COMPLETE_COMMIT, ABORT, None),
        (TransactionStatus.COMPLETE_ABORT, COMMIT, None),
        (TransactionStatus.EMPTY, COMMIT, None),
        (TransactionStatus.EMPTY, ABORT, None),
    ],
)
def test_the_end_of_a_transaction_in_version_0(
    status: TransactionStatus, is_commit: bool, after: TransactionStatus | None
) -> None:
    before = known(status)
    if after is None:
        with pytest.raises(ApiError) as raised:
            state.end_transaction(before, MINE, is_commit, 0, NO_PRODUCER_ID, NOW_MS)
        assert raised.value.code is ErrorCode.INVALID_TXN_STATE
        return
    made = state.end_transaction(before, MINE, is_commit, 0, NO_PRODUCER_ID, NOW_MS)
    assert made.status is after
    assert made.producer == MINE, "the epoch must not change"
    assert (made is before) == (status is after)


@pytest.mark.parametrize("is_commit", [COMMIT, ABORT])
def test_in_version_2_the_epoch_increases_with_each_transaction(is_commit: bool) -> None:
    opened = known(TransactionStatus.ONGOING, version=2)
    made = state.end_transaction(opened, MINE, is_commit, 2, NO_PRODUCER_ID, NOW_MS)
    assert made.producer == (ID, 6)
    assert made.epoch == 6, "markers need the new epoch, so that late records are refused"
    done = state.complete_transaction(made, NOW_MS)
    assert state.end_transaction(done, MINE, is_commit, 2, NO_PRODUCER_ID, NOW_MS) is done, (
        "a retry must succeed"
    )
    with pytest.raises(ApiError) as raised:
        state.end_transaction(done, MINE, not is_commit, 2, NO_PRODUCER_ID, NOW_MS)
    expected = ErrorCode.INVALID_TXN_STATE if is_commit else ErrorCode.PRODUCER_FENCED
    assert raised.value.code is expected
    # The next transaction has begun, and the request is late.
    later = state.add_partitions(done, done.producer, frozenset([TWO]), 2, NOW_MS)
    with pytest.raises(ApiError) as raised:
        state.end_transaction(later, MINE, is_commit, 2, NO_PRODUCER_ID, NOW_MS)
    assert raised.value.code is ErrorCode.PRODUCER_FENCED


def test_in_version_2_an_empty_transaction_can_be_aborted() -> None:
    """The producer may not know whether any of its records were stored."""
    made = state.end_transaction(known(version=2), MINE, ABORT, 2, NO_PRODUCER_ID, NOW_MS)
    assert (made.status, made.partitions, made.epoch) == (
        TransactionStatus.PREPARE_ABORT,
        frozenset(),
        6,
    )
    with pytest.raises(ApiError) as raised:
        state.end_transaction(known(version=2), MINE, COMMIT, 2, NO_PRODUCER_ID, NOW_MS)
    assert raised.value.code is ErrorCode.INVALID_TXN_STATE


def test_in_version_2_a_new_producer_id_follows_the_last_epoch() -> None:
    last = ProducerEpoch(ID, EPOCH_MAX - 1)
    opened = known(TransactionStatus.ONGOING, epoch=last.epoch, version=2)
    made = state.end_transaction(opened, last, COMMIT, 2, NEW_ID, NOW_MS)
    assert (made.producer_id, made.epoch) == (ID, EPOCH_MAX), "the markers need the last epoch"
    assert made.producer == (NEW_ID, 0)
    done = state.complete_transaction(made, NOW_MS)
    assert (done.producer, done.producer_id) == ((NEW_ID, 0), NEW_ID)
    assert state.end_transaction(done, last, COMMIT, 2, NO_PRODUCER_ID, NOW_MS) is done, (
        "a retry must succeed"
    )


def test_fencing_aborts_the_transaction() -> None:
    made = state.fence_producer(known(TransactionStatus.ONGOING), NO_PRODUCER_ID, NOW_MS)
    assert (made.status, made.epoch, made.partitions) == (
        TransactionStatus.PREPARE_ABORT,
        6,
        frozenset([ONE]),
    )
    done = state.complete_transaction(made, NOW_MS)
    assert (done.status, done.partitions) == (TransactionStatus.COMPLETE_ABORT, frozenset())
    assert begun(done).producer == (ID, 7), "the former producer may have epoch 6"


def aborted(epoch: int) -> Transaction:
    """A transaction that took too long was aborted."""
    made = state.fence_producer(known(TransactionStatus.ONGOING, epoch=epoch), NEW_ID, NOW_MS)
    return state.complete_transaction(made, NOW_MS)


@pytest.mark.parametrize(("epoch", "after"), [(EPOCH, (ID, 6)), (EPOCH_MAX - 1, (NEW_ID, 0))])
def test_a_producer_goes_on_after_its_transaction_took_too_long(
    epoch: int, after: tuple[int, int]
) -> None:
    late = ProducerEpoch(ID, epoch)
    done = aborted(epoch)
    first = begun(done, late)
    assert (first.producer, first.status) == (after, TransactionStatus.EMPTY)
    assert begun(first, late).producer == after, "a retry must succeed"
    assert state.end_transaction(done, late, ABORT, 2, NO_PRODUCER_ID, NOW_MS).producer == after
    with pytest.raises(ApiError) as raised:
        state.end_transaction(done, late, COMMIT, 2, NO_PRODUCER_ID, NOW_MS)
    assert raised.value.code is ErrorCode.PRODUCER_FENCED, "Kafka Streams recovers from this one"
    assert state.add_partitions(
        done, ProducerEpoch(*after), frozenset([TWO]), 2, NOW_MS
    ).partitions == {TWO}


def test_a_producer_is_fenced_when_another_has_begun() -> None:
    """Whatever it did before."""
    prepared = state.end_transaction(
        known(TransactionStatus.ONGOING), MINE, COMMIT, 2, NO_PRODUCER_ID, NOW_MS
    )
    committed = state.complete_transaction(prepared, NOW_MS)
    for before, old in (
        (known(), MINE),
        (committed, MINE),
        (committed, committed.producer),
        (aborted(EPOCH), MINE),
        (begun(known(), MINE), MINE),
    ):
        other = begun(before)
        for is_commit in (COMMIT, ABORT):
            with pytest.raises(ApiError) as raised:
                state.end_transaction(other, old, is_commit, 2, NO_PRODUCER_ID, NOW_MS)
            assert raised.value.code is ErrorCode.PRODUCER_FENCED, before
        with pytest.raises(ApiError) as raised:
            begun(other, old)
        assert raised.value.code is ErrorCode.PRODUCER_FENCED, before


def test_a_producer_is_fenced_although_its_id_was_used_up() -> None:
    last = ProducerEpoch(ID, EPOCH_MAX - 1)
    for before in (known(epoch=last.epoch), aborted(last.epoch)):
        with pytest.raises(ApiError) as raised:
            begun(begun(before), last)
        assert raised.value.code is ErrorCode.PRODUCER_FENCED


def test_when_transactions_time_out_and_ids_expire() -> None:
    assert not state.is_timed_out(known(TransactionStatus.ONGOING), NOW_MS + 59)
    assert state.is_timed_out(known(TransactionStatus.ONGOING), NOW_MS + 60)
    assert not state.is_timed_out(known(TransactionStatus.COMPLETE_COMMIT), NOW_MS + 60)
    for status in TransactionStatus:
        idle = status not in (TransactionStatus.ONGOING, *state.PREPARED)
        assert state.is_expired(known(status), NOW_MS + 100, 100) == idle
        assert not state.is_expired(known(status), NOW_MS + 99, 100)
