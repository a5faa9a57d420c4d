"""What voters do when their disk is full."""

from dataclasses import replace

import pytest

from controller.raft.disk import DISK_FULL_MS, can_drop_event
from controller.raft.effects import Renounce, SaveQuorumState, SendRequest, SendResponse
from controller.raft.events import DiskFull, Moment, RequestReceived, TimePassed
from controller.raft.fetching import DISK_FULL_FETCH_BYTES
from controller.raft.messages import EndQuorumEpochRequest, FetchRequest
from controller.raft.state import Follower, Resigned, SavedState, restore
from controller.raft.step import step
from klamm.storage.epochs import EpochChain
from tests.unit.controller.raft.voter import (
    EPOCH,
    FOLLOWER,
    ME,
    NOW,
    ROLES,
    THREE,
    key,
    leader,
    voter,
)
from tests.unit.controller.raft.world import config


def test_a_leader_with_a_full_disk_resigns() -> None:
    state, effects = step(leader(), DiskFull(), NOW)
    assert isinstance(state.role, Resigned)
    assert Renounce(EPOCH) in effects
    asked = [effect.request for effect in effects if isinstance(effect, SendRequest)]
    assert asked
    assert all(isinstance(request, EndQuorumEpochRequest) for request in asked)


def test_a_follower_with_a_full_disk_fetches_again_later() -> None:
    state, effects = step(voter(FOLLOWER), DiskFull(), NOW)
    assert effects == ()
    role = state.role
    assert isinstance(role, Follower)
    assert not role.lost
    assert NOW.now_ms + 200 < role.retry_ms < role.deadline_ms
    _, (asked,) = step(state, TimePassed(), Moment(now_ms=role.retry_ms, random=0.5))
    assert isinstance(asked, SendRequest)
    assert isinstance(asked.request, FetchRequest)


def test_a_follower_fetches_less_while_its_disk_may_be_full() -> None:
    """Otherwise, the same records would be sent again and again."""
    state, _ = step(voter(FOLLOWER), DiskFull(), NOW)
    usual = state.config.fetch_bytes_max
    for after_ms, wanted in ((500, DISK_FULL_FETCH_BYTES), (DISK_FULL_MS, usual)):
        later = Moment(now_ms=NOW.now_ms + after_ms, random=0.5)
        role = state.role
        assert isinstance(role, Follower)
        due = replace(state, role=replace(role, deadline_ms=later.now_ms + 1, retry_ms=0))
        _, (asked,) = step(due, TimePassed(), later)
        assert isinstance(asked, SendRequest)
        assert isinstance(asked.request, FetchRequest)
        assert asked.request.max_bytes == wanted
    assert wanted > DISK_FULL_FETCH_BYTES


def test_a_successor_with_a_full_disk_becomes_a_candidate_only_once() -> None:
    """Otherwise, it would delay the other voters' candidates with each EndQuorumEpoch request."""
    follower = voter(FOLLOWER)
    goodbye = RequestReceived(7, key(2), EndQuorumEpochRequest(epoch=EPOCH, successors=(ME, THREE)))
    _, effects = step(follower, goodbye, NOW)
    *asked, save, answer = effects
    assert isinstance(save, SaveQuorumState)
    assert all(can_drop_event(effects, effect) for effect in (*asked, save))
    assert not can_drop_event(effects, answer), "the vote was not saved"
    state, _ = step(follower, DiskFull(), NOW)
    state, effects = step(state, goodbye, NOW)
    assert [type(effect) for effect in effects] == [SendResponse]


@pytest.mark.parametrize("role", sorted(ROLES))
def test_no_role_becomes_a_candidate_before_there_may_be_space_again(role: str) -> None:
    state, effects = step(voter(ROLES[role]), DiskFull(), NOW)
    assert not any(isinstance(effect, SaveQuorumState) for effect in effects)
    assert state.next_deadline_ms > NOW.now_ms
    while state.next_deadline_ms < NOW.now_ms + DISK_FULL_MS:
        state, _ = step(state, TimePassed(), Moment(now_ms=state.next_deadline_ms, random=0.5))
        assert state.role_name != "prospective"
    for _ in range(20):
        state, _ = step(state, TimePassed(), Moment(now_ms=state.next_deadline_ms, random=0.5))
        if state.role_name == "prospective":
            return
    pytest.fail("it never stood again")


def test_a_single_voter_becomes_a_candidate_again_when_there_may_be_space() -> None:
    """It once waited for the responses of other voters, and did not check its timer again."""
    alone = restore(config(1, size=1), SavedState(), EpochChain(), (), NOW)
    state, _ = step(alone, DiskFull(), NOW)
    while state.next_deadline_ms < NOW.now_ms + DISK_FULL_MS:
        state, _ = step(state, TimePassed(), Moment(now_ms=state.next_deadline_ms, random=0.5))
        assert state.role_name == "unattached"
    assert state.next_deadline_ms == NOW.now_ms + DISK_FULL_MS
    state, _ = step(state, TimePassed(), Moment(now_ms=state.next_deadline_ms, random=0.5))
    assert state.role_name == "leader"
