"""One status is made of what the controllers say, and of a local cluster's processes."""

from dataclasses import replace
from itertools import permutations

import pytest

from klamm.quorum_status import wording
from klamm.quorum_status.reasons import NoLeader, NoLeaderReason, NoVote, NoVoteReason
from klamm.quorum_status.status import (
    LocalController,
    LocalControllers,
    Process,
    QuorumState,
    combine,
)
from klamm.quorum_status.survey import OwnView, Survey
from klamm.v1 import quorum_pb2 as pb
from tests.unit.klamm.quorum_status.views import follower, leader, leaderless

NEW_DISK = NoVoteReason.NEW_DISK
RECOVERING = NoVoteReason.RECOVERING


def local(processes: str, *cut_links: str) -> LocalControllers:
    """`processes`: those of c1, c2 and c3. A link is two names with a space between them."""
    controllers = tuple(
        LocalController(id=node_id, name=f"c{node_id}", address="", process=Process(process))
        for node_id, process in enumerate(processes.split(), 1)
    )
    links = frozenset(frozenset(link.split()) for link in cut_links)
    return LocalControllers(controllers, links, cut_links)


CASES = {
    "healthy": (
        [leader(1), follower(2, 1), follower(3, 1)],
        None,
        QuorumState.LEADER,
        "active, standby, standby",
    ),
    "one is cut off": (
        [leaderless(1, 2, 3), leader(2, hears=(3,)), follower(3, 2)],
        None,
        QuorumState.LEADER,
        "leaderless, active, standby",
    ),
    "a leader is cut off, and has not noticed": (
        [leader(1, epoch=1, is_confirmed=False), leader(2, hears=(3,)), follower(3, 2)],
        None,
        QuorumState.LEADER,
        "leaderless, active, standby",
    ),
    "only the leader can be asked": (
        [leader(1, hears=(2,))],
        None,
        QuorumState.LEADER,
        "active, standby, unreachable",
    ),
    "the leader knows a new disk and an observer": (
        [leader(1, hears=(2,), observers=(3, 4))],
        None,
        QuorumState.LEADER,
        "active, standby, no vote, observer",
    ),
    "the leader still lists a controller that was removed and stopped": (
        [leader(1, observers=(4,))],
        replace(local("running running running"), removed={4: "c4"}),
        QuorumState.LEADER,
        "active, standby, standby",
    ),
    "a new disk follows": (
        [leader(1, hears=(2,), observers=(3,)), follower(3, 1, no_vote=NEW_DISK)],
        None,
        QuorumState.LEADER,
        "active, standby, no vote",
    ),
    "the old disk runs beside a new one": (
        [leader(1, observers=(3,)), follower(3, 1), follower(3, 1, no_vote=NEW_DISK)],
        None,
        QuorumState.LEADER,
        "active, standby, standby",
    ),
    "controllers were started by hand": (
        [leader(1), follower(2, 1)],
        local("down down down"),
        QuorumState.LEADER,
        "active, standby, down",
    ),
    "the confirmation is slow": (
        [
            leader(1, is_confirmed=False),
            *(follower(node, 1, is_confirmed=False) for node in (2, 3)),
        ],
        None,
        QuorumState.UNCONFIRMED_LEADER,
        "unconfirmed, unconfirmed, unconfirmed",
    ),
    "the leader was killed a moment ago": (
        [follower(2, 1)],
        local("down running running"),
        QuorumState.UNCONFIRMED_LEADER,
        "down, leaderless, unreachable",
    ),
    "two elect while one is cut off": (
        [leaderless(1, 2, 3), leaderless(2, 1), leaderless(3, 1)],
        None,
        QuorumState.NO_LEADER,
        "leaderless, leaderless, leaderless",
    ),
    "one is left": (
        [leaderless(1, 2, 3)],
        None,
        QuorumState.NO_MAJORITY,
        "leaderless, unreachable, unreachable",
    ),
    "a leader has not noticed that the others have stopped": (
        [leader(1, is_confirmed=False)],
        local("running paused down"),
        QuorumState.NO_MAJORITY,
        "unconfirmed, paused, down",
    ),
    "one is down, and the others are cut off from each other": (
        [],
        local("running running down", "c1 c2"),
        QuorumState.NO_MAJORITY,
        "unreachable, unreachable, down",
    ),
    "two have lost their disks": (
        [leaderless(1), *(leaderless(node, has_log=False, no_vote=RECOVERING) for node in (2, 3))],
        None,
        QuorumState.NO_MAJORITY,
        "leaderless, no vote, no vote",
    ),
    "one has a new disk, and another one is gone": (
        [leaderless(2, 1, no_vote=NEW_DISK), leaderless(3, 1)],
        None,
        QuorumState.NO_MAJORITY,
        "unreachable, no vote, leaderless",
    ),
    "one has a new disk, and the others elect": (
        [leaderless(1), leaderless(2, no_vote=NEW_DISK), leaderless(3)],
        None,
        QuorumState.NO_LEADER,
        "leaderless, no vote, leaderless",
    ),
    "a new cluster begins": (
        [leaderless(node, has_log=False, no_vote=RECOVERING) for node in (1, 2, 3)],
        None,
        QuorumState.NO_LEADER,
        "no vote, no vote, no vote",
    ),
    "nobody responds": ([], None, QuorumState.NO_RESPONSE, ""),
}


@pytest.mark.parametrize(
    ("views", "known", "state", "controller_states"), CASES.values(), ids=CASES
)
def test_the_status_does_not_depend_on_who_responds_first(
    views: list[OwnView], known: LocalControllers | None, state: QuorumState, controller_states: str
) -> None:
    for ordered in permutations(views):
        status = combine(Survey(ordered), known)
        assert status.state is state
        assert ", ".join(row.state for row in status.controllers) == controller_states
        problem = wording.problem(status, status.name)
        assert bool(problem) == (state is not QuorumState.LEADER)
        assert ("no majority" in problem) == (state is QuorumState.NO_MAJORITY)


def test_a_controller_that_is_cut_off_gets_no_advice_about_the_quorum() -> None:
    views = (leaderless(1, 2, 3), leader(2, hears=(3,)), follower(3, 2))
    status = combine(Survey(views), local("running running running", "c1 c2", "c1 c3"))
    assert wording.notes(status) == [
        "the network is cut: c1 c2; c1 c3",
        "c1 knows no leader: it cannot reach c2, c3",
    ]


def test_the_voter_that_would_restore_the_majority_is_named() -> None:
    status = combine(Survey((leaderless(2, 1, no_vote=NEW_DISK), leaderless(3, 1))))
    assert wording.problem(status, status.name).startswith(
        "the quorum has no majority: 2 of 3 voters are needed, but controller-2 has no vote, and "
        "controller-3 cannot reach controller-1 at c1:9093. Start them"
    )


def test_a_full_disk_is_named_as_the_cause_of_a_missing_majority() -> None:
    views = (leaderless(2, 1), leaderless(3, 1, no_vote=NoVoteReason.DISK_FULL))
    status = combine(Survey(views), local("down running running"))
    assert wording.problem(status, status.name).endswith("c1 is down, and c3 has a full disk")


def test_the_leader_tells_a_removed_controller_from_a_new_one() -> None:
    view = leader(1, observers=(4, 5))
    assert view.description is not None
    view.description.observers[0].is_removed = True
    removed, new, _ = wording.notes(combine(Survey((view,))))
    assert removed.startswith("controller-4 is not a voter: it was removed.")
    assert new.startswith("controller-5 is not a voter: it is an observer.")


def test_a_caller_without_the_right_to_describe_learns_nothing_untrue() -> None:
    views = (leader(1), follower(2, 1), follower(3, 1, no_vote=NEW_DISK), follower(4, 1))
    status = combine(Survey(tuple(replace(view, description=None) for view in views)))
    assert status.can_lose is None
    assert status.controllers[-1].state == "observer"


def test_a_healthy_quorum_has_no_notes() -> None:
    assert wording.notes(combine(Survey((leader(1), follower(2, 1), follower(3, 1))))) == []


def test_a_controller_that_only_the_caller_cannot_reach_is_explained() -> None:
    failures = {"c3:9093": "the host name does not resolve"}
    (note,) = wording.notes(combine(Survey((leader(1), follower(2, 1)), failures)))
    assert note.startswith("the active controller hears controller-3, but this client got no")
    assert "(c3:9093: the host name does not resolve)" in note


@pytest.mark.parametrize("reason", NoLeaderReason)
def test_each_reason_for_no_leader_survives_the_wire(reason: NoLeaderReason) -> None:
    why = NoLeader(reason=reason, concerned={2: "c2:1"}, voter_count=3, earlier_epoch=4)
    assert NoLeader.from_wire(why.to_wire()) == why
    assert NoLeader.from_wire(pb.NoLeader()) is None


@pytest.mark.parametrize("reason", NoVoteReason)
def test_each_reason_for_no_vote_survives_the_wire(reason: NoVoteReason) -> None:
    why = NoVote(reason=reason, detail="a segment is missing", is_id_taken=True)
    assert NoVote.from_wire(why.to_wire()) == why
    assert NoVote.from_wire(pb.NoVote()) is None
