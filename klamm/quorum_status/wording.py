"""Describes the quorum's state in words, for errors, `/readyz`, commands and the console.

The functions return clauses, which `sentence` turns into sentences. The `names` argument maps
controller ids to display names. Nodes and libraries do not know any names, so their messages use
ids.
"""

from collections.abc import Callable, Container
from typing import assert_never

from klamm.common.errors import NO_MAJORITY
from klamm.common.formatting import join_names
from klamm.quorum_status.reasons import NoLeader, NoLeaderReason, NoVote, NoVoteReason
from klamm.quorum_status.status import (
    ControllerState,
    ControllerStatus,
    QuorumState,
    QuorumStatus,
    majority_of,
)

Names = Callable[[int], str]
NO_NAMES: Names = "controller {}".format

SEE_RECOVER = "see `klamm quorum recover --help`"

START_ALL_ADVICE = (
    "a controller with an empty log votes only when all other voters have responded, so start "
    "them all, and check that their host names resolve"
)
"""Advice for a controller that has an empty log and cannot reach some voters."""

LOGS_LOST_ADVICE = (
    "this controller's log is empty, and it votes only if all voters began with empty logs "
    "together. If this persists while all of them are running, disks were lost. If one of them "
    f"still has its log, keep that disk, and {SEE_RECOVER}. If none has, restore a backup with "
    "`klamm metadata restore`, or restart all controllers to begin a new cluster without topics"
)
"""Advice for a controller that has an empty log and can reach every voter.

Starting a new cluster requires a restart, because each running controller remembers the first
directory id that it saw for every other voter.
"""

_START_THEM = "Start them or repair the network"
_IF_LOST = f"if they are lost permanently, {SEE_RECOVER}"

_MISSING = {
    ControllerState.DOWN: ("is down", "are down"),
    ControllerState.PAUSED: ("is paused", "are paused"),
    ControllerState.NO_VOTE: ("has no vote", "have no vote"),
}
"""The singular and plural phrases for voters that cannot vote."""
_FULL = ("has a full disk", "have full disks")


def sentence(clause: str) -> str:
    """Add a full stop to a clause, and capitalize it unless it starts with a node's name."""
    is_name = "-" in clause.partition(" ")[0]
    return f"{clause if is_name else clause[0].upper() + clause[1:]}."


def problem(status: QuorumStatus, names: Names = NO_NAMES) -> str:
    """Explain why the quorum has no active controller, or return "" if it has one."""
    explainer = status.explainer
    match status.state:
        case QuorumState.LEADER:
            return ""
        case QuorumState.NO_RESPONSE:
            details = failures(status)
            return f"no controller responded: {details}" if details else "no controller responded"
        case QuorumState.UNCONFIRMED_LEADER:
            return _unconfirmed(status, names)
        case QuorumState.NO_MAJORITY if not status.electable:
            return _too_few(status)
    if explainer is None or explainer.no_leader is None:
        return "the quorum has no leader"
    why = explainer.no_leader
    if status.state is QuorumState.NO_MAJORITY and why.reason is NoLeaderReason.ELECTING:
        # The controller itself does not know that some of the voters that it reaches have no vote.
        return (
            f"{_too_few(status)}, and {names(explainer.id)} cannot reach "
            f"{_concerned(why, names)}. {_START_THEM}; {_IF_LOST}"
        )
    return no_leader(explainer.id, why, names)


def failures(status: QuorumStatus) -> str:
    """Describe the failure at each address that did not respond."""
    return "; ".join(f"{address}: {what}" for address, what in status.survey.failures.items())


def _unconfirmed(status: QuorumStatus, names: Names) -> str:
    views = status.survey.views
    view = max((view for view in views if view.leader_id is not None), key=lambda view: view.epoch)
    assert view.leader_id is not None
    leader = names(view.leader_id)
    is_silent = all(other.id != view.leader_id for other in views)
    return (
        f"the leader of epoch {view.epoch}, {leader}, "
        f"{'does not respond, and ' if is_silent else ''}is not confirmed by a majority"
    )


def _too_few(status: QuorumStatus) -> str:
    missing: dict[tuple[str, str], list[str]] = {}
    for voter in status.voters:
        if voter.state in _MISSING:
            words = _FULL if voter.has_full_disk else _MISSING[voter.state]
            missing.setdefault(words, []).append(voter.name)
    causes = [
        f"{join_names(names)} {of_one if len(names) == 1 else of_several}"
        for (of_one, of_several), names in missing.items()
    ]
    missing_count = sum(map(len, missing.values()))
    voter_count = len(status.voters)
    are_enough_left = voter_count - missing_count >= majority_of(voter_count)
    if status.local and status.local.cuts and are_enough_left:
        causes.append(f"the network is cut ({'; '.join(status.local.cuts)})")
    return f"{NO_MAJORITY}: {_needed(voter_count)}, but {', and '.join(causes)}"


def no_leader(node_id: int, why: NoLeader, names: Names = NO_NAMES) -> str:
    """Explain why one controller has no leader, and what to do about it."""
    name = names(node_id)
    concerned = _concerned(why, names)
    match why.reason:
        case NoLeaderReason.NOT_ACCEPTED:
            leader = ", ".join(names(other) for other in why.concerned)
            return (
                f"the others follow {leader} in epoch {why.earlier_epoch}, and do not accept "
                f"{name} as a voter: if it was removed, empty its directory and restart it"
            )
        case NoLeaderReason.QUORUM_NOT_FOUND:
            return (
                f"{name} has not found a quorum to join: start the controllers listed in "
                "controller.quorum.bootstrap.servers. The first controller of a new cluster needs "
                "`kafka-storage format --standalone`"
            )
        case NoLeaderReason.OTHER_CLUSTER:
            return (
                f"{name} finds another cluster id at {', '.join(why.concerned.values())}: format "
                "all controllers with the same cluster id, or correct the addresses of the voters. "
                "A data directory keeps its cluster id until it is emptied"
            )
        case NoLeaderReason.NO_MAJORITY:
            advice = _IF_LOST if why.has_log else START_ALL_ADVICE
            return (
                f"{NO_MAJORITY}, as far as {name} can tell: {_needed(why.voter_count)}, and it "
                f"cannot reach {concerned}. {_START_THEM}; {advice}"
            )
        case NoLeaderReason.BEHIND_BROKER:
            return (
                f"broker {why.broker_id} has applied the metadata log up to offset "
                f"{why.applied_offset}, but neither {name} nor any voter that it reaches has these "
                f"records, so one may be on an old copy of its disk. Bring back {concerned}. To "
                "give up the records instead, stop all brokers that have applied them"
            )
        case NoLeaderReason.EMPTY_LOG:
            advice = START_ALL_ADVICE if why.concerned else LOGS_LOST_ADVICE
            return f"the quorum has not elected a leader yet: {advice}"
        case NoLeaderReason.ELECTING:
            advice = (
                f"{_needed(why.voter_count)}. If this persists, too many of them are paused or "
                "have no vote, which their /readyz shows; if their disks are lost permanently, "
                f"{SEE_RECOVER}"
            )
            if not why.concerned:
                return f"the quorum has not elected a leader yet: {advice}"
            return (
                f"{name} knows no leader, and cannot reach {concerned}. Start them, or repair "
                f"the network or their advertised.listeners. To elect a leader, {advice}"
            )
    assert_never(why.reason)


def no_vote(node_id: int, why: NoVote, name: str = "this controller") -> str:
    """Explain why one controller cannot vote, and how to fix that."""
    option = f"--id {name if name.partition('-')[2].isdigit() else node_id}"
    match why.reason:
        case NoVoteReason.RECOVERING:
            detail = f": {why.detail}" if why.detail else ""
            return f"{name} has no vote until its log is complete again{detail}"
        case NoVoteReason.DISK_NOT_COMMITTED:
            return f"{name} has no vote until the leader has committed its directory id"
        case NoVoteReason.DISK_FULL:
            return f"{name} does not count for the majority while its disk is full: free some space"
        case NoVoteReason.JOINING:
            reason = why.detail or "it needs a leader and a copy of the log"
            return f"{name} cannot vote until auto-join has added it to the voter set: {reason}"
        case NoVoteReason.NEW_DISK:
            return (
                f"{name} is not a voter: its disk is new, and the voter set still has its former "
                f"disk. If that is lost, run `klamm quorum replace {option}` before you stop "
                "another controller"
            )
        case NoVoteReason.REMOVED:
            change = "replace" if why.is_id_taken else "add"
            return (
                f"{name} is not a voter: it was removed. Stop it, or add it again with "
                f"`klamm quorum {change} {option} --readmit`"
            )
        case NoVoteReason.OBSERVER:
            return (
                f"{name} is not a voter: it is an observer. Add it with "
                f"`klamm quorum add {option}` or `kafka-metadata-quorum add-controller`, or set "
                "controller.quorum.auto.join.enable=true"
            )
    assert_never(why.reason)


def notes(status: QuorumStatus, *, explained: Container[int] = ()) -> list[str]:
    """List details to show after `problem`: network cuts, and who has no vote or no leader.

    Args:
        explained: The ids of controllers whose lack of a leader needs no note.
    """
    found = []
    if status.local is not None and status.local.cuts and status.electable:
        found.append(f"the network is cut: {'; '.join(status.local.cuts)}")
    for controller in status.controllers:
        if controller.no_vote is not None:
            found.append(no_vote(controller.id, controller.no_vote, controller.name))
        elif (
            controller.view is not None
            and controller.view.no_leader is not None
            and controller.id not in explained
        ):
            found.append(_own_view(controller.id, controller.view.no_leader, status.name))
    working = (ControllerState.ACTIVE, ControllerState.STANDBY)
    hidden = [
        controller
        for controller in status.controllers
        if controller.state in working and not controller.view
    ]
    if hidden and status.local is None:
        survey_failures = status.survey.failures
        causes = [
            f"{controller.address}: {survey_failures[controller.address]}"
            for controller in hidden
            if controller.address in survey_failures
        ]
        why = f" ({'; '.join(causes)})" if causes else ""
        hidden_names = join_names([controller.name for controller in hidden])
        found.append(
            f"the active controller hears {hidden_names}, but this "
            f"client got no response there{why}. From outside a container network, give it the "
            "published ports of all controllers"
        )
    return found


def _own_view(node_id: int, why: NoLeader, names: Names) -> str:
    """Like `no_leader`, but without advice about the majority, which the others may have."""
    if why.reason not in (NoLeaderReason.NO_MAJORITY, NoLeaderReason.ELECTING):
        return no_leader(node_id, why, names)
    unreachable = ", ".join(names(other) for other in why.concerned)
    cause = f": it cannot reach {unreachable}" if unreachable else ""
    return f"{names(node_id)} knows no leader{cause}"


def role(controller: ControllerStatus) -> str:
    """Return a controller's Raft role, qualified with "(no vote)" or "(unconfirmed)" if needed."""
    if controller.view is None or controller.view.description is None:
        return controller.state if controller.is_absent else "unknown"
    description = controller.view.description
    if controller.state is ControllerState.OBSERVER:
        return "observer"
    if controller.state is ControllerState.NO_VOTE:
        return f"{description.responder_role} (no vote)"
    if description.leader_id == controller.id and controller.state is not ControllerState.ACTIVE:
        # This leader has not yet noticed that it lost its majority.
        return f"{description.responder_role} (unconfirmed)"
    return description.responder_role


def tolerance(voter_count: int, healthy_count: int) -> str:
    """Describe how many more voters can fail, as in "3 voters, 3 healthy: 1 more can fail"."""
    can_lose = healthy_count - majority_of(voter_count)
    counts = f"{voter_count} voter{'' if voter_count == 1 else 's'}, {healthy_count} healthy"
    return f"{counts}: no majority" if can_lose < 0 else f"{counts}: {can_lose} more can fail"


def _concerned(why: NoLeader, names: Names) -> str:
    return ", ".join(f"{names(other)} at {at}" for other, at in why.concerned.items())


def _needed(voter_count: int) -> str:
    return f"{majority_of(voter_count)} of {voter_count} voters are needed"
