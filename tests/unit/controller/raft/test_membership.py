"""Voters are added, removed and updated."""

from dataclasses import replace
from uuid import UUID

import pytest

from controller.raft import membership
from controller.raft.effects import (
    AcceptChange,
    ChangeRefusal,
    Commit,
    Effects,
    RefuseChange,
    Renounce,
    SendRequest,
)
from controller.raft.events import (
    LogFlushed,
    Moment,
    ResponseReceived,
    TimePassed,
)
from controller.raft.messages import (
    EndQuorumEpochRequest,
    EndQuorumEpochResponse,
    FetchedBatch,
    FetchRequest,
    FetchResponse,
    VoteRequest,
    VoteResponse,
)
from controller.raft.state import Follower, Leader, RaftState, Resigned, check_quorum_deadline_ms
from controller.raft.step import step
from controller.raft.voters import (
    AddVoter,
    RemoveVoter,
    ReplicaKey,
    UpdateVoter,
    VoterChange,
    VoterSet,
)
from klamm.common.ids import NEVER_MS, DirectoryId, Epoch, NodeId, Offset
from tests.unit.controller.raft.voter import (
    EPOCH,
    FOLLOWER,
    ME,
    NOW,
    THREE,
    TWO,
    UNATTACHED,
    ask,
    at,
    is_granted,
    key,
    leader,
    voter,
)
from tests.unit.controller.raft.voter_changes import (
    ADD_4,
    KEEPS_UP,
    appended,
    change,
    fetched,
    leading,
    member,
    progress,
    voters,
)

FOUR = NodeId(4)


def refusal(effects: Effects) -> ChangeRefusal:
    (refused,) = effects
    assert isinstance(refused, RefuseChange)
    return refused.why


def test_a_caught_up_learner_becomes_a_voter() -> None:
    """The change takes effect when it is appended, and is committed by a majority of the new
    voters."""
    state, effects = change(leading(1, 2, 3, learners=(progress(4),)), AddVoter(voter=member(4)))
    assert appended(effects).ids == (ME, TWO, THREE, FOUR)
    assert AcceptChange(9, Offset(7)) in effects
    assert state.voters.majority == 3
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    state, effects = fetched(state, 2, 7)
    assert not any(isinstance(effect, Commit) for effect in effects)
    state, effects = fetched(state, 4, 7)
    assert Commit(Offset(7)) in effects
    assert state.voters_committed


@pytest.mark.parametrize(
    ("state", "what", "why"),
    [
        pytest.param(
            leading(1, 2, learners=KEEPS_UP),
            AddVoter(voter=member(2)),
            ChangeRefusal.DUPLICATE_VOTER,
            id="a voter already",
        ),
        pytest.param(
            leading(1, 2),
            AddVoter(voter=replace(member(2), directory_id=DirectoryId(UUID(int=99)))),
            ChangeRefusal.DUPLICATE_VOTER,
            id="a voter with another disk",
        ),
        pytest.param(
            leading(1, 2, learners=KEEPS_UP),
            AddVoter(voter=replace(member(4), endpoint=None)),
            ChangeRefusal.INVALID,
            id="no listener",
        ),
        pytest.param(
            leading(1, 2, learners=KEEPS_UP),
            AddVoter(voter=replace(member(4), directory_id=None)),
            ChangeRefusal.INVALID,
            id="no directory id",
        ),
        pytest.param(
            replace(
                leading(1, 2, learners=KEEPS_UP),
                voter_history=((Offset(1), voters(1)), (Offset(6), voters(1, 2))),
            ),
            ADD_4,
            ChangeRefusal.CHANGE_IN_PROGRESS,
            id="an addition is not committed",
        ),
        pytest.param(
            leading(1, 2, learners=(progress(4, 3),)),
            ADD_4,
            ChangeRefusal.LAGGING,
            id="the learner lags",
        ),
        pytest.param(leading(1, 2), ADD_4, ChangeRefusal.NOT_FOLLOWING, id="it never fetched"),
        pytest.param(
            leading(1, 2, learners=(progress(4, fetched_ms=1_000),)),
            ADD_4,
            ChangeRefusal.NOT_FOLLOWING,
            id="the learner is silent",
        ),
        pytest.param(
            leader(committed=3),
            ADD_4,
            ChangeRefusal.NOT_CLAIMED,
            id="none committed in this epoch",
        ),
        pytest.param(voter(FOLLOWER), ADD_4, ChangeRefusal.NOT_LEADER, id="not the leader"),
        pytest.param(
            leading(1, 2, 3),
            RemoveVoter(key=key(4)),
            ChangeRefusal.VOTER_NOT_FOUND,
            id="no such id",
        ),
        pytest.param(
            leading(1, 2, 3),
            RemoveVoter(key=ReplicaKey(node_id=TWO, directory_id=key(9).directory_id)),
            ChangeRefusal.VOTER_NOT_FOUND,
            id="no such disk",
        ),
        pytest.param(
            leading(1),
            RemoveVoter(key=key(1)),
            ChangeRefusal.LAST_VOTER,
            id="the last voter",
        ),
        pytest.param(
            replace(
                leading(1, 2, 3),
                voter_history=((Offset(1), voters(1, 2)), (Offset(6), voters(1, 2, 3))),
            ),
            RemoveVoter(key=key(2)),
            ChangeRefusal.CHANGE_IN_PROGRESS,
            id="a removal is not committed",
        ),
        pytest.param(
            leading(1, 2, 3, silent=(3,)),
            RemoveVoter(key=key(2)),
            ChangeRefusal.UNHEALTHY,
            id="the healthy would be a minority",
        ),
        pytest.param(
            leading(1, 2, 3, silent=(3,)),
            RemoveVoter(key=key(1)),
            ChangeRefusal.UNHEALTHY,
            id="without the leader the healthy would be a minority",
        ),
        pytest.param(
            leading(1, 2, 3),
            UpdateVoter(voter=member(4)),
            ChangeRefusal.VOTER_NOT_FOUND,
            id="an update of no voter",
        ),
    ],
)
def test_changes_that_are_refused(state: RaftState, what: VoterChange, why: ChangeRefusal) -> None:
    after, effects = change(state, what)
    assert refusal(effects) is why
    assert after.log == state.log


@pytest.mark.parametrize("what", [RemoveVoter(key=key(4)), UpdateVoter(voter=member(4))])
def test_the_refusal_of_an_unknown_voter_lists_the_voters(what: VoterChange) -> None:
    _, (refused,) = change(leading(1, 2, 3), what)
    assert isinstance(refused, RefuseChange)
    assert refused.message == "4 is not a voter; the voters are 1, 2, 3"


def test_there_is_a_maximum_number_of_voters() -> None:
    nodes = range(1, membership.VOTERS_MAX + 1)
    state = leading(*nodes, learners=(progress(99),))
    _, effects = change(state, AddVoter(voter=member(99)))
    assert refusal(effects) is ChangeRefusal.TOO_MANY_VOTERS


def test_a_voter_can_be_added_while_another_is_down() -> None:
    _, effects = change(leading(1, 2, 3, silent=(3,), learners=KEEPS_UP), ADD_4)
    assert appended(effects).ids == (ME, TWO, THREE, FOUR)


def test_a_follower_is_removed() -> None:
    """It can still fetch, as an observer."""
    state, effects = change(leading(1, 2, 3), RemoveVoter(key=key(3)))
    assert appended(effects).ids == (ME, TWO)
    assert appended(effects).removed == (key(3),)
    assert isinstance(state.role, Leader)
    assert [learner.key for learner in state.role.learners] == [key(3)]
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    state, effects = fetched(state, 3, 7)
    assert not any(isinstance(effect, Commit) for effect in effects), (
        "the removed leader was counted"
    )
    state, effects = fetched(state, 2, 7)
    assert Commit(Offset(7)) in effects


def test_a_leader_that_removes_itself_leads_until_others_have_committed_it() -> None:
    state, effects = change(leading(1, 2, 3), RemoveVoter(key=key(1)))
    assert appended(effects).ids == (TWO, THREE)
    state, effects = step(state, LogFlushed(Offset(7), 0), NOW)
    assert not any(isinstance(effect, Commit) for effect in effects)
    state, effects = fetched(state, 2, 7)
    assert not any(isinstance(effect, Commit) for effect in effects), (
        "only one of two voters has the record"
    )
    assert isinstance(state.role, Leader)
    state, effects = fetched(state, 3, 7)
    assert Commit(Offset(7)) in effects
    assert Renounce(EPOCH) in effects
    assert isinstance(state.role, Resigned)
    endings = [
        effect.request
        for effect in effects
        if isinstance(effect, SendRequest) and isinstance(effect.request, EndQuorumEpochRequest)
    ]
    assert {ending.successors for ending in endings} == {(TWO, THREE)}
    assert not state.may_be_candidate


def test_a_removed_leader_looks_for_the_next_leader_and_is_no_candidate() -> None:
    state, _ = change(leading(1, 2), RemoveVoter(key=key(1)))
    state, effects = fetched(state, 2, 7)
    assert isinstance(state.role, Resigned)
    goodbye = next(effect.request for effect in effects if isinstance(effect, SendRequest))
    heard = EndQuorumEpochResponse(epoch=EPOCH, leader=NodeId(-1))
    state, _ = step(state, ResponseReceived(TWO, goodbye, heard), NOW)
    assert isinstance(state.role, Resigned)
    soon_ms = state.role.deadline_ms
    assert soon_ms - NOW.now_ms <= state.config.election_timeout_ms // 2, (
        "it must look for a new leader soon, because nobody informs it"
    )
    state, effects = step(state, TimePassed(), Moment(now_ms=soon_ms, random=0.5))
    (asked,) = effects
    assert isinstance(asked, SendRequest)
    assert isinstance(asked.request, FetchRequest)


def test_only_endpoints_that_differ_are_written() -> None:
    state, effects = change(leading(1, 2), UpdateVoter(voter=member(2, port=7)))
    found = appended(effects).find(TWO)
    assert found == member(2, port=7)
    state, effects = change(leading(1, 2), UpdateVoter(voter=member(2)))
    assert effects == (AcceptChange(9, Offset(2)),)
    assert state.log.end_offset == 6


def test_a_node_without_known_voters_asks_its_bootstrap_servers() -> None:
    state = voter(UNATTACHED)
    nobody = replace(state.config, voters=VoterSet(()), bootstrap=(NodeId(-2),), me=FOUR)
    state = replace(state, config=nobody, voter_history=((Offset(-1), VoterSet(())),))
    state, effects = step(state, TimePassed(), Moment(now_ms=20_000, random=0.5))
    (asked,) = effects
    assert isinstance(asked, SendRequest)
    assert asked.to == -2
    assert isinstance(asked.request, FetchRequest)


def test_a_removed_disk_is_added_again_only_on_explicit_request() -> None:
    """A removed voter that is still running must not add itself again (KAFKA-19850)."""
    state, _ = change(leading(1, 2, 3), RemoveVoter(key=key(3)))
    state, _ = step(state, LogFlushed(Offset(7), 0), NOW)
    state, _ = fetched(state, 2, 7)
    state, _ = fetched(state, 3, 7)
    _, effects = change(state, AddVoter(voter=member(3)))
    assert refusal(effects) is ChangeRefusal.REMOVED_BEFORE
    state, effects = change(state, AddVoter(voter=member(3), readmit=True))
    assert appended(effects).ids == (ME, TWO, THREE)
    assert appended(effects).removed == ()


def test_only_a_limited_number_of_removed_disks_is_remembered() -> None:
    many = voters(1)
    for node in range(2, 100):
        many = many.with_voter(member(node)).without_voter(NodeId(node))
    assert len(many.removed) == 64
    assert many.removed[-1] == key(99)


@pytest.mark.parametrize("role", [FOLLOWER, "leader"])
def test_a_removed_voter_with_a_later_epoch_does_not_depose_the_leader(role: object) -> None:
    state = leading(1, 2, 3)
    if isinstance(role, Follower):
        state = replace(
            voter(role), voter_history=((Offset(-1), voters(1, 2, 3)), (Offset(1), voters(1, 2, 3)))
        )
    request = VoteRequest(epoch=Epoch(EPOCH + 5), log_end=at(99, EPOCH + 4))
    after, effects = ask(state, 4, request)
    assert not is_granted(effects)
    assert after.epoch == EPOCH
    assert after.role == state.role


def test_a_voter_without_leader_votes_for_a_candidate_that_it_does_not_know_as_voter() -> None:
    """Its own list of voters may be old (Raft's thesis, 4.2.2)."""
    state = replace(voter(UNATTACHED), voter_history=((Offset(1), voters(1, 2, 3)),))
    _, effects = ask(state, 4, VoteRequest(epoch=Epoch(EPOCH + 1), log_end=at(6, EPOCH)))
    assert is_granted(effects)


def test_two_disks_with_one_id_are_two_replicas() -> None:
    state = leading(1, 2, 3)
    assert state.has_voter(key(3))
    assert not state.has_voter(ReplicaKey(node_id=THREE, directory_id=DirectoryId(UUID(int=77))))


def test_truncating_a_voters_record_restores_the_former_voters() -> None:
    """A follower uses the new voters as soon as it has the record."""
    before = replace(
        voter(FOLLOWER), voter_history=((Offset(-1), voters(1, 2)), (Offset(1), voters(1, 2, 3)))
    )
    request = FetchRequest(
        epoch=EPOCH, log_end=before.log.end, high_watermark=Offset(0), max_bytes=1, max_wait_ms=1
    )
    assert isinstance(before.role, Follower)
    before = replace(before, role=replace(before.role, fetch=request))
    batch = FetchedBatch(
        base_offset=Offset(5), epoch=EPOCH, count=1, voters=((Offset(5), voters(1, 2, 3, 4)),)
    )
    response = FetchResponse(epoch=EPOCH, leader=TWO, batches=(batch,), data=b"")
    state, _ = step(before, ResponseReceived(TWO, request, response), NOW)
    assert state.voters.ids == (ME, TWO, THREE, FOUR)
    state, _ = step(state, LogFlushed(Offset(6), 0), NOW)
    assert isinstance(state.role, Follower)
    assert state.role.fetch is not None
    diverging = FetchResponse(epoch=EPOCH, leader=TWO, diverging=at(5, 3))
    state, _ = step(state, ResponseReceived(TWO, state.role.fetch, diverging), NOW)
    assert state.voters.ids == (ME, TWO, THREE)


def test_a_leader_must_hear_from_a_majority_of_the_latest_voters() -> None:
    """Voter 3 does not respond, so after the removal of another voter the leader must hear from
    voter 2."""
    state = leading(1, 2, 3, silent=(2,))
    assert isinstance(state.role, Leader)
    before_ms = state.next_deadline_ms
    smaller = replace(state, voter_history=(*state.voter_history, (Offset(2), voters(1, 2))))
    role = replace(state.role, progress=state.role.progress[:1])
    assert replace(smaller, role=role).next_deadline_ms < before_ms
    alone = replace(smaller, voter_history=(*state.voter_history, (Offset(2), voters(1))))
    assert check_quorum_deadline_ms(alone, replace(role, progress=())) == NEVER_MS


def test_the_high_watermark_does_not_fall_when_a_voter_is_removed() -> None:
    state = leading(1, 2, 3, silent=())
    assert isinstance(state.role, Leader)
    lagging = replace(state.role, progress=(progress(2), progress(3, 2)))
    state = replace(state, role=lagging)
    state, effects = change(state, RemoveVoter(key=key(2)))
    assert not any(isinstance(effect, Commit) for effect in effects), "the high watermark went back"
    assert state.high_watermark == 6


def test_observers_that_do_not_fetch_are_forgotten_for_new_ones() -> None:
    state = leading(1, 2)
    for node in range(10, 10 + membership.LEARNERS_MAX + 5):
        state, _ = fetched(state, node, 6)
    assert isinstance(state.role, Leader)
    assert len(state.role.learners) == membership.LEARNERS_MAX
    later = Moment(now_ms=NOW.now_ms + membership.LEARNER_EXPIRY_MS + 1, random=0.5)
    role = membership.with_learner(state.role, key(99), lambda learner: learner, later)
    assert [learner.key for learner in role.learners] == [key(99)]


def test_a_removed_voter_can_lead_while_its_removal_is_not_committed() -> None:
    """{1, 2} became {2}, and only voter 1 has the record. Voter 2 cannot be elected without it."""
    state = replace(
        voter(UNATTACHED), voter_history=((Offset(1), voters(1, 2)), (Offset(4), voters(2)))
    )
    state = replace(state, high_watermark=Offset(2))
    assert state.may_be_candidate
    state, effects = step(state, TimePassed(), Moment(now_ms=20_000, random=0.5))
    assert [effect.to for effect in effects if isinstance(effect, SendRequest)] == [TWO]
    yes = VoteResponse(
        epoch=EPOCH, leader=NodeId(-1), vote_granted=True, directory_id=key(2).directory_id
    )
    (asked,) = effects
    assert isinstance(asked, SendRequest)
    state, effects = step(state, ResponseReceived(TWO, asked.request, yes), NOW)
    vote = next(effect.request for effect in effects if isinstance(effect, SendRequest))
    state, _ = step(state, ResponseReceived(TWO, vote, replace(yes, epoch=state.epoch)), NOW)
    assert isinstance(state.role, Leader)
    assert state.voters.ids == (TWO,)
