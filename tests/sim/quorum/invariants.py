"""What must hold after every step, for all nodes and their disks.

 1  There is at most one leader in an epoch.
 2  A leader has all records that were committed in earlier epochs.
 3  A committed record is durable on a majority of the voters.
 4  A leader's log only grows.
 5  A committed record stays at its offset.
 6  An offset and an epoch identify one record, and the epoch before it (log matching).
 7  A voter gives one vote in an epoch, even if it crashes, and saves it before it answers. A leader
    has such votes from a majority.
 8  A follower acknowledges only what is durable.
 9  Committed records are never truncated, and no leader asks for that.
10  Epochs and high watermarks never decrease.
11  A leader claims its epoch when it knows everything that was committed before.
12  A log begins at 0 or at the end of a snapshot on the disk; snapshots end at or below the high
    watermark.
13  A leader never loads a snapshot. A snapshot has the committed records and voters.
14  Voters change one at a time, by the leader of the epoch, after the last change is committed.
15  A node that has lost records neither votes nor stands for election until it has recovered them.

What clients may see is checked in clients.py.
"""

from typing import TYPE_CHECKING

from controller.raft.membership import current_voters
from controller.raft.messages import FetchRequest, Request, VoteRequest
from controller.raft.state import Leader, RaftState, SavedState
from controller.raft.voters import VoterSet, majorities_overlap, voters_at
from klamm.common.ids import NodeId, OffsetAndEpoch
from tests.sim.quorum.disk import Batch, Disk, Entry

if TYPE_CHECKING:
    from tests.sim.quorum.node import Node


class Invariants:
    """Checks all nodes against everything that has happened so far."""

    def __init__(self) -> None:
        self.committed: list[tuple[int, str]] = []
        """(epoch, payload) by offset: all records that any node has called committed."""
        self.commit_epochs: list[int] = []
        """For each committed record, the epoch in which it was first called so."""
        self.voters: list[tuple[int, VoterSet]] = []
        """The offsets and values of committed Voters records."""
        self.last_voters: tuple[NodeId, ...] = ()
        """The voters of which a majority made the last commit."""
        self.leaders: dict[int, int] = {}
        self.votes: dict[tuple[int, int], int] = {}
        """(directory id, epoch) → the candidate that got the vote."""
        self.looked_at: set[tuple[int, int, OffsetAndEpoch]] = set()
        """(directory id, epoch, end of the candidate's log) for each vote."""
        self.records: dict[tuple[int, int], tuple[int, str]] = {}
        self.applied: dict[int, int] = {}
        self.elections = 0
        self.changes = 0
        self.truncations = 0

    def stepped(self, node: "Node", before: RaftState) -> None:
        state = node.state
        assert state is not None
        assert state.epoch >= before.epoch, f"node {node.id}: the epoch fell"
        assert state.high_watermark >= before.high_watermark, f"node {node.id}: committed less"
        assert state.refused_truncation is None, f"node {node.id} is to cut what is committed"
        if isinstance(state.role, Leader):
            other = self.leaders.setdefault(state.epoch, node.id)
            assert other == node.id, f"{other} and {node.id} lead epoch {state.epoch}"
            if isinstance(before.role, Leader) and before.epoch == state.epoch:
                assert state.log.end_offset >= before.log.end_offset, "a leader's log shrank"

    def counted(self, node: "Node", epoch: int, granting: tuple[NodeId, ...]) -> None:
        """7. A new leader has votes from a majority, saved before now, and given for its present
        log."""
        assert node.state is not None
        if not node.world.look_at_votes:
            return
        log_end = node.disk.chain().end
        assert len(granting) >= node.state.voters.majority, f"node {node.id} leads by {granting}"
        for node_id in granting:
            voter = node.world.nodes[node_id]
            disk = _counted_disk(node, voter)
            if not voter.is_new_disk:
                given = self.votes.get((disk, epoch))
                assert given == node.id, f"node {node.id} counts {node_id}'s vote, which is {given}"
                assert node_id == node.id or (disk, epoch, log_end) in self.looked_at, (
                    f"node {node.id} counts {node_id}'s vote, which was given to another log"
                )

    def elected(self, node: "Node", epoch: int) -> None:
        """2. Leader completeness: a new leader's log has everything that was committed in earlier
        epochs.

        Later epochs may have committed more by now, if the votes arrived late. Such a leader cannot
        commit anything.
        """
        self.elections += 1
        end = self._committed_before(epoch)
        assert node.disk.end_offset >= end, (
            f"node {node.id} leads epoch {epoch} with {node.disk.end_offset} of {end} records"
        )
        if end:
            assert node.disk.entries[end - 1] == self.committed[end - 1], (
                f"node {node.id} leads epoch {epoch} without the last committed record"
            )

    def _committed_before(self, epoch: int) -> int:
        """The end of the records that were committed in earlier epochs than this one."""
        end = len(self.committed)
        while end and self.commit_epochs[end - 1] >= epoch:
            end -= 1
        return end

    def appended(self, node: "Node", batch: Batch) -> None:
        """6. Log matching (Raft 5.3), by induction: the same offset and epoch mean the same record,
        with the same epoch before it."""
        base = batch.base_offset
        before = node.disk.entries[base - 1][0] if base else 0
        for index, payload in enumerate(batch.payload):
            place = (base + index, batch.epoch)
            record = (before, payload)
            known = self.records.setdefault(place, record)
            assert known == record, f"node {node.id}: two records at {place}: {known}, {record}"
            before = batch.epoch

    def committed_to(self, node: "Node", high_watermark: int) -> None:
        """3 and 5. Checks the records that this node newly calls committed, and the disks of all
        voters."""
        begin = self.applied.get(node.id, 0)
        entries = node.disk.entries
        known = min(len(self.committed), high_watermark)
        if entries[begin:known] != self.committed[begin:known]:
            where = next(at for at in range(begin, known) if entries[at] != self.committed[at])
            raise AssertionError(
                f"node {node.id} commits {entries[where]} at {where}, "
                f"it was {self.committed[where]}"
            )
        assert node.state is not None
        if high_watermark > known:
            self.voters += [
                (batch.end_offset - 1, batch.voters)
                for batch in node.disk.batches
                if batch.voters is not None and known < batch.end_offset <= high_watermark
            ]
            self.committed += entries[known:high_watermark]
            self.commit_epochs += [node.state.epoch] * (high_watermark - known)
        self.applied[node.id] = max(begin, high_watermark)
        if high_watermark == len(self.committed) and high_watermark > known:
            self.last_voters = node.state.voters.ids
        if high_watermark > known or not node.world.faults.change_every_ms:
            # A disk may have acknowledged the record, and been wiped before a majority had it.
            first = high_watermark > known and not node.world.faults.wiped_disk
            lost = self._copies_lost(node, high_watermark - 1) if first else self._disks_lost(node)
            self._durable_at_majority(node, high_watermark - 1, node.state.voters.ids, lost)

    def _disks_lost(self, node: "Node") -> int:
        return sum(voter.is_new_disk for voter in node.world.voters)

    def _copies_lost(self, node: "Node", offset: int) -> int:
        """How many voters had this record on a disk that has since been replaced. The leader may
        count their acknowledgements, because it cannot know that."""
        entry = self.committed[offset]
        return sum(
            any(_holds(disk, offset, entry) for disk in voter.former_disks)
            for voter in node.world.voters
            if voter.is_new_disk
        )

    def changing(self, node: "Node", voters: VoterSet) -> None:
        """14. The leader has committed in its epoch, the last change is committed, and both sets
        have a majority in common. Called before the record is written.

        A later epoch may have committed by now: a leader that is cut off may append a change that
        will never be committed.
        """
        assert node.state is not None
        self.changes += 1
        end, before = [(-1, node.config.voters), *node.disk.voters()][-1]
        assert end < len(self.committed), f"node {node.id} changes {before.ids} at {end} too soon"
        assert node.state.epoch in self.commit_epochs, f"node {node.id} has committed nothing yet"
        assert majorities_overlap(before, voters), f"{before.ids} and {voters.ids}"

    def _durable_at_majority(
        self, node: "Node", offset: int, ids: tuple[NodeId, ...], lost: int = 0
    ) -> None:
        """3. Checks that a record is durable on a majority of these voters, not counting `lost`
        disks.

        A node that is recovering lost records counts as if it had them: it may not vote before it
        does, and a leader may learn late what the node acknowledged before.
        """
        entry = self.committed[offset]
        voters = [peer for peer in node.world.nodes if peer.id in ids]
        holders = [
            voter.id
            for voter in voters
            if not voter.is_new_disk
            and (voter.disk.decay.ails or _holds(voter.disk, offset, entry))
        ]
        assert len(holders) > len(voters) // 2 - lost, (
            f"node {node.id} commits {offset}, durable at {holders} only"
        )

    def claimed(self, node: "Node", end_offset: int) -> None:
        """11. A leader that claims its epoch knows everything that was committed before it."""
        assert node.state is not None
        assert node.machine.end == end_offset, f"node {node.id} claims before it has applied"
        end = self._committed_before(node.state.epoch)
        assert end_offset >= end, f"node {node.id} claims at {end_offset}, {end} are committed"

    def voters_below(self, end: int) -> VoterSet:
        """The voters according to the last committed Voters record below `end`."""
        return [voters for offset, voters in self.voters if offset < end][-1]

    def loading(self, node: "Node", snapshot_id: OffsetAndEpoch) -> None:
        """13. Checks a snapshot that a node is about to load."""
        assert not node.leads, f"node {node.id} leads, and loads a snapshot"
        self.committed_to(node, snapshot_id.offset)
        self.knows_voters(node)

    def knows_voters(self, node: "Node") -> None:
        """13. Checks that a node knows the committed voters, whether from a snapshot or from its
        log."""
        state = node.state
        assert state is not None
        if self.voters and state.high_watermark > self.voters[0][0]:
            known = voters_at(state.voter_history, state.high_watermark)
            said = self.voters_below(state.high_watermark)
            assert known == said, f"node {node.id} takes {known} for the voters, it is {said}"

    def on_disk(self, node: "Node") -> None:
        """12. Checks the start of the log and the snapshots after all effects of a step."""
        state = node.state
        disk = node.disk
        assert state is not None
        assert disk.start == state.log.start, f"node {node.id}: another start on its disk"
        assert disk.start.offset == 0 or disk.start in disk.snapshots, (
            f"node {node.id}: no snapshot where its log begins, {disk.start}"
        )
        assert all(snapshot.offset <= state.high_watermark for snapshot in disk.snapshots), (
            f"node {node.id}: a snapshot of what is not committed"
        )

    def truncating(self, node: "Node", to: int) -> None:
        self.truncations += 1
        assert to >= self.applied.get(node.id, 0), f"node {node.id} truncates committed records"

    def truncated(self, node: "Node") -> None:
        """3. Checks after a truncation that committed records are still on a majority of the
        disks."""
        if self.committed:
            end = len(self.committed)
            lost = self._disks_lost(node)
            self._durable_at_majority(node, end - 1, self.last_voters, lost)

    def whole_again(self, node: "Node") -> None:
        """15. Checks that a node which has recovered has again what it had helped to commit."""
        assert node.state is not None
        if node.id < node.world.faults.voters and not node.state.has_voter(node.config.key):
            node.is_new_disk = True
        self.truncated(node)

    def crashed(self, node: "Node") -> None:
        self.applied.pop(node.id, None)

    def saved(self, node: "Node", saved: SavedState) -> None:
        """7. A saved vote counts as given, even if the candidate never gets it."""
        if saved.voted_for is not None:
            self._one_vote(node, saved.epoch, saved.voted_for.node_id)

    def voted(self, node: "Node", candidate: int, request: Request) -> None:
        """7 and 15. Checks a granted vote when it is sent."""
        assert isinstance(request, VoteRequest)
        assert self._is_believed(node), f"node {node.id} votes, and is not whole"
        if request.pre_vote:
            return
        epoch = request.epoch
        self._one_vote(node, epoch, candidate)
        self.looked_at.add((node.config.directory_id.int, epoch, request.log_end))
        if not node.world.look_at_votes:
            return
        saved = node.disk.saved
        assert saved is not None, f"node {node.id} votes with nothing on its disk"
        assert saved.epoch >= epoch, f"node {node.id} votes in {epoch}, {saved.epoch} on disk"
        if saved.epoch == epoch:
            assert saved.voted_for is not None, f"node {node.id}: no vote on disk"
            assert saved.voted_for.node_id == candidate, f"node {node.id}: another on disk"

    def _is_believed(self, node: "Node") -> bool:
        return not (node.world.look_at_trust and node.disk.decay.recovery_reason)

    def _one_vote(self, node: "Node", epoch: int, candidate: int) -> None:
        voter = node.config.directory_id.int
        other = self.votes.setdefault((voter, epoch), candidate)
        assert other == candidate, f"node {node.id} votes for {other} and {candidate} in {epoch}"

    def requesting(self, node: "Node", request: Request) -> None:
        match request:
            case VoteRequest(pre_vote=True, log_end=log_end) if log_end.offset == 0:
                pass  # A node with an empty log asks whether all others' are empty too.
            case VoteRequest() if not self._is_believed(node):
                raise AssertionError(f"node {node.id} stands for election, and is not whole")
            case FetchRequest(log_end=log_end):
                assert log_end.offset <= node.disk.durable_end, (
                    f"node {node.id} acknowledges {log_end.offset}, "
                    f"durable is {node.disk.durable_end}"
                )
            case _:
                pass


def _counted_disk(node: "Node", voter: "Node") -> int:
    """The one that this node takes for the voter's."""
    assert node.state is not None
    known = current_voters(node.state).find(voter.config.me)
    disk_id = None if known is None else known.directory_id
    return (disk_id or voter.config.directory_id).int


def _holds(disk: Disk, offset: int, entry: Entry) -> bool:
    return disk.durable_end > offset and disk.entries[offset] == entry
