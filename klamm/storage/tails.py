"""Speeds up recovery by checking only the end of each segment that was flushed before a crash.

    ├── segment ──────▓▓┼── segment ──────▓▓┤
                      └ checked, from the last index entry on; the next segment has to begin there

The leader epochs of these segments' batches come from leader-epoch-checkpoint.
"""

from collections.abc import Sequence
from typing import NamedTuple

from klamm.common.ids import NO_EPOCH, Offset
from klamm.storage.epochs import EpochChain
from klamm.storage.index import CorruptIndexError
from klamm.storage.scan import Scan
from klamm.storage.segment import Segment


class AcceptedSegments(NamedTuple):
    segments: int
    """How many were accepted."""
    end_offset: Offset


class Tails:
    """The ends of a log's segments."""

    def __init__(self, segments: Sequence[Segment]) -> None:
        self.bytes_checked = 0
        self._segments = segments

    def accept(self, count: int, epochs: EpochChain) -> AcceptedSegments:
        """Accept up to `count` segments.

        Args:
            count: This many were flushed. Segments from the first mismatch on are not accepted.
            epochs: The epochs in the checkpoint.
        """
        end = self._segments[0].base_offset
        for number, segment in enumerate(self._segments[:count]):
            tail_end = self._find_tail(segment, epochs)
            following = self._segments[number + 1 : number + 2]
            if tail_end is None or (following and tail_end != following[0].base_offset):
                return AcceptedSegments(number, end)
            segment.indexes.end_offset = end = tail_end
            if following:
                segment.seal()
        return AcceptedSegments(count, end)

    def _find_tail(self, segment: Segment, epochs: EpochChain) -> Offset | None:
        """The end of a segment, found from its last index entry on; None if that fails."""
        try:
            entry = segment.indexes.last_entry()
        except CorruptIndexError:
            return None
        if entry is None:
            return self._check(segment, 0, segment.base_offset, epochs)
        header = segment.file.header_of(entry)
        if header is None:
            return None
        return self._check(segment, entry.position, Offset(header.base_offset), epochs)

    def _check(
        self, segment: Segment, position: int, offset: Offset, epochs: EpochChain
    ) -> Offset | None:
        scan = Scan(segment.file, position, offset, NO_EPOCH, False, epochs)
        for _ in scan:
            pass
        self.bytes_checked += scan.position - position
        return scan.offset if scan.damage is None else None
