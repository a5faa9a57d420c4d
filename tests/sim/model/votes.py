"""Rules for epochs, votes and elections.

Sources: Raft 5.1, 5.2, 5.4.1; the thesis, 4.2.3 and 9.6; KIP-595, KIP-996.

- A replica enters an epoch because a message names it, or to stand for election in the next one,
  with a vote for itself. A request for a vote by a node that is not a voter does not change the
  epoch of a replica that hears from a leader.
- A replica gives one vote in an epoch, while it knows no leader of the epoch, and only to a
  candidate whose log is at least as up to date as its own. It saves the vote before it answers. It
  also saves an epoch before it sends anything in it, except for requests for votes.
- A pre-vote changes neither epoch nor vote. A replica that hears from a leader refuses it.
- A candidate is a voter, or may still be one. It has everything that it ever acknowledged. It has
  pre-votes from a majority, or the resigning leader has named it as its successor.
- A leader has votes from a majority, including its own, for its epoch and its present log.
- An epoch has at most one leader.
"""

from tests.sim.model.messages import MESSAGES, Messages
from tests.sim.model.values import (
    BEGIN,
    CANDIDATE,
    FOLLOWER,
    GOODBYE,
    LEADER,
    NOBODY,
    PRE_VOTE,
    PROSPECTIVE,
    RESIGNED,
    UNATTACHED,
    VOTE,
    Action,
    Answered,
    Answers,
    Asked,
    Asks,
    Cause,
    Key,
    Replica,
    Saves,
)

WITHIN_AN_EPOCH = {
    UNATTACHED: {UNATTACHED, FOLLOWER, PROSPECTIVE},
    FOLLOWER: {UNATTACHED, FOLLOWER, PROSPECTIVE},
    PROSPECTIVE: {UNATTACHED, FOLLOWER, PROSPECTIVE},
    CANDIDATE: {UNATTACHED, FOLLOWER, PROSPECTIVE, CANDIDATE, LEADER},
    LEADER: {LEADER, RESIGNED},
    RESIGNED: {UNATTACHED, FOLLOWER, PROSPECTIVE, RESIGNED},
}


def seen(before: Replica, messages: Messages, cause: Cause) -> int:
    """The epoch of this replica after it has received the message."""
    match cause:
        case Asked(what=what, who=who, epoch=epoch) if what in (VOTE, BEGIN, GOODBYE):
            stranger = not messages.admits(before.voters, who)
            hears = before.role == LEADER or (before.role == FOLLOWER and before.hears)
            exempt = who.id == before.me.id or (what == VOTE and stranger and hears)
            return before.epoch if exempt else max(before.epoch, epoch)
        case Answered(what=what, epoch=epoch, leader=leader):
            exempt = what == GOODBYE and leader == NOBODY
            return before.epoch if exempt else max(before.epoch, epoch)
    return before.epoch


def epochs(before: Replica, messages: Messages, cause: Cause, after: Replica) -> str | None:
    """Check the epoch, the vote, the role and the leader."""
    base = before.epoch
    if isinstance(cause, MESSAGES) and cause.epoch > base:
        base = seen(before, messages, cause)
    if after.epoch != base:
        stands = after.epoch == base + 1 and after.role in (CANDIDATE, LEADER)
        if not stands:
            return f"enters epoch {after.epoch}, and heard of {base}"
        return _stands(before, messages, cause, after)
    if after.epoch == before.epoch:
        if after.role not in WITHIN_AN_EPOCH[before.role]:
            return f"{before.role} becomes {after.role} within an epoch"
        if after.role == LEADER and before.role == CANDIDATE:
            return _wins(before, messages, after)
    elif after.role not in (UNATTACHED, FOLLOWER):
        return f"enters an epoch of others as {after.role}"
    if after.leader != NOBODY and after.leader != messages.leader:
        return f"takes {after.leader} for the leader, it is {messages.leader}"
    given = before.vote if after.epoch == before.epoch else None
    return None if after.vote == given else _votes(messages, cause, after, given)


def _votes(messages: Messages, cause: Cause, after: Replica, given: Key | None) -> str | None:
    if given is not None:
        return f"voted for {given}, and now for {after.vote}"
    if not isinstance(cause, Asked) or cause.what != VOTE or cause.who != after.vote:
        return f"votes for {after.vote}, who has not asked"
    if messages.leader != NOBODY:
        return f"votes in an epoch that {messages.leader} leads"
    return None


def _stands(before: Replica, messages: Messages, cause: Cause, after: Replica) -> str | None:
    me = before.me
    voters = before.voters
    if after.vote != me:
        return "stands, and votes for another"
    if after.distrusted or before.distrusted:
        return "stands without all that it acknowledged"
    leaving = len(before.records) > 1 and before.records[-1][0] >= before.committed
    if not messages.admits(voters, me) and not (
        leaving and messages.admits(before.records[-2][1], me)
    ):
        return "stands, and is not a voter"
    if isinstance(cause, MESSAGES) and cause.successors[:1] == (me.id,):
        return None
    granted = messages.granted.get((PRE_VOTE, before.epoch, before.log.last), frozenset()) - {me.id}
    if not messages.majority(before, len(granted)):
        return f"stands with pre-votes of {sorted(granted)}"
    return None


def _wins(before: Replica, messages: Messages, after: Replica) -> str | None:
    granted = messages.granted.get((VOTE, before.epoch, before.log.last), frozenset())
    granted -= {before.me.id}
    if not messages.majority(before, len(granted)):
        return f"leads with votes of {sorted(granted)}"
    if messages.saved != Saves(after.epoch, before.me):
        return f"leads, and its own vote is not on its disk: {messages.saved}"
    return None


def check_messages(
    before: Replica, messages: Messages, cause: Cause, after: Replica, actions: list[Action]
) -> str | None:
    """Check messages about votes and epochs, in order."""
    saved = messages.saved
    for action in actions:
        if isinstance(action, Saves):
            saved = action
        elif isinstance(action, Answers) and action.granted:
            assert isinstance(cause, Asked)
            wrong = _grants(before, cause, after, saved)
            if wrong:
                return wrong
        elif saved.epoch < after.epoch and not (isinstance(action, Asks) and action.what == VOTE):
            return f"says {action} in epoch {after.epoch}, which is not on its disk"
    return None


def _grants(before: Replica, cause: Asked, after: Replica, saved: Saves) -> str | None:
    if before.distrusted:
        return f"grants a {cause.what} without all that it acknowledged"
    assert cause.end is not None
    if cause.end < before.log.last:
        return f"grants a {cause.what} to {cause.end}, and has {before.log.last}"
    if cause.what == PRE_VOTE:
        hears = before.role == LEADER or (before.role == FOLLOWER and before.hears)
        return "grants a pre-vote, and hears a leader" if hears else None
    if (after.epoch, after.vote) != (cause.epoch, cause.who) or saved != Saves(*after[1:3]):
        return f"grants a vote, and has {saved} on its disk"
    return None
