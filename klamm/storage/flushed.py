"""Describes a flushed log, so that the next startup can open it without reading it."""

from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.checkpoint import EpochStart
from klamm.storage.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT, EpochCheckpoint
from klamm.storage.epochs import EpochChain
from klamm.storage.files import Files
from klamm.storage.log_config import LogConfig
from klamm.storage.open_segments import OpenSegments
from klamm.storage.recovery import RecoveredLog, Recovery
from klamm.storage.segment import Segment, base_offset_of, log_path


class FlushedSegment(NamedTuple):
    base_offset: Offset
    size_bytes: int
    modified_ns: int
    max_timestamp_ms: int | None
    """None if it is not known."""


class FlushedLog(NamedTuple):
    """A log whose segments and checkpoint were all flushed. The description remains valid as long
    as the directory and the segments keep their sizes and modification times, and the checkpoint
    keeps its size."""

    modified_ns: int
    """The directory's modification time, which changes when a file is created, renamed or
    removed."""
    segments: tuple[FlushedSegment, ...]
    """The oldest first."""
    epoch_before_start: Epoch
    """NO_EPOCH if it is unknown."""
    epochs: tuple[EpochStart, ...]
    end_offset: Offset
    checkpoint_bytes: int
    """The size of `leader-epoch-checkpoint`. A power failure can tear a new line of it, and leave
    the segments as they were. Lines after that one would be unreadable."""


def describe(
    files: Files, directory: Path, segments: Iterable[Segment], epochs: EpochChain
) -> FlushedLog | None:
    """Describe a flushed log. Returns None if a file is missing or was changed by another process,
    or if a segment that has left the log still has its file, which `reopen` would not notice.

    Raises:
        OSError.
    """
    directory_stat = files.stat(directory)
    flushed_segments = list[FlushedSegment]()
    for segment in segments:
        stat = files.stat(segment.path)
        if stat is None or stat[0] != segment.size_bytes:
            return None
        timestamp_ms = segment.indexes.known_timestamp_ms
        flushed_segments.append(FlushedSegment(segment.base_offset, *stat, timestamp_ms))
    if directory_stat is None:
        return None
    if sum(base_offset_of(name) is not None for name in files.list(directory)) != len(
        flushed_segments
    ):
        return None
    return FlushedLog(
        modified_ns=directory_stat[1],
        segments=tuple(flushed_segments),
        epoch_before_start=epochs.start.epoch,
        epochs=epochs.entries,
        end_offset=epochs.end_offset,
        checkpoint_bytes=_checkpoint_bytes(files, directory),
    )


def _checkpoint_bytes(files: Files, directory: Path) -> int:
    """A log has no checkpoint until its first append, which is the same as an empty one."""
    stat = files.stat(directory / LEADER_EPOCH_CHECKPOINT)
    return 0 if stat is None else stat[0]


def reopen(
    files: Files, directory: Path, config: LogConfig, flushed: FlushedLog
) -> RecoveredLog | None:
    """Open a log's segments without reading them. Returns None if its files have changed.

    Raises:
        OSError.
    """
    directory_stat = files.stat(directory)
    segments = list[Segment]()
    if directory_stat is None or directory_stat[1] != flushed.modified_ns:
        return None
    if _checkpoint_bytes(files, directory) != flushed.checkpoint_bytes:
        return None
    open_segments = None if config.stays_loaded else OpenSegments()
    for base, size_bytes, modified_ns, timestamp_ms in flushed.segments:
        if files.stat(log_path(directory, base)) != (size_bytes, modified_ns):
            return None
        segment = Segment(
            files,
            directory,
            base,
            config.index_interval_bytes,
            size_bytes=size_bytes,
            open_segments=open_segments,
        )
        segment.indexes.flushed_timestamp_ms = timestamp_ms
        segments.append(segment)
    for segment, following in pairwise(segments):
        segment.indexes.end_offset = following.base_offset
    start = OffsetAndEpoch(epoch=flushed.epoch_before_start, offset=segments[0].base_offset)
    end = flushed.end_offset
    segments[-1].indexes.end_offset = end
    checkpoint = EpochCheckpoint(files, directory, recovery_point=end)
    checkpoint.log_start_offset = start.offset
    checkpoint.is_synced = True
    checkpoint.is_directory_synced = end > start.offset
    epochs = EpochChain.from_entries(start, flushed.epochs, end)
    return RecoveredLog(segments, epochs, Recovery(), checkpoint)
