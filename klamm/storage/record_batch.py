"""Encodes and decodes Kafka's v2 record batches (magic 2). This module does no I/O.

Records always travel in whole batches. A producer sends a batch, the leader fills in its base
offset and leader epoch and appends it, and followers and consumers receive it as stored.
`broker/replica/admission.py` explains when the leader also decodes or rewrites the batch.

    offset  size  field                  note
         0     8  base_offset            the leader writes it; not under the checksum
         8     4  batch_length           bytes after this field, so 49 at the least
        12     4  partition_leader_epoch the leader writes it; not under the checksum
        16     1  magic                  2
        17     4  crc                    CRC-32C of all bytes after it
        21     2  attributes             bits 0-2 compression, 3 time type, 4 txn, 5 control,
                                         6 delete horizon
        23     4  last_offset_delta      last offset in the batch, less base_offset
        27     8  base_timestamp         ms since 1970; with bit 6, the time at which tombstones
                                     may be deleted (KIP-534)
        35     8  max_timestamp          ms since the Unix epoch
        43     8  producer_id            -1 without idempotence
        51     2  producer_epoch
        53     4  base_sequence
        57     4  records_count
        61     -  records

Integers are big-endian and signed, except `crc`.

Source: https://kafka.apache.org/documentation/#recordbatch, and KIP-98 for the producer fields.
Compared with kafka-python in tests/unit/klamm/storage/.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from crc32c import crc32c

from klamm.common.ids import Epoch, Offset
from klamm.storage.compression import (
    DECOMPRESSED_BYTES_MAX,
    Compression,
    CompressionError,
    compress,
    decompress,
)
from klamm.storage.records import (
    INT64_MAX,
    RECORD_BYTES_MIN,
    CorruptBatchError,
    NewRecord,
    Record,
    encode_records,
    iter_records,
    with_timestamp_delta,
)
from klamm.storage.spans import Span, scan_records

HEADER_BYTES = 61
LENGTH_END = 12
"""The position just after a batch's `batch_length` field, which counts the bytes that follow."""
MAGIC = 2
"""The batch format version. A batch with any other value is treated as damaged.

A future release that writes another version must raise the data format number (see
`klamm.common.data_format`).
"""
MAGIC_AT = 16
"""The position of the magic byte in a batch."""
NO_PRODUCER_ID = -1
NO_PRODUCER_EPOCH = -1
NO_SEQUENCE = -1
PURGED_HORIZON_MS = 0
"""The delete horizon of a purged batch; see `BatchHeader.is_purged`."""

COMPRESSION_BITS = 0x07
LOG_APPEND_TIME_BIT = 0x08
TRANSACTIONAL_BIT = 0x10
CONTROL_BIT = 0x20
DELETE_HORIZON_BIT = 0x40

_HEADER = struct.Struct(">qiibIhiqqqhii")
_BASE_OFFSET = struct.Struct(">q")
_LEADER_EPOCH = struct.Struct(">i")
_UNDER_CHECKSUM = struct.Struct(">hiqqqhii")
_CHECKSUM_START = 21
OFFSET_MAX = 2**63 - 1
"""The largest possible end offset. Every record's offset must be below it."""
_LENGTH_MIN = HEADER_BYTES - LENGTH_END

_tuple = tuple.__new__
"""The same as the `_make` method of a NamedTuple, but faster."""

assert _HEADER.size == HEADER_BYTES

COMPRESSED_RECORDS_PER_BYTE_MAX = 100
"""An upper bound on records per compressed byte. Even empty records have distinct offsets."""


class BatchHeader(NamedTuple):
    """The fields of a batch header, in wire order.

    One is created for every batch, and a NamedTuple is five times faster to create than a
    dataclass.
    """

    base_offset: int
    batch_length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp_ms: int
    max_timestamp_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    records_count: int

    @property
    def size_bytes(self) -> int:
        """The size of the whole batch, including the header."""
        return LENGTH_END + self.batch_length

    @property
    def last_offset(self) -> Offset:
        return Offset(self.base_offset + self.last_offset_delta)

    @property
    def next_offset(self) -> Offset:
        return Offset(self.base_offset + self.last_offset_delta + 1)

    @property
    def compression_bits(self) -> int:
        """The codec number, from 0 to 7. `Compression` lists the valid values."""
        return self.attributes & COMPRESSION_BITS

    @property
    def is_control(self) -> bool:
        return self.attributes & CONTROL_BIT != 0

    @property
    def delete_horizon_ms(self) -> int | None:
        """When this batch's tombstones may be deleted, or None if compaction has set no time."""
        return self.base_timestamp_ms if self.attributes & DELETE_HORIZON_BIT else None

    @property
    def is_purged(self) -> bool:
        """Whether compaction removed a tombstone or transaction marker from this batch.

        Such a batch no longer tells a replica what to delete or abort (decision 58). A producer
        cannot forge one, because produced batches must have a record for every offset.
        """
        is_compacted = self.records_count <= self.last_offset_delta
        return is_compacted and self.delete_horizon_ms == PURGED_HORIZON_MS

    @property
    def is_filler(self) -> bool:
        """Whether the batch only fills a gap that compaction has left; see `empty_batch`."""
        return not self.records_count and self.producer_id == NO_PRODUCER_ID

    @property
    def is_transactional(self) -> bool:
        return self.attributes & TRANSACTIONAL_BIT != 0

    @property
    def is_log_append_time(self) -> bool:
        """Whether all records have the timestamp `max_timestamp_ms`, set by the broker."""
        return self.attributes & LOG_APPEND_TIME_BIT != 0


def read_header(data: bytes | bytearray | memoryview, start: int = 0) -> BatchHeader | None:
    """Decode the header of the batch at `start`.

    Args:
        data: Consecutive batches; the last one may be truncated, as in a fetch response.
        start: The position of the batch in `data`.

    Returns:
        The header, or None if the batch is truncated.

    Raises:
        CorruptBatchError: The header is not a valid v2 header. This function does not verify the
            checksum (see `verify_checksum`).
    """
    if len(data) - start < HEADER_BYTES:
        return None
    header = peek_header(data, start)
    return None if len(data) - start < LENGTH_END + header.batch_length else header


def peek_header(data: bytes | bytearray | memoryview, start: int = 0) -> BatchHeader:
    """Decode a header like `read_header`, even if `data` does not contain the whole batch.

    Args:
        data: Has at least HEADER_BYTES from `start` on.
        start: The position of the batch in `data`.
    """
    header = _tuple(BatchHeader, _HEADER.unpack_from(data, start))
    offset = header.base_offset
    delta = header.last_offset_delta
    wrong_offsets = offset < 0 or delta < 0 or offset + delta >= OFFSET_MAX
    if wrong_offsets or header.magic != MAGIC or header.batch_length < _LENGTH_MIN:
        raise CorruptBatchError(_why_invalid(header))
    return header


def read_raw_header(data: bytes) -> BatchHeader:
    """Decode the header at the start of `data` without validating it."""
    return BatchHeader(*_HEADER.unpack_from(data))


def changed_header(data: bytes, **fields: int) -> bytes:
    """Return a copy of the header at the start of `data`, with `fields` replaced."""
    return _HEADER.pack(*read_raw_header(data)._replace(**fields))


def _why_invalid(header: BatchHeader) -> str:
    if header.magic != MAGIC:
        return f"unsupported magic {header.magic}, expected {MAGIC}"
    if header.batch_length < _LENGTH_MIN:
        return f"batch length {header.batch_length} is below the minimum of {_LENGTH_MIN}"
    return (
        f"invalid offsets: base offset {header.base_offset}, last offset delta "
        f"{header.last_offset_delta}"
    )


def verify_checksum(
    batch: bytes | bytearray | memoryview, start: int = 0, header: BatchHeader | None = None
) -> bool:
    """Whether the checksum of the whole batch at `start` is correct.

    This takes tens of microseconds per megabyte. Pass `header` if it is already decoded.
    """
    if header is None:
        header = peek_header(batch, start)
    end = start + header.size_bytes
    assert end <= len(batch), "a batch cut short has no checksum"
    crc: int = crc32c(memoryview(batch)[start + _CHECKSUM_START : end])
    return crc == header.crc


def is_epoch_intact(header: BatchHeader) -> bool:
    """Whether the leader epoch of a metadata log batch is undamaged.

    The checksum does not cover the epoch, because partition leaders set it after the producer has
    computed the checksum. Metadata batches have no producer, so they store a copy of the epoch in
    `base_sequence`, which is covered. A batch without such a copy always passes.
    """
    has_epoch_copy = header.producer_id == NO_PRODUCER_ID and header.base_sequence != NO_SEQUENCE
    return not has_epoch_copy or header.base_sequence == header.leader_epoch


def records_fit(header: BatchHeader) -> bool:
    """Whether a batch of this size can have the number of records that its header claims."""
    body_bytes = header.size_bytes - HEADER_BYTES
    if header.compression_bits:
        return header.records_count <= body_bytes * COMPRESSED_RECORDS_PER_BYTE_MAX
    return header.records_count * RECORD_BYTES_MIN <= body_bytes


def iter_batches(
    data: bytes | bytearray | memoryview,
) -> Iterator[tuple[BatchHeader, memoryview]]:
    """Yield the header and a view of each batch in `data`, ignoring a truncated last batch.

    Raises:
        CorruptBatchError: `data` contains something other than v2 batches.
    """
    view = memoryview(data)
    start = 0
    size = len(view)
    while size - start >= HEADER_BYTES:
        header = peek_header(view, start)
        end = start + LENGTH_END + header.batch_length
        if end > size:
            return
        yield header, view[start:end]
        start = end


def headers_in_order(
    batches: bytes | bytearray | memoryview, offset: int, epoch: int
) -> list[BatchHeader]:
    """Decode the headers of batches to be appended to a log that ends at `offset` and `epoch`.

    Raises:
        CorruptBatchError: A batch is truncated, has the wrong offset, or has an older epoch.
    """
    headers: list[BatchHeader] = []
    position = 0
    size = len(batches)
    while position < size:
        header = read_header(batches, position)
        if header is None:
            raise CorruptBatchError(f"a batch is truncated after {position} bytes")
        if header.base_offset != offset:
            raise CorruptBatchError(
                f"a batch starts at offset {header.base_offset}, expected {offset}"
            )
        if header.leader_epoch < epoch:
            raise CorruptBatchError(
                f"a batch of epoch {header.leader_epoch} follows one of epoch {epoch}"
            )
        headers.append(header)
        offset += header.last_offset_delta + 1
        epoch = header.leader_epoch
        position += header.size_bytes
    return headers


def assign_offsets(
    buffer: bytearray | memoryview, base_offset: Offset, leader_epoch: Epoch
) -> list[BatchHeader]:
    """Write offsets and the leader epoch into whole batches, as a leader does, in place.

    Args:
        buffer: Consecutive whole batches, writable. Bytes 0-7 and 12-15 of each are changed, which
            the checksum does not cover.
        base_offset: The offset of the first record.
        leader_epoch: The epoch for all batches.

    Returns:
        The new headers.
    """
    start = 0
    size = len(buffer)
    offset: int = base_offset
    headers = []
    while start < size:
        _BASE_OFFSET.pack_into(buffer, start, offset)
        _LEADER_EPOCH.pack_into(buffer, start + LENGTH_END, leader_epoch)
        header = peek_header(buffer, start)
        headers.append(header)
        offset += header.last_offset_delta + 1
        start += LENGTH_END + header.batch_length
    assert start == size, "a batch cut short gets no offsets"
    return headers


def build_batch(
    records: Sequence[NewRecord],
    *,
    base_offset: Offset,
    leader_epoch: Epoch,
    timestamp_ms: int,
    control: bool = False,
    transactional: bool = False,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
    compression: Compression = Compression.NONE,
) -> bytes:
    """Encode a batch with at least one record.

    Args:
        records: The records, which receive consecutive offsets.
        base_offset: The offset of the first record.
        leader_epoch: The epoch of the leader that writes the batch.
        timestamp_ms: The base timestamp, also used for records that have no timestamp.
        control: Whether these are control records (see `control_key`).
        transactional: Whether the records belong to the producer's open transaction.
        producer_id: The id of an idempotent or transactional producer.
        producer_epoch: That producer's epoch.
        base_sequence: The sequence number of the first record.
        compression: The codec for the records.
    """
    assert records, "a batch holds a record at least"
    body = compress(encode_records(records, timestamp_ms), compression)
    max_timestamp_ms = max(
        timestamp_ms if record.timestamp_ms is None else record.timestamp_ms for record in records
    )
    attributes = int(compression)
    attributes |= CONTROL_BIT if control else 0
    attributes |= TRANSACTIONAL_BIT if transactional else 0
    fields = _UNDER_CHECKSUM.pack(
        attributes,
        len(records) - 1,
        timestamp_ms,
        max_timestamp_ms,
        producer_id,
        producer_epoch,
        base_sequence,
        len(records),
    )
    return _encode(base_offset, leader_epoch, fields, body)


def _encode(base_offset: int, leader_epoch: int, fields: bytes, body: bytes | memoryview) -> bytes:
    crc = crc32c(body, crc32c(fields))
    length = _LENGTH_MIN + len(body)
    head = struct.pack(">qiibI", base_offset, length, leader_epoch, MAGIC, crc)
    return b"".join((head, fields, body))


def empty_batch(
    base_offset: Offset, last_offset: Offset, leader_epoch: Epoch, *, is_purged: bool = False
) -> bytes:
    """Build a filler, an empty batch that keeps offsets contiguous after compaction.

    See `BatchHeader.is_purged` for the meaning of `is_purged`.
    """
    attributes = DELETE_HORIZON_BIT if is_purged else 0
    base_ms = PURGED_HORIZON_MS if is_purged else -1
    producer = NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE
    fields = _UNDER_CHECKSUM.pack(attributes, last_offset - base_offset, base_ms, -1, *producer, 0)
    return _encode(base_offset, leader_epoch, fields, b"")


def scan_batch(
    batch: memoryview, header: BatchHeader, limit: int = DECOMPRESSED_BYTES_MAX
) -> tuple[bytes, list[Span]]:
    """Return the decompressed, still encoded, records of a whole batch, and their spans.

    The spans have the records' own timestamps, even if the batch has a log append time.

    Raises:
        CorruptBatchError: As `read_records`.
    """
    data = bytes(decompressed(batch, header, limit))
    return data, scan_records(
        data,
        count=header.records_count,
        base_offset=header.base_offset,
        last_offset_delta=header.last_offset_delta,
        base_timestamp_ms=header.base_timestamp_ms,
    )


def with_records(
    header: BatchHeader, data: bytes, spans: Sequence[Span], delete_horizon_ms: int | None = None
) -> bytes:
    """Copy a batch with only some of its records, keeping its offsets, producer and codec.

    Args:
        header: The batch's header.
        data: The batch's records, from `scan_batch`.
        spans: The records that stay, in order; may be empty.
        delete_horizon_ms: See `BatchHeader`.
    """
    attributes = header.attributes & ~DELETE_HORIZON_BIT
    base_ms = header.base_timestamp_ms
    max_ms = header.max_timestamp_ms
    if delete_horizon_ms is not None:
        attributes = attributes | DELETE_HORIZON_BIT
        base_ms = delete_horizon_ms
    if not header.is_log_append_time:
        max_ms = max([timestamp_ms for _, _, _, timestamp_ms, _, _ in spans], default=-1)
    body: bytes | memoryview = b""
    if spans:
        body = _copy_records(header, data, spans, base_ms)
        body = compress(body, Compression(header.compression_bits))
    else:
        attributes &= ~COMPRESSION_BITS
    producer = header.producer_id, header.producer_epoch, header.base_sequence
    fields = _UNDER_CHECKSUM.pack(
        attributes, header.last_offset_delta, base_ms, max_ms, *producer, len(spans)
    )
    return _encode(header.base_offset, header.leader_epoch, fields, body)


def _copy_records(header: BatchHeader, data: bytes, spans: Sequence[Span], base_ms: int) -> bytes:
    """Join the records in `spans`, with their timestamps relative to `base_ms`."""
    if base_ms == header.base_timestamp_ms:
        return b"".join([data[start:end] for _, _, _, _, start, end in spans])
    records = []
    for _, _, _, own_ms, start, end in spans:
        timestamp_ms = header.max_timestamp_ms if header.is_log_append_time else own_ms
        delta_ms = min(max(timestamp_ms - base_ms, -INT64_MAX - 1), INT64_MAX)  # It has 64 bits.
        records.append(with_timestamp_delta(data[start:end], delta_ms))
    return b"".join(records)


def recompress(batch: memoryview, codec: Compression, level: int | None, limit: int) -> bytearray:
    """Copy a batch using a different codec. The caller must verify the original's checksum.

    Args:
        batch: One whole batch.
        codec: The new codec.
        level: See `compress`.
        limit: Limit for the decompressed records, in bytes.

    Raises:
        CorruptBatchError: The records cannot be decompressed, or exceed `limit`.
    """
    header = peek_header(batch)
    plain = decompressed(batch, header, limit)
    body = compress(plain, codec, level)
    attributes = header.attributes & ~COMPRESSION_BITS | codec
    fields = _UNDER_CHECKSUM.pack(attributes, *header[6:])
    head = header[0], _LENGTH_MIN + len(body), header.leader_epoch, MAGIC
    encoded = bytearray(struct.pack(">qiibI", *head, crc32c(body, crc32c(fields))))
    encoded += fields
    encoded += body
    return encoded


def read_records(
    batch: bytes | bytearray | memoryview,
    limit: int = DECOMPRESSED_BYTES_MAX,
    header: BatchHeader | None = None,
) -> list[Record]:
    """Decode all records of a batch. The caller has to verify the checksum.

    Use this only for batches that Klamm wrote itself. A seven-byte record can take a hundred times
    as much memory once decoded, so use `walk_records` for batches from clients.

    Args:
        batch: One whole batch, and nothing after it.
        limit: Limit for the decompressed records, in bytes.
        header: The batch's header, if the caller has decoded it.

    Raises:
        CorruptBatchError: The records do not match the header, or exceed `limit`.
    """
    header, records = _header_and_records(batch, limit, header)
    return list(_at_append_time(records, header) if header.is_log_append_time else records)


def walk_records(
    batch: bytes | bytearray | memoryview,
    limit: int = DECOMPRESSED_BYTES_MAX,
    *,
    skip_headers: bool = False,
) -> Iterator[Record]:
    """Decode a batch's records lazily, one at a time (see `read_records`).

    With `skip_headers`, the records' headers are validated, but not returned. A broker must use
    this for batches from clients: one record can have millions of headers, and each takes thirty
    times as much memory once decoded.

    Raises:
        CorruptBatchError: The iteration reached an invalid record, or the batch exceeds `limit`.
    """
    header, records = _header_and_records(batch, limit, skip_headers=skip_headers)
    yield from _at_append_time(records, header) if header.is_log_append_time else records


def _header_and_records(
    batch: bytes | bytearray | memoryview,
    limit: int,
    header: BatchHeader | None = None,
    *,
    skip_headers: bool = False,
) -> tuple[BatchHeader, Iterator[Record]]:
    header = header or read_header(batch)
    if header is None or header.size_bytes != len(batch):
        raise CorruptBatchError(f"{len(batch)} bytes are not exactly one batch")
    return header, iter_records(
        decompressed(memoryview(batch), header, limit),
        count=header.records_count,
        base_offset=Offset(header.base_offset),
        last_offset_delta=header.last_offset_delta,
        base_timestamp_ms=header.base_timestamp_ms,
        skip_headers=skip_headers,
    )


def decompressed(batch: memoryview, header: BatchHeader, limit: int) -> memoryview:
    """Return the decompressed, still encoded, records of a whole batch.

    Raises:
        CorruptBatchError: Decompression failed, or produced more than `limit` bytes.
    """
    body = batch[HEADER_BYTES:]
    codec = header.compression_bits
    if not codec:
        return body
    try:
        return memoryview(decompress(body, Compression(codec), limit))
    except (ValueError, CompressionError) as error:
        raise CorruptBatchError(f"cannot decompress: {error}") from error


def _at_append_time(records: Iterator[Record], header: BatchHeader) -> Iterator[Record]:
    for record in records:
        yield record._replace(timestamp_ms=header.max_timestamp_ms)
