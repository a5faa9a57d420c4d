"""Retention of a log by time and size, and DeleteRecords (KIP-107).

    0        log start offset   segments…                  high watermark    end
    ├─ deleted ─┼──── retained, and readable ─────────────────────┼───────────┤
                └ raised by DeleteRecords, by the leader's log start offset, and by retention

Only the leader expires records by time, and its followers adopt its log start offset. Otherwise a
follower with a wrong clock could delete its copy while staying in sync. If it then became the
leader, every other replica would delete those records too.

Source: Kafka's UnifiedLog.deleteOldSegments. In Kafka, every replica uses its own clock.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from broker.replica import task_failures
from klamm.common.errors import CorruptLogError, NoSpaceError
from klamm.common.ids import Offset
from klamm.config.topic import TopicConfig
from klamm.storage.index import NO_TIMESTAMP
from klamm.storage.log import Log
from klamm.storage.segment import Segment, reading
from klamm.storage.segment_reader import SegmentReader


class SegmentSummary(NamedTuple):
    end_offset: Offset
    size_bytes: int
    max_timestamp_ms: int
    """If no record has a timestamp, this is the segment's last write time, as in Kafka. It is
    NO_TIMESTAMP if that is unknown too, or if compaction has left no records."""


def summarize_segment(reader: SegmentReader, now_ms: int) -> SegmentSummary:
    """Summarize one segment. `now_ms` is the current time since the Unix epoch.

    Raises:
        StorageError.
    """
    segment = reader.segment
    with reading(segment):
        newest_ms = _newest_ms(reader, now_ms)
        if newest_ms == NO_TIMESTAMP and _may_have_records(segment):
            newest_ms = segment.file.modified_ms
    if newest_ms != NO_TIMESTAMP:
        newest_ms = max(0, newest_ms - segment.added_ms)
    return SegmentSummary(segment.end_offset, segment.size_bytes, newest_ms)


def _confirm_timestamp(segment: Segment) -> bool:
    """As `SegmentIndexes.confirm_timestamp`. Damage ends the search, and does not keep the
    segment."""
    with reading(segment):
        try:
            return segment.indexes.confirm_timestamp()
        except CorruptLogError:
            return True


def _may_have_records(segment: Segment) -> bool:
    try:
        return segment.file.is_damaged or segment.file.has_records
    except CorruptLogError:
        return True


def _newest_ms(reader: SegmentReader, now_ms: int) -> int:
    """The segment's largest timestamp; NO_TIMESTAMP if there is none, or if the segment is
    damaged. The checksum is verified if the timestamp lies in the future: otherwise damage could
    keep this segment and all later ones from expiring."""
    try:
        newest_ms = reader.segment.indexes.max_timestamp_ms
        if newest_ms > now_ms:
            reader.read_max_timestamp_batch()
    except CorruptLogError:
        return NO_TIMESTAMP
    return NO_TIMESTAMP if reader.segment.file.is_damaged else newest_ms


def expired_before(
    segments: Iterable[SegmentSummary],
    *,
    size_bytes: int,
    high_watermark: Offset,
    now_ms: int,
    retention_ms: int,
    retention_bytes: int,
) -> Offset | None:
    """The offset below which segments have expired; None if none has.

    Args:
        segments: Oldest first. They are examined up to the first one that is kept.
        size_bytes: The total size of all segments.
        high_watermark: Segments with records above it are kept.
        now_ms: Milliseconds since the Unix epoch.
        retention_ms: -1 for no limit.
        retention_bytes: -1 for no limit.
    """
    excess_bytes = size_bytes - retention_bytes
    start = None
    for segment in segments:
        has_timestamp = segment.max_timestamp_ms >= 0
        is_too_old = has_timestamp and 0 <= retention_ms < now_ms - segment.max_timestamp_ms
        exceeds_size = retention_bytes >= 0 and excess_bytes >= segment.size_bytes
        if segment.end_offset > high_watermark or not (
            is_too_old or exceeds_size or not has_timestamp
        ):
            break
        excess_bytes -= segment.size_bytes
        if is_too_old or exceeds_size:  # Segments without timestamps are deleted with a later one.
            start = segment.end_offset
    return start


class Retention:
    """The log start offset of one partition."""

    def __init__(self, log: Log, start: Offset) -> None:
        """`start` is the log start offset before the restart: segments on the disk may begin
        earlier."""
        self._log = log
        self._start = min(start, log.end_offset)
        self._is_removing = False
        """Whether segments have left the log, but a crash may still bring their files back."""
        self.is_confirming = False
        """Whether the last `expire` kept a segment only because its age is not confirmed yet. The
        next call continues from there."""
        self.saved_start = min(log.log_start_offset, self.start)
        """A log start offset below which no restart can bring a record back."""
        self._saving_start = self.saved_start
        """What `saved_start` will be when the running checkpoint is on the disk."""

    @property
    def start(self) -> Offset:
        """The log start offset: earlier records are deleted, though they may still be on the
        disk."""
        return min(max(self._start, self._log.log_start_offset), self._log.end_offset)

    @property
    def has_deleted_records_on_disk(self) -> bool:
        """Whether earlier records may still be on the disk."""
        log = self._log
        return self._is_removing or log.is_truncating or self._start > log.log_start_offset

    def raise_to(self, start: Offset) -> None:
        """Raise the log start offset. Readers no longer see earlier records; segments are deleted
        later, as a whole."""
        self._start = max(self._start, start)

    def begin_save(self) -> bool:
        """Note that a checkpoint begins. Returns whether it will raise `saved_start`."""
        self._saving_start = self.start
        return self._saving_start > self.saved_start

    def on_saved(self) -> None:
        """Note that the checkpoint is on the disk."""
        self.saved_start = self._saving_start

    def begin_at(self, start: Offset) -> None:
        """Note that the log was emptied, and now starts at this offset."""
        self._start = start
        self._lower_to(start)

    def on_truncated(self) -> None:
        """The log may now end before its start offset. New records must not count as deleted."""
        self._lower_to(self._log.end_offset)

    def _lower_to(self, limit: Offset) -> None:
        self._start = min(self._start, limit)
        self._saving_start = min(self._saving_start, limit)
        self.saved_start = min(self.saved_start, limit)

    def on_removed(self) -> None:
        """Note that the files of the segments that `expire` returned are durably gone."""
        self._is_removing = False

    def expire(
        self, config: TopicConfig, high_watermark: Offset, now_ms: int, *, by_time: bool
    ) -> tuple[Segment, ...]:
        """Take expired segments out of the log. The caller deletes their files in a thread, and
        then calls `on_removed`. Without `by_time`, `retention.ms` does not apply.

        Raises:
            StorageError: The disk failed.
        """
        self.is_confirming = False
        if "delete" in config.cleanup_policy:
            start = self.expired_before(config, high_watermark, now_ms, by_time=by_time)
            self.raise_to(start if start is not None else self.start)
        with task_failures.changing_log():
            if self.start == self._log.end_offset > self._log.log_start_offset:
                try:
                    self._log.roll()
                except NoSpaceError:
                    pass  # The last segment is deleted once there is disk space for a new one.
            expired_segments = self._log.detach_before(self.start)
        self._is_removing |= bool(expired_segments)
        return expired_segments

    def expired_before(
        self, config: TopicConfig, high_watermark: Offset, now_ms: int, *, by_time: bool
    ) -> Offset | None:
        """The offset below which `expire` would delete segments now, if any. Raises as `expire`."""
        if "delete" not in config.cleanup_policy:
            return None
        retention_ms = config.retention_ms if by_time else -1
        return expired_before(
            self._confirmed_summaries(now_ms, retention_ms),
            size_bytes=self._log.size_bytes,
            high_watermark=high_watermark,
            now_ms=now_ms,
            retention_ms=retention_ms,
            retention_bytes=config.retention_bytes,
        )

    def _confirmed_summaries(self, now_ms: int, retention_ms: int) -> Iterator[SegmentSummary]:
        """Yield the summaries of all segments, oldest first. A segment that appears to have expired
        counts as new until its batches confirm its age."""
        for reader in self._log.readers():
            summary = summarize_segment(reader, now_ms)
            if 0 <= retention_ms < now_ms - summary.max_timestamp_ms:
                if _confirm_timestamp(reader.segment):
                    summary = summarize_segment(reader, now_ms)
                else:
                    self.is_confirming = True
                    summary = summary._replace(max_timestamp_ms=now_ms)
            yield summary
