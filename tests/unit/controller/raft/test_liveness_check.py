"""The voters change only if a majority of the new set has answered the caller's liveness check."""

from controller.raft import membership
from controller.raft.effects import (
    AcceptRead,
    ChangeRefusal,
    RefuseChange,
    SendResponse,
)
from controller.raft.events import LivenessCheckRequested, ReadRequested, VoterChangeRequested
from controller.raft.messages import FetchResponse
from controller.raft.state import RaftState, Step
from controller.raft.step import step
from controller.raft.voters import RemoveVoter
from tests.unit.controller.raft.voter import EPOCH, NOW, ask, at, fetch, key
from tests.unit.controller.raft.voter_changes import ADD_4, KEEPS_UP, appended, leading

REMOVE_2 = RemoveVoter(key=key(2))


def called(state: RaftState) -> tuple[RaftState, int]:
    liveness_round = membership.next_round(state)
    return step(state, LivenessCheckRequested(), NOW)[0], liveness_round


def fetches(state: RaftState, node: int, read_round: int) -> Step:
    return ask(state, node, fetch(at(6, EPOCH), high_watermark=6, read_round=read_round))


def test_a_fetch_from_before_the_liveness_check_does_not_count_and_is_not_parked() -> None:
    state, liveness_round = called(leading(1, 2, 3))
    state, (sent,) = fetches(state, 3, liveness_round - 1)
    assert isinstance(sent, SendResponse)
    assert isinstance(sent.response, FetchResponse)
    assert sent.response.read_round == liveness_round
    _, (refused,) = step(state, VoterChangeRequested(9, REMOVE_2, liveness_round), NOW)
    assert isinstance(refused, RefuseChange)
    assert refused.why is ChangeRefusal.UNHEALTHY
    assert refused.message.endswith(": controller 3 has not been heard since the request")


def test_nothing_waits_for_the_voter_that_is_removed() -> None:
    """Not even if a read waits for it, because it is needed for a majority of the old set."""
    state, _ = step(leading(1, 2, 3, 4, silent=(4,)), ReadRequested(7), NOW)
    state, liveness_round = called(state)
    assert membership.preview(state, REMOVE_2, NOW, liveness_round).awaits_responses
    state, _ = fetches(state, 3, liveness_round)
    assert not membership.preview(state, REMOVE_2, NOW, liveness_round).awaits_responses
    _, effects = step(state, VoterChangeRequested(9, REMOVE_2, liveness_round), NOW)
    assert appended(effects).ids == (1, 3, 4)


def test_a_liveness_check_confirms_the_pending_reads() -> None:
    state, _ = step(leading(1, 2, 3), ReadRequested(7), NOW)
    state, liveness_round = called(state)
    _, effects = fetches(state, 2, liveness_round)
    assert AcceptRead(7, state.high_watermark) in effects


def test_an_addition_needs_a_majority_of_the_new_set_and_counts_only_answers() -> None:
    state, liveness_round = called(leading(1, 2, 3, learners=KEEPS_UP))
    state, _ = fetches(state, 2, liveness_round)
    assert membership.preview(state, ADD_4, NOW, liveness_round).refused is not None
    state, _ = fetches(state, 4, liveness_round)
    preview = membership.preview(state, ADD_4, NOW, liveness_round)
    assert preview.refused is None
    assert (preview.before.healthy, preview.after.healthy) == (2, 3)
    assert preview.awaits_responses, "voter 3 has fetched recently, and may still answer"
