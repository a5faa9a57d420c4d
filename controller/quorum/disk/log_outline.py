"""An outline of the end of the log, for DescribeQuorum: offsets, epochs and kinds of records.

    offset  0        1       2 … 9   10 … 1,300   1,301    1,302 … 1,304
    epoch   1        1       1       1            2        2
    kind    leader   voters  data    idle         leader   idle

A *run* is a sequence of consecutive records with the same epoch and kind. Grouping records into
runs keeps an idle leader's NoOp records from crowding out everything else. The outline is updated
on every append, so serving it needs no disk reads. After a restart, it starts at the latest
snapshot.
"""

from collections import deque
from dataclasses import dataclass, replace

from klamm.common.ids import Offset
from klamm.common.log.files import Buffer
from klamm.common.log.record_batch import HEADER_BYTES, BatchHeader, iter_batches, read_records
from klamm.common.log.records import ControlType, NewRecord, control_type, encode_records
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import records_pb2

RUNS_MAX = 64
"""How many of the most recent runs the outline keeps."""

_NO_OP = records_pb2.MetadataRecord(no_op=records_pb2.NoOpRecord()).SerializeToString()
_NO_OP_FIELDS = encode_records([NewRecord(_NO_OP)], 0)[1:-1]
"""The encoded form of a NoOp record, without its length and headers. Comparing against these bytes
is faster than decoding the record."""

_CONTROL_KINDS: dict[int | None, pb.LogRunKind.ValueType] = {
    ControlType.LEADER_CHANGE: pb.LOG_RUN_KIND_LEADER_CHANGE,
    ControlType.VOTERS: pb.LOG_RUN_KIND_VOTERS,
}


@dataclass(slots=True)
class _Run:
    start_offset: int
    end_offset: int
    epoch: int
    kind: pb.LogRunKind.ValueType

    def to_wire(self) -> pb.LogRun:
        return pb.LogRun(
            start_offset=self.start_offset,
            end_offset=self.end_offset,
            epoch=self.epoch,
            kind=self.kind,
        )


class LogOutline:
    """A summary of the end of the log, and of the records that its last truncation removed.

    Both are stored as *runs* of consecutive records with the same epoch and kind.
    """

    def __init__(self) -> None:
        self._runs = deque[_Run](maxlen=RUNS_MAX)
        self._truncated = list[_Run]()

    def append(self, batches: Buffer) -> None:
        """Add whole batches that were appended to the log."""
        for header, batch in iter_batches(batches):
            epoch = header.leader_epoch
            if header.is_control:
                for record in read_records(batch, limit=len(batch)):
                    kind = _CONTROL_KINDS.get(control_type(record.key), pb.LOG_RUN_KIND_UNSPECIFIED)
                    self._add(record.offset, record.offset + 1, epoch, kind)
            else:
                kind = pb.LOG_RUN_KIND_IDLE if _is_no_op(header, batch) else pb.LOG_RUN_KIND_DATA
                self._add(header.base_offset, header.next_offset, epoch, kind)

    def truncate(self, to: Offset) -> None:
        """Remove all records from offset `to` onwards."""
        removed = [run for run in self._runs if run.end_offset > to]
        self._truncated = [replace(run, start_offset=max(run.start_offset, to)) for run in removed]
        while self._runs and self._runs[-1].start_offset >= to:
            self._runs.pop()
        if self._runs:
            self._runs[-1].end_offset = min(self._runs[-1].end_offset, to)

    def clear(self) -> None:
        """Empty the outline, after a snapshot has replaced the log."""
        self._runs.clear()
        self._truncated = []

    def to_wire(self) -> pb.LogOutline:
        return pb.LogOutline(
            runs=[run.to_wire() for run in self._runs],
            truncated=[run.to_wire() for run in self._truncated],
        )

    def _add(self, start: int, end: int, epoch: int, kind: pb.LogRunKind.ValueType) -> None:
        last = self._runs[-1] if self._runs else None
        if last is not None and last.epoch == epoch and last.kind == kind:
            last.end_offset = end
        else:
            self._runs.append(_Run(start, end, epoch, kind))


def _is_no_op(header: BatchHeader, batch: memoryview) -> bool:
    """Whether a batch has only a NoOp record."""
    if header.records_count != 1 or len(batch) == HEADER_BYTES:
        return False
    # Skip the record's varint length, which can take two bytes if the record has headers.
    fields_at = HEADER_BYTES + (2 if batch[HEADER_BYTES] & 0x80 else 1)
    fields = batch[fields_at : fields_at + len(_NO_OP_FIELDS)]
    return fields == _NO_OP_FIELDS
