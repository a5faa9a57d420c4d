"""Brokers' sessions, by which the active controller knows which brokers are alive.

    a broker's stream                   its session expires
    is open, with heartbeats            never
    is open, without heartbeats         broker.session.timeout.ms after the last one
    the same, and pings have stopped    as soon as the last heartbeat has allowed (`rpc.liveness`)
    has ended                           klamm.broker.session.grace.ms later, unless reopened
    was not opened since the election   broker.session.timeout.ms after the election, or sooner if
                                        the broker's process has ended (`listener_check`)

When a session expires, the broker is fenced. The next heartbeat begins a new session, also on the
same stream, as after a pause of the broker's process.

Sessions are in memory only. A new leader begins with new ones. It keeps the streams that are still
open from an earlier epoch in which it was the leader.

If the controller's own process was paused, it extends all sessions by that time, because it could
not receive heartbeats meanwhile (as KAFKA-15019). Time is an argument.
"""

from collections import Counter
from dataclasses import dataclass

from klamm.common.ids import NodeId, Offset

LAG_MS_MIN = 50
"""If the event loop wakes up later than this, it was delayed."""

EXTRA_MS = 50
"""After such a delay, sessions are extended by this time as well, in which waiting heartbeats are
handled."""

NEVER_MS = 1 << 62


@dataclass(slots=True, kw_only=True)
class Session:
    """The session of one broker."""

    broker_id: NodeId
    broker_epoch: Offset
    last_contact_ms: int
    has_contacted: bool = True
    """False: the broker has not contacted this leader yet; it was not fenced at the election."""
    stream: int = 0
    """The number of the open stream; 0: none."""
    disconnected_ms: int | None = None
    """When the stream ended; None: it is open, or there was none."""
    fence_after_ms: int = 0
    """From the last heartbeat: see `SessionRequest` in proto/klamm/v1/controller.proto."""
    unfenced_offset: Offset = Offset(0)  # noqa: RUF009 - an int
    """The end offset of the decision that has unfenced the broker in this session."""
    applied_offset: Offset = Offset(0)  # noqa: RUF009 - an int
    """How far the broker has applied the metadata log."""
    shutdown_offset: Offset | None = None
    """The end offset of the decision that began its controlled shutdown."""


class Sessions:
    """The sessions of all brokers; empty on standbys."""

    def __init__(self, session_timeout_ms: int, grace_ms: int) -> None:
        self._session_timeout_ms = session_timeout_ms
        self._grace_ms = grace_ms
        self._by_id: dict[NodeId, Session] = {}
        self._open_streams: dict[NodeId, tuple[int, Offset]] = {}
        """The latest open stream of each broker, with the broker's epoch."""
        self._last_stream = 0
        self._pinged = Counter[NodeId]()
        """How many connections of each broker respond to pings."""

    def clear(self) -> None:
        """Remove all sessions. Open streams are kept."""
        self._by_id.clear()

    def begin(
        self, broker_id: NodeId, broker_epoch: Offset, now_ms: int, *, has_contacted: bool = True
    ) -> Session:
        """Begin a new session."""
        stream, epoch = self._open_streams.get(broker_id, (0, broker_epoch))
        session = Session(
            broker_id=broker_id,
            broker_epoch=broker_epoch,
            last_contact_ms=now_ms,
            has_contacted=has_contacted,
            stream=stream if epoch == broker_epoch else 0,
        )
        self._by_id[broker_id] = session
        return session

    def find(self, broker_id: NodeId) -> Session | None:
        return self._by_id.get(broker_id)

    def on_stream_opened(self, broker_id: NodeId, broker_epoch: Offset, now_ms: int) -> int:
        """A broker has opened a stream, which replaces an older one. Returns its number."""
        self._last_stream += 1
        self._open_streams[broker_id] = (self._last_stream, broker_epoch)
        session = self._find_or_begin(broker_id, broker_epoch, now_ms)
        session.stream = self._last_stream
        session.has_contacted = True
        session.disconnected_ms = None
        session.last_contact_ms, session.fence_after_ms = now_ms, 0
        return self._last_stream

    def on_heartbeat(
        self,
        broker_id: NodeId,
        broker_epoch: Offset,
        applied_offset: Offset,
        now_ms: int,
        fence_after_ms: int = 0,
    ) -> Session:
        """Extend the broker's session, or begin one. Returns it."""
        session = self._find_or_begin(broker_id, broker_epoch, now_ms)
        session.last_contact_ms, session.has_contacted = now_ms, True
        session.fence_after_ms = fence_after_ms
        session.applied_offset = max(session.applied_offset, applied_offset)
        return session

    def _find_or_begin(self, broker_id: NodeId, broker_epoch: Offset, now_ms: int) -> Session:
        session = self._by_id.get(broker_id)
        if session is None or session.broker_epoch != broker_epoch:
            return self.begin(broker_id, broker_epoch, now_ms)
        return session

    def on_stream_closed(self, broker_id: NodeId, stream: int, now_ms: int) -> None:
        """A stream has ended. If it was the broker's latest one, the grace period begins."""
        if self._open_streams.get(broker_id, (0,))[0] == stream:
            del self._open_streams[broker_id]
        session = self._by_id.get(broker_id)
        if session is not None and session.stream == stream:
            session.stream = 0
            session.disconnected_ms = now_ms

    def on_pings_began(self, broker_id: NodeId) -> None:
        """The broker has opened a connection that is closed if it does not respond to pings."""
        self._pinged[broker_id] += 1

    def on_pings_ended(self, broker_id: NodeId) -> None:
        """Such a connection was closed."""
        self._pinged -= Counter([broker_id])

    def is_alive(self, broker_id: NodeId, now_ms: int) -> bool:
        """Whether the broker is connected and sends heartbeats. Then another process with the same
        id may not register."""
        session = self._by_id.get(broker_id)
        if session is None or session.disconnected_ms is not None:
            return False
        return now_ms < session.last_contact_ms + self._session_timeout_ms

    def is_lost(self, session: Session) -> bool:
        """Whether the broker has responded to pings, and no longer does."""
        return session.fence_after_ms > 0 and session.broker_id not in self._pinged

    def deadline_ms(self, session: Session) -> int:
        timeout_ms = self._session_timeout_ms
        if self.is_lost(session):
            timeout_ms = min(timeout_ms, session.fence_after_ms)
        silent_ms = session.last_contact_ms + timeout_ms
        if session.disconnected_ms is None:
            return silent_ms
        closed_ms = session.disconnected_ms + self._grace_ms
        if session.broker_id in self._pinged:  # Its process runs, and may still have a lease.
            closed_ms = max(closed_ms, session.last_contact_ms + session.fence_after_ms)
        return min(silent_ms, closed_ms)

    def without_contact(self) -> tuple[Session, ...]:
        """Sessions of brokers that have not contacted this leader yet."""
        return tuple(
            session
            for session in self._by_id.values()
            if not session.has_contacted and not session.stream
        )

    def expire(self, session: Session, now_ms: int) -> None:
        """Let a session expire now, unless the broker has contacted this leader meanwhile."""
        if not session.has_contacted:
            session.disconnected_ms = now_ms - self._grace_ms

    def next_deadline_ms(self) -> int:
        """When the next session expires, if there are no further heartbeats."""
        return min(
            (self.deadline_ms(session) for session in self._by_id.values()), default=NEVER_MS
        )

    def remove_expired(self, now_ms: int) -> tuple[Session, ...]:
        """Remove and return the sessions that have expired, sorted by broker id. The caller has to
        fence the brokers."""
        gone = sorted(
            (session for session in self._by_id.values() if self.deadline_ms(session) <= now_ms),
            key=lambda session: session.broker_id,
        )
        for session in gone:
            del self._by_id[session.broker_id]
        return tuple(gone)

    def extend_deadlines(self, late_ms: int) -> None:
        """Extend all sessions after the event loop was delayed by `late_ms`."""
        for session in self._by_id.values():
            session.last_contact_ms += late_ms + EXTRA_MS
            if session.disconnected_ms is not None:
                session.disconnected_ms += late_ms + EXTRA_MS

    def lowest_applied(self, brokers: tuple[NodeId, ...]) -> Offset:
        """The offset up to which all these brokers have applied the metadata log."""
        applied = [
            session.applied_offset
            for broker_id in brokers
            if (session := self._by_id.get(broker_id)) is not None
        ]
        return min(applied, default=Offset(NEVER_MS))
