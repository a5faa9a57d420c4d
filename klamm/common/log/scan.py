"""Reads a segment batch by batch, and stops where something is wrong with one.

A batch is right if its checksum matches, and its offsets and its epoch continue those before it.
"""

from dataclasses import dataclass

from klamm.common.ids import Epoch, Offset
from klamm.common.log.damaged_batch import is_lost
from klamm.common.log.index import RELATIVE_OFFSET_MAX
from klamm.common.log.record_batch import (
    HEADER_BYTES,
    BatchHeader,
    is_epoch_intact,
    peek_header,
    verify_checksum,
)
from klamm.common.log.records import CorruptBatchError
from klamm.common.log.segment import Segment

SCAN_BYTES = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Damage:
    position: int
    reason: str
    unfinished: bool = False
    """The file ends within a batch: the process was killed during the write, and has not
    acknowledged the batch."""


class Scan:
    """Yields each valid batch from a position on; then has the position and reason at which it
    stopped."""

    def __init__(
        self,
        segment: Segment,
        position: int,
        offset: Offset,
        epoch: Epoch,
        epochs_checksummed: bool,
        behind: Segment | None = None,
    ) -> None:
        """`behind` is the next segment."""
        self.position = position
        self.offset = offset
        self.epoch = epoch
        self.damage: Damage | None = None
        self.is_lost = False
        """Whether the last batch has only taken the place of lost ones."""
        self._segment = segment
        self._behind = behind
        self._window = memoryview(b"")
        self._window_start = position
        self._epochs_checksummed = epochs_checksummed

    def __iter__(self) -> "Scan":
        return self

    def __next__(self) -> tuple[int, BatchHeader]:
        if self.position == self._segment.size_bytes:
            raise StopIteration
        header = self._read()
        if isinstance(header, Damage):
            self.damage = header
            raise StopIteration
        at = self.position
        self.position += header.size_bytes
        self.offset = header.next_offset
        self.epoch = Epoch(header.leader_epoch)
        return at, header

    def _read(self) -> BatchHeader | Damage:
        """Check the next batch. Returns its header, or what is wrong with it."""
        left = self._segment.size_bytes - self.position
        if left < HEADER_BYTES:
            reason = f"{left} bytes are left, less than a header"
            return Damage(self.position, reason, unfinished=True)
        try:
            header = peek_header(self._view(HEADER_BYTES))
        except CorruptBatchError as error:
            return Damage(self.position, str(error))
        if header.size_bytes > left:
            reason = f"a batch of {header.size_bytes} bytes, of which {left} are there"
            return Damage(self.position, reason, unfinished=header.base_offset == self.offset)
        wrong = self._wrong_with(header)
        return header if wrong is None else Damage(self.position, wrong)

    def _wrong_with(self, header: BatchHeader) -> str | None:
        batch = self._view(header.size_bytes)
        is_whole = verify_checksum(batch)
        self.is_lost = not is_whole and is_lost(batch)
        if not is_whole and not self.is_lost:
            return "the checksum is not that of the bytes"
        if header.base_offset != self.offset:
            return f"a batch begins at offset {header.base_offset}, expected {self.offset}"
        if header.last_offset - self._segment.base_offset > RELATIVE_OFFSET_MAX:
            return f"offset {header.last_offset} is more than a segment holds"
        if self._epochs_checksummed and not is_epoch_intact(header):
            return f"epoch {header.leader_epoch}, and {header.base_sequence} under the checksum"
        if header.leader_epoch < self.epoch:
            return f"epoch {header.leader_epoch} after {self.epoch}"
        if header.leader_epoch > self.epoch and self._is_alone_in_its_epoch(header):
            return f"epoch {header.leader_epoch}, and earlier ones after it"
        return None

    def _is_alone_in_its_epoch(self, header: BatchHeader) -> bool:
        """Whether the next two batches, or the only one that follows, have earlier epochs. Then it
        is the epoch of this one that is damaged: the checksum does not cover it."""
        position, expected, alone = self.position, header, False
        segment = self._segment
        for _ in range(2):
            position += expected.size_bytes
            if position == segment.size_bytes and self._behind is not None:
                segment, position = self._behind, 0
            data = segment.read_some(position, HEADER_BYTES)
            try:
                following = peek_header(data) if len(data) == HEADER_BYTES else None
            except CorruptBatchError:
                following = None
            if following is None or following.base_offset != expected.next_offset:
                break
            if following.leader_epoch >= header.leader_epoch:
                return False
            # If it is earlier than those before, too, it is that one which is damaged.
            expected, alone = following, alone or following.leader_epoch >= self.epoch
        return alone

    def _view(self, size: int) -> memoryview:
        """The next `size` bytes, which the file must have."""
        at = self.position - self._window_start
        if len(self._window) < at + size:
            data = self._segment.read_some(self.position, max(SCAN_BYTES, size))
            self._window, self._window_start, at = memoryview(data), self.position, 0
        return self._window[at:]
