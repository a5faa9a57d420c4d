"""A single voter in any role, for table tests.

By default it is voter 1 of three, in epoch 5, with this LOG:

    epoch  1 1 1 3 3|end offset 5
    offset 0 1 2 3 4
"""

from dataclasses import replace
from uuid import UUID

from controller.raft.effects import Effects, SendResponse
from controller.raft.events import (
    Moment,
    ProposalMade,
    RequestReceived,
    ResponseReceived,
    TimePassed,
)
from controller.raft.messages import (
    FetchedBatch,
    FetchRequest,
    FetchResponse,
    Request,
    Response,
    VoteRequest,
    VoteResponse,
)
from controller.raft.state import (
    Candidate,
    Follower,
    Leader,
    Progress,
    Prospective,
    RaftState,
    Resigned,
    Role,
    SavedState,
    Step,
    Unattached,
    restore,
)
from controller.raft.step import step
from controller.raft.voters import ReplicaKey
from klamm.common.ids import NO_NODE, DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.epochs import EpochChain
from tests.unit.controller.raft.world import config

LOG = EpochChain().append(Epoch(1), 3).append(Epoch(3), 2)
EPOCH = Epoch(5)
ME = NodeId(1)
TWO = NodeId(2)
THREE = NodeId(3)
NOW = Moment(now_ms=10_000, random=0.5)

UNATTACHED = Unattached(deadline_ms=10_100)
FOLLOWER = Follower(leader=TWO, deadline_ms=10_600)
LOST = Follower(leader=TWO, deadline_ms=10_010, lost=True)
PROSPECTIVE = Prospective(leader=NodeId(-1), deadline_ms=10_200, granted=frozenset({ME}))
CANDIDATE = Candidate(deadline_ms=10_300, granted=frozenset({ME}))
RESIGNED = Resigned(deadline_ms=10_400)
ROLES: dict[str, Role] = {
    "unattached": UNATTACHED,
    "follower": FOLLOWER,
    "lost follower": LOST,
    "prospective": PROSPECTIVE,
    "candidate": CANDIDATE,
    "resigned": RESIGNED,
}


def at(offset: int, epoch: int) -> OffsetAndEpoch:
    return OffsetAndEpoch(epoch=Epoch(epoch), offset=Offset(offset))


def key(node: int) -> ReplicaKey:
    return ReplicaKey(node_id=NodeId(node), directory_id=DirectoryId(UUID(int=node)))


def voter(role: Role, *, voted_for: int | None = None, log: EpochChain = LOG) -> RaftState:
    """Voter 1 in the given role, in EPOCH."""
    state = restore(config(1), SavedState(epoch=EPOCH), log, (), NOW)
    mine = isinstance(role, Candidate | Leader | Resigned)
    voted = ME if mine and voted_for is None else voted_for
    return replace(state, role=role, voted_for=None if voted is None else key(voted))


def leader(*, committed: int = 6) -> RaftState:
    """Voter 1 as leader of EPOCH. Its log is LOG and its own first batch at offset 5. It claims
    leadership when that is committed."""
    log = LOG.append(EPOCH, 1)
    progress = tuple(
        Progress(node_id=node_id, fetched_ms=9_900, begin_epoch_due_ms=10_200)
        for node_id in (TWO, THREE)
    )
    role = Leader(
        epoch_start=Offset(5), first_batch_end=Offset(6), progress=progress, claimed=committed >= 6
    )
    state = voter(role, log=log)
    return replace(state, high_watermark=Offset(committed), flushed=log.end_offset)


def ask(state: RaftState, sender: int, request: Request) -> tuple[RaftState, Effects]:
    return step(state, RequestReceived(7, key(sender), request), NOW)


def answer_of(effects: Effects) -> Response:
    """The only response to call 7."""
    answers = [effect.response for effect in effects if isinstance(effect, SendResponse)]
    assert len(answers) == 1, effects
    return answers[0]


def is_granted(effects: Effects) -> bool:
    answer = answer_of(effects)
    assert isinstance(answer, VoteResponse)
    return answer.vote_granted


def later(now_ms: int) -> Moment:
    return Moment(now_ms=now_ms, random=NOW.random)


def prospective(node: int = 1) -> RaftState:
    state = restore(config(node), SavedState(epoch=EPOCH), LOG, (), NOW)
    state, _ = step(state, TimePassed(), later(state.next_deadline_ms))
    assert isinstance(state.role, Prospective)
    return state


def answered(
    state: RaftState, sender: int, *, granted: bool, pre_vote: bool = False, moment: Moment = NOW
) -> Step:
    """Step the response of `sender` to this voter's vote or pre-vote."""
    request = VoteRequest(epoch=state.epoch, log_end=LOG.end, pre_vote=pre_vote)
    response = VoteResponse(
        epoch=state.epoch,
        leader=NO_NODE,
        vote_granted=granted,
        directory_id=key(sender).directory_id,
    )
    return step(state, ResponseReceived(NodeId(sender), request, response), moment)


def fresh_leader() -> RaftState:
    """An elected leader whose first batch is not durable yet."""
    return replace(leader(committed=0), flushed=Offset(5))


def proposal(state: RaftState, base: int, count: int = 1, epoch: Epoch = EPOCH) -> Step:
    event = ProposalMade(
        call=9, epoch=epoch, base_offset=Offset(base), count=count, records=("x",) * count
    )
    return step(state, event, NOW)


def fetch(
    end: OffsetAndEpoch, *, high_watermark: int = 0, read_round: int = 0, wait_ms: int = 500
) -> FetchRequest:
    return FetchRequest(
        epoch=EPOCH,
        log_end=end,
        high_watermark=Offset(high_watermark),
        max_bytes=1_000,
        max_wait_ms=wait_ms,
        read_round=read_round,
    )


def batch(base: int, epoch: int, count: int) -> FetchedBatch:
    return FetchedBatch(base_offset=Offset(base), epoch=Epoch(epoch), count=count)


def following(log: EpochChain = LOG, epoch: Epoch = EPOCH) -> RaftState:
    """A follower of TWO, whose fetch has no response yet."""
    role = Follower(leader=TWO, deadline_ms=10_600, retry_ms=NOW.now_ms)
    state = restore(config(1), SavedState(epoch=epoch), log, (), NOW)
    state, effects = step(replace(state, role=role), TimePassed(), NOW)
    assert len(effects) == 1
    return state


def fetched(
    state: RaftState,
    *,
    diverging: OffsetAndEpoch | None = None,
    batches: tuple[FetchedBatch, ...] = (),
    high_watermark: int = 0,
) -> tuple[RaftState, Effects]:
    """Step the leader's response to the fetch of a follower from `following`."""
    role = state.role
    assert isinstance(role, Follower)
    assert role.fetch is not None
    response = FetchResponse(
        epoch=state.epoch,
        leader=TWO,
        diverging=diverging,
        batches=batches,
        high_watermark=Offset(high_watermark),
    )
    return step(state, ResponseReceived(NodeId(2), role.fetch, response), NOW)
