"""Recovers a log after a crash: verifies its batches, and truncates a torn tail.

    segments that were closed or flushed before          segments that a crash may have damaged
    ├── segment ──┼── segment ──┤                  ├── segment ──┼── segment ─▓▓▓
    only the end is checked, from the last             every batch is checked: length, magic,
    index entry on                                     checksum, offsets without gaps, epochs

A crash damages only what was written last (a *torn tail*). If there are whole batches after a
damaged one, durable data was damaged, and truncating the log there would silently lose it. The
metadata log then refuses to open (OnCorruption.REFUSE). In the log of a partition, a damaged batch
that was durable stays, in case no other replica has what follows it (`damaged_batch`). If the end
of a segment is missing, a damaged batch is written there. If the end of a damaged batch cannot be
found, the log is truncated, and reports that.

There is one exception: unsynced data reaches the disk in any order. So in the last segment, and
after the offset up to which the log is known to be durable, missing sectors are a torn tail even if
whole batches follow (`lost_sectors`).

If a log lost durable batches with its tail, the gap before the next segment shows it, or, in the
quorum, the file `quorum-bounds`.

Recovery can be interrupted at any time, and repeated with the same result.

Long because what counts as damage depends on everything that was found before.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import NO_DESCRIPTOR, CorruptLogError
from klamm.common.ids import LOG_START, NO_EPOCH, Epoch, Offset
from klamm.common.log import checkpoint
from klamm.common.log.checkpoint import EpochStart
from klamm.common.log.damage import append_damaged, find_extent, let_readers_skip
from klamm.common.log.damaged_batch import header_at, missing_batch, whole_batch_in
from klamm.common.log.epochs import EpochChain
from klamm.common.log.files import NO_ROOM, Files
from klamm.common.log.index import RELATIVE_OFFSET_MAX
from klamm.common.log.log_config import LogConfig, OnCorruption
from klamm.common.log.lost_sectors import was_not_written
from klamm.common.log.record_batch import (
    HEADER_BYTES,
    OFFSET_MAX,
    BatchHeader,
)
from klamm.common.log.scan import SCAN_BYTES, Damage, Scan
from klamm.common.log.segment import CLEANED_SUFFIX, Segment
from klamm.common.log.tails import Tails

DAMAGED_MAX = 100
"""Limit for the damaged batches that stay in a log. After that, it is truncated."""

_SEGMENT_NAME_DIGITS = 20
_NOT_SYNCED = "sectors of it were never written, and nobody knew it to be durable"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cut:
    """Data that recovery has removed."""

    path: str
    position: int
    """The new size of the file; 0 if the whole file was deleted."""
    bytes_cut: int
    reason: str
    followed_by: Offset | None
    """The base offset of the first whole batch after the damage, which was removed, too. None: a
    torn tail."""
    unfinished: bool = False
    """See `Damage`."""

    def __str__(self) -> str:
        what = "a torn tail" if self.followed_by is None else f"and offset {self.followed_by} on"
        where = f"{self.bytes_cut} bytes from byte {self.position} of {self.path}"
        return f"{where}, {what}: {self.reason}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """What recovery has done, for log messages."""

    bytes_checked: int = 0
    cuts: tuple[Cut, ...] = ()
    missing_from: Offset | None = None
    """Where the log began before its first segments disappeared; None: they did not."""
    damaged: tuple[CorruptLogError, ...] = ()
    """Damaged batches that are still in the log."""

    @property
    def damaged_from(self) -> Offset | None:
        """Where the first segment begins, or began, that is damaged or missing; None: there is
        none."""
        damaged = [Offset(int(Path(error.path).stem)) for error in self.damaged]
        missing = [] if self.missing_from is None else [self.missing_from]
        return min(damaged + missing, default=None)

    @property
    def lost_something(self) -> bool:
        """Whether batches may be gone that this log had acknowledged."""
        is_cut = any(not cut.unfinished and cut.bytes_cut for cut in self.cuts)
        return is_cut or self.missing_from is not None


class Recovered(NamedTuple):
    """A log as it is after recovery."""

    segments: list[Segment]
    epochs: EpochChain
    report: Recovery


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
    ) -> None:
        """For the arguments, see `Log.open`."""
        self._files = files
        self._directory = directory
        self._config = config
        self._refuses = config.on_corruption is OnCorruption.REFUSE
        self._recovery_point = recovery_point
        self._known_durable = known_durable
        self._on_checked = on_checked
        bases = self._find_bases() or [LOG_START]
        self._segments = [
            Segment(files, directory, base, config.index_interval_bytes) for base in bases
        ]
        self._tails = Tails(self._segments, epochs_checksummed=config.epochs_checksummed)
        self._starts: list[EpochStart] = []
        """The epochs of the batches that were accepted so far."""
        self._end = self._segments[0].base_offset
        """The end offset of these batches."""
        self._bytes_scanned = 0
        self._cuts: list[Cut] = []
        self._damaged: list[CorruptLogError] = []

    def run(self, *, clean_shutdown: bool) -> Recovered:
        """Recover the log, or create it if it does not exist."""
        try:
            return self._recover(clean_shutdown)
        except BaseException:
            for segment in self._segments:
                with suppress(OSError):
                    segment.close()
            raise

    def _recover(self, clean_shutdown: bool) -> Recovered:
        segments = self._segments
        flushed = sum(segment.base_offset <= self._recovery_point for segment in segments) - 1
        accepted = self._accept_flushed(len(segments) if clean_shutdown else max(flushed, 0))
        if accepted < len(segments):
            self._scan_from(accepted)
        segments[-1].end_offset = self._end
        report = Recovery(
            bytes_checked=self._tails.bytes_checked + self._bytes_scanned,
            cuts=tuple(self._cuts),
            missing_from=None if self._refuses else self._find_former_start(),
            damaged=tuple(self._damaged),
        )
        start = segments[0].base_offset
        return Recovered(segments, EpochChain.from_entries(start, self._starts, self._end), report)

    def _find_former_start(self) -> Offset | None:
        """Where the log began before, if that was earlier than now. Whoever removes the first
        segments writes the checkpoint of epochs first, so that it never names an earlier start."""
        start = self._segments[0].base_offset
        if start == LOG_START:
            return None
        try:
            entries = checkpoint.read_epochs(self._files, self._directory)
        except checkpoint.CorruptCheckpointError:
            return None
        if entries is None:
            return LOG_START
        return entries[0][1] if entries and entries[0][1] < start else None

    def _find_bases(self) -> list[Offset]:
        """The base offsets of all segments. Removes what a crash has left half written."""
        bases: list[Offset] = []
        for name in self._files.list(self._directory):
            stem, _, suffix = name.rpartition(".")
            if f".{suffix}" in (checkpoint.TMP_SUFFIX, CLEANED_SUFFIX):
                self._files.remove(self._directory / name)
            elif suffix == "log" and _is_base(stem):
                bases.append(Offset(int(stem)))
        return bases

    def _read_entries(self) -> tuple[EpochStart, ...] | None:
        """Those of leader-epoch-checkpoint; None if it is missing or damaged."""
        with suppress(checkpoint.CorruptCheckpointError):
            return checkpoint.read_epochs(self._files, self._directory)
        return None

    def _accept_flushed(self, count: int) -> int:
        """Accept up to `count` segments without reading them completely. Returns how many."""
        entries = self._read_entries() if count else None
        accepted = None if entries is None else self._tails.accept(count, entries)
        if accepted is None:
            return 0
        self._starts, self._end = list(accepted.starts), accepted.end_offset
        return accepted.segments

    def _scan_from(self, first: int) -> None:
        """Check every batch from segment `first` on, and truncate the log at the first damage."""
        at = first - 1
        for segment in self._segments[first:]:
            if at >= first and segment.base_offset < self._end:
                # A crash has interrupted compaction after it replaced the segment before this one.
                segment.remove()
                self._segments.remove(segment)
                continue
            at += 1
            if at > 0 and segment.base_offset != self._end:
                before = self._segments[at - 1]
                reason = f"offsets {self._end} to {segment.base_offset} are missing after it"
                gap = Damage(before.size_bytes, reason)
                if self._skip(before, gap) is None:
                    if self._proves_what_was_before(segment):
                        self._cut(at - 1, gap)
                    else:
                        self._remove_from(at)
                    return
            damage = self._scan(segment)
            if damage is not None:
                self._cut(at, damage)
                return
            if at < len(self._segments) - 1:
                self._write_indexes(segment)

    def _write_indexes(self, segment: Segment) -> None:
        """On a full disk, they are only in memory. Without the log, nothing could be deleted from
        it to get space. Raises: OSError."""
        try:
            segment.write_indexes()
        except OSError as error:
            if error.errno not in NO_ROOM - NO_DESCRIPTOR:
                raise

    def _resume(self, segment: Segment) -> int:
        """The position at which the scan can begin: earlier batches were durable at the last
        checkpoint. Their epochs are taken from the checkpoint."""
        if self._recovery_point <= segment.base_offset:
            return 0
        entries = self._read_entries()
        resumed = segment.resume_indexes(self._recovery_point) if entries else None
        if not entries or resumed is None:
            return 0
        position, header = resumed
        starts = [entry for entry in entries if entry[1] < header.next_offset]
        if not starts or starts[: len(self._starts)] != self._starts:
            return 0
        if starts[-1][0] != header.leader_epoch or not self._tails.begin_epochs_at(tuple(starts)):
            return 0
        self._starts, self._end = starts, header.next_offset
        return position

    def _scan(self, segment: Segment) -> Damage | None:
        start = self._resume(segment)
        if not start:
            segment.begin_indexes()
        damage = self._scan_at(segment, start)
        while damage is not None and (end := self._skip(segment, damage)) is not None:
            damage = self._scan_at(segment, end)
        return damage

    def _skip(self, segment: Segment, damage: Damage) -> int | None:
        """Leave a damaged batch in the log, with a header that readers can use to skip it; or, if
        nothing is left of it, one in its place, so that the next segment stays. Returns the
        position at which to continue: that of the same batch if only its header was damaged. None:
        the log has to be truncated.
        """
        position, end, following = damage.position, self._end, self._next_segment(self._end)
        is_durable = self._known_durable is not None and end < self._known_durable
        if self._refuses or not is_durable:
            return None
        if len(self._damaged) == DAMAGED_MAX:
            return None
        next_base = None if following is None else following.base_offset
        if segment.size_bytes - position < HEADER_BYTES:
            if next_base is None or next_base - segment.base_offset > RELATIVE_OFFSET_MAX:
                return None
            segment.cut_tail(position)
            epoch = max(self._last_epoch, Epoch(0))
            header = append_damaged(segment, missing_batch(end, next_base, epoch))
        else:
            extent = find_extent(segment, position, end, next_base)
            if extent is None or extent.next_offset - segment.base_offset > RELATIVE_OFFSET_MAX:
                return None
            behind = header_at(segment.read_some(position + extent.size_bytes, HEADER_BYTES), 0)
            if behind is None and following is not None:
                behind = _first_header(following)
            last = max(self._last_epoch, Epoch(0))
            epochs = last, last if behind is None else Epoch(max(last, behind.leader_epoch))
            header, is_whole = let_readers_skip(segment, position, extent, end, epochs)
            if is_whole:
                return position
            segment.note_batch(header, position)
        self._note_epoch(header)
        self._damaged.append(CorruptLogError(str(segment.path), position, damage.reason))
        self._end = header.next_offset
        return position + header.size_bytes

    def _next_segment(self, offset: Offset) -> Segment | None:
        """The next segment after `offset`; None if it is empty, so that it proves nothing."""
        later = (segment for segment in self._segments if segment.base_offset > offset)
        following = next(later, None)
        return following if following is not None and following.size_bytes else None

    @property
    def _last_epoch(self) -> Epoch:
        return self._starts[-1][0] if self._starts else NO_EPOCH

    def _note_epoch(self, header: BatchHeader) -> None:
        if header.leader_epoch != self._last_epoch:
            self._starts.append((Epoch(header.leader_epoch), Offset(header.base_offset)))

    def _scan_at(self, segment: Segment, start: int) -> Damage | None:
        checksummed = self._config.epochs_checksummed
        behind = self._next_segment(segment.base_offset)
        scan = Scan(segment, start, self._end, self._last_epoch, checksummed, behind)
        reported = verified = start
        for position, header in scan:
            self._note_epoch(header)
            segment.note_batch(header, position)
            if scan.is_lost:
                segment.verified.add(verified, position)
                verified = scan.position
            if scan.position - reported >= SCAN_BYTES:
                self._on_checked(scan.position - reported)
                reported = scan.position
        segment.verified.add(verified, scan.position)
        self._end = scan.offset
        self._bytes_scanned += scan.position - start
        return scan.damage

    def _cut(self, at: int, damage: Damage) -> None:
        segment = self._segments[at]
        rest = segment.read(damage.position, segment.size_bytes)
        found = whole_batch_in(rest, self._end)
        followed_by = None if found is None else found[1]
        if followed_by is None:
            later = filter(self._proves_what_was_before, self._segments[at + 1 :])
            followed_by = next((segment.base_offset for segment in later), None)
        if found is not None and self._was_not_synced(at, damage.position, rest[: found[0]]):
            damage = Damage(damage.position, f"{damage.reason}; {_NOT_SYNCED}")
        elif followed_by is not None and self._refuses:
            raise CorruptLogError(
                str(segment.path),
                damage.position,
                f"{damage.reason}; whole batches follow from offset {followed_by}, so this is not "
                "a torn tail, and truncating the log would lose durable records. Restore the file, "
                "or remove the directory, so that the node fetches everything again",
            )
        self._remove_from(at + 1)
        if damage.position == segment.size_bytes:
            return
        self._cuts.append(
            Cut(
                path=str(segment.path),
                position=damage.position,
                bytes_cut=segment.size_bytes - damage.position,
                reason=damage.reason,
                followed_by=followed_by,
                unfinished=damage.unfinished and followed_by is None,
            )
        )
        segment.cut_tail(damage.position)

    def _proves_what_was_before(self, segment: Segment) -> bool:
        """Whether the segments before this one must have been complete: it has batches itself, or
        the log syncs each segment before it begins the next one."""
        return segment.size_bytes > 0 or self._refuses

    def _was_not_synced(self, at: int, position: int, damaged: bytes) -> bool:
        """Whether a power failure may have lost this data, but not what was written after it."""
        known = self._known_durable
        if known is None or self._end < known or at < len(self._segments) - 1:
            return False
        return was_not_written(damaged, position, self._end)

    def _remove_from(self, first: int) -> None:
        """Delete segments, the last one first, so that a crash leaves a consecutive log."""
        if first >= len(self._segments):
            return
        for segment in reversed(self._segments[first:]):
            size_bytes = segment.size_bytes
            self._cuts.append(
                Cut(
                    path=str(segment.path),
                    position=0,
                    bytes_cut=size_bytes,
                    reason="the segment before it does not reach up to it",
                    followed_by=segment.base_offset if size_bytes else None,
                )
            )
            segment.remove()
        del self._segments[first:]
        self._files.sync_directory(self._directory)


def _first_header(segment: Segment) -> BatchHeader | None:
    """None if it is damaged."""
    with suppress(CorruptLogError):
        return next(segment.walk(0))[1]
    return None


def _is_base(stem: str) -> bool:
    """Whether the name of a file is a base offset. int() does not accept all characters that
    isdigit() does."""
    digits = len(stem) == _SEGMENT_NAME_DIGITS and stem.isascii() and stem.isdigit()
    return digits and int(stem) < OFFSET_MAX
