"""Decides which of a connection's requests to handle next, and when to pause reading.

received ─▶ backlog ─▶ has_room? ─▶ handled ─▶ response
                          │ no
                          └─▶ stop reading until there is room
"""

from collections import deque
from enum import IntEnum

REQUESTS_IN_FLIGHT_MAX = 32
"""Requests of one connection that are handled at the same time. Apache Kafka handles one; with
more, several produce requests of a client wait for replication together."""

UNSENT_BYTES_MAX = 1024 * 1024
"""Limit for response bytes that the client has not received yet. Above it, no request is handled;
so one response, of any size, may exceed it."""

ALONE = -1
"""Stands for the API key of a request during which no other one is handled: a long one
(`Reply.is_long`), or one with `Api.is_alone`."""


class Pause(IntEnum):
    """Why nothing is read from a connection. An IntEnum, because sets hash it without a call."""

    ENDING = 1
    """No more requests are accepted."""
    THROTTLED = 2
    """The client has to wait because of a quota."""
    MEMORY = 3
    """A large request waits for memory."""
    QUEUES = 4
    """All connections together have too many queued requests."""
    FULL = 5
    """Too many requests are in flight, the client does not receive its responses, or the next
    request has to wait for a change."""
    BEHIND = 6
    """Requests wait for their turn."""
    INVALID = 7
    """An invalid frame has arrived. The requests before it are still being handled."""


class Intake:
    """The requests of one connection that are not handled yet."""

    __slots__ = ("at_eof", "backlog", "changes", "changing", "reasons")

    def __init__(self) -> None:
        self.backlog: deque[bytearray] = deque()
        self.reasons: set[Pause] = set()
        """Those that last until somebody takes them back."""
        self.changes = 0
        """The number of changes (`Api.is_change`) and long requests in progress."""
        self.changing = 0
        """Their API key: it is the same for all of them. Or ALONE."""
        self.at_eof = False
        """The client has closed its side."""

    def has_room(self, in_flight: int, unsent_bytes: int) -> bool:
        """Whether another request may be handled.

        Args:
            in_flight: The number of requests without a response.
            unsent_bytes: Those of the responses.
        """
        return (
            in_flight < REQUESTS_IN_FLIGHT_MAX
            and unsent_bytes < UNSENT_BYTES_MAX
            and Pause.THROTTLED not in self.reasons
            and not (self.changes and self._must_wait())
        )

    def _must_wait(self) -> bool:
        """Whether the next request has to wait for the changes in progress. It does not if the
        client has closed the connection: asyncio soon closes it, too."""
        if self.at_eof or not self.backlog:
            return False
        return int.from_bytes(self.backlog[0][:2]) != self.changing

    def pause(self, *, has_room: bool) -> Pause | None:
        """Why nothing should be read now; None if there is no reason. `has_room`: see above.

        Pausing costs two system calls. A client that sends one request at a time sends nothing more
        until it has the response, and needs no pause.
        """
        if self.reasons:
            return min(self.reasons)
        if not has_room:
            return Pause.FULL
        return Pause.BEHIND if len(self.backlog) > 1 else None
