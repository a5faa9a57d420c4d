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

COMMIT_MS_MAX = 3_600_000
"""How long to keep waiting for an appended record, which may still be committed."""

PORTION_BYTES = 16 * 1024
"""The size of a batch of tombstones. It takes a few milliseconds to write, and is far below the
default `message.max.bytes`."""
TOMBSTONE_BYTES = 32
"""The maximum size of a tombstone, excluding the names in its key."""

_ERRORS = {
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

Outcome = Callable[[ErrorCode], None]
"""Called with the result of a write. NONE means that the records are committed. Otherwise they were
either not written, or may still be committed."""


Result = TypeVar("Result")
Key = TypeVar("Key")


def portions(keys: Iterable[Key], names: Callable[[Key], str]) -> Iterator[list[Key]]:
    """Divide keys so that the tombstones of each portion fit into a batch of PORTION_BYTES, unless
    one alone is larger. `names` returns all strings of a key, joined."""
    portion: list[Key] = []
    size_bytes = 0
    for key in keys:
        key_bytes = TOMBSTONE_BYTES + len(names(key).encode(errors="surrogatepass"))
        if portion and size_bytes + key_bytes > PORTION_BYTES:
            yield portion
            portion = []
            size_bytes = 0
        portion.append(key)
        size_bytes += key_bytes
    if portion:
        yield portion


def resolve(ticket: "asyncio.Future[Result]", result: Result) -> None:
    """Set the result, unless the future is already done or cancelled."""
    if not ticket.done():
        ticket.set_result(result)


class _QueuedWrite(NamedTuple):
    """The arguments of `write_soon`."""

    records: Sequence[NewRecord]
    on_appended: Callable[[Offset], None]
    outcome: Outcome


class RecordWriter:
    """Writes to one partition in one leader epoch."""

    def __init__(
        self,
        partition: Partition,
        leads: Callable[[], bool],
        purgatory: Purgatory,
        clock: Clock,
        timeout_ms: int,
    ) -> None:
        """`timeout_ms`: see `write_soon`."""
        self._partition = partition
        self._epoch: Epoch = partition.leader_epoch
        self._leads = leads
        self._purgatory = purgatory
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._pending_outcomes = 0
        """The number of callbacks for earlier writes that are still pending."""
        self._timeout_s = timeout_ms / 1_000
        self._queued: list[_QueuedWrite] = []

    def write_soon(
        self, records: Sequence[NewRecord], on_appended: Callable[[Offset], None], outcome: Outcome
    ) -> None:
        """Append records at the end of this event loop iteration. If the append succeeds,
        `on_appended` is called with the end offset. `outcome` is called with the result. If the
        result is still unknown at the timeout, `outcome` is first called with
        COORDINATOR_NOT_AVAILABLE."""
        if not self._queued:
            self._loop.call_soon(self.flush)
        self._queued.append(_QueuedWrite(records, on_appended, outcome))

    def flush(self) -> None:
        """Append the records of `write_soon` now."""
        soon = self._queued
        self._queued = []
        if soon:
            self._write_together(soon)

    def _write_together(self, soon: list[_QueuedWrite]) -> None:
        try:
            end_offset = self.append([record for write in soon for record in write.records])
        except ApiError as error:
            if len(soon) > 1 and error.code is ErrorCode.INVALID_COMMIT_OFFSET_SIZE:
                for write in soon:  # Either one write is too large, or only their sum is.
                    self._write_together([write])
                return
            for write in soon:
                write.outcome(error.code)
            return
        for write in soon:
            write.on_appended(end_offset)
        timer: asyncio.TimerHandle | None = None

        def report(code: ErrorCode) -> None:
            if timer is not None:
                timer.cancel()
            for write in soon:
                write.outcome(code)

        if not self.on_committed(end_offset, report):
            late = ErrorCode.COORDINATOR_NOT_AVAILABLE
            timer = self._loop.call_later(self._timeout_s, report, late)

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
            if not self._leads():
                raise ApiError(ErrorCode.NOT_COORDINATOR, "another broker is the leader")
            appended = self._partition.append_from_coordinator(
                memoryview(bytearray(batch)), verification_guard
            )
            return appended.end_offset
        except ApiError as error:
            raise ApiError(_as_coordinator(error.code), error.message) from error

    async def wait_until_committed(self, end_offset: Offset) -> None:
        """Wait until everything before this offset is committed.

        Raises:
            ApiError: It is unknown whether the records were committed.
        """
        future: asyncio.Future[ErrorCode] = self._loop.create_future()
        self.on_committed(end_offset, partial(resolve, future))
        if (code := await future) is not ErrorCode.NONE:
            raise ApiError(code, "the write may not have been committed")

    def on_committed(self, end_offset: Offset, outcome: Outcome) -> bool:
        """Call `outcome` once everything before this offset is committed. Callbacks run in the
        order of the writes. Returns whether it was called immediately."""
        is_known = self._partition.high_watermark >= end_offset
        if is_known and not self._pending_outcomes:
            outcome(ErrorCode.NONE)
            return True
        self._pending_outcomes += 1

        def report(code: ErrorCode) -> None:
            self._pending_outcomes -= 1
            outcome(code)

        if is_known:
            self._loop.call_soon(report, ErrorCode.NONE)
            return False
        parked = ParkedProduce(self._purgatory, self._loop, COMMIT_MS_MAX, lambda: wait.error)
        wait = parked.wait_for(end_offset, self._partition.waits)
        parked.future.add_done_callback(lambda done: report(_outcome(done)))
        return False


def _outcome(done: "asyncio.Future[ErrorCode]") -> ErrorCode:
    if done.cancelled():
        return ErrorCode.NOT_COORDINATOR
    code = done.result()
    return code if code is ErrorCode.NONE else _as_coordinator(code)


def _as_coordinator(code: ErrorCode) -> ErrorCode:
    return _ERRORS.get(code, ErrorCode.COORDINATOR_NOT_AVAILABLE)
