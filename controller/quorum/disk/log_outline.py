"""An outline of the end of the log, for DescribeQuorum: offsets, epochs and kinds of records.

    offset  0        1       2 … 1,300   1,301    1,302 … 1,304
    epoch   1        1       1           2        2
    kind    leader   voters  data        leader   data

A *run* is a sequence of consecutive records with the same epoch and kind. Only an election or a
voter change starts a new run, so no number of metadata changes can push an election out of the
outline. The outline is updated on every append, so serving it needs no disk reads. After a restart,
it starts at the latest snapshot.
"""

from collections import deque
from dataclasses import dataclass, replace

from klamm.common.ids import Offset
from klamm.storage.files import Buffer
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.records import ControlType, control_type
from klamm.v1 import quorum_pb2 as pb

RUNS_MAX = 64
"""How many of the most recent runs the outline keeps."""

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
                self._add(header.base_offset, header.next_offset, epoch, pb.LOG_RUN_KIND_DATA)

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
