"""The state machine of one transactional id. It does no I/O.

    EMPTY ──add──▶ ONGOING ──end──▶ PREPARE_COMMIT ──markers──▶ COMPLETE_COMMIT ──add──▶ ONGOING …
                      │
                      └──end, fence─▶ PREPARE_ABORT ──markers──▶ COMPLETE_ABORT ──add──▶ ONGOING …

Each function takes an immutable `Transaction` and returns the next state, or the same object if
nothing changed. The caller must commit the new state before it responds. A request with an older
producer epoch is rejected, because another producer has taken over the transactional id. The
exception is a producer that retries the very request that bumped its epoch (see
`previous_producer`).

With transaction version 2 (KIP-890), the epoch is bumped at the end of every transaction, so a
delayed batch cannot end up in the next transaction. With earlier versions, it is bumped only when a
producer initializes or the coordinator aborts its transaction.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum

from broker.replica.producer_state import EPOCH_MAX, TRANSACTION_V2, ProducerEpoch
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.storage.record_batch import NO_PRODUCER_ID


class TransactionStatus(IntEnum):
    """Kafka's numbers, as they are stored in the log."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def title(self) -> str:
        """Kafka's name for the status, such as `PrepareCommit`."""
        return self.name.title().replace("_", "")


PREPARED = (TransactionStatus.PREPARE_COMMIT, TransactionStatus.PREPARE_ABORT)
"""The decision is committed, but some partitions may not have their markers yet."""

COMPLETE = (TransactionStatus.COMPLETE_COMMIT, TransactionStatus.COMPLETE_ABORT)


@dataclass(frozen=True, slots=True, kw_only=True)
class Transaction:
    """A transactional id's open or most recent transaction. Times are milliseconds since the Unix
    epoch."""

    producer_id: int
    epoch: int
    timeout_ms: int
    last_update_ms: int
    status: TransactionStatus = TransactionStatus.EMPTY
    partitions: frozenset[TopicPartition] = frozenset()
    """Partitions of the open transaction."""
    start_ms: int = -1
    previous_producer_id: int = NO_PRODUCER_ID
    """The producer id that went with the previous epoch. It is NO_PRODUCER_ID if nobody may
    continue from there, because another producer has started or this one has used its current
    epoch."""
    next_producer_id: int = NO_PRODUCER_ID
    """The producer id to use after this transaction; NO_PRODUCER_ID if it stays the same."""
    version: int = 0
    """Transaction version that the producer uses. In PREPARED, it is TRANSACTION_V2 only if the
    epoch was raised for the markers."""

    @property
    def producer(self) -> ProducerEpoch:
        """The producer id and epoch that the producer should use."""
        if self.next_producer_id != NO_PRODUCER_ID:
            return ProducerEpoch(self.next_producer_id, 0)
        return ProducerEpoch(self.producer_id, self.epoch)

    @property
    def previous_producer(self) -> ProducerEpoch | None:
        """The same producer's previous id and epoch, if it may have missed the response with the
        current ones, so that its request may be a retry."""
        if self.previous_producer_id == NO_PRODUCER_ID:
            return None
        return ProducerEpoch(self.previous_producer_id, (self.epoch or EPOCH_MAX) - 1)


def by_topic(partitions: Iterable[TopicPartition]) -> dict[str, list[int]]:
    """Partition numbers by topic; topics and numbers are sorted."""
    indexes_by_topic: dict[str, list[int]] = {}
    for partition in sorted(partitions, key=lambda name: (name.topic, name.partition)):
        indexes_by_topic.setdefault(partition.topic, []).append(partition.partition)
    return indexes_by_topic


def is_last_epoch(epoch: int) -> bool:
    """Whether this is the last epoch that a producer may use. After it, the producer gets a new
    id."""
    return epoch >= EPOCH_MAX - 1


def init_producer(
    transaction: Transaction | None,
    expected: ProducerEpoch | None,
    timeout_ms: int,
    new_id: int,
    now_ms: int,
) -> Transaction:
    """InitProducerId: the producer gets the next epoch.

    Args:
        transaction: The transactional id's state, without an open transaction, or None if the id is
            new.
        expected: The client's previous producer id and epoch, if it sent them. It may continue
            unless another producer has started since (KIP-360).
        timeout_ms: The coordinator aborts transactions that are open for longer.
        new_id: An unused producer id, for a new transactional id or when the epochs run out.
        now_ms: Milliseconds since the Unix epoch.

    Raises:
        ApiError: PRODUCER_FENCED.
    """
    if transaction is None:
        return Transaction(
            producer_id=new_id, epoch=0, timeout_ms=timeout_ms, last_update_ms=now_ms
        )
    updated = replace(
        transaction,
        status=TransactionStatus.EMPTY,
        timeout_ms=timeout_ms,
        last_update_ms=now_ms,
        start_ms=-1,
    )
    if expected is not None:
        check_expected_producer(transaction, expected)
        if expected == transaction.previous_producer:
            return updated  # It has a new epoch already.
    updated = replace(
        updated,
        previous_producer_id=NO_PRODUCER_ID if expected is None else transaction.producer_id,
    )
    if is_last_epoch(transaction.epoch):
        return replace(updated, producer_id=new_id, epoch=0)
    return replace(updated, epoch=transaction.epoch + 1)


def check_expected_producer(transaction: Transaction, expected: ProducerEpoch) -> None:
    """Check the producer id and epoch that a client sends with InitProducerId.

    Raises:
        ApiError: PRODUCER_FENCED: another producer has begun since.
    """
    if expected not in (transaction.producer, transaction.previous_producer):
        raise _fenced_error(transaction)


def add_partitions(
    transaction: Transaction | None,
    producer: ProducerEpoch,
    partitions: frozenset[TopicPartition],
    version: int,
    now_ms: int,
) -> Transaction:
    """AddPartitionsToTxn: add partitions to the transaction; begin one if none is open.

    Raises:
        ApiError: INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED.
    """
    transaction = _check_producer(transaction, producer)
    if transaction.status is not TransactionStatus.ONGOING:
        return replace(
            transaction,
            status=TransactionStatus.ONGOING,
            partitions=partitions,
            start_ms=now_ms,
            last_update_ms=now_ms,
            previous_producer_id=NO_PRODUCER_ID,
            version=version,
        )
    if partitions <= transaction.partitions:
        return transaction
    return replace(
        transaction, partitions=transaction.partitions | partitions, last_update_ms=now_ms
    )


def check_partition(
    transaction: Transaction | None, producer: ProducerEpoch, partition: TopicPartition
) -> ErrorCode:
    """Whether the partition belongs to the producer's open transaction. Returns NONE or
    TRANSACTION_ABORTABLE.

    Raises:
        ApiError: As `add_partitions`; CONCURRENT_TRANSACTIONS: the transaction is being completed.
    """
    transaction = _check_producer(transaction, producer)
    if transaction.status in PREPARED:
        raise ApiError(ErrorCode.CONCURRENT_TRANSACTIONS, "the transaction is being completed")
    is_in_transaction = (
        transaction.status is TransactionStatus.ONGOING and partition in transaction.partitions
    )
    return ErrorCode.NONE if is_in_transaction else ErrorCode.TRANSACTION_ABORTABLE


def end_transaction(
    transaction: Transaction | None,
    producer: ProducerEpoch,
    is_commit: bool,
    version: int,
    new_id: int,
    now_ms: int,
) -> Transaction:
    """EndTxn: commit or abort. A retry, whose first response was lost, changes nothing.

    Args:
        transaction: The transactional id's state, which must not be in PREPARED.
        producer: The producer id and epoch in the request.
        is_commit: True to commit, False to abort.
        version: The transaction version that the producer uses.
        new_id: An unused producer id for when the epochs run out, with version 2 only.
        now_ms: Milliseconds since the Unix epoch.

    Raises:
        ApiError: As `add_partitions`; INVALID_TXN_STATE: no transaction is open, or the producer
            has ended the last one the other way.
    """
    if transaction is None:
        raise _unknown_producer_error(producer)
    is_v2 = version >= TRANSACTION_V2
    status = TransactionStatus.PREPARE_COMMIT if is_commit else TransactionStatus.PREPARE_ABORT
    complete_status = (
        TransactionStatus.COMPLETE_COMMIT if is_commit else TransactionStatus.COMPLETE_ABORT
    )
    if is_v2 and transaction.status in COMPLETE and producer == transaction.previous_producer:
        if transaction.status is complete_status:
            return transaction
        if is_commit:
            # The coordinator has aborted the transaction. Applications recover from being fenced,
            # but not from INVALID_TXN_STATE (KAFKA-20785).
            raise _fenced_error(transaction)
        raise ApiError(
            ErrorCode.INVALID_TXN_STATE, f"the transaction is {transaction.status.title}"
        )
    transaction = _check_producer(transaction, producer)
    if transaction.status is not TransactionStatus.ONGOING:
        if not is_v2 and transaction.status is complete_status:
            return transaction
        if not is_v2 or is_commit:
            raise ApiError(ErrorCode.INVALID_TXN_STATE, "no transaction is open")
        # A producer may abort without knowing whether a partition was added.
        transaction = replace(transaction, partitions=frozenset())
    updated = replace(transaction, status=status, last_update_ms=now_ms, version=version)
    return _with_next_epoch(updated, new_id) if is_v2 else updated


def _with_next_epoch(transaction: Transaction, new_id: int) -> Transaction:
    """Raise the epoch for the markers, so that partitions refuse late batches of this
    transaction."""
    next_id = new_id if is_last_epoch(transaction.epoch) else NO_PRODUCER_ID
    return replace(
        transaction,
        epoch=transaction.epoch + 1,
        previous_producer_id=transaction.producer_id,
        next_producer_id=next_id,
    )


def fence_producer(transaction: Transaction, new_id: int, now_ms: int) -> Transaction:
    """Abort an open transaction because it has timed out, or because a producer is initializing.
    Its own producer can continue with the next epoch, unless another one initializes.

    `new_id` is an unused producer id, if there are no epochs left.
    """
    assert transaction.status is TransactionStatus.ONGOING, (
        f"nothing to abort: {transaction.status.title}"
    )
    aborted = replace(
        transaction,
        status=TransactionStatus.PREPARE_ABORT,
        last_update_ms=now_ms,
        version=TRANSACTION_V2,
    )
    return _with_next_epoch(aborted, new_id)


def complete_transaction(transaction: Transaction, now_ms: int) -> Transaction:
    """Return the state after all partitions have received their markers."""
    is_commit = transaction.status is TransactionStatus.PREPARE_COMMIT
    updated = replace(
        transaction,
        status=TransactionStatus.COMPLETE_COMMIT if is_commit else TransactionStatus.COMPLETE_ABORT,
        partitions=frozenset(),
        last_update_ms=now_ms,
    )
    if transaction.next_producer_id == NO_PRODUCER_ID:
        return updated
    return replace(
        updated,
        producer_id=transaction.next_producer_id,
        epoch=0,
        previous_producer_id=transaction.producer_id,
        next_producer_id=NO_PRODUCER_ID,
    )


def is_timed_out(transaction: Transaction, now_ms: int) -> bool:
    """Whether the transaction has exceeded its timeout."""
    return (
        transaction.status is TransactionStatus.ONGOING
        and now_ms - transaction.start_ms >= transaction.timeout_ms
    )


def is_expired(transaction: Transaction, now_ms: int, expiration_ms: int) -> bool:
    """Whether the transactional id was not used for `expiration_ms`, so that it may be deleted."""
    is_idle = (
        transaction.status is not TransactionStatus.ONGOING and transaction.status not in PREPARED
    )
    return is_idle and now_ms - transaction.last_update_ms >= expiration_ms


def _check_producer(transaction: Transaction | None, producer: ProducerEpoch) -> Transaction:
    """`transaction`, after checking that it belongs to this producer id and epoch.

    Raises:
        ApiError.
    """
    if transaction is None or transaction.producer_id != producer.producer_id:
        raise _unknown_producer_error(producer)
    if transaction.epoch != producer.epoch:
        raise _fenced_error(transaction)
    return transaction


def _unknown_producer_error(producer: ProducerEpoch) -> ApiError:
    why = f"producer id {producer.producer_id} does not belong to the transactional id"
    return ApiError(ErrorCode.INVALID_PRODUCER_ID_MAPPING, why)


def _fenced_error(transaction: Transaction) -> ApiError:
    why = (
        f"fenced by epoch {transaction.epoch}: another producer has started, or this producer's "
        "transaction timed out"
    )
    return ApiError(ErrorCode.PRODUCER_FENCED, why)
