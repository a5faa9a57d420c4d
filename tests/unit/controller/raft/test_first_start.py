"""Voters with an empty disk, which is either new or was wiped.

If the voters come from the configuration, no record in the log names their disks. A wiped voter and
one that was never reached could then elect each other and begin a second history (KAFKA-14077).
"""

from uuid import UUID

import pytest

from controller.raft.effects import SendRequest
from controller.raft.events import Moment, RequestReceived, ResponseReceived, TimePassed
from controller.raft.messages import VoteRequest, VoteResponse
from controller.raft.state import RaftState, SavedState, restore
from controller.raft.step import step
from klamm.common.ids import NO_NODE, DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.epochs import EpochChain
from tests.unit.controller.raft.voter import answer_of, key
from tests.unit.controller.raft.world import NewDisks, config, heal, shake

ONE = NodeId(1)
TWO = NodeId(2)
THREE = NodeId(3)
EMPTY = EpochChain().end


class VoteAtOnce(NewDisks):
    """A planted bug: voters with an empty disk vote at once."""

    doubted = False


def with_one_wiped_disk(kind: type[NewDisks], seed: int) -> tuple[NewDisks, NodeId, NodeId]:
    """Records on two disks, of which one is then wiped while the other is down. The third disk is
    empty."""
    without: list[NodeId] = []
    while not without:  # The first leader may be elected before the last voter may vote.
        world = kind(seed)
        world.until_all_have_a_vote()
        without = [node for node, disk in world.disks.items() if not disk.batches]
        seed += 100
    behind = without[seed % len(without)]
    world.isolate(behind)
    world.run(world.now_ms + 5_000)
    assert world.propose("acknowledged")
    world.run(world.now_ms + 2_000)
    assert world.committed[-1][1] == "acknowledged"
    down, lost = (disk for disk in world.disks if disk != behind)
    world.crash(down)
    world.wipe(lost)
    world.cut = set()
    world.claims.clear()
    return world, down, lost


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_wiped_disk_and_an_empty_one_elect_no_leader(seed: int) -> None:
    world, down, lost = with_one_wiped_disk(NewDisks, seed)
    world.run(world.now_ms + 20_000)
    assert not world.claims
    assert world.recovery_reason == {lost: "new"}
    world.start(down)
    world.run(world.now_ms + 8_000)
    assert world.propose("last"), "a voter without the records leads"
    world.run(world.now_ms + 3_000)
    values = [value for _, value in world.committed]
    assert "acknowledged" in values
    assert values[-1] == "last"
    assert not world.recovery_reason, "the empty disk did not get the records"


def test_the_previous_test_finds_the_planted_bug() -> None:
    found = 0
    for seed in range(4):
        world, _, _ = with_one_wiped_disk(VoteAtOnce, seed)
        try:
            world.run(world.now_ms + 20_000)
            found += bool(world.claims)
        except AssertionError:
            found += 1
    assert found == 4


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3, 5])
def test_the_first_leader_is_elected_without_waiting_for_a_timeout(size: int) -> None:
    for seed in range(20):
        world = NewDisks(seed, size)
        world.run(3_000)
        assert not world.recovery_reason
        assert world.claims
        assert world.claims[0][0] <= 1_000, (seed, world.claims)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_the_first_start_succeeds_in_spite_of_crashes(seed: int) -> None:
    """Voters crash at any point of it."""
    world = NewDisks(seed, (3, 5)[seed % 2])
    for _ in range(40):
        world.run(world.now_ms + world.rng.randint(1, 60))
        shake(world)
    heal(world)
    world.run(world.now_ms + 8_000)
    assert world.propose("last"), "no leader after all faults ended"
    world.run(world.now_ms + 3_000)
    assert not world.recovery_reason


# ── by hand ──────────────────────────────────────────────────────────────────────────────────


def new_voter() -> RaftState:
    moment = Moment(now_ms=0, random=0.5)
    return restore(config(1), SavedState(), EpochChain(), (), moment, recovery_reason="new")


def asked(state: RaftState) -> tuple[RaftState, tuple[VoteRequest, ...]]:
    moment = Moment(now_ms=state.next_deadline_ms, random=0.5)
    state, effects = step(state, TimePassed(), moment)
    sent = [effect.request for effect in effects if isinstance(effect, SendRequest)]
    return state, tuple(request for request in sent if isinstance(request, VoteRequest))


def told(state: RaftState, sender: NodeId, *, empty: bool, disk: int | None = None) -> RaftState:
    request = VoteRequest(epoch=Epoch(0), log_end=EMPTY, pre_vote=True)
    response = VoteResponse(
        epoch=Epoch(0),
        leader=NO_NODE,
        directory_id=DirectoryId(UUID(int=disk or sender)),
        log_is_empty=empty,
    )
    moment = Moment(now_ms=10, random=0.5)
    return step(state, ResponseReceived(sender, request, response), moment)[0]


def test_a_new_voter_needs_a_response_from_all_others() -> None:
    state, requests = asked(new_voter())
    assert [(request.pre_vote, request.log_end) for request in requests] == [(True, EMPTY)] * 2
    state = told(state, TWO, empty=True)
    assert state.recovering is not None
    state = told(state, TWO, empty=True)
    assert state.recovering is not None, "two responses of one voter were counted twice"
    assert told(told(state, TWO, empty=False), THREE, empty=True).recovering is not None
    state = told(state, THREE, empty=True)
    assert state.recovering is None
    assert state.may_be_candidate


def test_the_response_of_a_voters_second_disk_does_not_count() -> None:
    state = told(told(new_voter(), TWO, empty=True), THREE, empty=False)
    assert told(state, THREE, empty=True, disk=77).recovering is not None


@pytest.mark.parametrize(("known_disk", "asks_soon"), [(3, True), (77, False)])
def test_only_a_disk_whose_response_would_count_is_asked_again_soon(
    known_disk: int, *, asks_soon: bool
) -> None:
    """Otherwise the two would prompt each other every few milliseconds, until an operator came."""
    state, _ = asked(new_voter())
    state = told(state, THREE, empty=False, disk=known_disk)
    request = VoteRequest(epoch=Epoch(0), log_end=EMPTY, pre_vote=True)
    prompted, _ = step(state, RequestReceived(5, key(3), request), Moment(now_ms=20, random=0.5))
    assert (prompted.next_deadline_ms < state.next_deadline_ms) is asks_soon


def test_a_new_voter_grants_no_vote_before_that() -> None:
    request = RequestReceived(5, key(2), VoteRequest(epoch=Epoch(1), log_end=EMPTY))
    moment = Moment(now_ms=10, random=0.5)
    for state, granted in (
        (new_voter(), False),
        (told(told(new_voter(), TWO, empty=True), THREE, empty=True), True),
    ):
        answer = answer_of(step(state, request, moment)[1])
        assert isinstance(answer, VoteResponse)
        assert answer.vote_granted is granted
        assert answer.log_is_empty


def test_responses_say_whether_the_log_is_empty() -> None:
    moment = Moment(now_ms=0, random=0.5)
    log = EpochChain().append(Epoch(1), 3)
    state = restore(config(1), SavedState(epoch=Epoch(1)), log, (), moment)
    end = OffsetAndEpoch(epoch=Epoch(1), offset=Offset(3))
    for log_end in (EMPTY, end):
        request = VoteRequest(epoch=Epoch(1), log_end=log_end, pre_vote=True)
        answer = answer_of(step(state, RequestReceived(5, key(2), request), moment)[1])
        assert isinstance(answer, VoteResponse)
        assert not answer.log_is_empty
