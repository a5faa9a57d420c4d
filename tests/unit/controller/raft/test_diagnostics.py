"""The Raft events of each voter, and the causes of elections."""

from collections import defaultdict
from dataclasses import replace

import pytest

from controller.raft import diagnostics
from controller.raft import effects as fx
from controller.raft import events as ev
from controller.raft.diagnostics import LastLeader
from controller.raft.messages import (
    EndQuorumEpochRequest,
    FetchResponse,
    Refusal,
    VoteRequest,
    VoteResponse,
)
from controller.raft.state import Follower, Leader, RaftState, Recovering
from controller.raft.step import step
from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.quorum_status.event_wording import describe_event
from klamm.quorum_status.events import ElectionCause, EventKind, LossReason, RaftEvent, VoteRefusal
from tests.unit.controller.raft import voter as one
from tests.unit.controller.raft import world as worlds
from tests.unit.controller.raft.voter import EPOCH, LOG, ME, NOW, THREE, TWO, key, later, voter
from tests.unit.controller.raft.world import RaftWorld, heal, shake


class Narrator:
    """Narrates the steps of a `RaftWorld`, as the driver does."""

    def __init__(self) -> None:
        self.last = defaultdict[NodeId, LastLeader](LastLeader)
        self.events = defaultdict[NodeId, list[RaftEvent]](list)
        self.causes = list[ElectionCause]()

    def step(
        self, before: RaftState, event: ev.Event, moment: ev.Moment
    ) -> tuple[RaftState, fx.Effects]:
        after, effects = step(before, event, moment)
        me = before.config.me
        self.last[me], events = diagnostics.derive_events(
            self.last[me], before, event, after, effects, moment.now_ms
        )
        self.events[me] += events
        elected = [news.granting_voters for news in events if news.kind is EventKind.BECAME_LEADER]
        appends = [effect for effect in effects if isinstance(effect, fx.AppendControl)]
        assert elected == [append.granting_voters for append in appends]
        if appends:
            self.causes.append(diagnostics.cause(self.last[me], moment.now_ms))
        return after, effects

    def story(self, node: NodeId) -> list[str]:
        names = {-1: "nobody", 1: "A", 2: "B", 3: "C"}
        return [describe_event(event, names.__getitem__) for event in self.events[node]]


@pytest.fixture
def narrator(monkeypatch: pytest.MonkeyPatch) -> Narrator:
    made = Narrator()
    monkeypatch.setattr(worlds, "step", made.step)
    return made


def led_by_one(narrator: Narrator) -> RaftWorld:
    """Three voters, of which voter 1 leads epoch 1. No events are recorded yet."""
    world = RaftWorld(seed=1)
    world.run(1_000)
    assert narrator.causes == [ElectionCause(reason=LossReason.NO_EARLIER_LEADER)]
    assert world.leader() == ME
    narrator.events.clear()
    return world


def test_a_transfer_is_told_by_all_three(narrator: Narrator) -> None:
    world = led_by_one(narrator)
    world.transfer(TWO)
    world.run(3_000)
    assert narrator.story(ME) == [
        "stopped leading epoch 1: it transferred its leadership, and named B as its successor",
        "voted for B in epoch 2",
        "became follower of B in epoch 2",
    ]
    lost, asked, elected = narrator.story(TWO)
    assert lost == "lost the leader of epoch 1: A transferred its leadership"
    assert asked == "asked for votes in epoch 2 without a pre-vote, as the successor of A"
    assert elected.startswith("became leader of epoch 2, elected by ")
    assert narrator.story(THREE)[0] == lost
    assert narrator.causes[-1].reason is LossReason.TRANSFER


def test_an_election_after_a_closed_connection(narrator: Narrator) -> None:
    world = led_by_one(narrator)
    world.crash(ME)
    world.run(3_000)
    winner = world.leader()
    assert winner is not None
    story = narrator.story(winner)
    assert story[0] == "lost the leader of epoch 1: the connection to A closed"
    assert "asked for pre-votes in epoch 1" in story
    assert story[-2:] == [
        "asked for votes in epoch 2, with the pre-votes of B and C",
        "became leader of epoch 2, elected by B and C",
    ]
    assert narrator.causes[-1].reason is LossReason.CONNECTION_CLOSED
    assert narrator.causes[-1].previous_leader == ME


def test_a_leader_that_is_cut_off_resigns_and_truncates(narrator: Narrator) -> None:
    world = led_by_one(narrator)
    world.cut = {(ME, TWO), (ME, THREE), (TWO, ME), (THREE, ME)}
    end = world.states[ME].log.end_offset
    world.propose("lost")
    world.run(5_000)
    heal(world)
    world.run(6_000)
    story = narrator.story(ME)
    assert story[0].startswith("stopped leading epoch 1: it resigned because no majority fetched")
    assert story[1:3] == [
        "asked for pre-votes in epoch 1",
        "got too few pre-votes in epoch 1: granted by A",
    ]
    assert story[-1].startswith(
        f"truncated its log to offset {end}, removing 1 uncommitted record "
    )
    cause = narrator.causes[-1]
    assert cause.reason is LossReason.FETCH_TIMEOUT
    assert cause.last_heard_ms_ago is not None
    timeout_ms = world.config(ME).fetch_timeout_ms
    assert timeout_ms <= cause.last_heard_ms_ago < 2 * timeout_ms


@pytest.mark.parametrize("seed", range(5))
def test_every_event_and_election_has_its_reason(seed: int, narrator: Narrator) -> None:
    world = RaftWorld(seed, size=5)
    for _ in range(30):
        running = set(world.states)
        shake(world)
        for restarted in set(world.states) - running:
            narrator.last.pop(restarted, None)
        world.propose("x")
        world.run(world.now_ms + 300)
    assert narrator.causes
    assert all(cause.reason is not LossReason.UNSPECIFIED for cause in narrator.causes)
    for event in (event for events in narrator.events.values() for event in events):
        assert "unknown" not in describe_event(event)
        assert "-1" not in describe_event(event)


def narrated(state: RaftState, event: ev.Event, moment: ev.Moment = NOW) -> list[RaftEvent]:
    narrator = Narrator()
    narrator.step(state, event, moment)
    return narrator.events[ME]


VOTE = VoteRequest(epoch=EPOCH, log_end=LOG.end)
PRE_VOTE = replace(VOTE, pre_vote=True)
RECOVERING = replace(voter(one.UNATTACHED), recovering=Recovering(reason="damaged"))


@pytest.mark.parametrize(
    ("state", "sender", "asked", "expected"),
    [
        (voter(one.UNATTACHED), 3, replace(VOTE, epoch=Epoch(4)), VoteRefusal.OLD_EPOCH),
        (voter(one.UNATTACHED), 3, replace(VOTE, log_end=one.at(4, 3)), VoteRefusal.LOG_BEHIND),
        (voter(one.LOST), 3, replace(PRE_VOTE, log_end=one.at(4, 3)), VoteRefusal.LOG_BEHIND),
        (voter(one.FOLLOWER), 3, PRE_VOTE, VoteRefusal.HAS_LEADER),
        (voter(one.FOLLOWER), 3, VOTE, VoteRefusal.HAS_LEADER),
        (voter(one.UNATTACHED, voted_for=2), 3, VOTE, VoteRefusal.ALREADY_VOTED),
        (voter(one.CANDIDATE), 3, PRE_VOTE, VoteRefusal.OWN_CANDIDACY),
        (RECOVERING, 3, VOTE, VoteRefusal.RECOVERING),
        (voter(one.FOLLOWER), 9, replace(VOTE, epoch=Epoch(6)), VoteRefusal.NOT_A_VOTER),
    ],
)
def test_a_refusal_says_why(
    state: RaftState, sender: int, asked: VoteRequest, expected: VoteRefusal
) -> None:
    (event,) = narrated(state, ev.RequestReceived(7, key(sender), asked))
    assert event.kind is EventKind.REFUSED_VOTE
    assert (event.peer_id, event.pre_vote, event.refusal) == (sender, asked.pre_vote, expected)


@pytest.mark.parametrize(
    ("event", "moment", "expected"),
    [
        (ev.ResignRequested(EPOCH), NOW, LossReason.SHUTDOWN),
        (ev.DiskFull(), NOW, LossReason.DISK_FULL),
        (ev.TimePassed(), later(20_000), LossReason.NO_MAJORITY),
        (
            ev.RequestReceived(7, key(3), replace(VOTE, epoch=Epoch(6))),
            NOW,
            LossReason.LATER_EPOCH,
        ),
    ],
)
def test_a_leader_says_why_it_stops(
    event: ev.Event, moment: ev.Moment, expected: LossReason
) -> None:
    stopped = narrated(one.leader(), event, moment)[0]
    assert (stopped.kind, stopped.loss) == (EventKind.STOPPED_LEADING, expected)


def test_a_leader_that_is_heard_but_cannot_commit_blames_a_disk() -> None:
    state = replace(one.leader(), flushed=LOG.end_offset)
    assert isinstance(state.role, Leader)
    state = replace(state, role=replace(state.role, progress_due_ms=NOW.now_ms))
    assert [event.loss for event in narrated(state, ev.TimePassed())] == [LossReason.SLOW_DISK]


def test_the_reason_of_a_resignation_replaces_a_refused_fetch() -> None:
    narrator = Narrator()
    state = one.following()
    assert isinstance(state.role, Follower)
    assert state.role.fetch is not None
    refused = FetchResponse(refusal=Refusal.NOT_LEADER_OR_FOLLOWER, epoch=EPOCH, leader=NO_NODE)
    state, _ = narrator.step(state, ev.ResponseReceived(TWO, state.role.fetch, refused), NOW)
    assert state.role_name == "unattached", "a follower that has lost its leader follows nobody"
    ending = EndQuorumEpochRequest(epoch=EPOCH, successors=(THREE, ME), reason=LossReason.SHUTDOWN)
    for _ in range(2):
        state, _ = narrator.step(state, ev.RequestReceived(7, key(2), ending), NOW)
    losses = [event.loss for event in narrator.events[ME]]
    assert losses == [LossReason.NOT_LEADER, LossReason.SHUTDOWN]
    assert diagnostics.cause(narrator.last[ME], NOW.now_ms + 30) == ElectionCause(
        reason=LossReason.SHUTDOWN, previous_leader=TWO, last_heard_ms_ago=30
    )


@pytest.mark.parametrize(
    ("resumed_ms", "ago_ms"), [(None, 400), (2_000, 400), (9_990, None), (10_200, None)]
)
def test_a_pause_around_the_last_message_makes_its_age_unknown(
    resumed_ms: int | None, ago_ms: int | None
) -> None:
    """The clock has stood still, and a message that waited in a socket only seems to be new."""
    last = LastLeader(TWO, EPOCH, heard_ms=10_000, loss=LossReason.FETCH_TIMEOUT)
    assert diagnostics.cause(last, 10_400, resumed_ms).last_heard_ms_ago == ago_ms


def test_a_pre_vote_from_another_disk_is_not_listed_as_granted() -> None:
    state = voter(one.PROSPECTIVE).with_known_disk(key(3))
    state, _ = step(state, ev.RequestFailed(TWO, PRE_VOTE), NOW)
    response = VoteResponse(
        epoch=EPOCH, leader=NO_NODE, vote_granted=True, directory_id=key(9).directory_id
    )
    (event,) = narrated(state, ev.ResponseReceived(THREE, PRE_VOTE, response))
    assert (event.kind, event.granting_voters) == (EventKind.TOO_FEW_VOTES, (ME,))
