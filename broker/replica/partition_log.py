"""What one replica stores: its log, the state of its producers, retention, and flushes.

    Partition ──append, truncate, read──▶ PartitionLog ──▶ Log, ProducerStateManager, Retention

Nothing here knows of roles, or of requests that wait: methods return what happened, or raise the
errors of `Log`. `Partition` decides what follows from them.
"""

import random
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace

from broker.replica.context import FetchRow
from broker.replica.disk_reserve import DiskReserve, Priority
from broker.replica.flushing import Flushing
from broker.replica.producer_state_manager import Aborted, ProducerStateManager
from broker.replica.retention import Retention
from klamm.common.clock import Clock
from klamm.common.config.topic import TopicConfig
from klamm.common.errors import CorruptLogError, NoSpaceError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch, TopicPartition
from klamm.common.log.damaged_batch import is_lost, lost_batch
from klamm.common.log.files import FileSlice
from klamm.common.log.log import Log, LogConfig
from klamm.common.log.record_batch import (
    HEADER_BYTES,
    BatchHeader,
    empty_batch,
    iter_batches,
    peek_header,
    verify_checksum,
)
from klamm.common.log.records import CorruptBatchError
from klamm.common.log.segment import Segment
from klamm.common.telemetry.logs import logger

_log = logger(__name__)


class PartitionLog:
    """The stored part of one replica."""

    def __init__(
        self,
        name: TopicPartition,
        data: Log,
        producers: ProducerStateManager,
        config: TopicConfig,
        clock: Clock,
        reserve: DiskReserve,
        log_start_offset: Offset,
    ) -> None:
        self.log = data
        self.producers = producers
        self.reserve = reserve
        self.reconfigure(config)
        self.retention = Retention(data, log_start_offset)
        self.flushing = Flushing(data)
        self._name = name
        self._clock = clock
        self._preparing: Offset | None = None
        self._prepared: ProducerStateManager | None = None
        """The producer state at `_preparing`, where the log will be truncated, once it is known."""

    def reconfigure(self, config: TopicConfig) -> None:
        self.config = config
        segment_bytes = min(config.segment_size, self.reserve.segment_bytes_max())
        self.log.config = replace(log_config(config), segment_bytes=segment_bytes)

    def append(self, batch: memoryview, headers: list[BatchHeader]) -> NoSpaceError | None:
        """Append a batch as the leader. `headers` has only its header, with the offset.

        Returns:
            The error if the batch is in the log, but could not be flushed as `flush.messages`
            requires, and the flush has to be repeated.

        Raises:
            NoSpaceError: Nothing was appended.
            StorageError: The disk failed.
        """
        self.reserve.take(len(batch), Priority.CLIENTS)
        self.log.append(batch, headers)
        (header,), now_ms = headers, self._clock.monotonic_ms()
        if header.is_control:
            self.producers.take(header, batch, now_ms)
        else:
            self.producers.on_appended(header, Offset(header.base_offset), now_ms)
        return self.flushing.on_appended(header.records_count, now_ms, self.config)

    def append_fetched(self, records: bytes | memoryview) -> tuple[int, NoSpaceError | None]:
        """Append what the leader has sent. Returns how many bytes that were, and the error if the
        flush has to be repeated.

        Raises:
            CorruptBatchError: It does not continue the log, or a checksum is wrong.
            NoSpaceError: Nothing was appended.
            StorageError: The disk failed.
        """
        self.reserve.take(len(records), Priority.UPKEEP)
        view, now_ms = memoryview(records), self._clock.monotonic_ms()
        if self.log.end_offset == self.log.log_start_offset:
            self._begin_with(view)
        view = _from_within(view, self.log.end_offset)
        if is_lost(view):
            self.log.append_lost(view[:HEADER_BYTES])
            return HEADER_BYTES, None
        size_bytes, batches = _whole_batches(view, self.log.end_offset)
        self.log.append(view[:size_bytes])
        count = 0
        for header, batch in batches:
            self.producers.take(header, batch, now_ms)
            count += header.records_count
        return size_bytes, self.flushing.on_appended(count, now_ms, self.config)

    def _begin_with(self, records: memoryview) -> None:
        """Begin an empty log at the first batch received: the leader's log start may lie within a
        batch, and batches are sent whole."""
        header, end = peek_header(records), self.log.end_offset
        if header.base_offset < end < header.next_offset:
            self.log.truncate_fully_and_start_at(Offset(header.base_offset))

    # Reads.

    def last_stable_offset(self, high_watermark: Offset) -> Offset:
        """Every transaction that has records below it is committed or aborted."""
        first = self.producers.first_unstable
        if first is None:
            return high_watermark
        return min(high_watermark, max(first, self.retention.start))

    def aborted_among(self, start: Offset, records: bytes | FileSlice) -> list[Aborted]:
        """The aborted transactions with records among these, which `Log.slice` returned for
        `start`. Raises: StorageError."""
        return self.producers.aborted_between(start, self.log.end_of_slice(start, len(records)))

    def divergence(self, row: FetchRow) -> OffsetAndEpoch | None:
        """Where the follower's log diverges from this one; None if it does not (KIP-595)."""
        if row.last_fetched_epoch < 0 or row.fetch_offset < self.retention.start:
            return None
        end = self.log.epochs.end_of(row.last_fetched_epoch)
        if end.epoch < row.last_fetched_epoch or end.offset < row.fetch_offset:
            return end
        return None

    def end_of_response(self, fetch_offset: Offset) -> Offset:
        """Up to which offset a follower gets records in one response: the end of the first one's
        leader epoch. The leader checks only the epoch of the first batch, and the follower that all
        others have the same."""
        epochs = self.log.epochs
        later = bisect_right(epochs.starts, fetch_offset)
        return epochs.starts[later] if later < len(epochs.starts) else epochs.end_offset

    def end_of_epoch(self, epoch: Epoch, leader_epoch: Epoch) -> OffsetAndEpoch | None:
        """The largest leader epoch of this log up to `epoch`, and its end offset; None if `epoch`
        is not known to the leader (KIP-101)."""
        if epoch < 0 or epoch > leader_epoch:
            return None
        if epoch == leader_epoch:
            return OffsetAndEpoch(epoch, self.log.end_offset)
        return self.log.epochs.end_of(epoch)

    def instead_of_damage(self, start: Offset, end: Offset) -> bytes:
        """What a follower gets in place of a damaged batch, so that it can go on behind it."""
        return lost_batch(start, end, self.log.epochs.epoch_at(start))

    # Deletions.

    def make_older(self, added_since: Callable[[int], int]) -> None:
        """Make everything older that is stored now. `added_since` returns by how much, for what was
        stored at a time. Raises: StorageError."""
        with suppress(NoSpaceError):  # Otherwise the active segment keeps its age.
            self.log.roll()
        for segment in self.log.closed_segments(self.log.end_offset):
            segment.added_ms += added_since(segment.max_timestamp_ms)
        self.producers.make_older(added_since(self._clock.wall_ms()))

    def expire(self, high_watermark: Offset, *, by_time: bool) -> tuple[Segment, ...]:
        """Remove expired segments from the log; returns their files, to be deleted in a thread.
        Raises: StorageError."""
        now_ms = self._clock.wall_ms()
        return self.retention.expire(self.config, high_watermark, now_ms, by_time=by_time)

    def knows_producers_at(self, offset: Offset) -> bool:
        """Whether the producer state at `offset` is known, or soon computed: if not, `prepare` has
        to be done before a truncation. After a restart, it may take the whole log."""
        is_prepared = self._preparing == offset and self._prepared is not None
        return is_prepared or self.producers.is_near(offset, self.log)

    def is_preparing(self, offset: Offset) -> bool:
        return self._preparing == offset

    def prepare(self, offset: Offset) -> Iterator[None]:
        """Begin to compute the producer state at `offset`. The iterator does it, in pieces, and may
        raise StorageError."""
        self._preparing, self._prepared = offset, None
        return self._replay_up_to(offset)

    def _replay_up_to(self, offset: Offset) -> Iterator[None]:
        truncations = self.log.truncations
        made, start = self.producers.before(offset, self.log)
        now_ms = self._clock.monotonic_ms()
        try:
            for _ in made.replay_in_pieces(self.log, start, now_ms, up_to=offset):
                yield
                if (self._preparing, self.log.truncations) != (offset, truncations):
                    return
        except BaseException:
            self._preparing = None
            raise
        self._prepared = made

    def truncate_to(self, offset: Offset) -> None:
        """Raises: StorageError."""
        _log.info("log truncated", partition=self._name, end_offset=self.log.end_offset, to=offset)
        self.log.truncate_to(offset)
        self.retention.on_truncated()
        if self._prepared is not None and self._preparing == offset:
            self.producers = self._prepared
        else:
            self.producers.on_truncated(self.log, self._clock.monotonic_ms())
        self._preparing = self._prepared = None

    def start_at(self, offset: Offset) -> None:
        """Delete everything, and begin at `offset`. Raises: StorageError."""
        _log.info("log reset to a new start offset", partition=self._name, at=offset)
        self._preparing = self._prepared = None
        self.log.truncate_fully_and_start_at(offset)
        self.retention.begin_at(offset)
        self.producers = ProducerStateManager()

    def drop_from(self, offset: Offset) -> None:
        """Delete everything from the start of a damaged or missing segment on. Raises:
        StorageError."""
        if offset < self.log.log_start_offset:
            self.start_at(offset)
            return
        try:
            self.truncate_to(offset)
        except CorruptLogError:  # There is more damage before it.
            self.start_at(self.log.log_start_offset)


def _from_within(records: memoryview, at: Offset) -> memoryview:
    """Skip what is already in the log, if the first batch received begins before its end. This
    happens after compaction: the leader may have one empty batch in place of several that this
    replica still has."""
    header = peek_header(records)
    if header.records_count or not header.base_offset < at < header.next_offset:
        return records
    if header.size_bytes > len(records) or not (verify_checksum(records) or is_lost(records)):
        return records
    rest = empty_batch(at, header.last_offset, Epoch(header.leader_epoch))
    return memoryview(rest + records[header.size_bytes :])


def _whole_batches(
    records: memoryview, at: Offset
) -> tuple[int, list[tuple[BatchHeader, memoryview]]]:
    """Split off a batch that was cut short at the end of a response.

    Returns the end position of the last whole batch, and all whole batches. A batch with another
    leader epoch than the first one is left for the next fetch, with which the leader checks it.

    Raises:
        CorruptBatchError: A checksum does not match, or a batch's offsets do not continue those
            before.
    """
    batches: list[tuple[BatchHeader, memoryview]] = []
    end = 0
    for header, batch in iter_batches(records):
        if batches and header.leader_epoch != batches[0][0].leader_epoch:
            break
        if not verify_checksum(batch):
            raise CorruptBatchError(
                f"the batch at offset {header.base_offset} has an invalid checksum"
            )
        if header.base_offset != at:
            raise CorruptBatchError(f"a batch starts at offset {header.base_offset}, expected {at}")
        at = header.next_offset
        batches.append((header, batch))
        end += len(batch)
    return end, batches


def log_config(config: TopicConfig) -> LogConfig:
    # segment.jitter.ms avoids that all partitions roll their segments at the same time.
    segment_ms = config.segment_ms - random.randint(0, config.segment_jitter_ms)
    if "compact" in config.cleanup_policy:  # The active segment is never compacted.
        segment_ms = min(segment_ms, config.max_compaction_lag_ms)
    return LogConfig(
        segment_bytes=config.segment_size,
        segment_ms=max(1, segment_ms),
        index_interval_bytes=config.index_interval_bytes,
        index_bytes_max=config.segment_index_bytes,
    )
