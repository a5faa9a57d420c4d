"""Rejects Produce requests that were already in flight when a fault rejected an earlier one.

A *fault* is a failure that a test injects (see `broker/faults`). A broker that really has lost a
partition's leadership rejects every request for that partition. A fault that injects
NOT_LEADER_OR_FOLLOWER must do the same until the client sees the error. Otherwise the next batch
would overtake the rejected one.

A batch counts as in flight if it is for the same partition, on the same connection, and had started
to arrive when the injected error was sent. Other injected errors do not affect later requests,
because their real causes can clear up at any moment. Tests can use those errors to reorder batches,
although the broker keeps an idempotent producer's batches in order
(`broker/replica/sequence_gaps.py`).
"""

import fcntl
import sys
import termios
from contextlib import suppress
from dataclasses import dataclass, field

from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.messages.produce import ProduceRequest


@dataclass(slots=True)
class InFlightRequests:
    """Tracks the position in one connection's request stream, and where faults rejected
    requests."""

    socket: int | None = None
    """The connection's file descriptor. None with TLS, because the socket then carries encrypted
    bytes."""
    received_bytes: int = 0
    """How many bytes were read from the connection."""
    refused_until: dict[tuple[str, int], int] = field(default_factory=dict)
    """For each topic and partition, how many bytes had arrived when a fault rejected it. Empty
    unless a test injects faults."""
    _request_begin: int = 0
    _request_end: int = 0

    def on_request(self, size_bytes: int) -> None:
        """Note that the connection's next request is being handled. `size_bytes` includes its size
        field."""
        self._request_begin = self._request_end
        self._request_end = self._request_end + size_bytes

    def on_refused(self, topic: str, index: int) -> None:
        """A fault has refused records for this partition with NOT_LEADER_OR_FOLLOWER."""
        self.refused_until[topic, index] = self.received_bytes + self._unread_bytes()

    def errors(self, request: ProduceRequest) -> dict[tuple[str, int], ApiError]:
        """Return errors for the current request's batches that were in flight, by topic and
        partition."""
        self.refused_until = {
            key: end for key, end in self.refused_until.items() if self._request_begin < end
        }
        why = "a test injected this error into an earlier request"
        return {
            (topic.name, partition_data.index): ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, why)
            for topic in request.topic_data
            for partition_data in topic.partition_data
            if (topic.name, partition_data.index) in self.refused_until
        }

    def _unread_bytes(self) -> int:
        """How many bytes wait in the socket's buffer."""
        if self.socket is not None:
            with suppress(OSError):  # The connection is closed.
                unread = fcntl.ioctl(self.socket, termios.FIONREAD, bytes(4))
                return int.from_bytes(unread, sys.byteorder)
        return 0
