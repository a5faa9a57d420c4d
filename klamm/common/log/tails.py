"""Accepts segments that were flushed before a crash, by their ends.

    ├── segment ──────▓▓┼── segment ──────▓▓┤
                      └ checked, from the last index entry on; the next segment has to begin there

The epochs come from leader-epoch-checkpoint, if their first batches are where it says.
"""

from collections.abc import Sequence
from typing import NamedTuple

from klamm.common.errors import CorruptLogError
from klamm.common.ids import NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.common.log.checkpoint import EpochStart
from klamm.common.log.index import CorruptIndexError
from klamm.common.log.record_batch import BatchHeader
from klamm.common.log.scan import Scan
from klamm.common.log.segment import Segment


class Accepted(NamedTuple):
    segments: int
    """How many were accepted."""
    end_offset: Offset
    starts: tuple[EpochStart, ...]


class Tails:
    """The ends of a log's segments."""

    def __init__(self, segments: Sequence[Segment], *, epochs_checksummed: bool) -> None:
        self.bytes_checked = 0
        self._segments = segments
        self._epochs_checksummed = epochs_checksummed

    def accept(self, count: int, starts: tuple[EpochStart, ...]) -> Accepted | None:
        """Accept up to `count` segments. None: all have to be read.

        Args:
            count: So many were flushed. Those from the first mismatch on are not accepted.
            starts: The epochs in the checkpoint.
        """
        end, last_epoch = self._segments[0].base_offset, NO_EPOCH
        for number, segment in enumerate(self._segments[:count]):
            tail = self._find_tail(segment)
            following = self._segments[number + 1 : number + 2]
            if tail is None or (following and tail.offset != following[0].base_offset):
                count = number
                break
            segment.end_offset = end = tail.offset
            last_epoch = max(last_epoch, tail.epoch)
        starts = tuple(start for start in starts if start[1] < end)
        agrees = (starts[-1][0] if starts else NO_EPOCH) == last_epoch
        if count == 0 or not agrees or not self.begin_epochs_at(starts):
            return None
        return Accepted(count, end, starts)

    def begin_epochs_at(self, starts: tuple[EpochStart, ...]) -> bool:
        """Whether each epoch begins where the checkpoint says, and the first one with the log. Not
        if a batch on the way is damaged: then everything has to be checked."""
        if starts and starts[0][1] != self._segments[0].base_offset:
            return False
        before: Epoch | None = None
        try:
            for epoch, offset in starts:
                first = self._batch_at(offset)
                if first is None or (first.base_offset, first.leader_epoch) != (offset, epoch):
                    return False
                last = None if before is None else self._batch_at(Offset(offset - 1))
                if before is not None and (last is None or last.leader_epoch != before):
                    return False
                before = epoch
        except CorruptLogError:
            return False
        return True

    def _find_tail(self, segment: Segment) -> OffsetAndEpoch | None:
        """The end of a segment, found from its last index entry on; None if that fails."""
        try:
            entry = segment.last_entry()
            if entry is None:
                return self._check(segment, 0, segment.base_offset)
            _, header = next(segment.walk(entry.position))
        except (CorruptIndexError, CorruptLogError, StopIteration):
            return None
        if header.last_offset != entry.last_offset:
            return None
        return self._check(segment, entry.position, Offset(header.base_offset))

    def _check(self, segment: Segment, position: int, offset: Offset) -> OffsetAndEpoch | None:
        scan = Scan(segment, position, offset, NO_EPOCH, self._epochs_checksummed)
        for _ in scan:
            pass
        self.bytes_checked += scan.position - position
        if scan.damage is not None:
            return None
        return OffsetAndEpoch(epoch=Epoch(scan.epoch), offset=scan.offset)

    def _batch_at(self, offset: Offset) -> BatchHeader | None:
        for segment in self._segments:
            if segment.base_offset <= offset < segment.end_offset:
                for _, header in segment.walk(segment.position_of(offset)):
                    return header
        return None
