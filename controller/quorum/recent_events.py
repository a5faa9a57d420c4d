"""Logs this controller's Raft events, and keeps the recent ones in memory for DescribeQuorum."""

from klamm.common.clock import Clock
from klamm.quorum_status.event_wording import describe_event
from klamm.quorum_status.events import EventEntry, EventKind, RaftEvent
from klamm.telemetry import logs

_log = logs.logger("controller.quorum")

ENTRIES_MAX = 100
"""How many entries to keep. An election produces about five."""

REPEAT_MS = 5_000
"""Identical events within this time share one entry, even if other events came in between. A
one-way network link, for example, produces such repeating cycles."""

_ATTEMPTS = frozenset(
    {
        EventKind.ASKED_FOR_VOTES,
        EventKind.TOO_FEW_VOTES,
        EventKind.GRANTED_VOTE,
        EventKind.REFUSED_VOTE,
    }
)
"""The kinds of event that keep repeating for as long as a voter cannot find a leader."""


class RecentEvents:
    """A bounded list of Raft events, ordered by when each last occurred."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._entries: list[EventEntry] = []

    @property
    def entries(self) -> tuple[EventEntry, ...]:
        return tuple(self._entries)

    def add(self, event: RaftEvent) -> None:
        """Record and log an event.

        A repeated event increments the count of its existing entry and moves that entry to the end.
        Repeated election attempts are logged only at DEBUG.
        """
        now_ms = self._clock.wall_ms()
        earlier = self._take_repeated(event, now_ms)
        entry = EventEntry(
            event=event,
            count=1 if earlier is None else earlier.count + 1,
            first_ms=now_ms if earlier is None else earlier.first_ms,
            last_ms=now_ms,
        )
        self._entries.append(entry)
        del self._entries[:-ENTRIES_MAX]
        log = _log.debug if earlier is not None and event.kind in _ATTEMPTS else _log.info
        log(describe_event(event), kind=event.kind.name.lower(), epoch=event.epoch)

    def _take_repeated(self, event: RaftEvent, now_ms: int) -> EventEntry | None:
        """Remove and return the entry that this event repeats, if there is one."""
        has_only_attempts = True
        for entry in reversed(self._entries):
            has_only_attempts = has_only_attempts and entry.event.kind in _ATTEMPTS
            if not has_only_attempts and now_ms - entry.last_ms > REPEAT_MS:
                return None
            if entry.event == event:
                self._entries.remove(entry)
                return entry
        return None
