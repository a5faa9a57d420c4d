"""The set of voters with their disks (directory ids) and endpoints (KIP-853), and its history in
the log.

The configured voters have ids, but no directory ids. The first leader writes a Voters record with
its own disk and those that it has heard from. Later leaders add the disk of each voter that they
hear from for the first time, once it has a complete log (`membership.record_disk`). After the first
Voters record, only voters whose disk is named count, for votes, acknowledgements and read rounds.
Otherwise a wiped disk, which has forgotten its votes for a later leader, could help an earlier
leader that has never heard of the new disk. Why this is safe:

    two records that name disks
        One names all disks of the other, and possibly more, since a disk stays until its voter is
        removed. Majorities of the two sets share at least one id, and both sets name the same disk
        for it.
    no disk is named yet
        A candidate with an empty log accepts votes from any disk. A leader that has committed a
        record has its first Voters record on the disks of a majority that also voted for it. Each
        of these disks refuses that candidate from then on, and one that had voted for the candidate
        before never followed the leader. So until then, no other disk may help. One that is
        recovering and named in the first record counts only once that record is committed without
        it (`RaftState.was_named`). A disk counts as new only if no other voter has heard from an
        older one (`vote._answer`).
"""

from dataclasses import dataclass, replace
from functools import cached_property

from klamm.common.ids import DirectoryId, NodeId, Offset
from klamm.common.metadata.records import Endpoint

BOOTSTRAP = Offset(-1)
"""Offset of the configured voters in the history: before all records."""

REMOVED_MAX = 64
"""The most removed replicas that a set remembers; beyond that, the oldest is forgotten."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaKey:
    """A node together with its disk. The same node with another disk is another replica."""

    node_id: NodeId
    directory_id: DirectoryId | None = None
    """The id of the disk; None if it is not known."""


@dataclass(frozen=True, kw_only=True)
class Voter:
    node_id: NodeId
    directory_id: DirectoryId | None = None
    """The id of its disk; None until a leader has learned it, and any disk of the node counts."""
    endpoint: Endpoint | None = None
    """Endpoint of its gRPC server."""


@dataclass(frozen=True)
class VoterSet:
    """The voters, ordered by id."""

    voters: tuple[Voter, ...]
    removed: tuple[ReplicaKey, ...] = ()
    """Removed voters with their disks, the last removed at the end. They cannot become voters again
    unless an administrator asks for that (KAFKA-19850). The list is part of the Voters record, and
    so in the log and in every snapshot."""

    def __post_init__(self) -> None:
        ids = [voter.node_id for voter in self.voters]
        assert ids == sorted(set(ids)), f"voters by id, each once: {ids}"

    # Cached, because sets seldom change, and each step reads these several times.

    @cached_property
    def ids(self) -> tuple[NodeId, ...]:
        return tuple(voter.node_id for voter in self.voters)

    @cached_property
    def named_ids(self) -> frozenset[NodeId]:
        """Ids of the voters whose disk is known. Only test for membership: the order is not
        deterministic."""
        return frozenset(voter.node_id for voter in self.voters if voter.directory_id is not None)

    @cached_property
    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    @cached_property
    def _voter_by_id(self) -> dict[NodeId, Voter]:
        return {voter.node_id: voter for voter in self.voters}

    def find(self, node_id: NodeId) -> Voter | None:
        return self._voter_by_id.get(node_id)

    def admits(self, key: ReplicaKey) -> bool:
        """Whether this replica is a voter. One with another disk than the voter's is not."""
        voter = self.find(key.node_id)
        if voter is None:
            return False
        known = voter.directory_id
        given = key.directory_id
        # Usually it is the same object, and comparing UUIDs is slow.
        return known is given or known is None or known == given

    def with_disk(self, key: ReplicaKey) -> "VoterSet":
        """The set with this replica's disk, if none was known for its id."""
        voter = self.find(key.node_id)
        if voter is None or voter.directory_id is not None or key.directory_id is None:
            return self
        return self.with_updated(replace(voter, directory_id=key.directory_id))

    def with_endpoints(self, endpoints: "VoterSet") -> "VoterSet":
        """The same voters, with endpoints from `endpoints` for those that have none."""

        def found(voter: Voter) -> Voter:
            other = endpoints.find(voter.node_id)
            if voter.endpoint is not None or other is None or other.endpoint is None:
                return voter
            return replace(voter, endpoint=other.endpoint)

        return replace(self, voters=tuple(found(voter) for voter in self.voters))

    def with_updated(self, voter: Voter) -> "VoterSet":
        """The set with this voter in place of the one with the same id."""
        assert voter.node_id in self.ids, f"{voter.node_id} is not a voter"
        others = (other for other in self.voters if other.node_id != voter.node_id)
        return replace(self, voters=_sorted_by_id((*others, voter)))

    def with_voter(self, voter: Voter) -> "VoterSet":
        """The set with an additional voter, which is deleted from `removed`."""
        assert voter.node_id not in self.ids, f"{voter.node_id} is a voter already"
        key = ReplicaKey(node_id=voter.node_id, directory_id=voter.directory_id)
        removed = tuple(replica for replica in self.removed if replica != key)
        return VoterSet(_sorted_by_id((*self.voters, voter)), removed)

    def without_voter(self, node_id: NodeId) -> "VoterSet":
        """The set without this voter, which is added to `removed` if its disk is known."""
        voter = self.find(node_id)
        assert voter is not None, f"{node_id} is not a voter"
        removed = self.removed
        if voter.directory_id is not None:
            key = ReplicaKey(node_id=node_id, directory_id=voter.directory_id)
            removed = (*(replica for replica in removed if replica != key), key)[-REMOVED_MAX:]
        return VoterSet(tuple(other for other in self.voters if other is not voter), removed)


def _sorted_by_id(voters: tuple[Voter, ...]) -> tuple[Voter, ...]:
    return tuple(sorted(voters, key=lambda voter: voter.node_id))


def _same(one: Voter, other: Voter | None) -> bool:
    if other is None:
        return False
    return None in (one.directory_id, other.directory_id) or one.directory_id == other.directory_id


def share_majority(one: VoterSet, other: VoterSet) -> bool:
    """Whether each majority of one set has a voter in common with each majority of the other.

    A voter without a known disk counts as the same as the one with the same id; two different known
    disks are different voters.
    """
    common = sum(_same(voter, other.find(voter.node_id)) for voter in one.voters)
    outside = len(one.voters) - common, len(other.voters) - common
    # Consider the smallest majorities, with as many voters as possible that the sets do not share.
    within = max(0, one.majority - outside[0]), max(0, other.majority - outside[1])
    return sum(within) > common


VoterHistory = tuple[tuple[Offset, VoterSet], ...]
"""Offset and content of each Voters record, in ascending order. The last is in force as soon as it
is appended, whether committed or not. The first are the configured voters, at offset BOOTSTRAP."""


def start_at(history: VoterHistory, start: Offset) -> VoterHistory:
    """The history after the log was trimmed to `start`. The set that was in force there is kept."""
    before = [entry for entry in history[1:] if entry[0] < start]
    later = tuple(entry for entry in history[1:] if entry[0] >= start)
    return (history[0], *before[-1:], *later)


def voters_at(history: VoterHistory, end: Offset) -> VoterSet:
    """The voters in force when the log ended at `end`."""
    return [voters for offset, voters in history if offset < end][-1]


def truncate(history: VoterHistory, to: Offset) -> VoterHistory:
    """The history after the log was truncated to `to`."""
    return tuple(entry for entry in history if entry[0] < to)


@dataclass(frozen=True, slots=True, kw_only=True)
class AddVoter:
    """Make a learner a voter."""

    voter: Voter
    """The new voter, with its directory id."""
    readmit: bool = False
    """Whether to add it even if this disk was removed before."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveVoter:
    key: ReplicaKey
    """The voter to remove. Without a directory id, it matches any disk of that node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateVoter:
    """Change a voter's endpoint."""

    voter: Voter
    """The voter with its new endpoint. Its directory id must be the present one, or None."""


VoterChange = AddVoter | RemoveVoter | UpdateVoter
"""One change of the voters. Replacing a voter's disk takes two, remove and add: with a single
record, the old and the new disk could each form a majority with half of the others."""
