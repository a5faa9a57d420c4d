"""The records in `__transaction_state`, in Kafka's formats so that Kafka's tools can read them.

    key     version 0, the transactional id
    value   version 1, see `TransactionLogValue`; null: the id has expired

Source: Kafka's transaction-coordinator schemas.
"""

import struct
from dataclasses import dataclass

from broker.transactions.state import Transaction, TransactionStatus, by_topic
from klamm.common.ids import TopicPartition
from klamm.protocol.embedded import Embedded
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.schema import Int8, Int16, Int32, Int64, String, array, wire
from klamm.storage.record_batch import NO_PRODUCER_ID
from klamm.storage.records import NewRecord

_KEY = struct.Struct(">hh")


@dataclass(slots=True, kw_only=True)
class PartitionsOfTopic:
    topic: String = ""
    partition_ids: list[Int32] = array()


@dataclass(slots=True, kw_only=True)
class TransactionLogValue:
    producer_id: Int64 = 0
    previous_producer_id: Int64 = wire("1+", default=NO_PRODUCER_ID, tag=0)
    next_producer_id: Int64 = wire("1+", default=NO_PRODUCER_ID, tag=1)
    producer_epoch: Int16 = 0
    transaction_timeout_ms: Int32 = 0
    transaction_status: Int8 = 0
    transaction_partitions: list[PartitionsOfTopic] | None = None
    transaction_last_update_timestamp_ms: Int64 = 0
    transaction_start_timestamp_ms: Int64 = 0
    client_transaction_version: Int16 = wire("1+", default=0, tag=2)


_CODEC = Embedded(TransactionLogValue, 1, first_version=1, is_flexible=True)


class CorruptTransactionRecordError(ValueError):
    """A record of `__transaction_state` that cannot be decoded."""


def transaction_record(transactional_id: str, transaction: Transaction | None) -> NewRecord:
    """The record for the state of a transactional id; None deletes the id."""
    name = transactional_id.encode()
    key = _KEY.pack(0, len(name)) + name
    if transaction is None:
        return NewRecord(key=key, value=None)
    value = TransactionLogValue(
        producer_id=transaction.producer_id,
        previous_producer_id=transaction.previous_producer_id,
        next_producer_id=transaction.next_producer_id,
        producer_epoch=transaction.epoch,
        transaction_timeout_ms=transaction.timeout_ms,
        transaction_status=transaction.status,
        transaction_partitions=[
            PartitionsOfTopic(topic=name, partition_ids=numbers)
            for name, numbers in by_topic(transaction.partitions).items()
        ],
        transaction_last_update_timestamp_ms=transaction.last_update_ms,
        transaction_start_timestamp_ms=transaction.start_ms,
        client_transaction_version=transaction.version,
    )
    return NewRecord(key=key, value=_CODEC.write(value))


def read(key: bytes | None, value: bytes | None) -> tuple[str, Transaction | None] | None:
    """Decode a record. Returns None if the version of its key is unknown.

    Raises:
        CorruptTransactionRecordError: It is truncated, has invalid text, or has a value with an
            unknown version or status.
    """
    data = key or b""
    try:
        version, size = _KEY.unpack_from(data)
        name = data[_KEY.size :].decode()
        if version != 0:
            return None
        if len(data) != _KEY.size + size:
            raise CorruptTransactionRecordError(f"invalid name length {size} in {len(data)} bytes")
        return name, None if value is None else _transaction(value)
    except (struct.error, UnicodeDecodeError, MalformedFrameError, ValueError) as error:
        raise CorruptTransactionRecordError(str(error)) from error


def _transaction(value: bytes) -> Transaction:
    stored = _CODEC.read(value)
    return Transaction(
        producer_id=stored.producer_id,
        epoch=stored.producer_epoch,
        timeout_ms=stored.transaction_timeout_ms,
        last_update_ms=stored.transaction_last_update_timestamp_ms,
        status=TransactionStatus(stored.transaction_status),
        partitions=frozenset(
            TopicPartition(transaction_partition.topic, number)
            for transaction_partition in stored.transaction_partitions or ()
            for number in transaction_partition.partition_ids
        ),
        start_ms=stored.transaction_start_timestamp_ms,
        previous_producer_id=stored.previous_producer_id,
        next_producer_id=stored.next_producer_id,
        version=stored.client_transaction_version,
    )
