"""Refuses the Produce requests that were under way when a fault refused an earlier one.

A broker that does not lead a partition refuses all requests for it. A fault that injects
NOT_LEADER_OR_FOLLOWER must do the same until the client has noticed the error. Otherwise the next
batch overtakes the refused one, and an idempotent producer may never be able to append that.

A batch for the same partition, on the same connection, counts as under way if

- its request had begun to arrive when the fault's error was sent, or
- it follows the refused batch in the sequence of an idempotent producer that has not sent the
  refused batch again. This holds however late the request arrives.

After an injected NOT_ENOUGH_REPLICAS only the second rule applies. That condition can end between
two requests, so tests can use it to let the batches of other producers overtake each other.
"""

import fcntl
import sys
import termios
from contextlib import suppress
from dataclasses import dataclass, field

from broker.replica.producer_state import NO_PRODUCER_ID, REMEMBERED_BATCHES_MAX, SEQUENCE_MAX
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.log.record_batch import HEADER_BYTES, BatchHeader, read_raw_header
from klamm.common.protocol.messages.produce import ProduceRequest

ERRORS = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NOT_ENOUGH_REPLICAS)
"""The injected errors after which batches that are under way are refused."""

LATER_BATCHES_MAX = REMEMBERED_BATCHES_MAX - 1
"""How many batches an idempotent producer can have in flight after the refused one. If more arrive,
it has given that one up."""


@dataclass(slots=True)
class _Refusal:
    """A fault's error for one partition."""

    code: ErrorCode
    arrived_bytes: int
    """How many bytes had arrived on the connection by then. 0 if only sequence numbers count."""
    batch: BatchHeader | None
    """The earliest refused batch. None if its producer is not idempotent."""
    later_batches: int = 0
    """How many batches were refused since then because of their sequence numbers."""


@dataclass(slots=True)
class UnderWay:
    """The position in one connection's stream of requests, and the refusals of faults on it."""

    socket: int | None = None
    """The connection's file descriptor. None with TLS, where the socket has other bytes."""
    received_bytes: int = 0
    """How many bytes were read from the connection."""
    refusals: dict[tuple[str, int], _Refusal] = field(default_factory=dict)
    """By topic and partition. Empty unless a test injects faults."""
    _request_begin: int = 0
    _request_end: int = 0

    def on_request(self, size_bytes: int) -> None:
        """The connection's next request is handled now. `size_bytes` includes its size field."""
        self._request_begin, self._request_end = self._request_end, self._request_end + size_bytes

    def on_refused(
        self, topic: str, index: int, records: memoryview | bytes | None, code: ErrorCode
    ) -> None:
        """A fault has refused these records for a partition with `code`, one of ERRORS."""
        batch, earlier = _idempotent_header(records), self.refusals.get((topic, index))
        if earlier is not None and _follows(batch, earlier.batch):
            batch = earlier.batch
        is_not_leader = code is ErrorCode.NOT_LEADER_OR_FOLLOWER
        arrived_bytes = self.received_bytes + self._unread_bytes() if is_not_leader else 0
        self.refusals[topic, index] = _Refusal(code, arrived_bytes, batch)

    def errors(self, request: ProduceRequest) -> dict[tuple[str, int], ApiError]:
        """The errors for the current request's batches that were under way, by topic and
        partition. The first batch that was not under way ends the refusal of its partition."""
        errors = {}
        for topic in request.topic_data:
            for row in topic.partition_data:
                if self._is_refused(place := (topic.name, row.index), row.records):
                    why = "a test injected this error into an earlier request"
                    errors[place] = ApiError(self.refusals[place].code, why)
        return errors

    def _is_refused(self, place: tuple[str, int], records: memoryview | bytes | None) -> bool:
        refusal = self.refusals.get(place)
        if refusal is None:
            return False
        if self._request_begin < refusal.arrived_bytes:
            return True
        is_later = _follows(_idempotent_header(records), refusal.batch)
        if is_later and refusal.later_batches < LATER_BATCHES_MAX:
            refusal.later_batches += 1
            return True
        del self.refusals[place]
        return False

    def _unread_bytes(self) -> int:
        """How many bytes wait in the socket's buffer."""
        if self.socket is not None:
            with suppress(OSError):  # The connection is closed.
                unread = fcntl.ioctl(self.socket, termios.FIONREAD, bytes(4))
                return int.from_bytes(unread, sys.byteorder)
        return 0


def _idempotent_header(records: memoryview | bytes | None) -> BatchHeader | None:
    """The header of an idempotent producer's batch. None for all other records."""
    if records is None or len(records) < HEADER_BYTES:
        return None
    header = read_raw_header(bytes(records[:HEADER_BYTES]))
    return None if header.producer_id == NO_PRODUCER_ID else header


def _follows(batch: BatchHeader | None, earlier: BatchHeader | None) -> bool:
    """Whether `batch` has the producer and epoch of `earlier`, and a later sequence number."""
    if batch is None or earlier is None:
        return False
    # Sequence numbers wrap around.
    distance = (batch.base_sequence - earlier.base_sequence) % (SEQUENCE_MAX + 1)
    return (
        batch.producer_id == earlier.producer_id
        and batch.producer_epoch == earlier.producer_epoch
        and 0 < distance <= SEQUENCE_MAX // 2
    )
