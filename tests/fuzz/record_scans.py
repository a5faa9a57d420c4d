"""The records of one batch, read by the decoder and by the faster scans, which must all agree.

    input    count │ last offset delta │ base timestamp │ records

The records are not compressed and have no batch header, so that every mutation reaches them.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TypeVar

from klamm.common.ids import Offset
from klamm.storage.records import (
    INT64_MAX,
    CorruptBatchError,
    Record,
    iter_records,
    with_timestamp_delta,
)
from klamm.storage.spans import scan_records
from tests.fuzz.target import Choice, Target

BASE_OFFSET = Offset(1_000)
COUNTS = (-1, 0, 1, 2, 3, 4, 2**31 - 1)
LAST_OFFSET_DELTAS = (0, 3, 100, 2**31 - 1)
BASE_TIMESTAMPS_MS = (0, -1, 1_700_000_000_000, INT64_MAX, -INT64_MAX - 1)

Result = TypeVar("Result")


def varint(number: int, padding: int = 0) -> bytes:
    """Encode a number, using `padding` more bytes than necessary."""
    zigzag = (number << 1) ^ (number >> 63)
    groups = [zigzag >> shift & 0x7F for shift in range(0, zigzag.bit_length() or 1, 7)]
    groups += [0] * padding
    return bytes([*(group | 0x80 for group in groups[:-1]), groups[-1]])


def _odd_varint(random: Random, number: int) -> bytes:
    return varint(number, random.choice((1, 2, 8, 9)) if random.random() < 0.05 else 0)


def _field(random: Random, null_probability: float = 0.2) -> bytes:
    if random.random() < null_probability:  # Any negative length means null.
        return _odd_varint(random, random.choice((-1, -1, -2, -100)))
    data = random.randbytes(random.choice((0, 1, 3, 3, 63, 64)))
    return _odd_varint(random, len(data)) + data


def _record(random: Random, offset_delta: int) -> bytes:
    timestamp_delta = random.choice((0, 0, 0, 1, -1, 64, -9_000, INT64_MAX, -INT64_MAX - 1))
    headers_count = random.choice((0, 0, 1, 2))
    body = random.randbytes(1) + _odd_varint(random, timestamp_delta)
    body += _odd_varint(random, offset_delta) + _field(random) + _field(random)
    body += _odd_varint(random, headers_count)
    for _ in range(headers_count):
        body += _field(random, null_probability=0.02) + _field(random)
    return _odd_varint(random, len(body)) + body


def grow(random: Random) -> bytes:
    """Unusual records, which are often valid, and otherwise just beyond a limit."""
    count = random.randint(0, 4)
    records = b""
    offset_delta = -1
    for _ in range(count):
        offset_delta += random.choice((*[1] * 12, 0, 2, 70, 9_000))
        records += _record(random, offset_delta)
    last_offset_delta = random.choice((0, 1, 2, 3, 3, 3))
    base_timestamp = random.choice((0, 0, 0, 1, 2, 3, 4))
    return bytes((COUNTS.index(count), last_offset_delta, base_timestamp)) + records


def check(data: bytes) -> bool:
    choice = Choice(data)
    count = COUNTS[choice.one_of(len(COUNTS))]
    last_offset_delta = LAST_OFFSET_DELTAS[choice.one_of(len(LAST_OFFSET_DELTAS))]
    base_timestamp_ms = BASE_TIMESTAMPS_MS[choice.one_of(len(BASE_TIMESTAMPS_MS))]
    return compare(choice.rest, count, last_offset_delta, base_timestamp_ms)


def compare(data: bytes, count: int, last_offset_delta: int, base_timestamp_ms: int) -> bool:
    """Assert that all parsers find the same records, or that all reject them. Returns whether the
    records are valid."""
    decode = partial(iter_records, base_offset=BASE_OFFSET, last_offset_delta=last_offset_delta)
    decode_all = partial(decode, data, count=count, base_timestamp_ms=base_timestamp_ms)
    records = _unless_rejected(lambda: list(decode_all()))
    without_headers = _unless_rejected(lambda: list(decode_all(skip_headers=True)))
    spans = _unless_rejected(
        lambda: scan_records(
            data,
            count=count,
            base_offset=BASE_OFFSET,
            last_offset_delta=last_offset_delta,
            base_timestamp_ms=base_timestamp_ms,
        )
    )
    if records is None:
        assert spans is None, "the scan accepts invalid records"
        assert without_headers is None, "invalid headers are accepted when they are skipped"
        return False
    assert spans is not None, "the scan rejects valid records"
    assert without_headers == [record._replace(headers=()) for record in records]
    for record, span in zip(records, spans, strict=True):
        offset, key, is_tombstone, timestamp_ms, start, end = span
        assert Record(Offset(offset), timestamp_ms, key, record.value, record.headers) == record
        assert is_tombstone == (record.value is None)
        copy = data[start:end]
        assert list(decode(copy, count=1, base_timestamp_ms=base_timestamp_ms)) == [record]
        moved = with_timestamp_delta(copy, timestamp_ms)
        assert list(decode(moved, count=1, base_timestamp_ms=0)) == [record]
    return True


def _unless_rejected(parse: Callable[[], Result]) -> Result | None:
    try:
        return parse()
    except CorruptBatchError:
        return None


TARGET = Target(name="record_scans", grow=grow, check=check, share=20)
