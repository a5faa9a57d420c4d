"""Recovers a log after a crash: verifies its batches, and truncates a torn tail.

    segments that were closed or flushed before          segments that a crash may have damaged
    ├── segment ──┼── segment ──┤                  ├── segment ──┼── segment ─▓▓▓
    only the end is checked, from the last             every batch is checked: length, magic,
    index entry on                                     checksum, offsets without gaps, epochs

A crash can damage only the most recent writes, leaving a *torn tail*. If intact batches follow a
damaged one, then durable data was corrupted, and truncating there would silently lose records. The
metadata log refuses to open in that case (OnCorruption.REFUSE). A partition's log keeps the damaged
batch, in case no other replica has the records after it (`damaged_batch`). If the end of a segment
is missing, recovery fills the gap with a batch marked as damaged. If it cannot find the end of a
damaged batch, it truncates the log and reports that.

A partition's leader epochs are read from its checkpoint (`epoch_checkpoint`), and a batch with a
different epoch counts as damaged. If the checkpoint itself is damaged or missing, it is rebuilt
from the batches, and the epoch before the log start offset becomes unknown.

Unsynced data can reach the disk in any order. So in the last segment, past the offset known to be
durable, unwritten sectors count as a torn tail even if intact batches follow (`lost_sectors`).

If durable batches were lost from the end of a segment, the gap before the next segment reveals it.
For the metadata log, so does the `quorum-bounds` file.

Recovery can be interrupted at any time, and repeated with the same result.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import CorruptLogError
from klamm.common.ids import LOG_START, NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.storage import checkpoint
from klamm.storage.checkpoint import EpochStart
from klamm.storage.damage import append_damaged, find_extent, make_skippable
from klamm.storage.damaged_batch import missing_batch, whole_batch_in
from klamm.storage.epoch_checkpoint import Contents, EpochCheckpoint
from klamm.storage.epochs import EpochChain
from klamm.storage.files import Files, unless_disk_is_full
from klamm.storage.index import RELATIVE_OFFSET_MAX
from klamm.storage.log_config import LogConfig, OnCorruption
from klamm.storage.lost_sectors import was_not_written
from klamm.storage.open_segments import OpenSegments
from klamm.storage.record_batch import (
    HEADER_BYTES,
    OFFSET_MAX,
    BatchHeader,
)
from klamm.storage.scan import SCAN_BYTES, Damage, Scan
from klamm.storage.segment import CLEANED_SUFFIX, Segment, base_offset_of, log_path
from klamm.storage.tails import Tails

DAMAGED_MAX = 100
"""Limit for the damaged batches that stay in a log. After that, it is truncated."""

OBSOLETE_LINES_MAX = 100
"""leader-epoch-checkpoint is rewritten if it has more obsolete lines than this."""

_NOT_SYNCED = "some of its sectors were never written, and it was not known to be durable"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryTruncation:
    """Data that recovery has removed."""

    path: str
    position: int
    """The new size of the file; 0 if the whole file was deleted."""
    bytes_removed: int
    reason: str
    followed_by: Offset | None
    """The base offset of the first intact batch after the damage, which was also removed. None for
    a torn tail."""
    unfinished: bool = False
    """The data looks like an unfinished write, or was not known to be durable. It is possible that
    nothing acknowledged was lost, but there is no way to check."""
    is_unwritten: bool = False
    """The data was not known to be durable, and is cut short or has sectors of zeros. That is what
    a power failure leaves of a write that was never flushed, and not what a flipped bit does."""

    def __str__(self) -> str:
        what = (
            "a torn write at the end of the log"
            if self.followed_by is None
            else f"and everything from offset {self.followed_by}"
        )
        where = f"{self.bytes_removed} bytes from byte {self.position} of {self.path}"
        return f"{where}, {what}: {self.reason}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """What recovery has done, for log messages."""

    bytes_checked: int = 0
    truncations: tuple[RecoveryTruncation, ...] = ()
    missing_from: Offset | None = None
    """Where the log started before its first segments disappeared, or None if none did."""
    damaged: tuple[CorruptLogError, ...] = ()
    """Damaged batches that are still in the log, or whose headers were repaired."""

    @property
    def lost_something(self) -> bool:
        """Whether any durable batches are gone."""
        is_truncated = any(
            not truncation.unfinished and truncation.bytes_removed
            for truncation in self.truncations
        )
        return is_truncated or self.missing_from is not None


class RecoveredLog(NamedTuple):
    """A log as it is after recovery."""

    segments: list[Segment]
    epochs: EpochChain
    report: Recovery
    checkpoint: EpochCheckpoint | None
    """None for the metadata log, in which the checksums of the batches cover their epochs."""


class Recoverer:
    """Recovers one directory, once."""

    def __init__(
        self,
        files: Files,
        directory: Path,
        config: LogConfig,
        recovery_point: Offset = LOG_START,
        known_durable: Offset | None = None,
        on_checked: Callable[[int], None] = lambda _: None,
        before_truncation: Callable[[RecoveryTruncation], None] = lambda _: None,
    ) -> None:
        """For the arguments, see `Log.open`."""
        self._files = files
        self._directory = directory
        self._config = config
        self._refuses = config.on_corruption is OnCorruption.REFUSE
        self._recovery_point = recovery_point
        self._known_durable = known_durable
        self._on_checked = on_checked
        self._before_truncation = before_truncation
        self._segments = self._open_segments(self._find_bases() or [LOG_START])
        self._tails = Tails(self._segments)
        self._checkpoint = (
            None if self._refuses else EpochCheckpoint(files, directory, recovery_point)
        )
        self._known_epochs: EpochChain | None = None
        """The epochs in the checkpoint, without an end; None if they come from the batches."""
        self._starts: list[EpochStart] = []
        """The epochs of the batches that were scanned so far."""
        self._epoch_before_start = NO_EPOCH
        self._end = self._segments[0].base_offset
        """The end offset of these batches."""
        self._bytes_scanned = 0
        self._truncations: list[RecoveryTruncation] = []
        self._damaged: list[CorruptLogError] = []

    def run(self, *, clean_shutdown: bool) -> RecoveredLog:
        """Recover the log, or create it if it does not exist."""
        try:
            return self._recover(clean_shutdown)
        except BaseException:
            for segment in self._segments:
                with suppress(OSError):
                    segment.file.close()
            raise

    def _recover(self, clean_shutdown: bool) -> RecoveredLog:
        segments = self._segments
        base = segments[0].base_offset
        contents = Contents(base) if self._checkpoint is None else self._checkpoint.read()
        self._epoch_before_start = contents.epoch_before(base)
        start = OffsetAndEpoch(epoch=self._epoch_before_start, offset=base)
        accepted_count = 0
        if not contents.is_damaged and contents.starts and contents.starts[0][1] <= base:
            self._known_epochs = EpochChain.from_entries(start, contents.starts, Offset(OFFSET_MAX))
            # Exclude a segment that ends at the recovery point. It may have been closed after the
            # flush, and closing writes the index entries for its tail.
            flushed_count = (
                sum(segment.base_offset < self._recovery_point for segment in segments) - 1
            )
            count = len(segments) if clean_shutdown else max(flushed_count, 0)
            accepted_count, self._end = self._tails.accept(count, self._known_epochs)
        if accepted_count < len(segments):
            self._scan_from(accepted_count)
        segments[-1].indexes.end_offset = self._end
        starts = self._starts if self._known_epochs is None else self._known_epochs.entries
        epochs = EpochChain.from_entries(start, starts, self._end)
        # Whoever removes the first segments on purpose writes the new start first.
        former_start = base if contents.is_damaged else min(base, contents.log_start_offset)
        self._rewrite_checkpoint(contents, former_start, epochs)
        report = Recovery(
            bytes_checked=self._tails.bytes_checked + self._bytes_scanned,
            truncations=tuple(self._truncations),
            missing_from=former_start if former_start < base else None,
            damaged=tuple(self._damaged),
        )
        return RecoveredLog(segments, epochs, report, self._checkpoint)

    def _rewrite_checkpoint(self, old: Contents, former_start: Offset, epochs: EpochChain) -> None:
        """Rewrite the checkpoint if it is damaged, lacks epochs, has many obsolete lines, disagrees
        with the log about its start, or has lines that could later be mistaken for the log's
        history."""
        has_epochs = self._known_epochs is not None or not epochs.epochs
        fits = not old.is_damaged and has_epochs and old.log_start_offset == epochs.start_offset
        is_long = old.lines > len(epochs.epochs) + OBSOLETE_LINES_MAX
        if self._checkpoint is not None and (is_long or not fits):
            start = OffsetAndEpoch(epoch=epochs.start.epoch, offset=former_start)
            with unless_disk_is_full():
                self._checkpoint.replace(start, epochs.entries)

    def _find_bases(self) -> list[Offset]:
        """The base offsets of all segments. Removes what a crash has left half written."""
        bases: list[Offset] = []
        for name in self._files.list(self._directory):
            if name.endswith((checkpoint.TMP_SUFFIX, CLEANED_SUFFIX)):
                self._files.remove(self._directory / name)
            elif (base := base_offset_of(name)) is not None:
                bases.append(base)
        return bases

    def _open_segments(self, bases: list[Offset]) -> list[Segment]:
        """The segments with these base offsets. The file of a closed one is opened only when it is
        read, since there may be more of them than file descriptors."""
        open_segments = None if self._config.stays_loaded else OpenSegments()
        segments: list[Segment] = []
        for base in bases:
            is_lazy = open_segments is not None and base != bases[-1]
            found = self._files.stat(log_path(self._directory, base)) if is_lazy else None
            segment = Segment(
                self._files,
                self._directory,
                base,
                self._config.index_interval_bytes,
                size_bytes=None if found is None else found[0],
                open_segments=open_segments,
            )
            segments.append(segment)
        return segments

    def _scan_from(self, first: int) -> None:
        """Check every batch from segment `first` on, and truncate the log at the first damage."""
        index = first - 1
        for segment in self._segments[first:]:
            if index >= first and segment.base_offset < self._end:
                # A crash has interrupted compaction after it replaced the segment before this one.
                segment.remove()
                self._segments.remove(segment)
                continue
            index += 1
            if index > 0 and segment.base_offset != self._end:
                previous = self._segments[index - 1]
                reason = f"offsets {self._end} to {segment.base_offset} are missing after it"
                gap = Damage(previous.size_bytes, reason)
                if self._keep_damaged_batch(previous, gap) is None:
                    if self._implies_earlier_complete(segment):
                        self._truncate(index - 1, gap)
                    else:
                        self._remove_from(index)
                    return
            if index > 0:
                self._segments[index - 1].seal()
            damage = self._scan(segment)
            if damage is not None:
                self._truncate(index, damage)
                return
            if index < len(self._segments) - 1:
                with unless_disk_is_full():
                    segment.indexes.save()

    def _resume(self, segment: Segment) -> int:
        """The position at which the scan can begin: earlier batches were durable at the last
        checkpoint. Their epochs are taken from the checkpoint."""
        if self._recovery_point <= segment.base_offset or self._known_epochs is None:
            return 0
        resumed = segment.indexes.resume(self._recovery_point)
        if resumed is None:
            return 0
        position, header = resumed
        self._end = header.next_offset
        return position

    def _scan(self, segment: Segment) -> Damage | None:
        start = self._resume(segment)
        if not start:
            segment.indexes.begin()
        damage = self._scan_at(segment, start)
        while damage is not None and (end := self._keep_damaged_batch(segment, damage)) is not None:
            skipped = damage.position
            damage = self._scan_at(segment, end)
            if damage is not None and damage.position == skipped:
                break  # Repairing the header did not help, and would not help a second time.
        return damage

    def _keep_damaged_batch(self, segment: Segment, damage: Damage) -> int | None:
        """Leave a damaged batch in the log, with a header that lets readers skip it. If nothing is
        left of the batch, write a placeholder, so that the next segment can stay.

        Returns the position at which to continue, which is the batch's own position if only its
        header was damaged, or None if the log has to be truncated.
        """
        position = damage.position
        end = self._end
        following = self._next_segment(self._end)
        is_durable = self._known_durable is not None and end < self._known_durable
        if self._refuses or not is_durable:
            return None
        if len(self._damaged) >= DAMAGED_MAX:
            return None
        next_base = None if following is None else following.base_offset
        epoch = (
            max(self._last_epoch, Epoch(0))
            if self._known_epochs is None
            else self._known_epochs.latest_at(end)
        )
        error = CorruptLogError(str(segment.path), position, damage.reason)
        if segment.size_bytes - position < HEADER_BYTES:
            if next_base is None or next_base - segment.base_offset > RELATIVE_OFFSET_MAX:
                return None
            segment.file.hide_from(position)
            segment.file.truncate(position)
            header = append_damaged(segment, missing_batch(end, next_base, epoch))
        else:
            extent = find_extent(segment.file, position, end, next_base)
            if extent is None or extent.next_offset - segment.base_offset > RELATIVE_OFFSET_MAX:
                return None
            is_first = not segment.file.is_damaged
            header, is_whole = make_skippable(segment, position, extent, end, epoch)
            if is_whole:  # Repaired headers are no reason to truncate, however many there are.
                self._damaged += [error] if is_first else []
                return position
            segment.indexes.note_batch(header, position)
        self._note_epoch(header)
        self._damaged.append(error)
        self._end = header.next_offset
        return position + header.size_bytes

    def _next_segment(self, offset: Offset) -> Segment | None:
        """The next segment after `offset`; None if it is empty, so that it proves nothing."""
        later = (segment for segment in self._segments if segment.base_offset > offset)
        following = next(later, None)
        return following if following is not None and following.size_bytes else None

    @property
    def _last_epoch(self) -> Epoch:
        return self._starts[-1][0] if self._starts else self._epoch_before_start

    def _note_epoch(self, header: BatchHeader) -> None:
        if not self._starts or header.leader_epoch != self._last_epoch:
            self._starts.append((Epoch(header.leader_epoch), Offset(header.base_offset)))

    def _scan_at(self, segment: Segment, start: int) -> Damage | None:
        checksummed = self._config.epochs_checksummed
        scan = Scan(
            segment.file, start, self._end, self._last_epoch, checksummed, self._known_epochs
        )
        reported = verified = start
        for position, header in scan:
            self._note_epoch(header)
            segment.indexes.note_batch(header, position)
            if scan.is_lost:
                segment.file.verified.add(verified, position)
                verified = scan.position
            if scan.position - reported >= SCAN_BYTES:
                self._on_checked(scan.position - reported)
                reported = scan.position
        segment.file.verified.add(verified, scan.position)
        self._end = scan.offset
        self._bytes_scanned += scan.position - start
        return scan.damage

    def _truncate(self, index: int, damage: Damage) -> None:
        segment = self._segments[index]
        rest = segment.file.read(damage.position, segment.size_bytes)
        found = whole_batch_in(rest, self._end)
        followed_by = None if found is None else found[1]
        if followed_by is None:
            later = filter(self._implies_earlier_complete, self._segments[index + 1 :])
            followed_by = next((segment.base_offset for segment in later), None)
        is_cut_short = damage.unfinished and found is None
        if found is not None and self._was_not_synced(index, damage.position, rest[: found[0]]):
            damage = Damage(damage.position, f"{damage.reason}; {_NOT_SYNCED}")
        elif followed_by is not None and self._refuses:
            raise CorruptLogError(
                str(segment.path),
                damage.position,
                f"{damage.reason}; complete batches follow from offset {followed_by}, so this is "
                "not a torn write, and truncating the log would lose durable records",
            )
        self._remove_from(index + 1)
        if damage.position == segment.size_bytes:
            return
        has_hole = was_not_written(rest, damage.position, self._end)
        self._record_truncation(
            RecoveryTruncation(
                path=str(segment.path),
                position=damage.position,
                bytes_removed=segment.size_bytes - damage.position,
                reason=damage.reason,
                followed_by=followed_by,
                unfinished=(damage.unfinished and followed_by is None) or self._is_unflushed,
                is_unwritten=self._is_unflushed and (is_cut_short or has_hole),
            )
        )
        segment.file.hide_from(damage.position)
        segment.file.truncate(damage.position)

    def _record_truncation(self, truncation: RecoveryTruncation) -> None:
        self._before_truncation(truncation)
        self._truncations.append(truncation)

    def _implies_earlier_complete(self, segment: Segment) -> bool:
        """Whether the segments before this one must have been complete, either because this one
        contains batches or because the log syncs each segment before it starts the next."""
        return segment.size_bytes > 0 or self._refuses

    @property
    def _is_unflushed(self) -> bool:
        """Whether a power failure may have damaged what follows the batches accepted so far."""
        return self._known_durable is not None and self._end >= self._known_durable

    def _was_not_synced(self, index: int, position: int, damaged: bytes) -> bool:
        """Whether a power failure may have lost this data while keeping what was written after
        it."""
        if not self._is_unflushed or index < len(self._segments) - 1:
            return False
        return was_not_written(damaged, position, self._end)

    def _remove_from(self, first: int) -> None:
        """Delete segments, the last one first, so that a crash leaves a consecutive log."""
        if first >= len(self._segments):
            return
        for segment in reversed(self._segments[first:]):
            size_bytes = segment.size_bytes
            self._record_truncation(
                RecoveryTruncation(
                    path=str(segment.path),
                    position=0,
                    bytes_removed=size_bytes,
                    reason="the previous segment ends before it starts",
                    followed_by=segment.base_offset if size_bytes else None,
                    unfinished=self._is_unflushed,
                    is_unwritten=self._is_unflushed,
                )
            )
            segment.remove()
        del self._segments[first:]
        self._files.sync_directory(self._directory)
