"""Rules for changes of the voters (KIP-853; the thesis, chapter 4, and its correction of 2015).

- The last voter set in the log is in force, committed or not. If it is truncated, the one
  before it is.
- A leader changes one voter at a time. Before that, it must have committed a record of its epoch,
  and the last change.
- When a leader is elected, and when a voter fetches whose directory id is not in the log, it may
  write down directory ids, but not change the set of nodes.
- A leader that is not a voter any more goes on until that change is committed, but does not count
  for majorities.
"""

from tests.sim.model.messages import Messages
from tests.sim.model.values import (
    CHANGE,
    LEADER,
    TRIM,
    VERIFIED,
    Answered,
    Asked,
    Cause,
    Key,
    Named,
    Replica,
    Voters,
    VotersRecord,
)


def members(before: Replica, messages: Messages, cause: Cause, after: Replica) -> str | None:
    """Check the voter sets in the log."""
    if after.role == LEADER and len(after.records) > 1:
        done = after.records[-1][0] < after.committed
        if done and not any(voter.id == after.me.id for voter in after.voters):
            return "leads, and is not a voter any more"
    old = before.records
    new = after.records
    if new is old and after.log.end >= before.log.end:
        return None
    if isinstance(cause, Named) and cause.what in (VERIFIED, TRIM):
        return None if new[-1] == old[-1] or cause.what == VERIFIED else "a trim changes voters"
    kept: tuple[VotersRecord, ...] = tuple(record for record in old if record[0] < after.log.end)
    if isinstance(cause, Answered):
        kept += () if after.role == LEADER else cause.records
    if new == kept:
        return None
    if after.role != LEADER or new[:-1] != kept or not before.log.end <= new[-1][0] < after.log.end:
        return f"takes {new} for the voters, and was told {kept}"
    changed = _differ(kept[-1][1], new[-1][1])
    if before.role != LEADER:
        return f"is elected, and changes {sorted(changed)}" if changed else None
    asked = isinstance(cause, Named) and cause.what == CHANGE
    named = isinstance(cause, Asked) and not cause.doubted and cause.who in new[-1][1]
    if len(changed) > 1 or not (asked or (named and not changed)):
        return f"changes {changed} at once, because of {cause}"
    if before.committed < messages.term or before.records[-1][0] >= before.committed:
        return f"changes {changed}, {before.committed} is committed, not {before.records[-1][0]}"
    return None


def _differ(one: Voters, other: Voters) -> set[int]:
    """The ids of voters that are in only one of the sets. A directory id may become known without
    being a difference."""
    found: set[int] = set()
    for member in one + other:
        here = _find(one, member.id)
        there = _find(other, member.id)
        if here is None or there is None or (here.disk != there.disk and here.disk is not None):
            found.add(member.id)
    return found


def _find(voters: Voters, node_id: int) -> Key | None:
    return next((voter for voter in voters if voter.id == node_id), None)
