"""Reads backups. A backup is a snapshot file whose header records its origin.

    header: cluster, end offset, epoch, time, controller │ state │ footer

A controller's own snapshot, `OFFSET-EPOCH.checkpoint`, can be read too. Its offset and epoch then
come from the file name.
"""

from dataclasses import dataclass
from pathlib import Path

from klamm.common.errors import UnknownRecordError
from klamm.common.ids import EPOCH_MAX, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.config.node import CLUSTER_ID
from klamm.metadata.image import MetadataImage
from klamm.metadata.snapshot_batches import SnapshotReader, check_file_format, read_header
from klamm.storage.files import Files
from klamm.storage.record_batch import OFFSET_MAX, iter_batches
from klamm.storage.records import CorruptBatchError
from klamm.storage.snapshot import CorruptSnapshotError, parse_name, verify_file
from klamm.v1 import records_pb2 as pb


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """Where and when a backup was made."""

    cluster_id: str
    end: OffsetAndEpoch
    taken_ms: int
    """By the clock of the controller that wrote it."""
    taken_by: NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """A backup that was read and verified completely."""

    end: OffsetAndEpoch
    """End of the metadata log that it includes."""
    origin: Origin | None
    """None for a controller's own snapshot."""
    image: MetadataImage
    last_timestamp_ms: int
    """Timestamp of the last record that it includes."""
    record_count: int
    data: bytes


def read(files: Files, path: Path) -> Backup:
    """
    Raises:
        CorruptSnapshotError: It is missing or damaged, or its header does not match its content.
            The message has the path.
        FormatError: It has another data format.
        OSError: The disk failed.
    """
    verify_file(files, path)
    file = files.open_to_read(path)
    if file is None:
        raise CorruptSnapshotError(f"{path} does not exist")
    try:
        data = file.read_at(0, file.size)
    finally:
        file.close()
    check_file_format(path, data)
    try:
        return read_data(data, path.name)
    except (CorruptSnapshotError, CorruptBatchError, UnknownRecordError) as error:
        raise CorruptSnapshotError(f"{path} is not a backup: {error}") from error


def read_data(data: bytes, name: str = "") -> Backup:
    """Read the content of a file with this name.

    Raises:
        CorruptSnapshotError, CorruptBatchError, UnknownRecordError: It is damaged.
    """
    origin = _origin(data)
    end_in_name = parse_name(name)
    end = end_in_name if origin is None else origin.end
    if end is None:
        raise CorruptSnapshotError(
            "its header has no origin, and its name is not OFFSET-EPOCH.checkpoint"
        )
    if end_in_name not in (None, end):
        raise CorruptSnapshotError(
            f"its name says {_format_end(end_in_name)}, but its header says {_format_end(end)}"
        )
    reader = SnapshotReader(end)
    count = 0
    for header, batch in iter_batches(data):
        reader.add_batch(batch)
        count = header.next_offset
        if header.leader_epoch != end.epoch:
            raise CorruptSnapshotError(
                f"its header says {_format_end(end)}, but a batch has a different epoch"
            )
    image = reader.finish()
    return Backup(
        end=end,
        origin=origin,
        image=image,
        last_timestamp_ms=reader.last_timestamp_ms,
        record_count=count,
        data=data,
    )


def _format_end(end: OffsetAndEpoch | None) -> str:
    return "nothing" if end is None else f"offset {end.offset}, epoch {end.epoch}"


def _origin(data: bytes) -> Origin | None:
    header: pb.SnapshotHeaderRecord = read_header(data)
    if not header.HasField("backup"):
        return None
    origin = header.backup
    if not CLUSTER_ID.fullmatch(origin.cluster_id):
        raise CorruptSnapshotError(f"{origin.cluster_id[:80]!r} is not a valid cluster id")
    if not (0 <= origin.end_offset <= OFFSET_MAX and 0 <= origin.epoch <= EPOCH_MAX):
        raise CorruptSnapshotError(
            f"invalid end of the log: offset {origin.end_offset}, epoch {origin.epoch}"
        )
    return Origin(
        cluster_id=origin.cluster_id,
        end=OffsetAndEpoch(Epoch(origin.epoch), Offset(origin.end_offset)),
        taken_ms=origin.taken_timestamp_ms,
        taken_by=NodeId(origin.taken_by),
    )
