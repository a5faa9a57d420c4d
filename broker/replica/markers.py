"""Encodes and decodes transaction markers, the control batches that commit or abort.

    key     version, type: 0 abort, 1 commit
    value   version, epoch of the transaction's coordinator

Source: Kafka's EndTransactionMarker.
"""

import struct

from broker.replica.producer_state import Marker
from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import BatchHeader, build_batch, walk_records
from klamm.storage.records import (
    ControlType,
    CorruptBatchError,
    NewRecord,
    control_key,
    control_type,
)

_VALUE_FORMAT = struct.Struct(">hi")
_MARKER_TYPES = (ControlType.ABORT, ControlType.COMMIT)


def marker_batch(marker: Marker, leader_epoch: Epoch, timestamp_ms: int) -> bytearray:
    """Create a marker's batch. It gets its offset when it is appended."""
    record = NewRecord(
        key=control_key(ControlType.COMMIT if marker.is_commit else ControlType.ABORT),
        value=_VALUE_FORMAT.pack(0, marker.coordinator_epoch),
    )
    return bytearray(
        build_batch(
            [record],
            base_offset=Offset(0),
            leader_epoch=leader_epoch,
            timestamp_ms=timestamp_ms,
            control=True,
            transactional=True,
            producer_id=marker.producer_id,
            producer_epoch=marker.epoch,
        )
    )


def read_marker(header: BatchHeader, batch: bytes | memoryview) -> Marker | None:
    """Decode a control batch. Returns None if it is not a transaction marker.

    Raises:
        CorruptBatchError: The marker is truncated.
    """
    for record in walk_records(batch):
        kind = control_type(record.key)
        value = record.value or b""
        if kind not in _MARKER_TYPES:
            return None
        if len(value) < _VALUE_FORMAT.size:
            raise CorruptBatchError(f"the marker at offset {record.offset} has {len(value)} bytes")
        return Marker(
            producer_id=header.producer_id,
            epoch=header.producer_epoch,
            is_commit=kind == ControlType.COMMIT,
            coordinator_epoch=_VALUE_FORMAT.unpack_from(value)[1],
        )
    return None
