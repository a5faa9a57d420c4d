"""Rules for the log (Raft 5.3; KIP-101, KIP-595, KIP-630).

- A leader appends only in its own epoch: first a record when it is elected, then proposals, after
  it has claimed the epoch and unless it is transferring the leadership.
- A follower appends what its leader sends in response to a fetch from the end of its log.
- A follower truncates its log where it differs from the leader's, but no committed records.
- A log begins at 0 or at the end of a snapshot on the disk, which has only committed records.
- A downloaded snapshot replaces the whole log, and ends above the replica's high watermark.
- Records are durable once an fsync has covered them, and only durable records are acknowledged.
"""

from tests.sim.model.messages import Messages
from tests.sim.model.values import (
    CHANGE,
    FETCH,
    FETCH_SNAPSHOT,
    LEADER,
    PROPOSED,
    TRIM,
    VERIFIED,
    WRITTEN,
    Action,
    Answered,
    Answers,
    Asks,
    Cause,
    End,
    Flushed,
    Log,
    Named,
    Replica,
)


def log(before: Replica, messages: Messages, cause: Cause, after: Replica) -> str | None:
    """Check changes of the records, of the log's start, and of what is durable."""
    old = before.log
    new = after.log
    if old is new or old == new:
        return _durable(before, cause, after, before.durable)
    if isinstance(cause, Named) and cause.what == VERIFIED:
        return _installed(before, cause, after)
    if isinstance(cause, Named) and cause.what == TRIM:
        end = cause.end
        assert end is not None
        if end not in before.snapshots or end.offset > before.committed or new != old.from_(end):
            return f"begins its log at {new.start}"
        return _durable(before, cause, after, before.durable)
    if after.role == LEADER:
        return _led(before, messages, cause, after) or _durable(
            before, cause, after, before.durable
        )
    if not isinstance(cause, Answered) or cause.what != FETCH:
        return f"its log changes from {old.last} to {new.last}"
    return _followed(before, messages, cause, after)


def _led(before: Replica, messages: Messages, cause: Cause, after: Replica) -> str | None:
    old = before.log
    new = after.log
    if new.end <= old.end or new != old.plus(after.epoch, new.end - old.end):
        return f"a leader changes its log from {old} to {new}"
    if before.role == LEADER:
        asked = isinstance(cause, Named) and cause.what in (PROPOSED, CHANGE)
        if not asked and after.records is before.records:
            return f"a leader appends without being asked: {cause}"
        if before.committed < messages.term:
            return "a leader appends before its first record is committed"
        if messages.moving:
            return "a leader appends while it hands over"
    return None


def _followed(before: Replica, messages: Messages, told: Answered, after: Replica) -> str | None:
    old = before.log
    new = after.log
    if told.who.id != messages.leader or told.epoch != after.epoch or told.asked != after.epoch:
        return f"takes {told.who}, of {told.epoch}, for the leader that it follows"
    if not told.good or told.end != old.last:
        return f"changes its log by what was asked at {told.end}"
    if told.diverging is not None:
        mine = old.end_of(told.diverging.epoch)
        parted = mine.epoch == told.diverging.epoch
        to = min(mine.offset, told.diverging.offset) if parted else mine.offset
        if new != old.cut(to) or to < before.committed:
            return f"cuts its log from {old.last} to {new.last}, and {told.diverging} was said"
        return _durable(before, told, after, min(before.durable, to))
    grown: Log = old
    for offset, epoch, count in told.batches:
        if offset != grown.end or not grown.last.epoch <= epoch <= after.epoch:
            return f"appends {offset} of {epoch} to a log that ends at {grown.last}"
        grown = grown.plus(epoch, count)
    if new != grown:
        return f"appends {told.batches} to {old.last}, and has {new.last}"
    return _durable(before, told, after, before.durable)


def _installed(before: Replica, cause: Named, after: Replica) -> str | None:
    end = cause.end
    new = after.log
    assert end is not None
    if before.role == LEADER or end.offset <= before.committed:
        return f"installs {end}, and has committed {before.committed}"
    if new != Log(end, (), (), end.offset) or after.committed != end.offset:
        return f"installs {end}, and begins at {new.start}, {after.committed} committed"
    if after.snapshots != (end,) or after.voters != cause.voters:
        return f"installs {end} of {cause.voters}, and has {after.snapshots}, {after.voters}"
    return _durable(before, cause, after, end.offset)


def _durable(before: Replica, cause: Cause, after: Replica, was: int) -> str | None:
    if isinstance(cause, Flushed) and cause.valid:
        was = max(was, cause.end)
    return None if after.durable == was <= after.log.end else f"takes {after.durable} for durable"


def snapshots(before: Replica, cause: Cause, after: Replica) -> str | None:
    """Check the snapshots on the disk."""
    start = after.log.start
    if start.offset > 0 and start not in after.snapshots:
        return f"begins at {start}, and has no such snapshot"
    if after.snapshots != before.snapshots and isinstance(cause, Named) and cause.what == WRITTEN:
        end = cause.end
        assert end is not None
        if end.offset > before.committed or not before.log.has(end):
            return f"holds a snapshot of {end}, which is not committed"
    return None


def _is_durable(replica: Replica, end: End) -> bool:
    return end.offset <= replica.durable and replica.log.has(end)


def check_messages(
    before: Replica, messages: Messages, after: Replica, actions: list[Action]
) -> str | None:
    """Check messages about the log. A step may acknowledge records that it truncates afterwards."""
    for action in actions:
        if isinstance(action, Asks):
            if (
                action.what == FETCH
                and action.end is not None
                and not (_is_durable(after, action.end) or _is_durable(before, action.end))
            ):
                return f"acknowledges {action.end}, {after.durable} is durable"
            if action.what == FETCH_SNAPSHOT and action.position > 0:
                assert action.end is not None
                had = messages.chunks.get(action.end, 0)
                if action.position > had:
                    return f"goes on with {action.end} at {action.position}, and has {had}"
        elif isinstance(action, Answers) and action.fetched:
            wrong = _answers(after.log, messages, action)
            if wrong:
                return wrong
    return None


def _answers(log: Log, messages: Messages, action: Answers) -> str | None:
    """Check a leader's response to a fetch."""
    waiting = messages.asks.get(action.call)
    if not waiting:
        return "answers a fetch that nobody waits for"
    end = waiting[0]
    if action.records_from is not None and (action.records_from != end.offset or not log.has(end)):
        return f"sends records from {action.records_from} to who has {end}"
    if action.diverging is not None:
        mine = log.end_of(end.epoch)
        if log.has(end) or action.diverging.offset != mine.offset:
            return f"says that {end} parts at {action.diverging}"
    return None
