"""Scans a segment and stops at the first invalid batch.

A batch is valid if its checksum matches, its offsets follow on from the previous batch, and it has
the expected leader epoch.
"""

from dataclasses import dataclass

from klamm.common.ids import Epoch, Offset
from klamm.storage.damaged_batch import is_lost
from klamm.storage.epochs import EpochChain
from klamm.storage.index import RELATIVE_OFFSET_MAX
from klamm.storage.record_batch import (
    HEADER_BYTES,
    BatchHeader,
    is_epoch_intact,
    peek_header,
    verify_checksum,
)
from klamm.storage.records import CorruptBatchError
from klamm.storage.segment_file import SegmentBytes

SCAN_BYTES = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Damage:
    position: int
    reason: str
    unfinished: bool = False
    """The file ends within a batch, as if the process had been killed during the write."""


class Scan:
    """Yields each valid batch from a position on, and then holds the position at which it stopped
    and the reason."""

    def __init__(
        self,
        segment: SegmentBytes,
        position: int,
        offset: Offset,
        epoch: Epoch,
        epochs_checksummed: bool,
        known_epochs: EpochChain | None = None,
    ) -> None:
        """`offset` is the first batch's offset, and `epoch` is the preceding batch's epoch. Without
        `known_epochs`, any epochs are accepted as long as they do not decrease."""
        self.position = position
        self.offset = offset
        self.epoch = epoch
        self.damage: Damage | None = None
        self.is_lost = False
        """Whether the last batch is merely a placeholder for lost ones."""
        self._segment = segment
        self._known_epochs = known_epochs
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
            reason = f"only {left} bytes remain, too few for a header"
            return Damage(self.position, reason, unfinished=True)
        try:
            header = peek_header(self._view(HEADER_BYTES))
        except CorruptBatchError as error:
            return Damage(self.position, str(error))
        if header.size_bytes > left:
            reason = f"only {left} bytes of a {header.size_bytes}-byte batch are present"
            return Damage(self.position, reason, unfinished=header.base_offset == self.offset)
        problem = self._problem_with(header)
        return header if problem is None else Damage(self.position, problem)

    def _problem_with(self, header: BatchHeader) -> str | None:
        batch = self._view(header.size_bytes)
        is_whole = verify_checksum(batch)
        self.is_lost = not is_whole and is_lost(batch)
        if not is_whole and not self.is_lost:
            return "the checksum does not match the data"
        if header.base_offset != self.offset:
            return f"a batch starts at offset {header.base_offset}, expected {self.offset}"
        if header.last_offset - self._segment.base_offset > RELATIVE_OFFSET_MAX:
            return f"offset {header.last_offset} is out of range for this segment"
        if self._epochs_checksummed and not is_epoch_intact(header):
            return (
                f"epoch {header.leader_epoch} differs from the checksummed epoch "
                f"{header.base_sequence}"
            )
        if self._known_epochs is not None:
            known = self._known_epochs.latest_at(self.offset)
            if header.leader_epoch != known:
                return f"epoch {header.leader_epoch} differs from epoch {known} in the checkpoint"
        elif header.leader_epoch < self.epoch:
            return f"epoch {header.leader_epoch} follows epoch {self.epoch}"
        return None

    def _view(self, size: int) -> memoryview:
        """The next `size` bytes, which the file must have."""
        at = self.position - self._window_start
        if len(self._window) < at + size:
            data = self._segment.read_some(self.position, max(SCAN_BYTES, size))
            self._window = memoryview(data)
            self._window_start = self.position
            at = 0
        return self._window[at:]
