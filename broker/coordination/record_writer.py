"""Appends a coordinator's records to its partition, and reports when they are committed.

`append` writes immediately. `write_soon` combines all writes from one event loop iteration into a
single batch, so that concurrent offset commits share the cost of one append.

Records are appended, and callbacks are called, in the order in which they were submitted.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from broker.replica.partition import Partition
from broker.replica.producer_state import ProducerEpoch
from broker.replica.purgatory import ParkedProduce, Purgatory
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, build_batch
from klamm.storage.records import NewRecord

COMMIT_WAIT_MS_MAX = 3_600_000
"""How long to keep waiting for an appended record, which may still be committed."""

TOMBSTONE_BATCH_BYTES = 16 * 1024
"""The size of a batch of tombstones. It takes a few milliseconds to write, and is far below the
default `message.max.bytes`."""
TOMBSTONE_BYTES = 32
"""The maximum size of a tombstone, excluding the names in its key."""

_COORDINATOR_CODES = {
    ErrorCode.NOT_COORDINATOR: ErrorCode.NOT_COORDINATOR,
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.FENCED_LEADER_EPOCH: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.NOT_COORDINATOR,
    ErrorCode.MESSAGE_TOO_LARGE: ErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    ErrorCode.RECORD_LIST_TOO_LARGE: ErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    ErrorCode.INVALID_PRODUCER_EPOCH: ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.INVALID_TXN_STATE: ErrorCode.INVALID_TXN_STATE,
}
"""Maps append errors to the errors that clients see. Any other error becomes
COORDINATOR_NOT_AVAILABLE, which clients retry."""

WriteCallback = Callable[[ErrorCode], None]
"""Called with the result of a write. NONE means that the records are committed. Otherwise they were
either not written, or may still be committed."""


Result = TypeVar("Result")
Key = TypeVar("Key")


def tombstone_batches(keys: Iterable[Key], names: Callable[[Key], str]) -> Iterator[list[Key]]:
    """Divide keys so that the tombstones of each portion fit into a batch of TOMBSTONE_BATCH_BYTES,
    unless one alone is larger. `names` returns all strings of a key, joined."""
    batch_keys: list[Key] = []
    size_bytes = 0
    for key in keys:
        key_bytes = TOMBSTONE_BYTES + len(names(key).encode(errors="surrogatepass"))
        if batch_keys and size_bytes + key_bytes > TOMBSTONE_BATCH_BYTES:
            yield batch_keys
            batch_keys = []
            size_bytes = 0
        batch_keys.append(key)
        size_bytes += key_bytes
    if batch_keys:
        yield batch_keys


def resolve(future: "asyncio.Future[Result]", result: Result) -> None:
    """Set the result, unless the future is already done or cancelled."""
    if not future.done():
        future.set_result(result)


class _QueuedWrite(NamedTuple):
    """The arguments of `write_soon`."""

    records: Sequence[NewRecord]
    on_appended: Callable[[Offset], None]
    on_result: WriteCallback


class RecordWriter:
    """Writes to one partition in one leader epoch."""

    def __init__(
        self,
        partition: Partition,
        is_leader: Callable[[], bool],
        purgatory: Purgatory,
        clock: Clock,
        timeout_ms: int,
    ) -> None:
        """`timeout_ms`: see `write_soon`."""
        self._partition = partition
        self._epoch: Epoch = partition.leader_epoch
        self._is_leader = is_leader
        self._purgatory = purgatory
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._pending_callbacks = 0
        """The number of callbacks for earlier writes that are still pending."""
        self._timeout_s = timeout_ms / 1_000
        self._queued: list[_QueuedWrite] = []

    def write_soon(
        self,
        records: Sequence[NewRecord],
        on_appended: Callable[[Offset], None],
        on_result: WriteCallback,
    ) -> None:
        """Append records at the end of this event loop iteration. If the append succeeds,
        `on_appended` is called with the end offset. `on_result` is called with the result. If the
        result is still unknown at the timeout, `on_result` is first called with
        COORDINATOR_NOT_AVAILABLE."""
        if not self._queued:
            self._loop.call_soon(self.flush)
        self._queued.append(_QueuedWrite(records, on_appended, on_result))

    def flush(self) -> None:
        """Append the records of `write_soon` now."""
        writes = self._queued
        self._queued = []
        if writes:
            self._write_together(writes)

    def _write_together(self, writes: list[_QueuedWrite]) -> None:
        try:
            end_offset = self.append([record for write in writes for record in write.records])
        except ApiError as error:
            if len(writes) > 1 and error.code is ErrorCode.INVALID_COMMIT_OFFSET_SIZE:
                for write in writes:  # Either one write is too large, or only their sum is.
                    self._write_together([write])
                return
            for write in writes:
                write.on_result(error.code)
            return
        for write in writes:
            write.on_appended(end_offset)
        timer: asyncio.TimerHandle | None = None

        def report(code: ErrorCode) -> None:
            if timer is not None:
                timer.cancel()
            for write in writes:
                write.on_result(code)

        if not self.on_committed(end_offset, report):
            timeout_code = ErrorCode.COORDINATOR_NOT_AVAILABLE
            timer = self._loop.call_later(self._timeout_s, report, timeout_code)

    def append(
        self,
        records: Sequence[NewRecord],
        producer: ProducerEpoch | None = None,
        verification_guard: Offset | None = None,
    ) -> Offset:
        """Append records. Returns the end offset.

        Args:
            records: They are written in one batch.
            producer: For records that belong to this producer's transaction.
            verification_guard: See `Partition.append_as_leader`.

        Raises:
            ApiError: They were not written.
        """
        self.flush()  # Those records were submitted earlier.
        producer_id, epoch = producer or (NO_PRODUCER_ID, NO_PRODUCER_EPOCH)
        batch = build_batch(
            records,
            base_offset=Offset(0),
            leader_epoch=self._epoch,
            timestamp_ms=self._clock.wall_ms(),
            transactional=producer is not None,
            producer_id=producer_id,
            producer_epoch=epoch,
        )
        try:
            if not self._is_leader():
                raise ApiError(ErrorCode.NOT_COORDINATOR, "another broker is the leader")
            appended = self._partition.append_from_coordinator(
                memoryview(bytearray(batch)), verification_guard
            )
            return appended.end_offset
        except ApiError as error:
            raise ApiError(_to_coordinator_code(error.code), error.message) from error

    async def wait_until_committed(self, end_offset: Offset) -> None:
        """Wait until everything before this offset is committed.

        Raises:
            ApiError: It is unknown whether the records were committed.
        """
        future: asyncio.Future[ErrorCode] = self._loop.create_future()
        self.on_committed(end_offset, partial(resolve, future))
        if (code := await future) is not ErrorCode.NONE:
            raise ApiError(code, "the write may not have been committed")

    def on_committed(self, end_offset: Offset, on_result: WriteCallback) -> bool:
        """Call `on_result` once everything before this offset is committed. Callbacks run in the
        order of the writes. Returns whether it was called immediately."""
        is_committed = self._partition.high_watermark >= end_offset
        if is_committed and not self._pending_callbacks:
            on_result(ErrorCode.NONE)
            return True
        self._pending_callbacks += 1

        def report(code: ErrorCode) -> None:
            self._pending_callbacks -= 1
            on_result(code)

        if is_committed:
            self._loop.call_soon(report, ErrorCode.NONE)
            return False
        parked = ParkedProduce(self._purgatory, self._loop, COMMIT_WAIT_MS_MAX, lambda: wait.error)
        wait = parked.wait_for(end_offset, self._partition.waits)
        parked.future.add_done_callback(lambda done: report(_code_of(done)))
        return False


def _code_of(done: "asyncio.Future[ErrorCode]") -> ErrorCode:
    if done.cancelled():
        return ErrorCode.NOT_COORDINATOR
    code = done.result()
    return code if code is ErrorCode.NONE else _to_coordinator_code(code)


def _to_coordinator_code(code: ErrorCode) -> ErrorCode:
    return _COORDINATOR_CODES.get(code, ErrorCode.COORDINATOR_NOT_AVAILABLE)
