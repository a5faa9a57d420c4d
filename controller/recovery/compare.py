"""Compares the surviving logs to find the best one and where the others diverge from it.

As in an election, the best log is the one with the highest last epoch, and then the highest end
offset (Raft, section 5.4.1). A damaged log is chosen only if none is intact, because no node can
start from it.

A commit needs only a majority, and the survivors are a minority. The lost voters may therefore have
committed records beyond the end of the best log, and any such records are lost.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from controller.raft.voters import REMOVED_MAX, ReplicaKey, Voter, VoterSet
from controller.recovery.inspection import Survivor
from klamm.common.errors import StartError
from klamm.common.ids import EPOCH_JUMP, EPOCH_MAX, LOG_START, Epoch, NodeId, Offset


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """Which surviving controller has the best log, and how the other logs differ from it."""

    survivors: tuple[Survivor, ...]
    chosen: Survivor
    voters: VoterSet | None
    """The voters according to the chosen log; None if it has no Voters record."""
    common_ends: dict[NodeId, Offset | None]
    """Maps each other survivor to the offset up to which its log matches the chosen log.

    The value is None if that offset cannot be determined.
    """

    @property
    def has_majority(self) -> bool:
        """Whether the survivors can elect a leader, so that no recovery is needed."""
        if self.voters is None:
            return False
        keys = {_key(survivor) for survivor in self.survivors if survivor.can_vote}
        present = sum(
            any(_is_voter(self.voters, key, id_) for key in keys) for id_ in self.voters.ids
        )
        return present >= self.voters.majority

    @property
    def chosen_is_voter(self) -> bool:
        """Whether the chosen node is a voter according to its own log.

        If not, it was removed or is an observer, and the real voters may still be running.
        """
        key = _key(self.chosen)
        return self.voters is None or any(
            _is_voter(self.voters, key, id_) for id_ in self.voters.ids
        )

    @property
    def new_epoch(self) -> Epoch:
        return Epoch(max(survivor.epoch for survivor in self.survivors) + EPOCH_JUMP)

    @property
    def new_voters(self) -> VoterSet:
        """The new quorum's voter set, which contains only the chosen node.

        All other known disks are marked as removed, so that they cannot rejoin automatically.
        """
        key = _key(self.chosen)
        known = self.voters.find(key.node_id) if self.voters is not None else None
        excluded = list(self.voters.removed) if self.voters is not None else []
        others = [_key(survivor) for survivor in self.survivors]
        if self.voters is not None:
            others += [
                ReplicaKey(node_id=voter.node_id, directory_id=voter.directory_id)
                for voter in self.voters.voters
                if voter.directory_id is not None
            ]
        excluded += [
            other for other in dict.fromkeys(others) if other != key and other not in excluded
        ]
        endpoint = None if known is None else known.endpoint
        voter = Voter(node_id=key.node_id, directory_id=key.directory_id, endpoint=endpoint)
        removed = tuple(replica for replica in excluded if replica != key)[-REMOVED_MAX:]
        return VoterSet((voter,), removed)


def compare(survivors: Sequence[Survivor], voter: int | None) -> Comparison:
    """Compare the surviving controllers' logs, and choose the one to recover from.

    Args:
        survivors: The inspected data directories. Must not be empty.
        voter: The node to choose, or None for the node with the best log.

    Raises:
        StartError: The directories belong to different clusters, two belong to one node, another
            node has a better log than `voter`, or the chosen log is empty.
    """
    clusters = sorted({survivor.meta.cluster_id for survivor in survivors})
    if len(clusters) > 1:
        raise StartError(f"The directories belong to different clusters: {', '.join(clusters)}.")
    ids = [survivor.meta.node_id for survivor in survivors]
    if len(set(ids)) < len(ids):
        raise StartError(
            f"Two directories belong to the same node: {', '.join(map(str, sorted(ids)))}."
        )
    best = max([survivor for survivor in survivors if survivor.intact] or survivors, key=_rank)
    chosen = best
    if voter is not None:
        if voter not in ids:
            raise StartError(f"None of the directories belongs to node {voter}.")
        chosen = next(survivor for survivor in survivors if survivor.meta.node_id == voter)
        if best.intact and not chosen.intact:
            raise StartError(
                f"The log of node {voter} is damaged; node {best.meta.node_id}'s is intact."
            )
        if _rank(chosen)[:2] < _rank(best)[:2]:
            raise StartError(
                f"The log of node {voter} ends at offset {chosen.end_offset} in epoch "
                f"{chosen.last_epoch}, and the log of node {best.meta.node_id} at "
                f"{best.end_offset} in epoch {best.last_epoch}. Choose node {best.meta.node_id}, "
                f"which may have committed records that node {voter} lacks."
            )
    if chosen.intact and chosen.end_offset == LOG_START:
        # A controller that still had its log would overwrite it with the new quorum's empty state.
        raise StartError(
            f"The metadata log in {chosen.path} is empty, so a recovery from it would lose all "
            "topics. Nothing was changed. Recover from a controller whose log is intact. If there "
            "is none, restore a backup with `klamm metadata restore`."
        )
    if max(survivor.epoch for survivor in survivors) > EPOCH_MAX - EPOCH_JUMP:
        raise StartError("The survivors' epochs are too high: no higher epoch is available.")
    return Comparison(
        survivors=tuple(survivors),
        chosen=chosen,
        voters=chosen.voters,
        common_ends={
            survivor.meta.node_id: common_end(chosen, survivor)
            for survivor in survivors
            if survivor is not chosen
        },
    )


def common_end(one: Survivor, other: Survivor) -> Offset | None:
    """Return the offset up to which two logs match, or None if they share no epoch.

    Records with the same offset and epoch are always identical.
    """
    ours = _epoch_ends(one)
    theirs = _epoch_ends(other)
    shared = [epoch for epoch in ours if epoch in theirs]
    if not shared:
        return None
    latest = max(shared)
    return min(ours[latest], theirs[latest])


def _epoch_ends(survivor: Survivor) -> dict[Epoch, Offset]:
    ends = {survivor.start_epoch: survivor.start} if survivor.start_epoch >= 0 else {}
    ends.update({batch.epoch: batch.next_offset for batch in survivor.batches})
    return ends


def _rank(survivor: Survivor) -> tuple[int, int, bool, int]:
    end = survivor.last_epoch, survivor.end_offset
    return *end, survivor.can_vote, -survivor.meta.node_id


def _key(survivor: Survivor) -> ReplicaKey:
    meta = survivor.meta
    return ReplicaKey(node_id=meta.node_id, directory_id=meta.directory_id)


def _is_voter(voters: VoterSet, key: ReplicaKey, id_: NodeId) -> bool:
    return key.node_id == id_ and voters.has_voter(key)
