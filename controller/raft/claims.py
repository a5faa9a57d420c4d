"""Keeps a voter on an old copy of its disk from electing a leader that lacks committed records.

Such a voter has forgotten records that it helped to commit, and cannot know that. Others may:

- A broker *claims* how far it has applied the log. While it repeats that, the voter supports no
  candidate whose log lacks those records, not even itself. With intact disks, such a candidate
  could not win anyway, so this delays no election. A claim is void if every voter has answered, and
  none has such a log: the records are then lost, or the claim is false.
- After a start, the claims have yet to arrive. For RESTART_WAIT_MS, the voter therefore supports
  only a candidate whose log is known to be the latest of all voters' logs. The wait ends early once
  the voter has caught up with a leader.

A voter that supports nobody still asks for pre-votes, because the requests and their responses show
where each log ends.

See docs/decisions/080-brokers-vouch-for-the-log.md.
"""

from controller.raft.events import ClaimReceived, Moment
from controller.raft.state import Answer, BrokerClaim, RaftState
from klamm.common.frozen import replace
from klamm.common.ids import LOG_START, NEVER_MS, NodeId, OffsetAndEpoch
from klamm.quorum_status.events import VoteRefusal

RESTART_WAIT_MS = 1_900
"""With the startup jitter and one election, a restart takes at most two seconds longer."""

CLAIMS_MAX = 16
"""Only the claims with the highest offsets are kept."""

ANSWER_VALID_MS = 5_000
"""A voter without a leader asks all others at least every two seconds."""


def is_news(state: RaftState, broker_id: NodeId, applied: OffsetAndEpoch) -> bool:
    """Whether `on_claim` would change anything. Raft's own rule covers what this log contains."""
    return _is_needed(state, applied) or any(claim.broker_id == broker_id for claim in state.claims)


def on_claim(state: RaftState, event: ClaimReceived, moment: Moment) -> RaftState:
    claims = [
        claim
        for claim in state.claims
        if claim.broker_id != event.broker_id and claim.until_ms > moment.now_ms
    ]
    if _is_needed(state, event.applied):
        claims.append(BrokerClaim(event.broker_id, event.applied, moment.now_ms + event.valid_ms))
    claims.sort(key=lambda claim: -claim.applied.offset)
    return replace(state, claims=tuple(claims[:CLAIMS_MAX]))


def _is_needed(state: RaftState, applied: OffsetAndEpoch) -> bool:
    # A voter with an empty log votes only if all logs are empty (see `log_recovery`).
    return state.log.end_offset > LOG_START and _lacks(state.log.end, applied)


def _lacks(log_end: OffsetAndEpoch, applied: OffsetAndEpoch) -> bool:
    return log_end.offset < applied.offset or log_end.epoch < applied.epoch


def on_answer(
    state: RaftState, voter: NodeId, log_end: OffsetAndEpoch | None, moment: Moment
) -> RaftState:
    """Note where another voter's log ends, if that may matter."""
    if log_end is None or voter not in state.others or not (state.claims or is_waiting(state)):
        return state
    others = tuple(answer for answer in state.answers if answer.voter != voter)
    answer = Answer(voter, log_end, moment.now_ms + ANSWER_VALID_MS)
    return replace(state, answers=(*others, answer))


def on_caught_up(state: RaftState) -> RaftState:
    """Note that the log has all committed records. Other logs may have changed too."""
    if not state.answers and not is_waiting(state):
        return state
    return replace(state, answers=(), restart_wait_end_ms=NEVER_MS)


def is_waiting(state: RaftState) -> bool:
    return state.restart_wait_end_ms != NEVER_MS


def refusal(state: RaftState, log_end: OffsetAndEpoch, now_ms: int) -> VoteRefusal | None:
    """Why this voter supports no candidate with such a log, or None if it may."""
    if not state.claims and not is_waiting(state):
        return None
    ends = _all_log_ends(state, now_ms)
    if any(_lacks(log_end, claim.applied) for claim in _valid_claims(state, ends, now_ms)):
        return VoteRefusal.BEHIND_BROKER
    if now_ms < state.restart_wait_end_ms and is_waiting(state):
        return VoteRefusal.JUST_STARTED if ends is None or log_end < max(ends) else None
    return None


def blocking_claim(state: RaftState, now_ms: int) -> BrokerClaim | None:
    """A claim that neither this voter's log nor that of any voter that answers can satisfy."""
    known = (state.log.end, *_answered(state, now_ms).values())
    claims = _valid_claims(state, _all_log_ends(state, now_ms), now_ms)
    unmet = (claim for claim in claims if all(_lacks(end, claim.applied) for end in known))
    return next(unmet, None)


def silent_voters(state: RaftState, now_ms: int) -> list[NodeId]:
    """The other voters whose logs are unknown."""
    answered = _answered(state, now_ms)
    return [voter for voter in state.others if voter not in answered]


def _valid_claims(
    state: RaftState, ends: list[OffsetAndEpoch] | None, now_ms: int
) -> list[BrokerClaim]:
    return [
        claim
        for claim in state.claims
        if claim.until_ms > now_ms
        and (ends is None or not all(_lacks(end, claim.applied) for end in ends))
    ]


def _all_log_ends(state: RaftState, now_ms: int) -> list[OffsetAndEpoch] | None:
    """The ends of all voters' logs; None if one is unknown."""
    if silent_voters(state, now_ms):
        return None
    return [state.log.end, *_answered(state, now_ms).values()]


def _answered(state: RaftState, now_ms: int) -> dict[NodeId, OffsetAndEpoch]:
    return {
        answer.voter: answer.log_end
        for answer in state.answers
        if answer.until_ms > now_ms and answer.voter in state.others
    }
