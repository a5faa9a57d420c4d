"""Decides which of a connection's requests to handle next, and when to pause reading.

received ─▶ backlog ─▶ capacity? ─▶ handled ─▶ response
                          │ no
                          └─▶ stop reading until there is room
"""

from collections import deque
from enum import IntEnum

REQUESTS_IN_FLIGHT_MAX = 32
"""How many of a connection's requests are handled concurrently. Apache Kafka handles one at a time;
allowing more lets a client's Produce requests wait for replication together."""

UNSENT_BYTES_MAX = 1024 * 1024
"""While more response bytes than this are unsent, no request is handled. A single response of any
size can therefore exceed it."""

EXCLUSIVE = -1
"""The pseudo API key of a request that excludes all others: a long one (`Reply.is_long`), or one
with `Api.is_exclusive`."""


class PauseReason(IntEnum):
    """Why a connection is not being read. An IntEnum, because sets can hash it without a Python
    call."""

    ENDING = 1
    """No more requests are accepted."""
    THROTTLED = 2
    """The client has to wait because of a quota."""
    MEMORY = 3
    """A large request waits for memory."""
    QUEUES = 4
    """All connections together have too many queued requests."""
    FULL = 5
    """Too many requests are in flight, the client is not reading its responses, or the next request
    has to wait for a change."""
    BEHIND = 6
    """Requests wait for their turn."""
    INVALID = 7
    """An invalid frame has arrived. The requests before it are still being handled."""


class Intake:
    """The requests of one connection that are not handled yet."""

    __slots__ = ("at_eof", "backlog", "change_api_key", "changes_in_flight", "pause_reasons")

    def __init__(self) -> None:
        self.backlog: deque[bytearray] = deque()
        self.pause_reasons: set[PauseReason] = set()
        """The reasons that stay in effect until they are explicitly removed."""
        self.changes_in_flight = 0
        """The number of changes (`Api.is_change`) and long requests in progress."""
        self.change_api_key = 0
        """Their common API key, or EXCLUSIVE."""
        self.at_eof = False
        """The client has closed its side."""

    def has_capacity(self, in_flight: int, unsent_bytes: int) -> bool:
        """Whether another request may be handled.

        Args:
            in_flight: The number of requests without a response.
            unsent_bytes: The size of the unsent responses.
        """
        return (
            in_flight < REQUESTS_IN_FLIGHT_MAX
            and unsent_bytes < UNSENT_BYTES_MAX
            and PauseReason.THROTTLED not in self.pause_reasons
            and not (self.changes_in_flight and self._must_wait())
        )

    def _must_wait(self) -> bool:
        """Whether the next request has to wait for the changes in progress. It never waits once the
        client has closed its side, because asyncio will soon close the connection."""
        if self.at_eof or not self.backlog:
            return False
        return int.from_bytes(self.backlog[0][:2]) != self.change_api_key

    def pause(self, *, has_capacity: bool) -> PauseReason | None:
        """Return why reading should pause, or None if it need not. `has_capacity` is the result of
        that method.

        Pausing costs two system calls. A client that sends one request at a time sends nothing more
        until it has the response, and needs no pause.
        """
        if self.pause_reasons:
            return min(self.pause_reasons)
        if not has_capacity:
            return PauseReason.FULL
        return PauseReason.BEHIND if len(self.backlog) > 1 else None
