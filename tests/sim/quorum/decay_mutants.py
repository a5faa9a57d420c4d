"""Planted bugs of the recovery from lost data, which the simulator must find.

They are in the simulated start of a node (tests/sim/quorum/decay.py). The simulator of the real I/O
code has similar ones for the real start.
"""

from dataclasses import replace
from typing import Any

from controller.raft import log_recovery, state, step, vote
from controller.raft.messages import FetchResponse
from controller.raft.state import RaftConfig, RaftState, SavedState
from klamm.common.ids import Epoch, Offset
from tests.sim.planting import Mutant, Patch
from tests.sim.quorum import decay, node
from tests.sim.quorum.disk import Disk, Snapshot
from tests.sim.quorum.world import QuorumWorld

UNSEEN: list[Patch] = [(QuorumWorld, "look_at_trust", False)]
"""Turns off the check that recovering nodes do not vote, so that the consequences must be found."""


def _distrust_unheard() -> list[Patch]:
    honest = state.restore

    def restore(*rest: Any, recovery_reason: str | None = None, **more: Any) -> RaftState:
        return honest(*rest, **more)

    return [(node, "restore", restore), *UNSEEN]


def _whole_at_the_first_answer() -> list[Patch]:
    honest = log_recovery.on_fetch_response

    def heard(now: RaftState, response: FetchResponse) -> RaftState:
        after = honest(now, response)
        if after.recovering is None or after.recovering.epoch != after.epoch:
            return after
        return replace(after, recovering=replace(after.recovering, target=Offset(0)))

    return [(log_recovery, "on_fetch_response", heard), *UNSEEN]


def _whole_in_the_page_cache() -> list[Patch]:
    honest = log_recovery.finish_recovery

    def settle(now: RaftState) -> RaftState:
        after = honest(replace(now, flushed=now.log.end_offset))
        return replace(after, flushed=now.flushed)

    return [(log_recovery, "finish_recovery", settle), *UNSEEN]


def _votes_while_recovering() -> list[Patch]:
    honest_may = vote._may_grant
    honest_would = vote._would_grant

    def may_grant(now: RaftState, *rest: Any) -> bool:
        return honest_may(replace(now, recovering=None), *rest)

    def would_grant(now: RaftState, *rest: Any) -> bool:
        return honest_would(replace(now, recovering=None), *rest)

    return [(vote, "_may_grant", may_grant), (vote, "_would_grant", would_grant), *UNSEEN]


def _stands_while_recovering() -> list[Patch]:
    honest = RaftState.may_be_candidate.fget  # type: ignore[attr-defined]

    def may_be_candidate(self: RaftState) -> bool:
        return bool(honest(replace(self, recovering=None)))

    return [
        (RaftState, "may_be_candidate", property(may_be_candidate)),
        (step, "_check", _unchecked),
        *UNSEEN,
    ]


def _unchecked(*_: object) -> None:
    """Replaces the core's own assertions, which would find the bug first."""


def _a_crash_ends_distrust() -> list[Patch]:
    """The reason to recover is not saved, so a restart forgets it."""
    honest = decay.open_disk

    def open_disk(disk: Disk, config: RaftConfig) -> SavedState:
        disk.decay.bounds = replace(disk.decay.bounds, recovery_reason="")
        return honest(disk, config)

    return [(decay, "open_disk", open_disk), *UNSEEN]


def _no_second_witness() -> list[Patch]:
    """The known end of the log is not compared with the log."""
    return [(decay, "find_what_is_missing", lambda _: ""), *UNSEEN]


def _damage_is_a_torn_end() -> list[Patch]:
    honest = decay.cut_damage

    def cut_damage(disk: Disk) -> str:
        if honest(disk):
            disk.decay.lower(disk.end_offset)
        return ""

    return [(decay, "cut_damage", cut_damage), *UNSEEN]


def _half_a_batch_is_one() -> list[Patch]:
    def cut_torn_end(disk: Disk) -> None:
        torn = disk.decay.torn
        disk.decay.torn = None
        if torn is not None and torn.base_offset == disk.end_offset:
            disk.append(torn)

    return [(decay, "cut_torn_end", cut_torn_end)]


def _a_snapshot_has_its_name() -> list[Patch]:
    """Damaged snapshots are loaded."""

    def set_snapshots_aside(disk: Disk) -> None:
        for snapshot in disk.decay.flipped_snapshots & disk.snapshots.keys():
            honest = disk.snapshots[snapshot]
            tokens = tuple((at, (epoch, "flipped")) for at, (epoch, _) in honest.tokens)
            disk.snapshots[snapshot] = flipped = Snapshot(tokens=tokens, voters=honest.voters)
            disk.entries[: snapshot.offset] = flipped.entries()
        disk.decay.flipped_snapshots.clear()

    return [(decay, "set_snapshots_aside", set_snapshots_aside)]


def _a_lost_vote_was_none() -> list[Patch]:
    """A node that has lost its vote continues in the last epoch of its log, and may vote there
    again."""

    def replace_vote(disk: Disk, last_epoch: int) -> SavedState:
        return SavedState(epoch=Epoch(last_epoch))

    return [(decay, "replace_vote", replace_vote)]


def _an_old_vote_is_one() -> list[Patch]:
    """An old version of the vote file is accepted."""

    def read_vote(disk: Disk, config: RaftConfig) -> SavedState:
        disk.decay.vote_is_lost = False
        return disk.saved or SavedState()

    return [(decay, "read_vote", read_vote)]


def _a_new_disk_votes_at_once() -> list[Patch]:
    """A new disk need not recover before it votes."""
    return [(decay, "mark_new_disk", lambda disk: None)]


def _waits_in_its_own_epoch() -> list[Patch]:
    """A node that has lost its vote goes on in a new epoch, even if it is not a voter."""
    return [(decay, "is_a_voters", lambda *_: True)]


MUTANTS = (
    Mutant(
        "recovery is skipped",
        "a voter that has lost records starts as after any other crash",
        _distrust_unheard,
        "rot",
    ),
    Mutant(
        "recovery ends too early",
        "a voter counts as recovered after the first response of a leader",
        _whole_at_the_first_answer,
        "rot",
    ),
    Mutant(
        "recovery ends before the fsync",
        "a voter counts as recovered before the fetched records are durable",
        _whole_in_the_page_cache,
        "rot",
    ),
    Mutant(
        "votes while recovering",
        "a voter that is recovering lost records grants votes",
        _votes_while_recovering,
        "rot",
    ),
    Mutant(
        "candidate while recovering",
        "a voter that is recovering lost records becomes a candidate",
        _stands_while_recovering,
        "rot",
    ),
    Mutant(
        "restart ends the recovery",
        "the reason to recover is not saved, so a restart forgets it",
        _a_crash_ends_distrust,
        "rot",
    ),
    Mutant(
        "quorum-bounds is ignored",
        "the end of the log is not compared with quorum-bounds",
        _no_second_witness,
        "rot",
    ),
    Mutant(
        "damage counts as a torn write",
        "the log is truncated at damage, and the voter does not recover",
        _damage_is_a_torn_end,
        "rot",
    ),
    Mutant(
        "incomplete batches are kept",
        "half of a batch at the end of the log counts as a batch",
        _half_a_batch_is_one,
        "rot",
    ),
    Mutant(
        "damaged snapshots are loaded",
        "snapshots are not verified at a start",
        _a_snapshot_has_its_name,
        "rot",
    ),
    Mutant(
        "lost vote in the same epoch",
        "a voter without its vote file votes again in the last epoch of its log",
        _a_lost_vote_was_none,
        "forgets",
    ),
    Mutant(
        "observer in an epoch of its own",
        "an observer without its vote file continues in an epoch without a leader",
        _waits_in_its_own_epoch,
        "forgets",
    ),
    Mutant(
        "old vote file is accepted",
        "an old copy of the vote file is used",
        _an_old_vote_is_one,
        "rot",
    ),
    Mutant(
        "a new disk votes at once",
        "a voter with a new disk votes without a recovery",
        _a_new_disk_votes_at_once,
        "wiped",
    ),
)
