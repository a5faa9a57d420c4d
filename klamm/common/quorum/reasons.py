"""Why a controller knows no leader, or has no vote; see NoLeader and NoVote in quorum.proto."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import quorum_pb2 as pb


class NoLeaderReason(Enum):
    """Each member says which controllers `NoLeader.concerned` has."""

    ELECTING = auto()
    """It may reach a majority, but no leader yet. Concerned: the voters that it cannot reach."""
    NO_MAJORITY = auto()
    """It reaches too few voters for an election. Concerned: the voters that it cannot reach."""
    EMPTY_LOG = auto()
    """It votes only if all logs are empty. Concerned: the voters that it cannot reach."""
    NOT_ACCEPTED = auto()
    """The others follow a leader of an earlier epoch, and ignore it. Concerned: that leader."""
    QUORUM_NOT_FOUND = auto()
    """It joins a quorum of which it knows no voter yet."""
    OTHER_CLUSTER = auto()
    """Concerned: the voters at whose addresses it finds another cluster id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NoLeader:
    """Why one controller knows no leader."""

    reason: NoLeaderReason
    concerned: Mapping[int, str] = field(default_factory=dict)
    """The `host:port` of controllers, by node id; empty where it is unknown."""
    voter_count: int = 0
    has_log: bool = True
    """Whether its log has ever had a record."""
    earlier_epoch: int = 0
    """For NOT_ACCEPTED: the epoch of the others."""

    def to_wire(self) -> "pb.NoLeader":
        from klamm.v1 import quorum_pb2 as pb

        return pb.NoLeader(
            reason=pb.NoLeaderReason.Value(f"NO_LEADER_REASON_{self.reason.name}"),
            concerned=self.concerned,
            voter_count=self.voter_count,
            has_log=self.has_log,
            earlier_epoch=self.earlier_epoch,
        )

    @classmethod
    def from_wire(cls, message: "pb.NoLeader") -> "NoLeader | None":
        """None if the message has no reason, or one that only a later version knows."""
        from klamm.v1 import quorum_pb2 as pb

        if not message.reason or message.reason not in pb.NoLeaderReason.values():
            return None
        name = pb.NoLeaderReason.Name(message.reason).removeprefix("NO_LEADER_REASON_")
        return cls(
            reason=NoLeaderReason[name],
            concerned=dict(sorted(message.concerned.items())),
            voter_count=message.voter_count,
            has_log=message.has_log,
            earlier_epoch=message.earlier_epoch,
        )


class NoVoteReason(Enum):
    RECOVERING = auto()
    """Its log may lack records that it has acknowledged."""
    DISK_NOT_COMMITTED = auto()
    """The record that names its directory id is not committed yet."""
    JOINING = auto()
    """Auto-join has not made it a voter yet."""
    NEW_DISK = auto()
    """The voter with its node id has another directory id."""
    REMOVED = auto()
    """Its directory id was removed from the voters."""
    OBSERVER = auto()
    """No voter has its node id."""
    DISK_FULL = auto()
    """It is one of several voters, and has just failed to write, so no commit can rely on it."""

    @property
    def needs_administrator(self) -> bool:
        """Whether the controller gets a vote only by a command."""
        return self in (NoVoteReason.NEW_DISK, NoVoteReason.REMOVED, NoVoteReason.OBSERVER)


@dataclass(frozen=True, slots=True, kw_only=True)
class NoVote:
    """Why one controller has no vote."""

    reason: NoVoteReason
    detail: str = ""
    """For people. RECOVERING: how records were lost. JOINING: why the last attempt has failed."""
    is_id_taken: bool = False
    """For REMOVED: whether a voter with another directory id has its node id."""

    def to_wire(self) -> "pb.NoVote":
        from klamm.v1 import quorum_pb2 as pb

        return pb.NoVote(
            reason=pb.NoVoteReason.Value(f"NO_VOTE_REASON_{self.reason.name}"),
            detail=self.detail,
            is_id_taken=self.is_id_taken,
        )

    @classmethod
    def from_wire(cls, message: "pb.NoVote") -> "NoVote | None":
        """None if the message has no reason, or one that only a later version knows."""
        from klamm.v1 import quorum_pb2 as pb

        if not message.reason or message.reason not in pb.NoVoteReason.values():
            return None
        name = pb.NoVoteReason.Name(message.reason).removeprefix("NO_VOTE_REASON_")
        return cls(
            reason=NoVoteReason[name], detail=message.detail, is_id_taken=message.is_id_taken
        )
