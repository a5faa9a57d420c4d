"""A leader transfers its leadership on request, without losing records."""

from dataclasses import replace

import pytest

from controller.raft.effects import (
    AcceptProposal,
    Commit,
    Effects,
    HandOver,
    ProposalRefusal,
    RefuseProposal,
    RefuseTransfer,
    Renounce,
    SendRequest,
    SendResponse,
    TransferRefusal,
)
from controller.raft.events import (
    LogFlushed,
    Moment,
    ProposalMade,
    RequestReceived,
    ResponseReceived,
    StreamLost,
    TimePassed,
    TransferRequested,
)
from controller.raft.messages import (
    EndQuorumEpochRequest,
    FetchRequest,
    FetchResponse,
    Refusal,
)
from controller.raft.state import Candidate, Follower, Leader, RaftState, Resigned, Role, Unattached
from controller.raft.step import step
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from tests.unit.controller.raft.voter import (
    EPOCH,
    FOLLOWER,
    LOG,
    ME,
    NOW,
    PROSPECTIVE,
    RESIGNED,
    THREE,
    TWO,
    UNATTACHED,
    at,
    fetch,
    key,
    leader,
    voter,
)
from tests.unit.controller.raft.world import RaftWorld

CALL = 9


def led(**ends: int) -> RaftState:
    """Voter 1 leads, and its log ends at 6. The others have the same log, or end at the given
    offsets."""
    state = leader()
    for node, name in ((2, "two"), (3, "three")):
        if (end := ends.get(name, 6)) >= 0:
            state, _ = fetched(state, node, end)
    return state


def fetched(state: RaftState, node: int, end: int, now: Moment = NOW) -> tuple[RaftState, Effects]:
    log_end = at(end, state.log.epoch_at(Offset(end - 1)))
    request = fetch(log_end, high_watermark=min(end, state.high_watermark))
    return step(state, RequestReceived(100 + node, key(node), request), now)


def asked(state: RaftState, target: NodeId | None, now: Moment = NOW) -> tuple[RaftState, Effects]:
    return step(state, TransferRequested(CALL, state.epoch, target), now)


def proposed(state: RaftState, count: int = 1) -> tuple[RaftState, Effects]:
    event = ProposalMade(
        call=4, epoch=EPOCH, base_offset=state.log.end_offset, count=count, records=()
    )
    return step(state, event, NOW)


def refused(why: TransferRefusal) -> RefuseTransfer:
    return RefuseTransfer(CALL, why)


def is_taking_proposals(state: RaftState) -> bool:
    _, effects = proposed(state)
    return any(isinstance(effect, AcceptProposal) for effect in effects)


def test_a_target_with_all_records_is_named_as_first_successor_at_once() -> None:
    state, effects = asked(led(), THREE)
    assert isinstance(state.role, Resigned)
    end_request = EndQuorumEpochRequest(epoch=EPOCH, successors=(THREE, TWO))
    assert SendRequest(THREE, end_request) in effects
    assert SendRequest(TWO, end_request) in effects
    assert effects[-2:] == (Renounce(EPOCH), HandOver(CALL, THREE))


def test_a_fetch_from_a_resigned_leader_returns_the_order_of_successors() -> None:
    """The response may arrive before EndQuorumEpoch, and the follower must not compete with the
    target."""
    state, _ = asked(led(), THREE)
    _, effects = fetched(state, 2, 6)
    refusal = FetchResponse(
        refusal=Refusal.NOT_LEADER_OR_FOLLOWER,
        epoch=EPOCH,
        leader=NO_NODE,
        successors=(THREE, TWO),
    )
    assert effects == (SendResponse(102, refusal),)
    _, effects = asked(led(), THREE)
    parked = [effect.response for effect in effects if isinstance(effect, SendResponse)]
    assert parked == [refusal, refusal]


@pytest.mark.parametrize("after", ["nothing", "a campaign of its own"])
def test_a_follower_waits_for_the_target_whichever_message_arrives_first(after: str) -> None:
    request = FetchRequest(
        epoch=EPOCH, log_end=LOG.end, high_watermark=Offset(0), max_bytes=1, max_wait_ms=1
    )
    state = voter(replace(FOLLOWER, fetch=request))
    turn_ms = NOW.now_ms + (state.config.election_backoff_max_ms >> 1)

    def answer(*successors: NodeId) -> ResponseReceived:
        refusal = FetchResponse(
            refusal=Refusal.NOT_LEADER_OR_FOLLOWER,
            epoch=EPOCH,
            leader=NO_NODE,
            successors=successors,
        )
        return ResponseReceived(TWO, request, refusal)

    first, effects = step(state, answer(ME, THREE), NOW)
    assert isinstance(first.role, Candidate)
    assert sum(isinstance(effect, SendRequest) for effect in effects) == 2
    second, effects = step(state, answer(THREE, ME), NOW)
    assert effects == ()
    assert second.next_deadline_ms == turn_ms
    end_request = EndQuorumEpochRequest(epoch=EPOCH, successors=(THREE, ME))
    if after == "a campaign of its own":
        second = voter(replace(PROSPECTIVE, leader=TWO))
    second, _ = step(second, RequestReceived(7, key(2), end_request), NOW)
    assert second.role == Follower(leader=TWO, lost=True, deadline_ms=turn_ms)


def test_pending_writes_are_committed_first_while_new_ones_are_refused() -> None:
    state, _ = proposed(led())
    state, effects = asked(state, THREE)
    assert isinstance(state.role, Leader), "THREE lacks the proposal"
    assert effects == ()
    _, effects = proposed(state)
    assert effects == (RefuseProposal(4, ProposalRefusal.HANDING_OVER, Offset(7)),)
    # TWO acknowledges the record. It is committed, but the target THREE lacks it.
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    state, effects = fetched(state, 2, 7)
    assert Commit(Offset(7)) in effects
    assert isinstance(state.role, Leader)
    state, effects = fetched(state, 3, 7)
    assert isinstance(state.role, Resigned)
    assert effects[-1] == HandOver(CALL, THREE)


def test_the_transfer_waits_until_the_targets_records_are_committed() -> None:
    """With five voters, the leader and the target are no majority."""
    state, _ = proposed(led(two=5))
    state, _ = asked(state, THREE)
    state, _ = fetched(state, 3, 7)
    # The leader's own fsync is not done. The target has everything, but it is not committed.
    assert isinstance(state.role, Leader)
    state, effects = step(state, LogFlushed(Offset(7), 0), NOW)
    assert isinstance(state.role, Resigned)
    assert effects[0] == Commit(Offset(7))
    assert effects[-1] == HandOver(CALL, THREE)


@pytest.mark.parametrize(
    "target",
    [pytest.param(ME, id="itself"), pytest.param(NodeId(9), id="nobody")],
)
def test_only_another_voter_can_be_the_target(target: NodeId) -> None:
    state, effects = asked(led(), target)
    assert effects == (refused(TransferRefusal.NOT_A_VOTER),)
    assert is_taking_proposals(state)


@pytest.mark.parametrize("role", [FOLLOWER, UNATTACHED, RESIGNED])
def test_a_follower_refuses_a_transfer(role: Role) -> None:
    state = voter(role)
    assert asked(state, THREE) == (state, (refused(TransferRefusal.NOT_LEADER),))


def test_a_transfer_is_refused_in_another_epoch_or_before_leadership_is_claimed() -> None:
    state = led()
    _, effects = step(state, TransferRequested(CALL, Epoch(EPOCH - 1), THREE), NOW)
    assert effects == (refused(TransferRefusal.NOT_LEADER),)
    _, effects = asked(leader(committed=5), THREE)
    assert effects == (refused(TransferRefusal.NOT_LEADER),)


def test_a_transfer_to_a_target_that_is_down_or_far_behind_delays_no_write() -> None:
    state, effects = asked(led(three=-1), THREE)
    assert effects == (refused(TransferRefusal.SILENT),)
    assert is_taking_proposals(state)
    state, effects = asked(led(three=3), THREE)
    assert effects == (refused(TransferRefusal.LAGGING),)
    assert is_taking_proposals(state)
    # TWO and the leader are a majority. THREE last fetched a fetch timeout ago.
    later = Moment(now_ms=NOW.now_ms + 601, random=0.5)
    state, _ = fetched(led(), 2, 6, later)
    _, effects = asked(state, THREE, later)
    assert effects == (refused(TransferRefusal.SILENT),)


def test_a_transfer_waits_for_a_target_that_has_just_begun_to_follow() -> None:
    """Just after an election, it has not acknowledged the epoch's first record yet."""
    state, effects = asked(led(three=5), THREE)
    assert effects == ()
    state, effects = fetched(state, 3, 6)
    assert HandOver(CALL, THREE) in effects


def test_a_recovering_voter_cannot_be_the_target() -> None:
    state = led()
    assert isinstance(state.role, Leader)
    two, three = state.role.progress
    role = replace(state.role, progress=(two, replace(three, recovering=True)))
    state = replace(state, role=role)
    assert asked(state, THREE) == (state, (refused(TransferRefusal.RECOVERING),))
    _, effects = asked(state, None)
    assert effects[-1] == HandOver(CALL, TWO)


def test_a_second_transfer_is_refused_while_the_first_is_in_progress() -> None:
    state, _ = asked(proposed(led())[0], THREE)
    state, effects = step(state, TransferRequested(10, EPOCH, TWO), NOW)
    assert effects == (RefuseTransfer(10, TransferRefusal.IN_PROGRESS),)
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    _, effects = fetched(state, 3, 7)
    assert effects[-1] == HandOver(CALL, THREE)


def test_a_transfer_to_a_slow_target_fails_and_writes_continue() -> None:
    state, _ = asked(proposed(led())[0], THREE)
    due = Moment(now_ms=NOW.now_ms + state.config.election_timeout_ms, random=0.5)
    assert state.next_deadline_ms <= due.now_ms
    early = Moment(now_ms=due.now_ms - 1, random=0.5)
    state, _ = step(state, TimePassed(), early)
    assert not is_taking_proposals(state)
    state, effects = step(state, TimePassed(), due)
    assert effects[0] == refused(TransferRefusal.TIMED_OUT)
    assert is_taking_proposals(state)


def test_a_transfer_fails_at_once_if_the_target_disconnects() -> None:
    state, _ = asked(proposed(led())[0], THREE)
    same, effects = step(state, StreamLost(TWO), NOW)
    assert effects == ()
    assert not is_taking_proposals(same)
    state, effects = step(state, StreamLost(THREE), NOW)
    assert effects == (refused(TransferRefusal.SILENT),)
    assert is_taking_proposals(state)


def test_a_transfer_fails_if_the_leader_is_deposed() -> None:
    state, _ = asked(proposed(led())[0], THREE)
    end_request = EndQuorumEpochRequest(epoch=Epoch(EPOCH + 1), successors=())
    state, effects = step(state, RequestReceived(7, key(2), end_request), NOW)
    assert isinstance(state.role, Unattached)
    assert refused(TransferRefusal.NOT_LEADER) in effects


def test_without_a_target_any_voter_with_all_records_takes_over() -> None:
    """A leader does this when it is stopped."""
    state, effects = asked(led(two=4), None)
    assert effects[-1] == HandOver(CALL, THREE)
    state, _ = proposed(led())
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    state, effects = asked(state, None)
    assert effects == ()
    state, effects = fetched(state, 2, 7)
    assert effects[-1] == HandOver(CALL, TWO)


def test_a_transfer_takes_milliseconds_and_reaches_its_target() -> None:
    """It takes a few round trips and fsyncs, but no pre-vote and no timeout."""
    for seed in range(10):
        world = RaftWorld(2_000 + seed)
        world.run(3_000)
        old = world.leader()
        target = next(disk for disk in world.disks if disk != old)
        world.transfer(target)
        world.run(world.now_ms + 25)
        assert world.leader() == target
        assert [node for ms, node, _ in world.claims if ms >= 3_000] == [target]


def test_another_voter_is_elected_if_the_target_dies_during_the_transfer() -> None:
    """The others elect after their turn, as after a resign."""
    world = RaftWorld(77)
    world.run(3_000)
    old = world.leader()
    target = next(disk for disk in world.disks if disk != old)
    world.propose("before")
    world.run(world.now_ms + 20)
    world.transfer(target)
    assert world.handed_over == 1
    world.crash(target)
    world.run(world.now_ms + 2_000)
    assert world.leader() not in (None, target)
    assert ("before") in [value for _, value in world.committed]
