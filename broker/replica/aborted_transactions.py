"""The aborted transactions of one partition, whose records read_committed consumers skip.

A partition remembers each one until retention or compaction removes its records, so there can be
millions. They are therefore kept as numbers in one array, at 32 bytes each, which is fast to copy
and invisible to the garbage collector. Kafka keeps them on disk, in a transaction index.
"""

import json
from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from itertools import chain
from typing import NamedTuple

from klamm.common.ids import Offset
from klamm.storage.record_batch import BatchHeader

ENCODE_CHUNK_TRANSACTIONS = 1_000
DECODE_CHUNK_BYTES = 64 * 1024
"""How much is converted to or from JSON in one call. No other thread runs during such a call."""


class AbortedTxn(NamedTuple):
    """An aborted transaction: read_committed consumers skip its records."""

    producer_id: int
    first_offset: Offset
    marker_offset: Offset
    last_stable_offset: Offset
    """The first offset of the oldest transaction that was open when this one ended; if none was,
    the offset after the marker. Every transaction that ends later has its records at or after this
    offset."""


_FIELDS = len(AbortedTxn._fields)
_FIRST_FIELD = AbortedTxn._fields.index("first_offset")
_MARKER_FIELD = AbortedTxn._fields.index("marker_offset")
_LAST_STABLE_FIELD = AbortedTxn._fields.index("last_stable_offset")


class AbortedTransactions:
    """Aborted transactions, ordered by the offsets of their markers."""

    def __init__(self) -> None:
        self._numbers = array("q")
        """The fields of the first transaction, then those of the second, and so on."""

    def __len__(self) -> int:
        return len(self._numbers) // _FIELDS

    def __iter__(self) -> Iterator[AbortedTxn]:
        return map(self._transaction_at, range(0, len(self._numbers), _FIELDS))

    def append(self, transaction: AbortedTxn) -> None:
        self._numbers.extend(transaction)

    def copy(self) -> "AbortedTransactions":
        duplicate = AbortedTransactions()
        duplicate._numbers = self._numbers[:]
        return duplicate

    def overlapping(self, start: Offset, end: Offset) -> list[AbortedTxn]:
        """Return the transactions with records or a marker from `start` up to `end`."""
        transactions: list[AbortedTxn] = []
        numbers = self._numbers
        # This passes every abort during a long transaction, so it builds only those that it needs.
        for position in range(self._position_of(start), len(numbers), _FIELDS):
            if numbers[position + _FIRST_FIELD] < end:
                transactions.append(self._transaction_at(position))
            if numbers[position + _LAST_STABLE_FIELD] >= end:
                break
        return transactions

    def remove_before(self, offset: Offset) -> None:
        """Remove the transactions whose markers are before this offset."""
        del self._numbers[: self._position_of(offset)]

    def remove_from(self, offset: Offset) -> None:
        """Remove the transactions whose markers are at or after this offset."""
        del self._numbers[self._position_of(offset) :]

    def json_pieces(self) -> Iterator[bytes]:
        """Encode the transactions as a JSON array of arrays without spaces, in small pieces."""
        yield b"["
        step = ENCODE_CHUNK_TRANSACTIONS * _FIELDS
        for position in range(0, len(self._numbers), step):
            numbers = tuple(self._numbers[position : position + step])
            template = b",".join([b"[%d,%d,%d,%d]"] * (len(numbers) // _FIELDS))
            yield (b"," if position else b"") + template % numbers
        yield b"]"

    @staticmethod
    def from_json(data: bytes, start: int, end: int) -> "AbortedTransactions":
        """Decode what `json_pieces` has written to `data[start:end]`.

        It works in pieces, because Python's lists take seven times as much memory as the array.

        Raises:
            ValueError, TypeError, OverflowError, RecursionError: That is something else.
        """
        if not (data.startswith(b"[", start) and data.endswith(b"]", start, end)):
            raise ValueError("the aborted transactions are not an array")
        decoded = AbortedTransactions()
        position = start + 1
        while position < end - 1:
            separator = data.find(b",[", position + DECODE_CHUNK_BYTES, end)
            piece_end = end - 1 if separator < 0 else separator
            transactions = json.loads(b"[%b]" % data[position:piece_end])
            if any(len(fields) != _FIELDS for fields in transactions):
                raise ValueError(f"an aborted transaction must have {_FIELDS} numbers")
            decoded._numbers.extend(chain.from_iterable(transactions))
            position = piece_end + 1
        return decoded

    def _position_of(self, offset: int) -> int:
        """Where in `_numbers` the first transaction with a marker at or after `offset` starts."""
        markers = range(_MARKER_FIELD, len(self._numbers), _FIELDS)
        return _FIELDS * bisect_left(markers, offset, key=self._numbers.__getitem__)

    def _transaction_at(self, position: int) -> AbortedTxn:
        return AbortedTxn._make(self._numbers[position : position + _FIELDS])


def aborted_batch_filter(aborted: Iterable[AbortedTxn]) -> Callable[[BatchHeader], bool]:
    """Return a function that tells whether a batch belongs to one of these transactions.

    They must be in the order of their markers, and must not change. The function indexes them when
    it first needs to, so that compaction does that work in its thread.
    """

    @cache
    def bounds_by_producer() -> "dict[int, array[int]]":
        """Each producer's offsets in ascending order: first record, marker, first record, …"""
        bounds: dict[int, array[int]] = defaultdict(partial(array, "q"))
        for transaction in aborted:
            offsets = (transaction.first_offset, transaction.marker_offset)
            bounds[transaction.producer_id].extend(offsets)
        return bounds

    def is_aborted(header: BatchHeader) -> bool:
        bounds = bounds_by_producer().get(header.producer_id) if header.is_transactional else None
        if bounds is None:
            return False
        position = bisect_left(bounds, header.base_offset)
        first_record = position - position % 2
        return position < len(bounds) and bounds[first_record] <= header.base_offset

    return is_aborted
