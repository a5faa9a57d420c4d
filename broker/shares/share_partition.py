"""A share group's state for one partition, held by the partition's leader.

    load the deliveries from the group's coordinator ─▶ members acquire and acknowledge records
                                                                     │
        respond when it is stored ◀── the coordinator writes it ◀────┘

All changes since the last write are saved together. If the coordinator does not respond, the write
is retried later. In the meantime, the records stay locked or finished in memory, so they are not
redelivered.

The object is discarded when leadership moves, when the group's offsets are altered, or when no
member is reading the partition.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Protocol

from broker.coordination.record_writer import resolve
from broker.fetch.session import WatchedPartition
from broker.replica.partition import Partition
from broker.shares.deliveries import (
    Acknowledgement,
    AcquiredRange,
    AcquireLimits,
    Deliveries,
    DeliveryLimits,
    OffsetRun,
    restore_rejected_flags,
)
from broker.shares.reading import fill_selection
from broker.shares.selection import FetchBudget, Selection
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NEVER_MS, NO_NODE, Offset
from klamm.telemetry.logs import RetryLog, logger

_log = logger(__name__)

RETRY_S = 0.1
"""Seconds before the coordinator is asked again."""

READ_RETRY_S = 1.0
"""Seconds before the start offset is looked up again in a log that could not be read."""

_UNREADABLE_LOG_CODES = ErrorCode.CORRUPT_MESSAGE, ErrorCode.KAFKA_STORAGE_ERROR
"""The errors from that lookup that are passed on to members, as they would be to consumers."""

_FATAL_CODES = {
    ErrorCode.GROUP_ID_NOT_FOUND: ErrorCode.UNKNOWN_SERVER_ERROR,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.FENCED_LEADER_EPOCH: ErrorCode.NOT_LEADER_OR_FOLLOWER,
}
"""The coordinator errors that are not worth retrying, and the errors that members get for them."""


@dataclass(slots=True, kw_only=True)
class StoredDeliveries:
    """The delivery state that the coordinator stores."""

    state_epoch: int
    start: int
    """-1 if the group has not read the partition yet."""
    runs: Sequence[OffsetRun]


class Storage(Protocol):
    """The group's coordinator; see `stored_state`."""

    async def read(self, group_id: str, partition: Partition) -> StoredDeliveries:
        """Read the state, and start a new state epoch, so that no earlier write can take effect any
        more.

        Raises:
            ApiError.
        """
        ...

    async def write(self, group_id: str, partition: Partition, stored: StoredDeliveries) -> None:
        """Store the state of a share partition.

        Raises:
            ApiError: The state may have been written anyway.
        """
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class SharePartitionServices:
    """What all share partitions of a broker use."""

    storage: Storage
    clock: Clock
    limits: Callable[[str], DeliveryLimits]
    """The configs of a group."""
    first_offset: Callable[[str, Partition], Awaitable[Offset]]
    """Where a group begins to read. It may raise `ApiError`."""
    write_dead_letters: Callable[[str, Partition, Sequence[OffsetRun]], Awaitable[None]]
    """Returns once the dead letters are written, or turn out to be unwritable."""
    has_readers: Callable[[str, Partition], bool]
    """Whether a member of the group reads the partition."""
    on_end: Callable[["SharePartition"], None]
    timeout_ms: int
    """After this long, an acknowledgement is answered without knowing whether it was stored."""
    turns: Iterator[int] = field(default_factory=lambda: count(1))


class SharePartition:
    """One group's state for one partition. It watches the partition just as a fetch session
    does."""

    replica_id = NO_NODE
    last_used_ms = 0
    is_read_committed = False

    def __init__(
        self, group_id: str, partition: Partition, services: SharePartitionServices
    ) -> None:
        self.group_id = group_id
        self.partition = partition
        self.leader_epoch = partition.leader_epoch
        self.error: ApiError | None = None
        """Why the share partition has ended."""
        self.waiters: dict[Callable[[], None], None] = {}
        """Called when there may be more records to acquire."""
        self.last_turn = 0
        """Fetches start with the partitions that have waited longest for a turn, so that none
        starves."""
        self._services = services
        self._deliveries: Deliveries | None = None
        self._lookup_error: ApiError | None = None
        self._state_epoch = 0
        self._change_count = self._stored_change_count = 0
        self._stored_snapshot: tuple[int, list[OffsetRun]] | None = None
        self._unconfirmed: deque[tuple[int, asyncio.Future[ApiError | None]]] = deque()
        """The callers that are waiting for a change to be stored."""
        self._is_archiving = False
        """Whether the task that writes dead letters is running."""
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._writer: asyncio.Task[None] | None = None
        partition.watchers[self] = None
        self._run(self._load())

    # Lifecycle.

    def _run(self, coroutine: Coroutine[object, object, None]) -> "asyncio.Task[None]":
        task = asyncio.create_task(coroutine)
        self._tasks[task] = None
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: "asyncio.Task[None]") -> None:
        self._tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            _log.error("a share group task failed", partition=self.partition.name, error=error)
            self.end(ApiError(ErrorCode.UNKNOWN_SERVER_ERROR, "see the broker's log"))

    def wake(self, partition: WatchedPartition, *, can_wait: bool = False) -> None:
        """Handle new records in the partition, or a new leader."""
        self.check_leader()
        self._wake()

    def _wake(self) -> None:
        for wake in list(self.waiters):
            wake()

    def check_leader(self) -> None:
        """End if this broker does not lead the partition in the same epoch any more."""
        partition = self.partition
        if partition.leader is None or partition.leader_epoch != self.leader_epoch:
            why = "this broker is no longer the leader of the partition"
            self.end(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, why))

    def end(self, error: ApiError) -> None:
        """End the share partition, and fail waiting members with the error."""
        if self.error is not None:
            return
        self.error = error
        self.partition.watchers.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
        for _, confirmation in self._unconfirmed:
            resolve(confirmation, error)
        self._services.on_end(self)
        for task in list(self._tasks):
            if task is not asyncio.current_task():
                task.cancel()
        self._wake()

    def end_if_idle(self) -> None:
        """End if no member reads the partition, or can still acknowledge something, and everything
        is stored."""
        is_busy = (
            self._change_count != self._stored_change_count or self._is_archiving or self._has_locks
        )
        if not is_busy and not self._services.has_readers(self.group_id, self.partition):
            why = "no member of the group is consuming the partition"
            self.end(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, why))

    @property
    def _has_locks(self) -> bool:
        return self._deliveries is not None and self._deliveries.next_deadline_ms < NEVER_MS

    async def _load(self) -> None:
        stored = await self._read()
        if stored is None:
            return
        start = stored.start if stored.start >= 0 else await self._first_offset()
        self._state_epoch = stored.state_epoch
        self._deliveries = Deliveries(start, restore_rejected_flags(stored.runs, self.limits))
        self._stored_snapshot = (stored.start, list(stored.runs))
        self._on_change()
        self._write_dead_letters()
        self._wake()
        self.end_if_idle()

    async def _first_offset(self) -> Offset:
        """Find where a new group starts, retrying until that is known or the share partition
        ends."""
        retries = self._retry_log("find the start offset of a share group")
        while True:
            try:
                offset = await self._services.first_offset(self.group_id, self.partition)
            except ApiError as error:
                retries.failed(error)
                self._lookup_error = error
            else:
                retries.succeeded()
                return offset
            is_persistent = self._lookup_error.code in _UNREADABLE_LOG_CODES
            await asyncio.sleep(READ_RETRY_S if is_persistent else RETRY_S)

    async def _read(self) -> StoredDeliveries | None:
        """Read the stored state from the coordinator. If the coordinator rejects this leader, end
        the share partition and return None."""
        retries = self._retry_log("load the delivery state")
        while True:
            try:
                stored = await self._services.storage.read(self.group_id, self.partition)
            except ApiError as error:
                if self._end_if_fatal(error):
                    return None
                retries.failed(error)
            else:
                retries.succeeded()
                return stored
            await asyncio.sleep(RETRY_S)

    def _retry_log(self, work: str) -> RetryLog:
        return RetryLog(_log, work, group=self.group_id, partition=self.partition.name)

    def _end_if_fatal(self, error: ApiError) -> bool:
        if error.code in _FATAL_CODES:
            self.end(ApiError(_FATAL_CODES[error.code], error.message))
        return error.code in _FATAL_CODES

    # Members.

    def _now_ms(self) -> int:
        return self._services.clock.monotonic_ms()

    @property
    def limits(self) -> DeliveryLimits:
        return self._services.limits(self.group_id)

    def read(self, budget: FetchBudget, *, is_read_committed: bool) -> Selection | None:
        """Select the records that can be acquired now, or return None if there are none or too many
        are in flight. While they are loading from disk, the selection is empty, and `waiters` is
        called afterwards.

        Raises:
            ApiError: The partition cannot be read.
        """
        if self.error is not None:
            raise self.error
        deliveries = self._deliveries
        if deliveries is None:
            if self._lookup_error is not None and self._lookup_error.code in _UNREADABLE_LOG_CODES:
                raise ApiError(self._lookup_error.code, self._lookup_error.message)
            return None
        if deliveries.start < self.partition.log_start_offset:
            deliveries.advance_to_log_start(self.partition.log_start_offset)
            self._on_change()
        offset = deliveries.next_offset(self.limits.locks_max)
        if offset is None:
            return None
        if offset > self.partition.log.end_offset:
            # An unclean election has lost records that were already finished.
            deliveries = self._deliveries = Deliveries(self.partition.log.end_offset)
            self._on_change()
        self.partition.require_leader()  # Raises unless this replica is the leader.
        selection = Selection(deliveries.available(self.limits.locks_max), budget)
        try:
            fill_selection(self.partition, selection, is_read_committed=is_read_committed)
        except ApiError:
            if not selection.examined_batches:  # Otherwise a later fetch gets the error.
                raise
        return selection if selection.examined_batches or selection.is_loading else None

    def acquire(
        self, member_id: str, selection: Selection, acquire_limits: AcquireLimits
    ) -> list[AcquiredRange]:
        """Lock records for a member, and return their offsets. Offsets without a record for the
        group are archived."""
        assert self._deliveries is not None, "records were read"
        self.last_turn = next(self._services.turns)
        previous_start = self._deliveries.start
        offsets = selection.first, selection.last
        acquired = self._deliveries.acquire(
            member_id, offsets, list(selection.batches), acquire_limits, self.limits, self._now_ms()
        )
        self._set_timer()
        if self._deliveries.start != previous_start:
            self._on_change()
        if not selection.batches:
            # There are no records for the group here, but perhaps after it. Members that have
            # found nothing wait from now on.
            asyncio.get_running_loop().call_soon(self._wake)
        return acquired

    def acknowledge(
        self, member_id: str, acknowledgements: Iterable[Acknowledgement]
    ) -> Coroutine[object, object, None]:
        """Apply a member's acknowledgements immediately. The returned coroutine finishes once they
        are stored, and raises an ApiError if that outcome is unknown.

        Raises:
            ApiError: INVALID_RECORD_STATE or INVALID_REQUEST: nothing has changed.
        """
        if self.error is not None:
            raise self.error
        if self._deliveries is None:
            why = "the group's delivery state is still loading"
            raise ApiError(ErrorCode.INVALID_RECORD_STATE, why)
        limits = self.limits
        previous_next_offset = self._deliveries.next_offset(limits.locks_max)
        self._deliveries.acknowledge(member_id, acknowledgements, limits, self._now_ms())
        self._set_timer()
        self._on_change()
        if self._deliveries.next_offset(limits.locks_max) != previous_next_offset:
            self._wake()
        return self._wait_until_confirmed(self._change_count)

    async def _wait_until_confirmed(self, change: int) -> None:
        if change <= self._stored_change_count:
            return
        if self.error is not None:
            raise self.error
        confirmation: asyncio.Future[ApiError | None] = asyncio.get_running_loop().create_future()
        self._unconfirmed.append((change, confirmation))
        try:
            async with asyncio.timeout(self._services.timeout_ms / 1_000):
                error = await confirmation
        except TimeoutError:
            why = "the state may not have been stored"
            error = ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, why)
        if error is not None:
            raise error

    def release(self, member_id: str) -> None:
        """Release the records of a member that has left, so that others can acquire them."""
        if self._deliveries is not None and self._deliveries.release(member_id, self.limits):
            self._on_change()
            self._wake()

    def expire(self) -> None:
        """Release the records whose locks have expired."""
        if self._deliveries is not None and self._deliveries.expire(self._now_ms(), self.limits):
            self._on_change()
            self._wake()
        self._set_timer()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._deliveries is None or self.error is not None:
            return
        due_ms = self._deliveries.next_deadline_ms
        if due_ms < NEVER_MS:
            delay_s = max(0, due_ms - self._now_ms()) / 1_000
            self._timer = asyncio.get_running_loop().call_later(delay_s, self.expire)

    @property
    def runs(self) -> Sequence[OffsetRun]:
        """The present state of the records."""
        return () if self._deliveries is None else self._deliveries.runs

    # Storing.

    def _on_change(self) -> None:
        """Store the changes, unless only locks have changed."""
        assert self._deliveries is not None, "it is loaded"
        if self.error is None and self._snapshot() != self._stored_snapshot:
            self._change_count += 1
            if self._writer is None or self._writer.done():
                self._writer = self._run(self._write())

    def _snapshot(self) -> tuple[int, list[OffsetRun]]:
        assert self._deliveries is not None, "it is loaded"
        return self._deliveries.start, self._deliveries.runs_to_store()

    async def _write(self) -> None:
        retries = self._retry_log("store the delivery state")
        while self._stored_change_count < self._change_count:
            change = self._change_count
            (start, runs) = self._snapshot()
            stored = StoredDeliveries(state_epoch=self._state_epoch, start=start, runs=runs)
            try:
                await self._services.storage.write(self.group_id, self.partition, stored)
            except ApiError as error:
                if self._end_if_fatal(error):
                    return
                retries.failed(error)
                await asyncio.sleep(RETRY_S)
                if not await self._reread_and_verify(stored):
                    return
                continue
            retries.succeeded()
            self._stored_change_count = change
            self._stored_snapshot = (start, runs)
            while self._unconfirmed and self._unconfirmed[0][0] <= change:
                resolve(self._unconfirmed.popleft()[1], None)
            self._write_dead_letters()
        self.end_if_idle()

    async def _reread_and_verify(self, uncertain: StoredDeliveries) -> bool:
        """Reread the stored state after a write with an unknown outcome, so that the write cannot
        take effect later and undo another one. This is also done after a write with an outdated
        state epoch, which may just mean that a read arrived late. If the group's offsets have been
        altered, the share partition ends."""
        current = await self._read()
        if current is None:
            return False
        current_snapshot = current.start, list(current.runs)
        if current_snapshot not in (self._stored_snapshot, (uncertain.start, uncertain.runs)):
            why = "the group's offsets were altered"
            self.end(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, why))
            return False
        self._state_epoch = current.state_epoch
        self._stored_snapshot = current_snapshot
        return True

    def _write_dead_letters(self) -> None:
        """Start writing the dead letters that are stored, unless that is already in progress."""
        if not self._is_archiving and self._dead_letters():
            self._is_archiving = True
            self._run(self._archive())

    def _dead_letters(self) -> list[OffsetRun]:
        assert self._deliveries is not None, "it is loaded"
        assert self._stored_snapshot is not None, "it is loaded"
        return self._deliveries.dead_letters(self._stored_snapshot[1])

    async def _archive(self) -> None:
        while runs := self._dead_letters():
            await self._services.write_dead_letters(self.group_id, self.partition, runs)
            assert self._deliveries is not None, "it is loaded"
            self._deliveries.archive(runs)
            self._on_change()
            self._wake()
        self._is_archiving = False
        self.end_if_idle()
