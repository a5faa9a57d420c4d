"""Finds or creates the session for a fetch, and limits the memory that sessions use."""

from collections.abc import Callable, Hashable
from random import SystemRandom

from broker.fetch.full import ConnectionSession, OneShotSession
from broker.fetch.incremental import FollowerSession, IncrementalSession
from broker.fetch.session import EPOCH_MAX, FINAL_EPOCH, INITIAL_EPOCH, FetchSession
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata.topic_names import NAME_CHARACTERS_MAX
from klamm.protocol.messages.fetch import FetchRequest

EVICTION_MS = 120_000
"""A session may be evicted once it has been unused for this long. Most clients never end theirs."""

PARTITIONS_MAX = 200_000
"""The maximum number of partitions across all sessions. Each takes a few hundred bytes."""

CONNECTION_PARTITIONS_MAX = 100_000
"""The same limit for connection sessions, which do not count against PARTITIONS_MAX."""

_random = SystemRandom()


class FetchSessions:
    """A broker's incremental sessions, at most `max.incremental.fetch.session.cache.slots`."""

    def __init__(self, slots: int, random_below: Callable[[int], int] = _random.randrange) -> None:
        """`random_below(n)` returns a random number below n. Session ids are random, so that a
        client does not use another client's session by accident."""
        self._slots = slots
        self._random_below = random_below
        self._sessions_by_id: dict[int, IncrementalSession] = {}
        """Ordered by last use, the oldest first."""
        self._partition_count = 0

    def __len__(self) -> int:
        return len(self._sessions_by_id)

    def begin(
        self,
        request: FetchRequest,
        *,
        uses_topic_ids: bool,
        replica_id: NodeId,
        now_ms: int,
        principal: str = "",
        is_read_committed: bool = False,
    ) -> FetchSession:
        """Find or create the session for a fetch, and apply the request to it.

        Returns a OneShotSession if the client asks for no session, or there is no room for one.

        Raises:
            ApiError: FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or
                FETCH_SESSION_TOPIC_ID_ERROR: the client has to begin a new session.
        """
        self._end_idle(now_ms)
        existing = self._sessions_by_id.get(request.session_id)
        if existing is not None and existing.principal != principal:
            existing = None  # It belongs to another user.
        if request.session_epoch not in (INITIAL_EPOCH, FINAL_EPOCH):
            if existing is None:
                raise ApiError(
                    ErrorCode.FETCH_SESSION_ID_NOT_FOUND, "the fetch session does not exist"
                )
            count_before = len(existing.partitions)
            existing.on_request(
                request,
                uses_topic_ids=uses_topic_ids,
                is_read_committed=is_read_committed,
                now_ms=now_ms,
            )
            self._touch(existing, len(existing.partitions) - count_before)
            self._check_limits(existing, request)
            return existing
        if existing is not None:
            self._end(existing.session_id)
        return self._create(
            request,
            uses_topic_ids=uses_topic_ids,
            replica_id=replica_id,
            is_read_committed=is_read_committed,
            principal=principal,
            now_ms=now_ms,
        )

    def end_poll(self, replica_id: NodeId) -> ErrorCode:
        """Have a follower's fetch answered immediately, even if it has not arrived yet. Returns
        NONE, or FETCH_SESSION_ID_NOT_FOUND if that follower has no session."""
        for session in reversed(self._sessions_by_id.values()):
            if session.replica_id == replica_id and isinstance(session, FollowerSession):
                session.end_poll()
                return ErrorCode.NONE
        return ErrorCode.FETCH_SESSION_ID_NOT_FOUND

    def _create(
        self,
        request: FetchRequest,
        *,
        uses_topic_ids: bool,
        replica_id: NodeId,
        is_read_committed: bool,
        principal: str,
        now_ms: int,
    ) -> FetchSession:
        is_follower = replica_id >= 0
        if is_follower:
            # An older fetch that arrives late on the previous connection would report a lower
            # fetch offset than the follower has acknowledged since.
            old_session_ids = [
                key
                for key, existing in self._sessions_by_id.items()
                if existing.replica_id == replica_id
            ]
            for session_id in old_session_ids:
                self._end(session_id)
        partition_count = sum(len(topic.partitions) for topic in request.topics)
        wants_session = request.session_epoch == INITIAL_EPOCH and not _has_long_names(request)
        if not (wants_session and self._has_capacity(partition_count, is_follower=is_follower)):
            return OneShotSession(
                request,
                uses_topic_ids=uses_topic_ids,
                replica_id=replica_id,
                is_read_committed=is_read_committed,
                now_ms=now_ms,
            )
        session_class = FollowerSession if is_follower else IncrementalSession
        session = session_class(
            self._new_id(),
            request,
            uses_topic_ids=uses_topic_ids,
            replica_id=replica_id,
            is_read_committed=is_read_committed,
            principal=principal,
            now_ms=now_ms,
        )
        self._touch(session, len(session.partitions))
        return session

    def _check_limits(self, existing: IncrementalSession, request: FetchRequest) -> None:
        """End a session that `request` has made too large. Raises as `begin`."""
        if _has_long_names(request):
            self._end(existing.session_id)
            raise ApiError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND, "a topic's name is too long")
        if self._partition_count > PARTITIONS_MAX:
            self._end(existing.session_id)
            raise ApiError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND, "too many partitions in sessions")

    def _touch(self, session: IncrementalSession, added_partitions: int) -> None:
        self._partition_count += added_partitions
        self._sessions_by_id.pop(session.session_id, None)
        self._sessions_by_id[session.session_id] = session

    def _end(self, session_id: int) -> None:
        session = self._sessions_by_id.pop(session_id, None)
        if session is not None:
            self._partition_count -= len(session.partitions)
            session.close()

    def _end_idle(self, now_ms: int) -> None:
        while self._sessions_by_id:
            oldest = next(iter(self._sessions_by_id.values()))
            if now_ms - oldest.last_used_ms < EVICTION_MS:
                return
            self._end(oldest.session_id)

    def _has_capacity(self, partition_count: int, *, is_follower: bool) -> bool:
        """Whether there is room for another session. A follower evicts consumers' sessions if
        necessary."""
        while (
            len(self._sessions_by_id) >= self._slots
            or self._partition_count + partition_count > PARTITIONS_MAX
        ):
            consumers = (
                session for session in self._sessions_by_id.values() if session.replica_id < 0
            )
            oldest = next(consumers, None) if is_follower else None
            if oldest is None:
                return False
            self._end(oldest.session_id)
        return True

    def _new_id(self) -> int:
        while True:
            session_id = 1 + self._random_below(EPOCH_MAX)
            if session_id not in self._sessions_by_id:
                return session_id


class ConnectionSessions:
    """The sessions that a broker keeps per connection, for consumers that do not request one.

    They do not use the slots of `FetchSessions`. Each ends with its connection, or after
    EVICTION_MS.
    """

    def __init__(self) -> None:
        self._by_connection: dict[Hashable, ConnectionSession] = {}
        """Ordered by last use, the oldest first."""
        self._partition_count = 0

    def __len__(self) -> int:
        return len(self._by_connection)

    def begin(
        self,
        connection: Hashable,
        request: FetchRequest,
        *,
        uses_topic_ids: bool,
        is_read_committed: bool,
        principal: str,
        now_ms: int,
    ) -> ConnectionSession | None:
        """Find or create the session of a connection, and apply a consumer's request to it.

        Returns None if there is no room, or an earlier fetch of the connection still uses it.
        """
        self._end_idle(now_ms)
        session = self._by_connection.get(connection)
        if session is not None and session.is_in_use:
            return None
        partition_count = sum(len(topic.partitions) for topic in request.topics)
        other_partition_count = self._partition_count - (
            0 if session is None else len(session.partitions)
        )
        if (
            not 0 < partition_count <= CONNECTION_PARTITIONS_MAX - other_partition_count
            or _has_long_names(request)
        ):
            self.end(connection)
            return None
        if session is None or session.request_settings != (
            uses_topic_ids,
            is_read_committed,
            principal,
        ):
            self.end(connection)
            session = ConnectionSession(
                uses_topic_ids=uses_topic_ids,
                is_read_committed=is_read_committed,
                principal=principal,
                now_ms=now_ms,
            )
        session.on_request(request, now_ms)
        self._partition_count = other_partition_count + len(session.partitions)
        self._by_connection.pop(connection, None)
        self._by_connection[connection] = session
        return session

    def end(self, connection: Hashable) -> None:
        """End the session of a connection, if it has one."""
        session = self._by_connection.pop(connection, None)
        if session is not None:
            self._partition_count -= len(session.partitions)
            session.close()

    def _end_idle(self, now_ms: int) -> None:
        while self._by_connection:
            connection, oldest = next(iter(self._by_connection.items()))
            if now_ms - oldest.last_used_ms < EVICTION_MS:
                return
            self.end(connection)


def _has_long_names(request: FetchRequest) -> bool:
    """Whether a name is too long to be a topic's. Sessions do not store such names, because
    PARTITIONS_MAX would then no longer bound their memory."""
    return any(len(topic.topic) > NAME_CHARACTERS_MAX for topic in request.topics)
