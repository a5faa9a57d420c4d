"""The voter set, with each voter's directory id and endpoint (KIP-853), and its history.

A directory id identifies a disk. A Voters record *names* a disk if it lists that directory id. The
static configuration has no directory ids, so the first leader writes a Voters record that names its
own disk and the disks it has heard from. Leaders add each remaining voter's disk once that voter
fetches and is not recovering (`membership.record_disk`).

After the first Voters record, only named disks count towards votes, acknowledgements and read
rounds. Otherwise a wiped disk, having forgotten its vote for a newer leader, could help an older
leader to commit. Naming disks gradually is safe in both of the cases that can arise:

- Two nodes use different Voters records. A disk stays named until its voter is removed, so the
  later record names every disk in the earlier one. Any two majorities therefore share a voter, and
  both records name the same disk for that voter.
- A candidate has an empty log, and so accepts votes from any disk. If some leader has committed a
  record, its first Voters record is on a majority of the disks. Each of those disks now rejects the
  candidate, and a disk that voted for the candidate first would not have followed that leader. The
  argument requires that no replacement disk helps to commit the first record. So a recovering disk
  counts only after that record is committed without it (`RaftState.is_disk_trusted`), and an empty
  disk skips recovery only if no other voter knew an older disk for the same node
  (`vote._response`).
"""

from dataclasses import dataclass, replace
from functools import cached_property

from klamm.common.ids import DirectoryId, NodeId, Offset
from klamm.metadata.records import Endpoint

BOOTSTRAP = Offset(-1)
"""The placeholder offset of the configured voters in a `VoterHistory`, before all records."""

REMOVED_MAX = 64
"""Maximum number of removed replicas that a voter set remembers. The oldest is dropped first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaKey:
    """Identifies a replica by node and disk. A node with a new disk is a different replica."""

    node_id: NodeId
    directory_id: DirectoryId | None = None
    """The id of the disk; None if it is not known."""


@dataclass(frozen=True, kw_only=True)
class Voter:
    node_id: NodeId
    directory_id: DirectoryId | None = None
    """The id of the voter's disk, or None (matching any disk) until a leader records it."""
    endpoint: Endpoint | None = None
    """The endpoint of the voter's gRPC server."""


@dataclass(frozen=True)
class VoterSet:
    """The voters, ordered by id."""

    voters: tuple[Voter, ...]
    removed: tuple[ReplicaKey, ...] = ()
    """Replicas that were removed from the voter set, oldest first. They can rejoin only if an
    administrator readmits them (KAFKA-19850). The list is part of the Voters record, so it survives
    in the log and in snapshots."""

    def __post_init__(self) -> None:
        ids = [voter.node_id for voter in self.voters]
        assert ids == sorted(set(ids)), f"voters by id, each once: {ids}"

    # Cached, because sets seldom change, and each step reads these several times.

    @cached_property
    def ids(self) -> tuple[NodeId, ...]:
        return tuple(voter.node_id for voter in self.voters)

    @cached_property
    def ids_with_directory(self) -> frozenset[NodeId]:
        """The ids of the voters with a known directory id. Do not rely on the iteration order."""
        return frozenset(voter.node_id for voter in self.voters if voter.directory_id is not None)

    @cached_property
    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    @cached_property
    def _voter_by_id(self) -> dict[NodeId, Voter]:
        return {voter.node_id: voter for voter in self.voters}

    def find(self, node_id: NodeId) -> Voter | None:
        return self._voter_by_id.get(node_id)

    def has_voter(self, key: ReplicaKey) -> bool:
        """Whether this replica is a voter. Its directory id must match, if the voter has one."""
        voter = self.find(key.node_id)
        if voter is None:
            return False
        known = voter.directory_id
        directory_id = key.directory_id
        # Usually it is the same object, and comparing UUIDs is slow.
        return known is directory_id or known is None or known == directory_id

    def with_directory_id(self, key: ReplicaKey) -> "VoterSet":
        """Return a copy with this replica's directory id filled in, if it was unknown."""
        voter = self.find(key.node_id)
        if voter is None or voter.directory_id is not None or key.directory_id is None:
            return self
        return self.with_updated(replace(voter, directory_id=key.directory_id))

    def with_endpoints(self, source: "VoterSet") -> "VoterSet":
        """Return a copy with any missing endpoints filled in from `source`."""

        def with_endpoint(voter: Voter) -> Voter:
            other = source.find(voter.node_id)
            if voter.endpoint is not None or other is None or other.endpoint is None:
                return voter
            return replace(voter, endpoint=other.endpoint)

        return replace(self, voters=tuple(with_endpoint(voter) for voter in self.voters))

    def with_updated(self, voter: Voter) -> "VoterSet":
        """Return a copy in which `voter` replaces the voter with the same id."""
        assert voter.node_id in self.ids, f"{voter.node_id} is not a voter"
        others = (other for other in self.voters if other.node_id != voter.node_id)
        return replace(self, voters=_sorted_by_id((*others, voter)))

    def with_voter(self, voter: Voter) -> "VoterSet":
        """Return a copy with this voter added, and no longer listed in `removed`."""
        assert voter.node_id not in self.ids, f"{voter.node_id} is a voter already"
        key = ReplicaKey(node_id=voter.node_id, directory_id=voter.directory_id)
        removed = tuple(replica for replica in self.removed if replica != key)
        return VoterSet(_sorted_by_id((*self.voters, voter)), removed)

    def without_voter(self, node_id: NodeId) -> "VoterSet":
        """Return a copy without this voter, listing it in `removed` if its disk is known."""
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


def majorities_overlap(one: VoterSet, other: VoterSet) -> bool:
    """Whether every majority of one set overlaps every majority of the other.

    Two entries are the same voter if their node ids match, unless both have directory ids and those
    differ.
    """
    common = sum(_same(voter, other.find(voter.node_id)) for voter in one.voters)
    outside = len(one.voters) - common, len(other.voters) - common
    # Consider the smallest majorities, with as many voters as possible that the sets do not share.
    within = max(0, one.majority - outside[0]), max(0, other.majority - outside[1])
    return sum(within) > common


VoterHistory = tuple[tuple[Offset, VoterSet], ...]
"""The offset and voter set of each Voters record, in log order. The first entry holds the
configured voters, at offset BOOTSTRAP. The last entry is in effect, whether or not it is
committed."""


def truncate_old_entries(history: VoterHistory, start: Offset) -> VoterHistory:
    """Return the history for a log trimmed to `start`, keeping the set in effect at that offset."""
    before = [entry for entry in history[1:] if entry[0] < start]
    later = tuple(entry for entry in history[1:] if entry[0] >= start)
    return (history[0], *before[-1:], *later)


def voters_at(history: VoterHistory, end: Offset) -> VoterSet:
    """Return the voter set that was in effect when the log ended at `end`."""
    return [voters for offset, voters in history if offset < end][-1]


def truncate(history: VoterHistory, to: Offset) -> VoterHistory:
    """Return the voter history that remains after the log is truncated to offset `to`."""
    return tuple(entry for entry in history if entry[0] < to)


@dataclass(frozen=True, slots=True, kw_only=True)
class AddVoter:
    """Make a learner a voter."""

    voter: Voter
    """The new voter, with its directory id."""
    readmit: bool = False
    """Whether to add the voter even if its disk was previously removed from the voter set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveVoter:
    key: ReplicaKey
    """The voter to remove. A key without a directory id matches any disk on that node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateVoter:
    """Change a voter's endpoint."""

    voter: Voter
    """The voter with its new endpoint. The directory id must be unchanged or None."""


VoterChange = AddVoter | RemoveVoter | UpdateVoter
"""A single change to the voter set. Replacing a disk takes two changes, a removal and an addition.
If one record did both, the old and new disks could each form a majority with half of the other
voters."""
