"""The file operations of a truncation, which take fsyncs and can therefore be left to a thread.

    begin: the records leave the log, in memory ──▶ finish: the owner's files, then the log's own

No file changes in between, so a crash then brings the whole log back. `Log` allows no append until
the truncation is finished, because the old records are still where the new ones would go.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from klamm.common.ids import Offset
from klamm.storage.epoch_checkpoint import EpochCheckpoint
from klamm.storage.files import unless_disk_is_full
from klamm.storage.segment import Segment
from klamm.storage.segment_file import FileState
from klamm.storage.segments import Segments


class Truncation(NamedTuple):
    """What a log's owner has to know about a truncation."""

    kept_up_to: Offset
    """The lowest offset at which the log can end if a crash interrupts the truncation."""
    end_offset: Offset
    """The log end offset after the truncation."""


OnTruncation = Callable[[Truncation], Callable[[], None]]
"""Tells the owner that a truncation begins. It must neither block nor fail.

It returns a function that durably invalidates what the owner has saved about the deleted records,
including the recovery point. That function is called before any of the log's files changes, perhaps
in another thread. If it raises ResourceShortageError, it is called again by the next flush.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnfinishedTruncation:
    """A truncation that has begun, but has not changed any file yet."""

    kept_up_to: Offset
    invalidate_owner_files: Callable[[], None]
    removed: Sequence[Segment]
    """The segments that have left the log."""
    last: Segment
    """The segment that now ends the log."""
    position: int | None
    """Where the file of `last` is cut. None if it is a new segment, which replaces all others."""
    clears_epochs: bool = False

    def finish(self, segments: Segments, checkpoint: EpochCheckpoint | None) -> None:
        """Durably delete the records from the files.

        Raises:
            ResourceShortageError: No file of the log has changed.
            OSError: The disk failed.
        """
        self.invalidate_owner_files()
        segments.remove_replaced()
        if self.position is None:
            self._replace_segments(segments, checkpoint)
        else:
            segments.remove_files(self.removed)
            if self.last.file.state is not FileState.CLOSED:  # Else a later truncation removes it.
                self.last.file.truncate(self.position)
        if checkpoint is not None:
            checkpoint.recovery_point = min(checkpoint.recovery_point, self.kept_up_to)

    def _replace_segments(self, segments: Segments, checkpoint: EpochCheckpoint | None) -> None:
        segments.remove_detached()  # The new segment may get one of their names.
        segments.remove_files(self.removed)
        # Update the checkpoint first, or recovery would report the old segments as missing.
        if checkpoint is not None:
            if self.clears_epochs:
                checkpoint.clear()
            with unless_disk_is_full():
                checkpoint.note_log_start(self.last.base_offset)
            checkpoint.sync()
        segments.create_file(self.last)
