"""Writes a snapshot's records in batches, and reads them back into an image.

    header batch │ batches of records │ footer batch        offsets from 0 on, without gaps
                 └── image_batches ──┘
    └──────────────── SnapshotReader ──────────────┘

Header and footer are control batches. The header contains the voters (KIP-630).
"""

from collections.abc import Callable, Iterator
from pathlib import Path

from google.protobuf.message import DecodeError

from klamm.common.data_format import FORMAT, ClusterFormatError, FormatError
from klamm.common.errors import UnknownRecordError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.metadata.codec import (
    SNAPSHOT_CONTROL_TYPES,
    check_controls,
    replay_record,
    to_proto,
)
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.snapshot import records
from klamm.storage.record_batch import (
    HEADER_BYTES,
    build_batch,
    is_epoch_intact,
    peek_header,
    read_records,
    verify_checksum,
)
from klamm.storage.records import ControlType, CorruptBatchError, NewRecord, control_type
from klamm.storage.snapshot import CorruptSnapshotError, format_name
from klamm.v1 import records_pb2 as pb

BATCH_BYTES = 32 * 1024
"""A batch ends when it has reached this size. Its last record can make it larger."""

BATCH_RECORDS_MAX = 250
"""A batch also ends after this many records."""

FIRST_BATCH_BYTES_MAX = 32 * 1024 * 1024
"""The most that is read of a snapshot's first batch, which contains the voters. It is usually under
a kilobyte, but endpoints were once limited only by the size of a request: 2 MiB for each of up to
15 voters."""


def image_batches(
    image: MetadataImage, *, base_offset: Offset, timestamp_ms: int
) -> Iterator[tuple[bytes, Offset]]:
    """Yield batches, each with the offset after it. An empty batch is a point where the caller may
    pause."""
    epoch = image.provenance.epoch
    pending: list[NewRecord] = []
    size_bytes = 0
    offset = base_offset

    def batch() -> bytes:
        return build_batch(
            pending,
            base_offset=offset,
            leader_epoch=epoch,
            timestamp_ms=timestamp_ms,
            base_sequence=epoch,
        )

    for record in records(image):
        value = to_proto(record).SerializeToString(deterministic=True)
        pending.append(NewRecord(value=value))
        size_bytes += len(value)
        if size_bytes < BATCH_BYTES and len(pending) < BATCH_RECORDS_MAX:
            yield b"", offset
            continue
        data = batch()
        offset = Offset(offset + len(pending))
        pending = []
        size_bytes = 0
        yield data, offset
    if pending:
        yield batch(), Offset(offset + len(pending))


class SnapshotReader:
    """Reads a snapshot batch by batch, and returns its image at the end."""

    def __init__(self, snapshot_id: OffsetAndEpoch) -> None:
        self.last_timestamp_ms = 0
        """Timestamp of the last record that the snapshot includes. Known after the first batch."""
        self.header: pb.SnapshotHeaderRecord | None = None
        """Known after the first batch."""
        self._id = snapshot_id
        self._delta = MetadataDelta(EMPTY)
        self._next_offset = Offset(0)
        self._complete = False

    def add_batch(self, batch: memoryview) -> None:
        """Read the next batch.

        Raises:
            CorruptSnapshotError: It is damaged, or not the next one.
            UnknownRecordError: A record cannot be read, or contradicts those before it; or the
                snapshot has another data format.
        """
        try:
            self._add_batch(batch)
        except (CorruptBatchError, DecodeError) as error:
            name = format_name(self._id)
            raise CorruptSnapshotError(f"{name} is not a valid snapshot: {error}") from error

    def finish(self) -> MetadataImage:
        """Return the image.

        Raises:
            CorruptSnapshotError: The footer is missing.
        """
        if not self._complete:
            raise CorruptSnapshotError(f"{format_name(self._id)} has no footer")
        return self._delta.apply(self._id)

    def _add_batch(self, batch: memoryview) -> None:
        header = peek_header(batch)
        offset = self._next_offset
        if header.size_bytes != len(batch):
            raise CorruptBatchError(
                f"got only {len(batch)} bytes of a {header.size_bytes}-byte batch"
            )
        if self._complete:
            raise CorruptBatchError("there is a batch after the footer")
        if header.base_offset != offset:
            raise CorruptBatchError(f"got offset {header.base_offset}, expected {offset}")
        if not verify_checksum(batch) or not is_epoch_intact(header):
            raise CorruptBatchError(f"the batch at offset {offset} has an invalid checksum")
        if header.is_control:
            self._add_control_batch(batch)
        elif offset == 0:
            raise CorruptBatchError("a snapshot must begin with a header")
        else:
            # These batches are not compressed.
            for record in read_records(batch, limit=len(batch)):
                replay_record(self._delta, record)
        self._next_offset = Offset(header.next_offset)

    def _add_control_batch(self, batch: memoryview) -> None:
        records = read_records(batch, limit=len(batch))
        if not records:
            raise CorruptBatchError("a control batch has no records")
        check_controls(batch, SNAPSHOT_CONTROL_TYPES)
        first = records[0]
        kind = control_type(records[0].key)
        if (kind == ControlType.SNAPSHOT_HEADER) != (self._next_offset == 0):
            raise CorruptBatchError("a snapshot must begin with a header")
        if kind == ControlType.SNAPSHOT_HEADER:
            header = pb.SnapshotHeaderRecord.FromString(first.value or b"")
            if header.version != FORMAT:
                raise ClusterFormatError(header.version)
            self.header = header
            self.last_timestamp_ms = header.last_contained_log_timestamp_ms
        self._complete = kind == ControlType.SNAPSHOT_FOOTER


def read_first_batch(read: Callable[[int, int], bytes]) -> bytes:
    """Read a snapshot's first batch, or as much of it as exists.

    Args:
        read: Takes a position and a maximum size, and returns those bytes of the snapshot.

    Raises:
        CorruptBatchError: The snapshot does not begin with a batch.
    """
    start = read(0, HEADER_BYTES)
    if len(start) < HEADER_BYTES:
        return start
    return read(0, min(peek_header(start).size_bytes, FIRST_BATCH_BYTES_MAX))


def last_timestamp_ms(first_batch: bytes | memoryview) -> int:
    """Timestamp of the last record that a snapshot includes, from its first batch.

    Raises:
        CorruptSnapshotError: This is not a header.
        CorruptBatchError: This is not a batch.
    """
    return read_header(first_batch).last_contained_log_timestamp_ms


def check_file_format(path: Path, first_batch: bytes) -> None:
    """Reject a snapshot or backup in another data format. Detecting damage is left to its reader.

    Raises:
        FormatError.
    """
    try:
        read_header(first_batch)
    except ClusterFormatError as error:
        recreate_advice = "create an empty cluster"
        raise FormatError(f"The file {path}", error.found, recreate_advice) from error
    except (CorruptSnapshotError, CorruptBatchError, UnknownRecordError):
        return


def read_header(first_batch: bytes | memoryview) -> pb.SnapshotHeaderRecord:
    """The header of a snapshot, from its first batch.

    Raises:
        CorruptSnapshotError: This is not a header.
        CorruptBatchError: This is not a batch.
    """
    if len(first_batch) < HEADER_BYTES:
        raise CorruptBatchError("the file is empty or too short")
    reader = SnapshotReader(OffsetAndEpoch(Epoch(0), Offset(0)))
    size = peek_header(first_batch).size_bytes
    reader.add_batch(memoryview(first_batch)[:size])
    if reader.header is None:
        raise CorruptSnapshotError("a snapshot must begin with a header")
    return reader.header
