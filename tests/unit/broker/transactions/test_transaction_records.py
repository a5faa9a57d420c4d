"""The records of `__transaction_state` have Kafka's format, and damage is noticed."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.transactions.state import Transaction, TransactionStatus
from broker.transactions.transaction_records import (
    CorruptTransactionRecordError,
    read,
    transaction_record,
)
from klamm.common.ids import TopicPartition

KNOWN = Transaction(
    producer_id=7,
    epoch=3,
    timeout_ms=60_000,
    last_update_ms=12,
    status=TransactionStatus.ONGOING,
    partitions=frozenset([TopicPartition("ab", 1), TopicPartition("ab", 0)]),
    start_ms=11,
    version=2,
)

KEY = b"\0\0" + b"\0\2id"
FLEXIBLE = (
    struct.pack(">hqhib", 1, 7, 3, 60_000, 1)
    + b"\2" + b"\3ab" + b"\3" + struct.pack(">ii", 0, 1) + b"\0"
    + struct.pack(">qq", 12, 11)
    + b"\1" + b"\2\2" + struct.pack(">h", 2)
)  # fmt: skip


def test_records_have_kafkas_bytes() -> None:
    record = transaction_record("id", KNOWN)
    assert (record.key, record.value) == (KEY, FLEXIBLE)
    assert read(KEY, FLEXIBLE) == ("id", KNOWN)


@pytest.mark.parametrize("version", [0, 2])
def test_a_value_with_another_version_is_rejected(version: int) -> None:
    with pytest.raises(CorruptTransactionRecordError, match=f"unsupported version {version}"):
        read(KEY, struct.pack(">h", version) + FLEXIBLE[2:])


def test_an_unknown_status_is_rejected() -> None:
    value = bytearray(FLEXIBLE)
    value[16] = 6
    with pytest.raises(CorruptTransactionRecordError, match="6 is not a valid TransactionStatus"):
        read(KEY, bytes(value))


def test_a_tombstone_removes_the_transactional_id() -> None:
    record = transaction_record("id", None)
    assert (record.key, record.value) == (KEY, None)
    assert read(KEY, None) == ("id", None)


def test_keys_of_later_versions_are_ignored() -> None:
    assert read(b"\0\1\0\2id", b"\0\0") is None


@given(st.binary(max_size=60))
def test_damaged_records_are_refused(data: bytes) -> None:
    for key, value in ((data, FLEXIBLE), (KEY, data), (KEY, FLEXIBLE[: len(data)])):
        try:
            read(key, value)
        except CorruptTransactionRecordError:
            continue


@pytest.mark.parametrize("end", range(len(FLEXIBLE)))
def test_incomplete_records_are_refused(end: int) -> None:
    with pytest.raises(CorruptTransactionRecordError):
        read(KEY, FLEXIBLE[:end])
