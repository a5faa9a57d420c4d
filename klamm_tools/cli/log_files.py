"""Reads metadata records from a node's log files, a snapshot or a backup.

It never writes, so the node may be running. A snapshot's header, footer and voter set are returned
as records too.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError, Message

from klamm.common.errors import CommandError
from klamm.metadata.codec import cause_of
from klamm.metadata.records import Cause
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import (
    iter_batches,
    read_records,
    verify_checksum,
)
from klamm.storage.records import ControlType, CorruptBatchError, Record, control_type
from klamm.storage.snapshot import SUFFIX, CorruptSnapshotError, verify_file
from klamm.v1 import metadata_pb2, records_pb2
from klamm_tools.cli import output

METADATA_LOG = "__cluster_metadata-0"


def read_metadata_log(path: Path, from_offset: int) -> Iterator[dict[str, Any]]:
    """The records from `from_offset` on, in the format of `klamm metadata dump`.

    A batch that a running node has not completely written yet is omitted. Unlike the response of a
    controller, a file may have records that are never committed.

    Args:
        path: A node's data directory or its log directory; or a snapshot or backup file.
        from_offset: Earlier records are skipped.

    Raises:
        CommandError: There is no log, or it cannot be read, or it is corrupt.
    """
    if path.suffix == SUFFIX or path.is_file():
        segments = [path]
        _check_snapshot(path)
    else:
        segments = _segments(path)
    for segment in segments:
        try:
            yield from _read_segment(segment, from_offset)
        except OSError as error:
            raise CommandError(f"Cannot read {segment}: {error.strerror}.") from error
        except CorruptBatchError as error:
            raise CommandError(f"{segment} is corrupt: {error}.") from error
        except DecodeError as error:
            raise CommandError(f"{segment} is not a metadata log: {error}.") from error


def _check_snapshot(path: Path) -> None:
    try:
        verify_file(SystemFiles(), path)
    except OSError as error:
        raise CommandError(f"Cannot read {path}: {error.strerror}.") from error
    except CorruptSnapshotError as error:
        raise CommandError(f"{error}.") from error


def _segments(directory: Path) -> list[Path]:
    nested = directory / METADATA_LOG
    folder = nested if nested.is_dir() else directory
    segments = sorted(folder.glob("*.log"))
    if not segments:
        raise CommandError(f"{directory} contains neither {METADATA_LOG} nor log segments.")
    return segments


def _read_segment(segment: Path, from_offset: int) -> Iterator[dict[str, Any]]:
    for header, data in iter_batches(segment.read_bytes()):
        if not verify_checksum(data):
            raise CorruptBatchError(
                f"the batch at offset {header.base_offset} has an invalid checksum"
            )
        for record in read_records(data):
            if record.offset >= from_offset:
                event = metadata_pb2.WatchEvent() if header.is_control else _data_event(record)
                event.offset = record.offset
                event.epoch = header.leader_epoch
                event.timestamp_ms = record.timestamp_ms
                control = _control(record) if header.is_control else {}
                yield output.message_json(event) | control


def _data_event(record: Record) -> metadata_pb2.WatchEvent:
    cause = cause_of(record) or Cause(principal="", request="")
    return metadata_pb2.WatchEvent(
        record=records_pb2.MetadataRecord.FromString(record.value or b""),
        principal=cause.principal,
        request=cause.request,
        request_id=cause.request_id,
    )


def _control(record: Record) -> dict[str, Any]:
    """The content of a control record under its name; empty for unknown types."""
    kind = control_type(record.key)
    if kind not in _CONTROL:
        return {}
    name, message = _CONTROL[ControlType(kind)]
    return {name: output.message_json(message.FromString(record.value or b""))}


_CONTROL: dict[ControlType, tuple[str, type[Message]]] = {
    ControlType.LEADER_CHANGE: ("leader_change", records_pb2.LeaderChangeRecord),
    ControlType.VOTERS: ("voters", records_pb2.VotersRecord),
    ControlType.SNAPSHOT_HEADER: ("snapshot_header", records_pb2.SnapshotHeaderRecord),
    ControlType.SNAPSHOT_FOOTER: ("snapshot_footer", records_pb2.SnapshotFooterRecord),
}
