"""Why a controller has no leader or cannot vote (see NoLeader and NoVote in quorum.proto)."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import quorum_pb2 as pb


class NoLeaderReason(Enum):
    """Why a controller has no leader. The reason determines what `NoLeader.concerned` lists."""

    ELECTING = auto()
    """An election may still succeed. `concerned` lists the unreachable voters."""
    NO_MAJORITY = auto()
    """Too few voters are reachable for an election. `concerned` lists the unreachable ones."""
    EMPTY_LOG = auto()
    """The controller's log is empty, so it votes only if every other log is empty too.

    `concerned` lists the unreachable voters.
    """
    NOT_ACCEPTED = auto()
    """The others ignore this controller and follow an earlier epoch's leader (in `concerned`)."""
    QUORUM_NOT_FOUND = auto()
    """The controller is joining a quorum, but has not found any of its voters yet."""
    OTHER_CLUSTER = auto()
    """A different cluster responds at the addresses of the voters listed in `concerned`."""
    BEHIND_BROKER = auto()
    """A broker has applied records that no responding voter has. `concerned` lists the others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NoLeader:
    """One controller's explanation of why it has no leader."""

    reason: NoLeaderReason
    concerned: Mapping[int, str] = field(default_factory=dict)
    """The `host:port` (or "" if unknown) of each controller that `reason` refers to, by id."""
    voter_count: int = 0
    has_log: bool = True
    """Whether the controller's log has ever contained a record."""
    earlier_epoch: int = 0
    """For NOT_ACCEPTED, the epoch that the other controllers are in."""
    broker_id: int = 0
    applied_offset: int = 0
    """For BEHIND_BROKER, that broker and the offset up to which it has applied the log."""

    def to_wire(self) -> "pb.NoLeader":
        from klamm.v1 import quorum_pb2 as pb

        return pb.NoLeader(
            reason=pb.NoLeaderReason.Value(f"NO_LEADER_REASON_{self.reason.name}"),
            concerned=self.concerned,
            voter_count=self.voter_count,
            has_log=self.has_log,
            earlier_epoch=self.earlier_epoch,
            broker_id=self.broker_id,
            applied_offset=self.applied_offset,
        )

    @classmethod
    def from_wire(cls, message: "pb.NoLeader") -> "NoLeader | None":
        """Decode a message. Returns None if its reason is unset or unknown to this version."""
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
            broker_id=message.broker_id,
            applied_offset=message.applied_offset,
        )


class NoVoteReason(Enum):
    RECOVERING = auto()
    """The controller's log may be missing records that it acknowledged."""
    DISK_NOT_COMMITTED = auto()
    """The record that contains the controller's directory id is not committed yet."""
    JOINING = auto()
    """Auto-join has not added the controller to the voter set yet."""
    NEW_DISK = auto()
    """The voter set lists the controller's node id with a different directory id."""
    REMOVED = auto()
    """The controller's directory id was removed from the voter set."""
    OBSERVER = auto()
    """The controller's node id is not in the voter set."""
    DISK_FULL = auto()
    """The controller is one of several voters, and cannot help commit because its disk is full."""

    @property
    def needs_administrator(self) -> bool:
        """Whether an administrator must run a command before the controller can vote."""
        return self in (NoVoteReason.NEW_DISK, NoVoteReason.REMOVED, NoVoteReason.OBSERVER)


@dataclass(frozen=True, slots=True, kw_only=True)
class NoVote:
    """Why one controller cannot vote."""

    reason: NoVoteReason
    detail: str = ""
    """Display text: how records were lost (RECOVERING), or why joining last failed (JOINING)."""
    is_id_taken: bool = False
    """For REMOVED, whether a voter with a different directory id now uses the same node id."""

    def to_wire(self) -> "pb.NoVote":
        from klamm.v1 import quorum_pb2 as pb

        return pb.NoVote(
            reason=pb.NoVoteReason.Value(f"NO_VOTE_REASON_{self.reason.name}"),
            detail=self.detail,
            is_id_taken=self.is_id_taken,
        )

    @classmethod
    def from_wire(cls, message: "pb.NoVote") -> "NoVote | None":
        """Decode a message. Returns None if its reason is unset or unknown to this version."""
        from klamm.v1 import quorum_pb2 as pb

        if not message.reason or message.reason not in pb.NoVoteReason.values():
            return None
        name = pb.NoVoteReason.Name(message.reason).removeprefix("NO_VOTE_REASON_")
        return cls(
            reason=NoVoteReason[name], detail=message.detail, is_id_taken=message.is_id_taken
        )
