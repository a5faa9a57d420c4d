"""Share sessions, which save a member from listing its partitions in every request (KIP-932).

    ShareFetch, epoch 0                    ─▶ opens a session; the member keeps any record locks
    ShareFetch or ShareAcknowledge, n      ─▶ continues the session; epochs must be in order
    either, epoch -1; or the client leaves ─▶ closes the session, and releases its records

Unlike a fetch session, a share session is identified by the member id. Source: Kafka's
SharePartitionManager and ShareSessionCache.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicIdPartition

INITIAL_EPOCH = 0
FINAL_EPOCH = -1
EPOCH_MAX = 2**31 - 1

PARTITIONS_MAX = 2_000
"""The maximum number of partitions in a session. A fetch may examine all of them, at about 10 µs
each."""


MemberKey = tuple[str, str]
"""A group id and a member id."""


@dataclass(slots=True, eq=False)
class ShareSession:
    member: MemberKey
    client_id: str
    partitions: dict[TopicIdPartition, None] = field(default_factory=dict)
    epoch: int = INITIAL_EPOCH + 1
    """The epoch that the next request must have."""
    connection: object = None
    """The connection on which the session began. The session ends when that closes."""


class ShareSessions:
    """All share sessions of a broker."""

    def __init__(self) -> None:
        self._by_member: dict[MemberKey, ShareSession] = {}

    def begin(
        self,
        member: MemberKey,
        client_id: str,
        partitions: Iterable[TopicIdPartition],
        sessions_max: int,
    ) -> ShareSession:
        """Begin a session, which replaces the member's previous one.

        Raises:
            ApiError: SHARE_SESSION_LIMIT_REACHED.
        """
        if member not in self._by_member and len(self._by_member) >= sessions_max:
            why = f"too many share sessions: group.share.max.share.sessions is {sessions_max}"
            raise ApiError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, why)
        session = ShareSession(member, client_id)
        self.add(session, partitions)
        self._by_member[member] = session
        return session

    def add(self, session: ShareSession, partitions: Iterable[TopicIdPartition]) -> None:
        """Add partitions to a session.

        Raises:
            ApiError: INVALID_REQUEST: There are too many.
        """
        added = session.partitions | dict.fromkeys(partitions)
        if len(added) > PARTITIONS_MAX:
            why = (
                f"a member can read at most {PARTITIONS_MAX:,} partitions from one broker, got "
                f"{len(added):,}"
            )
            raise ApiError(ErrorCode.INVALID_REQUEST, why)
        session.partitions = added

    def advance(self, member: MemberKey, epoch: int) -> ShareSession:
        """The session for a request with this epoch, which is the next one or FINAL_EPOCH.

        Raises:
            ApiError: SHARE_SESSION_NOT_FOUND or INVALID_SHARE_SESSION_EPOCH: the member has to
                begin a new session.
        """
        session = self._by_member.get(member)
        if session is None:
            raise ApiError(ErrorCode.SHARE_SESSION_NOT_FOUND, "The share session was not found.")
        if epoch == FINAL_EPOCH:
            return session
        if epoch != session.epoch:
            why = f"The share session epoch is invalid: {session.epoch} is expected."
            raise ApiError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, why)
        session.epoch = epoch + 1 if epoch < EPOCH_MAX else INITIAL_EPOCH + 1
        return session

    def end(self, member: MemberKey) -> ShareSession | None:
        """End the member's session. Returns the session that has ended; None if there was none."""
        return self._by_member.pop(member, None)

    def members_on(self, connection: object) -> list[MemberKey]:
        """The members whose sessions began on this connection."""
        return [
            member
            for member, session in self._by_member.items()
            if session.connection is connection
        ]

    def partitions_of(self, member: MemberKey) -> Iterable[TopicIdPartition]:
        """Empty if the member has no session."""
        session = self._by_member.get(member)
        return () if session is None else session.partitions

    def is_open(self, session: ShareSession) -> bool:
        """Whether the session has not ended."""
        return self._by_member.get(session.member) is session

    def client_id(self, member: MemberKey) -> str:
        """Empty if the member has no session."""
        session = self._by_member.get(member)
        return "" if session is None else session.client_id

    def has_readers(self, group_id: str, partition: TopicIdPartition) -> bool:
        """Whether a member of the group reads the partition."""
        return any(
            session.member[0] == group_id and partition in session.partitions
            for session in self._by_member.values()
        )
