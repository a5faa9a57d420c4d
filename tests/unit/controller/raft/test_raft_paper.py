"""The rules of the Raft paper, section by section, in KRaft's words (see controller/README.md).

Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended Version)". The
idea is that of etcd's raft_paper_test.go. Each test builds a state, steps a few events, and looks
at the effects. Unless it says otherwise, it is about voter 1 of three in epoch 5, with this log:

    epoch  1 1 1 3 3     and as leader, one more record of epoch 5
    offset 0 1 2 3 4

`at(5, 3)` is the end of that log: offset 5, after a record of epoch 3. Section 6 (changes of the
voters) is in test_membership.py, and section 7 (snapshots) in test_raft_download.py.
"""

from dataclasses import replace

import pytest

from controller.raft.effects import (
    AcceptProposal,
    AcceptRead,
    AppendControl,
    AppendFetched,
    AppendRecords,
    Claim,
    Commit,
    ProposalRefusal,
    RefuseProposal,
    RefuseRead,
    SaveQuorumState,
    SendRecords,
    SendRequest,
    SendResponse,
    Truncate,
)
from controller.raft.events import LogFlushed, Moment, ReadRequested, TimePassed
from controller.raft.messages import (
    BeginQuorumEpochRequest,
    EndQuorumEpochRequest,
    FetchRequest,
    FetchResponse,
    Refusal,
    Request,
    VoteRequest,
)
from controller.raft.state import (
    Candidate,
    Follower,
    Leader,
    Prospective,
    RaftState,
    Resigned,
    SavedState,
    Unattached,
    restore,
)
from controller.raft.step import step
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.epochs import EpochChain
from tests.unit.controller.raft.voter import (
    CANDIDATE,
    EPOCH,
    FOLLOWER,
    LOG,
    ME,
    NOW,
    ROLES,
    THREE,
    TWO,
    UNATTACHED,
    answer_of,
    answered,
    ask,
    at,
    batch,
    fetch,
    fetched,
    following,
    fresh_leader,
    is_granted,
    key,
    later,
    leader,
    proposal,
    prospective,
    voter,
)
from tests.unit.controller.raft.world import config

STATES = {name: voter(role) for name, role in ROLES.items()} | {"leader": leader()}


def log_of(epochs: str) -> EpochChain:
    """A log with one record for each digit, which is the record's epoch."""
    log = EpochChain()
    for epoch in epochs:
        log = log.append(Epoch(int(epoch)), 1)
    return log


# ── 5.1 Raft basics: epochs are a logical clock ──


@pytest.mark.parametrize("role", STATES)
@pytest.mark.parametrize(
    "stale",
    [
        VoteRequest(epoch=Epoch(4), log_end=at(9, 4)),
        VoteRequest(epoch=Epoch(4), log_end=at(9, 4), pre_vote=True),
        BeginQuorumEpochRequest(epoch=Epoch(4)),
        EndQuorumEpochRequest(epoch=Epoch(4), successors=()),
        replace(fetch(at(5, 3)), epoch=Epoch(4)),
    ],
)
def test_requests_of_an_earlier_epoch_are_refused_and_change_nothing(
    role: str, stale: Request
) -> None:
    before = STATES[role]
    state, effects = ask(before, 3, stale)
    answer = answer_of(effects)
    assert (answer.refusal, answer.epoch) == (Refusal.FENCED_LEADER_EPOCH, EPOCH)
    assert len(effects) == 1
    assert (state.epoch, state.role) == (before.epoch, before.role)
    assert (state.voted_for, state.log) == (before.voted_for, before.log)


@pytest.mark.parametrize("role", STATES)
def test_a_vote_request_of_a_later_epoch_changes_the_epoch_which_is_saved_first(role: str) -> None:
    state, effects = ask(STATES[role], 3, VoteRequest(epoch=Epoch(6), log_end=at(9, 4)))
    assert state.epoch == 6
    assert isinstance(state.role, Unattached)
    assert isinstance(effects[0], SaveQuorumState)
    assert effects[0].epoch == 6
    # 9 records of epoch 4 are more than ours. So the vote is granted, and saved with the new epoch.
    assert effects[0].voted_for == state.voted_for
    assert isinstance(effects[-1], SendResponse)


@pytest.mark.parametrize("role", STATES)
def test_the_leader_of_a_later_epoch_is_followed(role: str) -> None:
    state, effects = ask(STATES[role], 3, BeginQuorumEpochRequest(epoch=Epoch(6)))
    assert state.epoch == 6
    assert isinstance(state.role, Follower)
    assert state.leader == 3
    assert isinstance(effects[0], SaveQuorumState)


@pytest.mark.parametrize(
    ("saved", "role"),
    [
        (SavedState(epoch=EPOCH), Unattached),
        (SavedState(epoch=EPOCH, voted_for=key(2)), Unattached),
        (SavedState(epoch=EPOCH, leader=TWO), Follower),
        # It may have been the leader, so it must not lead this epoch again.
        (SavedState(epoch=EPOCH, voted_for=key(1)), Resigned),
        (SavedState(epoch=EPOCH, voted_for=key(1), leader=ME), Resigned),
    ],
)
def test_the_role_after_a_restart_depends_on_the_saved_vote(saved: SavedState, role: type) -> None:
    """Epoch, vote and log are durable (figure 2); the role is not."""
    state = restore(config(1), saved, LOG, (), NOW)
    assert isinstance(state.role, role)
    assert (state.epoch, state.voted_for) == (saved.epoch, saved.voted_for)
    assert state.next_deadline_ms <= NOW.now_ms + 41


# ── 5.2 Leader election ──


def test_a_follower_that_does_not_hear_its_leader_asks_for_pre_votes() -> None:
    """Unlike in the paper, it keeps its epoch and saves nothing yet (dissertation, section 9.6)."""
    state, effects = step(voter(FOLLOWER), TimePassed(), later(FOLLOWER.deadline_ms))
    assert isinstance(state.role, Prospective)
    assert state.epoch == EPOCH
    pre_vote = VoteRequest(epoch=EPOCH, log_end=at(5, 3), pre_vote=True)
    assert effects == (SendRequest(TWO, pre_vote), SendRequest(THREE, pre_vote))


def test_a_majority_of_pre_votes_makes_a_candidate() -> None:
    """It asks for votes while its own vote is being saved, and counts its own when that is done."""
    state, effects = answered(prospective(), 2, granted=True, pre_vote=True)
    assert isinstance(state.role, Candidate)
    assert state.epoch == EPOCH + 1
    *votes, save = effects
    assert isinstance(save, SaveQuorumState)
    assert save.voted_for == key(1)
    assert all(isinstance(vote, SendRequest) for vote in votes)


def test_a_voter_votes_for_one_candidate_in_an_epoch() -> None:
    request = VoteRequest(epoch=EPOCH, log_end=at(5, 3))
    state, effects = ask(voter(UNATTACHED), 2, request)
    assert isinstance(effects[0], SaveQuorumState), "the vote must be saved before the response"
    assert effects[0].voted_for == key(2)
    again, effects = ask(state, 2, request)
    assert is_granted(effects)
    assert len(effects) == 1, "the vote was saved twice"
    _, effects = ask(again, 3, request)
    assert not is_granted(effects)


def test_a_majority_of_votes_makes_a_leader() -> None:
    state, effects = answered(voter(ROLES["candidate"]), 3, granted=True)
    assert isinstance(state.role, Leader)
    control = effects[0]
    assert isinstance(control, AppendControl)
    assert control.granting_voters == (1, 3)
    assert control.voters is not None, "the first record must name the voters"
    # The disks that it knows: its own, and that of the voter that granted its vote.
    known = {one_voter.node_id: one_voter.directory_id for one_voter in control.voters.voters}
    assert known == {ME: key(1).directory_id, TWO: None, THREE: key(3).directory_id}
    assert state.high_watermark == 0, "nothing may be committed before the leader's own record"


def test_a_single_voter_becomes_leader_of_the_next_epoch_at_once() -> None:
    state = restore(config(1, size=1), SavedState(), EpochChain(), (), NOW)
    state, effects = step(state, TimePassed(), NOW)
    assert isinstance(state.role, Leader)
    assert state.epoch == 1
    assert isinstance(effects[0], SaveQuorumState)


@pytest.mark.parametrize("role", ["unattached", "prospective", "candidate", "lost follower"])
def test_the_leader_of_the_same_epoch_is_followed(role: str) -> None:
    state, _ = ask(STATES[role], 2, BeginQuorumEpochRequest(epoch=EPOCH))
    assert isinstance(state.role, Follower)
    assert state.leader == 2


def test_after_a_split_vote_candidates_try_again_at_different_times() -> None:
    """`Moment.random` is the random number of a step."""
    split, _ = answered(voter(CANDIDATE), 2, granted=False)
    asking, _ = step(split, TimePassed(), later(CANDIDATE.deadline_ms))
    assert isinstance(asking.role, Prospective)
    early, _ = answered(asking, 2, granted=True, pre_vote=True, moment=replace(NOW, random=0.1))
    late, _ = answered(asking, 2, granted=True, pre_vote=True, moment=replace(NOW, random=0.9))
    assert early.epoch == late.epoch == EPOCH + 1
    assert early.next_deadline_ms < late.next_deadline_ms


# ── 5.3 Log replication ──


def test_a_proposal_is_appended_then_sent_and_committed_when_a_majority_has_it() -> None:
    state, _ = ask(leader(), 2, fetch(at(6, 5), high_watermark=6))  # This fetch waits for records.
    state, effects = proposal(state, 6)
    assert [type(effect) for effect in effects] == [AppendRecords, SendRecords, AcceptProposal]
    state, effects = step(state, LogFlushed(Offset(7), 0), NOW)
    assert not effects, "one disk of three is no majority"
    _, effects = ask(state, 2, fetch(at(7, 5), high_watermark=6))
    assert Commit(Offset(7)) in effects


@pytest.mark.parametrize(
    ("flushed", "two", "three", "high_watermark"),
    [
        # A majority of three is the second largest offset. Epoch 5 begins at 5.
        (6, 6, -1, 6),
        (6, -1, 6, 6),
        # The leader counts only records on its own disk.
        (5, 6, -1, 0),
        (5, 6, 6, 6),
        # No majority has a record of this epoch, so nothing is committed by counting (Raft, 5.4.2).
        (6, 5, 5, 0),
    ],
)
def test_the_high_watermark_is_the_end_that_a_majority_has(
    flushed: int, two: int, three: int, high_watermark: int
) -> None:
    state = fresh_leader()
    state, _ = step(state, LogFlushed(Offset(flushed), 0), NOW)
    for node, end in ((2, two), (3, three)):
        if end >= 0:
            state, _ = ask(state, node, fetch(at(end, 5 if end > 5 else 3)))
    assert state.high_watermark == high_watermark


def test_a_follower_acknowledges_only_what_is_durable() -> None:
    state, effects = fetched(following(), batches=(batch(5, 5, 2),))
    assert [type(effect) for effect in effects] == [AppendFetched], (
        "the records were acknowledged before the fsync"
    )
    state, effects = step(state, LogFlushed(Offset(6), 0), NOW)
    assert not effects
    state, effects = step(state, LogFlushed(Offset(7), 0), NOW)
    (request,) = effects
    assert isinstance(request, SendRequest)
    assert isinstance(request.request, FetchRequest)
    assert request.request.log_end == at(7, 5)


@pytest.mark.parametrize(("leaders", "own"), [(3, 3), (5, 5), (9, 5)])
def test_a_follower_commits_what_the_leader_has_as_far_as_its_log_goes(
    leaders: int, own: int
) -> None:
    _, effects = fetched(following(), high_watermark=leaders)
    assert Commit(Offset(own)) in effects


@pytest.mark.parametrize(
    ("follower_end", "diverges_at"),
    [
        # The leader's log: epochs 1 1 1 3 3 5, end offset 6.
        (at(0, -1), None),
        (at(2, 1), None),
        (at(5, 3), None),
        # The follower's log is longer in an epoch that the leader has.
        (at(4, 1), at(3, 1)),
        (at(6, 3), at(5, 3)),
        # The leader never had the follower's last epoch: it returns the end of the one before.
        (at(4, 2), at(3, 1)),
        (at(6, 4), at(5, 3)),
    ],
)
def test_a_fetch_returns_records_or_the_point_of_divergence(
    follower_end: OffsetAndEpoch, diverges_at: OffsetAndEpoch | None
) -> None:
    """The consistency check of AppendEntries. Here the leader makes it."""
    _, effects = ask(leader(), 2, fetch(follower_end, high_watermark=6))
    if diverges_at is None:
        (sent,) = [effect for effect in effects if isinstance(effect, SendRecords)]
        assert sent.start_offset == follower_end.offset
    else:
        answer = answer_of(effects)
        assert isinstance(answer, FetchResponse)
        assert answer.diverging == diverges_at


@pytest.mark.parametrize(
    ("diverging", "ends_at"),
    [
        # The follower's log: epochs 1 1 1 3 3, end offset 5.
        (at(2, 1), 2),
        # The leader's epoch 1 is longer than ours, so we truncate to the end of ours.
        (at(4, 1), 3),
        (at(4, 3), 4),
        # We never had this epoch, so we truncate to the end of the epoch before.
        (at(4, 2), 3),
        (at(0, 0), 0),
    ],
)
def test_a_follower_truncates_its_log_to_the_common_part(
    diverging: OffsetAndEpoch, ends_at: int
) -> None:
    state, effects = fetched(following(), diverging=diverging)
    assert Truncate(Offset(ends_at)) in effects
    assert state.log.end_offset == ends_at
    # The next fetch begins there.
    assert isinstance(state.role, Follower)
    assert isinstance(state.role.fetch, FetchRequest)
    assert state.role.fetch.log_end.offset == ends_at


@pytest.mark.parametrize(
    ("follower_log", "kept"),
    [
        ("111445566", 9),  # (a) and (b) lack records.
        ("1114", 4),
        ("11144556666", 10),  # (c) and (d) have records that were never committed.
        ("111445566677", 10),
        ("1114444", 5),  # (e) and (f) do both.
        ("11122233333", 3),
    ],
)
def test_figure_7_followers_keep_only_what_the_leader_has_too(follower_log: str, kept: int) -> None:
    """After one truncation at most, the leader of epoch 8 sends its records from there on."""
    leading = replace(leader(), epoch=Epoch(8), log=log_of("11144556668"))
    follower = following(log_of(follower_log), epoch=Epoch(8))
    _, effects = ask(leading, 3, pending_fetch(follower))
    if isinstance(reply := effects[-1], SendResponse):
        assert isinstance(reply.response, FetchResponse)
        follower, _ = fetched(follower, diverging=reply.response.diverging)
        _, effects = ask(leading, 3, pending_fetch(follower))
    assert follower.log == log_of(follower_log[:kept])
    assert isinstance(effects[-1], SendRecords)
    assert effects[-1].start_offset == kept


def pending_fetch(follower: RaftState) -> Request:
    assert isinstance(follower.role, Follower)
    assert follower.role.fetch is not None
    return follower.role.fetch


# ── 5.4.1 Election restriction ──


@pytest.mark.parametrize(
    ("log_end", "granted"),
    [
        # A log that ends where ours does, or later in the same epoch.
        (at(5, 3), True),
        (at(6, 3), True),
        # A later epoch counts more than a longer log.
        (at(1, 4), True),
        # A shorter log, or an earlier epoch with any length.
        (at(4, 3), False),
        (at(99, 2), False),
        (at(0, -1), False),
    ],
)
@pytest.mark.parametrize("pre_vote", [False, True])
def test_a_vote_is_granted_only_to_a_candidate_whose_log_is_not_behind(
    log_end: OffsetAndEpoch, granted: bool, pre_vote: bool
) -> None:
    request = VoteRequest(epoch=EPOCH, log_end=log_end, pre_vote=pre_vote)
    _, effects = ask(voter(UNATTACHED), 2, request)
    assert is_granted(effects) is granted


# ── 5.4.2 Committing entries from previous terms ──


RIVAL = VoteRequest(epoch=Epoch(6), log_end=log_of("1114").end)
"""Voter 3 led epoch 4, and wrote a record at offset 3 that nobody else has. Now it wants votes."""


def test_figure_8_a_record_of_an_earlier_epoch_is_not_committed_by_counting() -> None:
    """The leader and voter 2 have the records of epoch 3, but voter 3 can still overwrite them."""
    state, _ = ask(leader(committed=3), 2, fetch(log_of("11133").end))
    assert state.high_watermark == 3
    _, effects = ask(voter(UNATTACHED, log=log_of("11133")), 3, RIVAL)
    assert is_granted(effects)


def test_figure_8_it_is_committed_with_a_record_of_the_leaders_own_epoch() -> None:
    """Now a majority has a record of epoch 5, and refuses to vote for voter 3."""
    state, _ = ask(leader(committed=3), 2, fetch(log_of("111335").end))
    assert state.high_watermark == 6
    _, effects = ask(voter(UNATTACHED, log=log_of("111335")), 3, RIVAL)
    assert not is_granted(effects)


# ── 8 Client interaction ──


def test_a_leader_claims_leadership_when_the_first_record_of_its_epoch_is_committed() -> None:
    """That record is the paper's no-op entry. Before its commit, proposals are refused."""
    state = fresh_leader()
    refused = proposal(state, 6)[1]
    assert refused == (RefuseProposal(9, ProposalRefusal.NOT_LEADER, Offset(6)),)
    state, _ = step(state, LogFlushed(Offset(6), 0), NOW)
    state, effects = ask(state, 2, fetch(at(6, 5)))
    assert effects[:2] == (Commit(Offset(6)), Claim(EPOCH, Offset(6)))
    assert isinstance(proposal(state, 6)[1][0], AppendRecords)


def test_only_a_leader_answers_reads() -> None:
    _, effects = step(voter(FOLLOWER), ReadRequested(1), NOW)
    assert effects == (RefuseRead(1),)


def test_a_read_is_answered_when_a_majority_has_confirmed_its_round() -> None:
    """The leader may have been deposed without knowing it, so it asks before it answers."""
    state, _ = ask(leader(), 2, fetch(at(6, 5), high_watermark=6))
    state, effects = step(state, ReadRequested(1), NOW)
    # The parked fetch is answered with the new round. An older fetch does not confirm the round.
    (told,) = effects
    assert isinstance(told, SendResponse)
    assert isinstance(told.response, FetchResponse)
    assert told.response.read_round == 1
    state, effects = ask(state, 3, fetch(at(6, 5), high_watermark=6, read_round=0))
    assert not any(isinstance(effect, AcceptRead) for effect in effects)
    state, _ = step(state, ReadRequested(2), NOW)
    state, effects = ask(state, 2, fetch(at(6, 5), high_watermark=6, read_round=1))
    assert AcceptRead(1, Offset(6)) in effects
    assert AcceptRead(2, Offset(6)) not in effects, "a fetch from before the round has confirmed it"
    _, effects = ask(state, 3, fetch(at(6, 5), high_watermark=6, read_round=2))
    assert AcceptRead(2, Offset(6)) in effects


def test_a_leader_without_fetches_from_a_majority_resigns() -> None:
    """So its clients look for the new leader (dissertation, section 6.2)."""
    state = leader()
    silent = Moment(now_ms=9_900 + 900, random=0.5)
    almost, _ = step(state, TimePassed(), Moment(now_ms=silent.now_ms - 1, random=0.5))
    assert isinstance(almost.role, Leader)
    state, _ = step(state, TimePassed(), silent)
    assert isinstance(state.role, Resigned)
