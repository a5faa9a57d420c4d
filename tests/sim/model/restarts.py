"""Rules for restarts and for lost data (Raft, figure 2: what must be on the disk).

- A replica restarts with the epoch and the vote on its disk. If the vote is lost, it starts in a
  later epoch without one. It starts neither as a leader nor as a candidate.
- It has everything that was durable, or knows that it has lost something, and does not forget that
  until it has recovered.
- It has recovered when it has everything up to the end of a leader's log, and a record of that
  leader's epoch is committed; or when all other voters report that their logs are empty.
"""

from tests.sim.model.messages import Messages
from tests.sim.model.values import (
    FOLLOWER,
    RESIGNED,
    UNATTACHED,
    Replica,
    Saves,
)


def restarted(
    before: Replica, last: Replica, saved: tuple[Saves, Saves], now: Replica
) -> str | None:
    """Check a restart after a crash, which may have interrupted the last step.

    Args:
        before: The state before the last step.
        last: The state after the last step.
        saved: Epoch and vote on the disk before and after the last step.
        now: The state after the restart.
    """
    if now.role not in (UNATTACHED, FOLLOWER, RESIGNED) or (
        now.vote is not None and now.vote.id == now.me.id and now.role != RESIGNED
    ):
        return f"comes back as {now.role}, having voted for {now.vote}"
    came = Saves(now.epoch, now.vote)
    if came not in saved and (now.vote is not None or now.epoch <= saved[0].epoch):
        return f"comes back with {came}, and had {saved[1]}"
    if now.committed > max(last.committed, before.committed):
        return f"comes back with {now.committed} committed, it was {last.committed}"
    if now.distrusted:
        return None
    if before.distrusted and last.distrusted:
        return "has forgotten that it is not whole"
    durable = min(before.durable, last.durable)
    if now.log.end < durable:
        return f"comes back with {now.log.end}, {durable} was durable"
    if now.log.start.offset <= durable and last.log.start.offset <= durable:
        known = last.log.cut(durable)
        found = now.log.cut(durable)
        if known.start.offset < found.start.offset:
            known = known.from_(found.start)
        elif found.start.offset < known.start.offset:
            found = found.from_(known.start)
        if known != found:
            return f"comes back with {found}, {known} was durable"
    return None


def recovered(before: Replica, messages: Messages, after: Replica) -> str | None:
    """Check that a replica which has lost data counts as recovered at the right time."""
    if before.distrusted == after.distrusted:
        return None
    if after.distrusted:
        return "is doubted without having been away"
    others = {voter.id for voter in before.voters} - {before.me.id}
    if before.log.end == 0 and others and others <= messages.empty:
        return None
    log = after.log
    first = _first_of(after)
    done = log.start.epoch == after.epoch or (first is not None and after.committed > first)
    if (
        after.role != FOLLOWER
        or messages.target is None
        or after.durable < messages.target
        or not done
    ):
        return f"is whole at {after.durable}, {messages.target} was the leader's end"
    return None


def _first_of(after: Replica) -> int | None:
    """The offset of the first record of the current epoch; None if there is none."""
    for epoch, first in zip(after.log.epochs, after.log.firsts, strict=True):
        if epoch == after.epoch:
            return first
    return None
