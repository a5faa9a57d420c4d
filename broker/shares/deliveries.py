"""Tracks which member has locked each record of a share partition, and its delivery count.

    available ── acquired by a member ──┬── accepted ───────────────────▶ archived
        ▲                               ├── rejected ───────────────────▶ archived
        └── released, or lock expired ──┴── delivery limit reached ─────▶ archived

If the group has a dead-letter topic, a failed record stays in the `archiving` state until it has
been written there.

    offset      0                start                    the end of the log
                │  all finished    │  delivered ranges, with │
                │                  │  undelivered gaps       │

An invalid acknowledgement leaves the state unchanged. This module does no I/O.

Source: Kafka's SharePartition; KIP-932, KIP-1191 (dead letters), KIP-1206 (record limits), KIP-1222
(lock renewal).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import groupby, takewhile
from operator import attrgetter, itemgetter
from typing import NamedTuple

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NEVER_MS


class RecordState(IntEnum):
    """The state of a record, with Kafka's numbers."""

    AVAILABLE = 0
    ACQUIRED = 1
    ACKNOWLEDGED = 2
    """Only read from stored state. Accepted records are archived; see `_archive_run`."""
    ARCHIVING = 3
    """It is being written to the dead-letter topic."""
    ARCHIVED = 4


FINISHED_STATES = (RecordState.ACKNOWLEDGED, RecordState.ARCHIVED)


class AcknowledgeType(IntEnum):
    """A member's acknowledgement type for a record, with Kafka's numbers."""

    GAP = 0
    """There is no such record."""
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4
    """It needs more time."""


class OffsetRun(NamedTuple):
    """Consecutive offsets in the same state."""

    first: int
    last: int
    state: RecordState = RecordState.AVAILABLE
    delivery_count: int = 0
    member_id: str = ""
    """The member that has acquired them."""
    lock_deadline_ms: int = 0
    """When the lock expires."""
    is_rejected: bool = False
    """For archiving records: whether a member rejected them."""
    fetch_size: int = 0
    """How many records were in their last fetch before they became suspect. This is not stored, and
    is 0 if unknown."""

    @property
    def size(self) -> int:
        return self.last - self.first + 1


class DeliveryLimits(NamedTuple):
    """A group's delivery configs."""

    lock_ms: int = 30_000
    deliveries_max: int = 5
    locks_max: int = 2_000
    """How many offsets after the first unfinished one may be acquired."""
    allows_renewal: bool = True
    has_dead_letters: bool = False

    @property
    def suspect_delivery_count(self) -> int:
        """Records that were delivered this often are suspected of making members fail."""
        return max(2, -(-self.deliveries_max // 2))


class AcquiredRange(NamedTuple):
    """Offsets that a member has acquired."""

    first: int
    last: int
    delivery_count: int
    """Their delivery count, including this delivery."""


class AcquireLimits(NamedTuple):
    """How many records a member wants."""

    records_max: int
    batch_size: int
    """Acquired offsets are divided into parts of about this size, which clients acknowledge."""
    is_strict: bool = False
    """Whether `records_max` is a strict limit. Otherwise the last batch is acquired whole."""


class Acknowledgement(NamedTuple):
    first: int
    last: int
    types: Sequence[int]
    """One for each offset, or one for all."""


_first = attrgetter("first")
_last = attrgetter("last")

BatchRange = tuple[int, int]
"""The first and last offset of a record batch."""


class Deliveries:
    """The state of all records of one partition for one group."""

    def __init__(self, start: int, runs: Iterable[OffsetRun] = ()) -> None:
        self.start = start
        """All earlier records are finished."""
        self.runs: list[OffsetRun] = _merge_runs(sorted(run for run in runs if run.last >= start))

    # Acquire.

    def available(self, locks_max: int) -> Iterator[tuple[int, int]]:
        """The first and last offset of each range that could be acquired, in order. No offset
        between two ranges is available."""
        end = self.start + locks_max
        offset = self.start
        for run in self.runs:
            if run.first > offset:
                if run.first > end:
                    break
                yield offset, run.first - 1
            if run.state is RecordState.AVAILABLE:
                yield run.first, run.last
            offset = run.last + 1
        if offset < end:
            yield offset, end - 1

    def next_offset(self, locks_max: int) -> int | None:
        """Return the first offset that could be acquired, or None if too many are in flight."""
        return next((first for first, _ in self.available(locks_max)), None)

    def acquire(
        self,
        member_id: str,
        read_range: tuple[int, int],
        batches: Sequence[BatchRange],
        acquire_limits: AcquireLimits,
        limits: DeliveryLimits,
        now_ms: int,
    ) -> list[AcquiredRange]:
        """Lock records for a member.

        Args:
            read_range: The first and last offsets that were read from the log.
            batches: The batches that contain records for the group. Any other available offsets in
                `read_range` are archived, because the log has either no records there or only
                aborted ones.
        """
        first_new = self.runs[-1].last + 1 if self.runs else self.start
        locks_end = self.start + limits.locks_max
        undelivered = range(first_new, min(read_range[0] + acquire_limits.records_max, locks_end))
        runs = list(self._runs_in_read_range(read_range, _join_batches(batches, undelivered)))
        candidates = [
            run
            for run in runs
            if run.state is RecordState.AVAILABLE and (run.delivery_count or run.first < locks_end)
        ]
        chosen, fetch_size = _choose_runs(candidates, acquire_limits, limits)
        lock_deadline_ms = now_ms + limits.lock_ms
        locks = {
            run.first: OffsetRun(
                run.first,
                run.last,
                RecordState.ACQUIRED,
                run.delivery_count + 1,
                member_id,
                lock_deadline_ms,
                fetch_size=fetch_size,
            )
            for run in chosen
        }
        after: list[OffsetRun] = []
        for run in runs:
            changed = locks.get(run.first, run)
            after.append(changed)
            if changed.last < run.last:
                after.append(run._replace(first=changed.last + 1))
        self._replace_runs(after)
        self._advance_start()
        merged = _merge_runs(locks.values())
        return [part for lock in merged for part in _split_run(lock, batches, acquire_limits)]

    def _runs_in_read_range(
        self, read_range: tuple[int, int], batches: Sequence[BatchRange]
    ) -> Iterator[OffsetRun]:
        """Yield all runs in `read_range`, archiving available offsets that are not in a batch."""
        offset = max(read_range[0], self.start)
        for first, last in (*batches, (read_range[1] + 1, read_range[1])):
            for run in self._spans(offset, first - 1):
                is_missing = run.state is RecordState.AVAILABLE
                yield _archive_run(run) if is_missing else run
            yield from self._spans(max(offset, first), last)
            offset = max(offset, last + 1)

    # Acknowledge.

    def acknowledge(
        self,
        member_id: str,
        acknowledgements: Iterable[Acknowledgement],
        limits: DeliveryLimits,
        now_ms: int,
    ) -> None:
        """Apply a member's acknowledgements for records that it has acquired.

        Raises:
            ApiError: INVALID_RECORD_STATE or INVALID_REQUEST. Nothing has changed.
        """
        before = self.runs
        self.runs = list(self.runs)
        try:
            for acknowledgement in acknowledgements:
                self._acknowledge(member_id, acknowledgement, limits, now_ms)
        except ApiError:
            self.runs = before
            raise
        self._advance_start()

    def _acknowledge(
        self, member_id: str, acknowledgement: Acknowledgement, limits: DeliveryLimits, now_ms: int
    ) -> None:
        if acknowledgement.last < self.start:
            return  # As in Kafka, whether they were deleted, accepted or given up meanwhile.
        first = max(acknowledgement.first, self.start)
        if not self.runs or first < self.runs[0].first:
            why = "The request batch offsets are not found in the cache."
            raise ApiError(ErrorCode.INVALID_RECORD_STATE, f"Batch record not found. {why}")
        if acknowledgement.last > self.runs[-1].last:
            boundary = "first" if first > self.runs[-1].last else "last"
            why = f"The {boundary} offset in request is past acquired records."
            raise ApiError(ErrorCode.INVALID_REQUEST, f"Batch record not found. {why}")
        after: list[OffsetRun] = []
        for run in self._spans(first, acknowledgement.last):
            if run.state is not RecordState.ACQUIRED:
                why = "The offset cannot be acknowledged. The offset is not acquired."
                raise ApiError(ErrorCode.INVALID_RECORD_STATE, why)
            if run.member_id != member_id:
                why = "Member is not the owner of offset"
                raise ApiError(ErrorCode.INVALID_RECORD_STATE, why)
            if len(acknowledgement.types) == 1:
                after.append(_apply_acknowledgement(run, acknowledgement.types[0], limits, now_ms))
                continue
            offset = run.first
            types = acknowledgement.types[
                run.first - acknowledgement.first : run.last - acknowledgement.first + 1
            ]
            for acknowledge_type, equal_types in groupby(types):
                part = run._replace(first=offset, last=offset + len(list(equal_types)) - 1)
                after.append(_apply_acknowledgement(part, acknowledge_type, limits, now_ms))
                offset = part.last + 1
        self._replace_runs(after)

    def release(self, member_id: str, limits: DeliveryLimits) -> bool:
        """Release the records of a member that has left. Returns whether it had any."""
        return self._release(lambda run: run.member_id == member_id, limits)

    def expire(self, now_ms: int, limits: DeliveryLimits) -> bool:
        """Release the records whose locks have expired. Returns whether there were any."""
        return self._release(lambda run: run.lock_deadline_ms <= now_ms, limits)

    def _release(self, should_release: Callable[[OffsetRun], bool], limits: DeliveryLimits) -> bool:
        after = [
            _release_run(run, limits)
            if run.state is RecordState.ACQUIRED and should_release(run)
            else run
            for run in self.runs
        ]
        if after == self.runs:
            return False
        self.runs = _merge_runs(after)
        self._advance_start()
        return True

    @property
    def next_deadline_ms(self) -> int:
        """When the next lock expires."""
        deadlines = (run.lock_deadline_ms for run in self.runs if run.state is RecordState.ACQUIRED)
        return min(deadlines, default=NEVER_MS)

    # The log.

    def advance_to_log_start(self, offset: int) -> None:
        """Note that the records before this offset were deleted."""
        if offset > self.start:
            self.start = offset
            self.runs = list(self._spans(offset, self.runs[-1].last)) if self.runs else []
            self._advance_start()

    def dead_letters(self, stored: Iterable[OffsetRun]) -> list[OffsetRun]:
        """Return the records to write to the dead-letter topic. Only those that are also archiving
        in `stored` qualify, so that no later leader redelivers them."""
        return [
            span
            for run in stored
            if run.state is RecordState.ARCHIVING
            for span in self._spans(run.first, run.last)
            if span.state is RecordState.ARCHIVING
        ]

    def archive(self, written: Iterable[OffsetRun]) -> None:
        """Archive dead letters that have been written."""
        for run in self.dead_letters(written):
            self._replace_runs([_archive_run(run)])
        self._advance_start()

    # What the next leader has to know.

    def runs_to_store(self) -> list[OffsetRun]:
        """Return the runs to store. Locks are not stored, so the next leader redelivers those
        records."""
        unlocked = (
            OffsetRun(run.first, run.last, RecordState.AVAILABLE, run.delivery_count - 1)
            if run.state is RecordState.ACQUIRED
            else OffsetRun(run.first, run.last, run.state, run.delivery_count)
            for run in self.runs
        )
        return _merge_runs(unlocked)

    # Runs.

    def _spans(self, first: int, last: int) -> Iterator[OffsetRun]:
        """Yield runs that cover all of these offsets, including those that were never delivered."""
        for index in range(bisect_left(self.runs, first, key=_last), len(self.runs)):
            run = self.runs[index]
            if run.first > last or first > last:
                break
            if first < run.first:
                yield OffsetRun(first, run.first - 1)
            yield run._replace(first=max(first, run.first), last=min(run.last, last))
            first = run.last + 1
        if first <= last:
            yield OffsetRun(first, last)

    def _replace_runs(self, changed: Sequence[OffsetRun]) -> None:
        """Replace the runs at these offsets, which are consecutive."""
        if not changed:
            return
        first = changed[0].first
        last = changed[-1].last
        begin = bisect_left(self.runs, first, key=_last)
        end = bisect_right(self.runs, last, key=_first)
        neighbors = self.runs[max(0, begin - 1) : end + 1]
        before = (
            run._replace(last=min(run.last, first - 1)) for run in neighbors if run.first < first
        )
        after = (
            run._replace(first=max(run.first, last + 1)) for run in neighbors if run.last > last
        )
        merged = _merge_runs((*before, *changed, *after))
        self.runs[max(0, begin - 1) : end + 1] = merged

    def _advance_start(self) -> None:
        """Advance the start to the first record that is not finished."""
        finished_count = 0
        for run in self.runs:
            if run.first != self.start or run.state not in FINISHED_STATES:
                break
            self.start = run.last + 1
            finished_count = finished_count + 1
        self.runs = self.runs[finished_count:]


def restore_rejected_flags(
    stored: Iterable[OffsetRun], limits: DeliveryLimits
) -> Iterator[OffsetRun]:
    """Restore `is_rejected` in stored runs, since Kafka's format has no field for it. A dead letter
    that has not reached the delivery limit must have been rejected."""
    for run in stored:
        is_rejected = (
            run.state is RecordState.ARCHIVING and run.delivery_count < limits.deliveries_max
        )
        yield run._replace(is_rejected=is_rejected)


def _choose_runs(
    candidates: Sequence[OffsetRun], acquire_limits: AcquireLimits, limits: DeliveryLimits
) -> tuple[list[OffsetRun], int]:
    """The records for one fetch, from the beginning of `candidates`, and their
    `OffsetRun.fetch_size`.

    Suspect records are delivered separately from others, in groups that halve with each delivery,
    and alone on the last attempt. That way, a record that crashes members does not use up other
    records' delivery attempts.
    """
    if not candidates:
        return [], 0
    head = candidates[0]
    if head.delivery_count < limits.suspect_delivery_count:
        similar = takewhile(
            lambda run: run.delivery_count < limits.suspect_delivery_count, candidates
        )
        chosen = _take_records(
            similar, acquire_limits.records_max, is_strict=acquire_limits.is_strict
        )
        fetch_size = sum(run.size for run in chosen)
    else:
        suspects = list(
            takewhile(lambda run: run.delivery_count >= limits.suspect_delivery_count, candidates)
        )
        fetch_size = head.fetch_size or sum(run.size for run in suspects)
        halvings = head.delivery_count - limits.suspect_delivery_count + 1
        is_last = head.delivery_count >= limits.deliveries_max - 1
        part_size = 1 if is_last else max(1, fetch_size >> halvings)
        similar = takewhile(lambda run: run.delivery_count <= head.delivery_count, suspects)
        part = _take_records(similar, part_size, is_strict=True)
        chosen = _take_records(part, acquire_limits.records_max, is_strict=acquire_limits.is_strict)
    return chosen, fetch_size


def _take_records(runs: Iterable[OffsetRun], count: int, *, is_strict: bool) -> list[OffsetRun]:
    """The runs with the first `count` records. Unless `is_strict`, the last run stays whole."""
    taken = []
    for run in runs:
        if count <= 0:
            break
        is_truncated = is_strict and run.size > count
        taken.append(run._replace(last=run.first + count - 1) if is_truncated else run)
        count -= run.size
    return taken


def _apply_acknowledgement(
    run: OffsetRun, acknowledge_type: int, limits: DeliveryLimits, now_ms: int
) -> OffsetRun:
    if acknowledge_type == AcknowledgeType.RELEASE:
        return _release_run(run, limits)
    if acknowledge_type == AcknowledgeType.RENEW:
        if not limits.allows_renewal:
            why = "Renewing acquisition locks is not enabled for the group."
            raise ApiError(ErrorCode.INVALID_RECORD_STATE, why)
        return run._replace(lock_deadline_ms=now_ms + limits.lock_ms)
    if acknowledge_type == AcknowledgeType.REJECT and limits.has_dead_letters:
        return OffsetRun(
            run.first, run.last, RecordState.ARCHIVING, run.delivery_count, is_rejected=True
        )
    return _archive_run(run)


def _release_run(run: OffsetRun, limits: DeliveryLimits) -> OffsetRun:
    """Make a run available again, unless it has been delivered too often."""
    if run.delivery_count < limits.deliveries_max:
        return run._replace(state=RecordState.AVAILABLE, member_id="", lock_deadline_ms=0)
    if limits.has_dead_letters:
        return OffsetRun(run.first, run.last, RecordState.ARCHIVING, run.delivery_count)
    return _archive_run(run)


def _archive_run(run: OffsetRun) -> OffsetRun:
    """Finished records keep neither their outcome nor their delivery count, so that they merge.
    Each acknowledgement stores all runs, and thousands of records can finish behind a slow one."""
    return OffsetRun(run.first, run.last, RecordState.ARCHIVED)


def _merge_runs(runs: Iterable[OffsetRun]) -> list[OffsetRun]:
    """Drop the runs of available records that were never delivered, and merge adjacent runs that
    differ only in their offsets."""
    merged: list[OffsetRun] = []
    for run in runs:
        if run.state is RecordState.AVAILABLE and not run.delivery_count:
            continue
        if merged and merged[-1].last + 1 == run.first and merged[-1][2:] == run[2:]:
            merged[-1] = merged[-1]._replace(last=run.last)
        else:
            merged.append(run)
    return merged


def _join_batches(batches: Iterable[BatchRange], undelivered: range) -> list[BatchRange]:
    """Join adjacent batches that begin in `undelivered`, where all records are acquired alike. That
    is much faster if each record is a batch."""
    joined: list[BatchRange] = []
    for first, last in batches:
        if (
            joined
            and joined[-1][1] + 1 == first
            and joined[-1][0] in undelivered
            and first in undelivered
        ):
            joined[-1] = joined[-1][0], last
        else:
            joined.append((first, last))
    return joined


def _split_run(
    run: OffsetRun, batches: Sequence[BatchRange], acquire_limits: AcquireLimits
) -> Iterator[AcquiredRange]:
    """Parts of about `acquire_limits.batch_size` offsets, which end with record batches."""
    first = run.first
    if not acquire_limits.is_strict:
        for index in range(bisect_left(batches, first, key=itemgetter(1)), len(batches)):
            last = batches[index][1]
            if last >= run.last:
                break
            if last - first + 1 >= acquire_limits.batch_size:
                yield AcquiredRange(first, last, run.delivery_count)
                first = last + 1
    yield AcquiredRange(first, run.last, run.delivery_count)
