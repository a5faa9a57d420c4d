"""The checkpoint files in a log directory, which store one offset per partition.

    replication-offset-checkpoint     the high watermarks
    recovery-point-offset-checkpoint  the offsets before which a log needs no check after a crash
    log-start-offset-checkpoint       the log start offsets, if earlier records are on the disk

`checkpoints` decides when to write them. A damaged file is treated as empty and replaced. This
module also handles the compaction checkpoint in each partition's own directory.
"""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import NamedTuple

from broker.replica.disk.marks import DirectoryMarks, Marks, remove_files
from broker.replica.disk.offset_file import OffsetFile, Offsets
from broker.replica.loss_verdict import SavedLogState
from klamm.common.ids import LOG_START, Offset, OffsetAndEpoch, TopicPartition
from klamm.storage import checkpoint
from klamm.storage.cleaner import Expiry
from klamm.storage.files import Files
from klamm.storage.log import Log
from klamm.storage.truncation import Truncation
from klamm.telemetry import metrics
from klamm.telemetry.logs import logger

_log = logger(__name__)

LOG_STARTS = checkpoint.LOG_START_CHECKPOINT
RECOVERY_POINTS = checkpoint.RECOVERY_POINT_CHECKPOINT
HIGH_WATERMARKS = checkpoint.REPLICATION_OFFSET_CHECKPOINT

_LOST_BIT = 2**62
_PERHAPS_LOST_BIT = 2**61
"""In the high watermark file, these bits of an offset encode the marks of a log that is not in use.
If startup could not create a mark's own file, they are the only record of the loss."""


class Checkpoint(NamedTuple):
    """A checkpoint in progress, with the marks that it makes redundant once it is on disk."""

    number: int
    """A later checkpoint has a higher number."""
    marks: dict[TopicPartition, DirectoryMarks]


class CheckpointFiles:
    """The checkpoint files of one log directory. All methods are synchronous."""

    def __init__(
        self,
        files: Files,
        directory: Path,
        marks: Marks,
        write_lock: AbstractContextManager[object],
    ) -> None:
        """`write_lock` is the lock that is held while files of the log directory are written."""
        self._files = files
        self._directory = directory
        self._marks = marks
        self._write_lock = write_lock
        self._next_number = 1
        self._written_number = 0
        self._high_watermarks = OffsetFile(files, directory / HIGH_WATERMARKS)
        self._log_starts = OffsetFile(files, directory / LOG_STARTS)
        self._recovery_points = OffsetFile(files, directory / RECOVERY_POINTS)

    def load(self) -> None:
        """Read the log start offsets and the recovery points.

        Raises:
            OSError.
        """
        for file in (self._log_starts, self._recovery_points):
            try:
                file.read()
            except checkpoint.CorruptCheckpointError as error:
                report_damaged_checkpoint(error=error)

    def read_high_watermarks(self) -> dict[TopicPartition, SavedLogState] | None:
        """What the last checkpoint says about each log; None if there is no checkpoint. A damaged
        file counts as empty, because followers learn the high watermarks from their leaders.

        Raises:
            OSError.
        """
        path = self._directory / HIGH_WATERMARKS
        if self._files.stat(path) is None:
            return None
        try:
            offsets = checkpoint.read_offsets(self._files, path)
        except checkpoint.CorruptCheckpointError as error:
            report_damaged_checkpoint(error=error)
            return {}
        return {name: decode_saved(offset) for name, offset in offsets.items()}

    def log_starts(self) -> Offsets:
        """The log start offsets that are larger than the first offset on the disk."""
        return self._log_starts.offsets.copy()

    def begin(
        self,
        high_watermarks: Offsets,
        log_starts: Offsets,
        unused: Mapping[TopicPartition, SavedLogState],
    ) -> Checkpoint:
        """Begin a checkpoint. The caller then calls `write` in a thread, and `end` after that.

        Args:
            high_watermarks: The high watermarks of the logs that are in use. The checkpoint removes
                their marks, so the controllers must already know of their losses.
            log_starts: The log start offsets of all logs.
            unused: What was saved about the other logs, and has to be saved again.
        """
        marks = self._marks.for_partitions(high_watermarks)
        unused_offsets = {name: encode_saved(saved) for name, saved in unused.items()}
        self._next_number += 1
        # Update them right away, because a truncation may lower one before they are written.
        self._high_watermarks.offsets = unused_offsets | high_watermarks
        self._log_starts.offsets = log_starts
        return Checkpoint(self._next_number - 1, marks)

    def write(self, pending_checkpoint: Checkpoint) -> None:
        """Write the files whose offsets have changed, and then remove the marks. The directories of
        new partitions must already be synced.

        Raises:
            OSError.
        """
        with self._write_lock:
            if pending_checkpoint.number < self._written_number:
                return  # The shutdown has overtaken this thread.
            self._written_number = pending_checkpoint.number
            self._high_watermarks.write()
            self._log_starts.write()
            self._recovery_points.write()
            remove_files(pending_checkpoint.marks.values())

    def end(self, written_checkpoint: Checkpoint) -> None:
        """Note that a checkpoint is on the disk."""
        self._marks.on_removed(written_checkpoint.marks)

    def on_truncation(self, name: TopicPartition, truncation: Truncation) -> Callable[[], None]:
        """Lower the offsets that a truncation would leave beyond the log's end.

        Returns a function that writes them, so that no later start mistakes the truncation for lost
        records. It blocks, and raises OSError.
        """
        limits = {
            self._recovery_points: truncation.kept_up_to,
            self._log_starts: truncation.end_offset,
        }
        # That file is left alone until this process starts its first checkpoint, because it may
        # show losses that the controllers do not know about. The broker fetches nothing until then.
        if name in self._high_watermarks.offsets:
            limits[self._high_watermarks] = truncation.end_offset
        for file, limit in limits.items():
            file.lower(name, limit)

        def write() -> None:
            for file, limit in limits.items():
                file.write_if_above(name, limit)

        return write

    @property
    def recovery_points(self) -> Mapping[TopicPartition, Offset]:
        """The offset up to which each log is flushed. After a crash, only the rest is checked."""
        return self._recovery_points.offsets

    def recovery_point(self, name: TopicPartition) -> Offset:
        """The recovery point of a log; LOG_START if it has none."""
        return self._recovery_points.offsets.get(name, LOG_START)

    def note_recovery_point(self, name: TopicPartition, offset: Offset) -> None:
        """Note that a log is flushed up to this offset."""
        self._recovery_points.offsets[name] = offset

    def forget_recovery_point(self, name: TopicPartition) -> None:
        """Forget the recovery point of a partition whose directory no longer exists."""
        self._recovery_points.offsets.pop(name, None)

    def write_recovery_points(self) -> None:
        """Write the recovery points, if they have changed.

        Raises:
            OSError.
        """
        self._recovery_points.write()

    def lower_recovery_point(self, name: TopicPartition, limit: Offset) -> None:
        """Make sure that no later start reads a larger recovery point than `limit` for a log.

        Raises:
            OSError.
        """
        self._recovery_points.lower(name, limit)
        self._recovery_points.write_if_above(name, limit)

    def log_start(self, name: TopicPartition) -> Offset:
        """The saved log start offset of a log; LOG_START if it has none."""
        return self._log_starts.offsets.get(name, LOG_START)

    def lower_log_start(self, name: TopicPartition, limit: Offset) -> None:
        """Make sure that no later start reads a larger log start offset than `limit` for a log.

        Raises:
            OSError.
        """
        self._log_starts.lower(name, limit)
        self._log_starts.write_if_above(name, limit)


def decode_saved(offset: Offset) -> SavedLogState:
    """Decode an entry of the high watermark file."""
    return SavedLogState(
        Offset(offset % _PERHAPS_LOST_BIT),
        is_marked_lost=bool(offset & _LOST_BIT),
        is_marked_perhaps_lost=bool(offset & _PERHAPS_LOST_BIT),
    )


def encode_saved(saved: SavedLogState) -> Offset:
    """Encode a log's entry for the high watermark file."""
    bits = _LOST_BIT * saved.is_marked_lost | _PERHAPS_LOST_BIT * saved.is_marked_perhaps_lost
    return Offset(saved.high_watermark | bits)


def read_cleaner_checkpoint(log: Log) -> OffsetAndEpoch | None:
    """The offset up to which a log was compacted, and the epoch of the record before it; None if it
    never was.

    Raises:
        OSError.
    """
    try:
        return checkpoint.read_cleaner_checkpoint(log.files, log.directory)
    except checkpoint.CorruptCheckpointError as error:
        report_damaged_checkpoint(error=error)
        return None


def read_expiry(log: Log) -> Expiry | None:
    """When the next tombstone or marker of the compacted part expires; None if there is none.

    Raises:
        OSError.
    """
    with suppress(checkpoint.CorruptCheckpointError):  # `read_cleaner_checkpoint` reports it.
        return checkpoint.read_expiry(log.files, log.directory)
    return None


def write_cleaner_checkpoint(log: Log, end: OffsetAndEpoch, expiry: Expiry | None = None) -> None:
    """Write what `read_cleaner_checkpoint` and `read_expiry` read."""
    checkpoint.write_cleaner_checkpoint(log.files, log.directory, end, expiry)


def report_damaged_checkpoint(**fields: object) -> None:
    """Count and log that a checkpoint file is damaged. `fields` say which file, and how."""
    metrics.BROKER_LOG_DAMAGE.inc()
    _log.warning(
        "checkpoint is damaged: the broker will ignore it and write a new one. Check the disk",
        **fields,
    )
