"""The state that a coordinator keeps in one partition, while this broker leads it.

    becomes leader ─▶ replays all records ─▶ loaded: serves requests ─▶ another broker leads: ended
                                                  │
           CoordinatorResult(records, response) ◀─┘
                       │
                       └─▶ append the records ─▶ replay them ─▶ committed ─▶ response

The in-memory state includes uncommitted records, and later requests build on them. Each response
therefore waits until all earlier writes for the same group or transactional id are committed. That
guarantees that the next coordinator, which replays the partition, knows everything that the client
was told. If an append fails, the state is unchanged. For responses that follow no write at all, see
`confirmation`.

A bug may make the coordinator's own work fail for one entry, such as resuming a group after a load.
The cause is usually in the stored state, so the next coordinator would fail in the same way. Such
an error therefore affects only that entry; see `isolate`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Coroutine, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Generic, Literal, TypeVar

from broker import records_thread
from broker.coordination.record_writer import RecordWriter
from broker.moments import LONG_AGO, next_moment
from broker.replica.partition import Partition
from broker.replica.prefetch_pool import Lane
from broker.replica.purgatory import Purgatory
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import LOG_START, Epoch, Offset
from klamm.storage.record_batch import BatchHeader, iter_batches, read_records
from klamm.storage.records import CorruptBatchError, NewRecord, Record
from klamm.telemetry import metrics
from klamm.telemetry.logs import logger

_log = logger(__name__)

LOAD_BYTES = 1024 * 1024
"""Bytes that are read at a time, and decoded in a thread."""

LOAD_RETRY_S = 1.0
"""Seconds before loading is tried again after an error."""

Change = TypeVar("Change")
Response = TypeVar("Response")

Work = Literal[
    "resume a group",
    "expire group members",
    "remove offsets",
    "complete a transaction",
    "abort a timed-out transaction",
    "expire a transactional id",
]
"""What a coordinator does for an entry without a request."""


@dataclass(slots=True, kw_only=True, eq=False)
class Entry:
    """The state of one group or transactional id."""

    end_offset: Offset = LOG_START
    """The end offset of the last records that responses about this entry must wait for."""
    failed_work: Work | None = None
    """The work that last failed with an unexpected error, so that its retries are not logged."""


class CoordinatedPartition(ABC, Generic[Change]):
    """Exists from when this broker becomes the partition's leader until another broker does."""

    def __init__(
        self, partition: Partition, purgatory: Purgatory, clock: Clock, timeout_ms: int
    ) -> None:
        """After `timeout_ms`, a request is answered even if it is still unknown whether its records
        were committed."""
        self.partition = partition
        self.leader_epoch: Epoch = partition.leader_epoch
        self.took_over_at = next_moment() if partition.log.end_offset else LONG_AGO
        """When this broker took over from an earlier coordinator, if one has written anything."""
        self.is_loaded = False
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._writer = RecordWriter(partition, lambda: self.is_leader, purgatory, clock, timeout_ms)
        self._loop = asyncio.get_running_loop()
        self._tasks: dict[asyncio.Task[None], None] = {}
        """Ordered, so that simulated runs cancel them in the same order."""
        self._is_ended = False
        self._replay_error: Exception | None = None
        """The last error that `replay_written` raised."""
        self._confirmation_lock = asyncio.Lock()
        self.load_task = self.run(self._load())

    @property
    def is_leader(self) -> bool:
        """Whether this broker still leads the partition, in the same leader epoch."""
        partition = self.partition
        return (
            not self._is_ended
            and partition.leader is not None
            and partition.offline_reason is None
            and partition.leader_epoch == self.leader_epoch
        )

    def end(self) -> None:
        """Stop, because another broker now leads the partition."""
        self._is_ended = True
        for task in self._tasks:
            task.cancel()

    def run(self, coroutine: Coroutine[object, object, None]) -> "asyncio.Task[None]":
        """Run a coroutine as a task. It is cancelled when this partition is ended."""
        task = asyncio.create_task(coroutine)
        self._tasks[task] = None
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: "asyncio.Task[None]") -> None:
        self._tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, ApiError):
            _log.error("a coordinator task failed", partition=self.partition.name, error=error)

    def isolate(self, error: Exception, work: Work, entry: Entry, name: str) -> None:
        """Log and count an unexpected error in the work for one entry, so that the caller can
        continue with the others. Call this while handling `error`.

        Args:
            name: The entry's group id or transactional id.

        Raises:
            Exception: `error` itself, if more than this entry may be affected: it is a failed
                assertion or a lack of memory, or it came from `replay`, so that the state in memory
                no longer matches the log.
        """
        if isinstance(error, (AssertionError, MemoryError)) or error is self._replay_error:
            raise error
        metrics.BROKER_COORDINATOR_ERRORS.inc()
        if entry.failed_work != work:
            entry.failed_work = work
            _log.exception(f"failed to {work}", partition=self.partition.name, id=name)

    # Decisions.

    def write(self, entry: Entry, changes: Sequence[Change], spare_bytes: int = 0) -> None:
        """Write the records of a decision about `entry`, and replay them.

        Args:
            spare_bytes: How far their keys and values must stay below `max.message.bytes`.

        Raises:
            ApiError: With a coordinator's error code. Nothing was written, and nothing has changed.
        """
        if changes:
            entry.end_offset = self._writer.append(self._encode_batch(changes, spare_bytes))
            self.replay_written(changes)

    def replay_written(self, changes: Sequence[Change]) -> None:
        """Replay changes that this coordinator has written. An error is never isolated."""
        try:
            self.replay(changes)
        except Exception as error:
            self._replay_error = error
            raise

    def _encode_batch(self, changes: Sequence[Change], spare_bytes: int) -> list[NewRecord]:
        """Encode changes, but give up as soon as they cannot fit in a batch. Each key may repeat a
        32 KB id, so encoding all of them could take gigabytes.

        Raises:
            ApiError: INVALID_COMMIT_OFFSET_SIZE, as for any batch that is too large.
        """
        bytes_max = self.partition.config.max_message_bytes
        size_bytes = spare_bytes
        records = []
        for change in changes:
            record = self.encode(change)
            size_bytes += len(record.key or b"") + len(record.value or b"")
            if size_bytes > bytes_max:
                why = f"the records of this change exceed max.message.bytes={bytes_max}"
                raise ApiError(ErrorCode.INVALID_COMMIT_OFFSET_SIZE, why)
            records.append(record)
        return records

    def is_committed(self, entry: Entry) -> bool:
        """Whether everything written for `entry` is committed."""
        return self.partition.high_watermark >= entry.end_offset

    def respond(self, entry: Entry, response: Response) -> Response | Awaitable[Response]:
        """Return `response` once everything that it may depend on is committed. The awaitable
        raises the same errors as `wait_until_committed`."""
        return response if self.is_committed(entry) else self.wait_until_committed(entry, response)

    async def wait_until_committed(self, entry: Entry, response: Response) -> Response:
        """Wait until everything written for `entry` is committed, and return `response`.

        Raises:
            ApiError: It is unknown whether the records were committed.
        """
        if not self.is_committed(entry):
            try:
                async with asyncio.timeout(self._timeout_ms / 1_000):
                    await self._writer.wait_until_committed(entry.end_offset)
            except TimeoutError:
                why = "the write may not have been committed"
                raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, why) from None
        return response

    async def confirm(self) -> None:
        """Make sure that no other broker had become the coordinator when this was called.

        Any record that is appended from now on proves that once it is committed. Callers take
        turns, so that all those who arrive during one confirmation share the next.

        Raises:
            ApiError: NOT_COORDINATOR or COORDINATOR_NOT_AVAILABLE: It could not be confirmed.
        """
        end_offset = self.partition.log.end_offset
        try:
            async with asyncio.timeout(self._timeout_ms / 1_000), self._confirmation_lock:
                self._check_is_leader()
                if self.partition.log.end_offset == end_offset:
                    self._writer.append([self.no_op_record()])
                await self._writer.wait_until_committed(Offset(end_offset + 1))
        except TimeoutError:
            why = f"the followers of {self.partition.name} have not confirmed this coordinator"
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, why) from None
        self._check_is_leader()

    def _check_is_leader(self) -> None:
        if not self.is_leader:
            raise ApiError(ErrorCode.NOT_COORDINATOR, f"another broker leads {self.partition.name}")

    # Loading.

    async def _load(self) -> None:
        start_ms = self._clock.monotonic_ms()
        while self.is_leader:
            try:
                await self._replay_log()
            except (ApiError, CorruptBatchError) as error:
                _log.error(
                    "failed to load coordinator state", partition=self.partition.name, error=error
                )
                await asyncio.sleep(LOAD_RETRY_S)
                continue
            count = await self.on_loaded()
            self.is_loaded = True
            _log.info(
                "coordinator state loaded",
                partition=self.partition.name,
                count=count,
                took_ms=self._clock.monotonic_ms() - start_ms,
            )
            return

    async def _replay_log(self) -> None:
        """Read all records, and wait until they are committed: clients must not be told anything
        that the next leader may not have."""
        log = self.partition.log
        end_offset = log.end_offset
        offset = log.log_start_offset
        self.begin_replay()
        while offset < end_offset:
            # Records of unknown versions are skipped, and a damaged record could look like one.
            read = partial(log.read_verified, offset, LOAD_BYTES, end_offset)
            try:
                with self.partition.storage_errors():
                    data = await self.partition.prefetcher.read(read, Lane.WRITES)
            except ApiError:
                if not self.is_leader:
                    raise
                next_offset = self.partition.mark_and_skip_damage(offset)
                if next_offset <= offset:
                    raise  # The batch is intact. The next attempt starts after a pause.
                _log.error(
                    "records lost", partition=self.partition.name, start=offset, end=next_offset
                )
                offset = next_offset
                continue
            if not data:
                raise ApiError(
                    ErrorCode.KAFKA_STORAGE_ERROR, f"nothing was read at offset {offset}"
                )
            offset, changes = await records_thread.run(self._read_batches, data)
            self.replay(changes)
        await self._writer.wait_until_committed(end_offset)

    @classmethod
    def _read_batches(cls, data: bytes) -> tuple[Offset, list[Change]]:
        """Decode batches, in a thread. Returns the end offset and the changes. Outside
        transactions, only each key's last change is kept."""
        latest: dict[bytes, Record] = {}
        changes: list[Change] = []
        end_offset = Offset(0)
        for header, batch in iter_batches(data):
            end_offset = header.next_offset
            if header.is_transactional:  # The order relative to other changes matters.
                changes += cls.decode(latest.values())
                latest.clear()
                changes += cls.read_transaction(header, batch)
                continue
            for record in () if header.is_control else read_records(batch, header=header):
                key = record.key or b""
                latest.pop(key, None)  # Keeps the order of the last records.
                latest[key] = record
        return end_offset, [*changes, *cls.decode(latest.values())]

    @classmethod
    def decode(cls, records: Iterable[Record]) -> Iterator[Change]:
        for record in records:
            try:
                change = cls.read(record)
            except ValueError as error:
                _log.warning("skipping an invalid record", offset=record.offset, error=error)
                continue
            if change is not None:
                yield change

    # Implemented by groups and transactions.

    @staticmethod
    @abstractmethod
    def encode(change: Change) -> NewRecord:
        """The record for a change."""

    @staticmethod
    @abstractmethod
    def no_op_record() -> NewRecord:
        """A record that changes nothing: the tombstone of a key that no client can create."""

    @abstractmethod
    def begin_replay(self) -> None:
        """Clear the state, before loading."""

    @staticmethod
    @abstractmethod
    def read(record: Record) -> Change | None:
        """Decode a record, or return None if its version is unknown.

        Raises:
            ValueError: No coordinator could have written it.
        """

    @classmethod
    def read_transaction(cls, header: BatchHeader, batch: memoryview) -> Iterable[Change]:
        """Decode a batch of a transaction."""
        return ()

    @abstractmethod
    def replay(self, changes: Sequence[Change]) -> None:
        """Apply changes that were just written or read, in order."""

    @abstractmethod
    async def on_loaded(self) -> int:
        """Start acting on the loaded state. Requests are served once this returns. Returns the
        number of entries, for the log message."""
