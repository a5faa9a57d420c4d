"""A follower downloads a snapshot in chunks, verifies it and installs it.

log       epochs 1 1 1 3 3, end offset 5; the follower's LOG, in epoch 5
snapshot  end offset 900, epoch 4
"""

from dataclasses import replace
from typing import Any

import pytest

from controller.raft import download
from controller.raft.download import CHUNK_BYTES_FIRST, CHUNK_BYTES_MAX, CHUNK_BYTES_MIN
from controller.raft.effects import (
    AbandonDownload,
    AppendChunk,
    Effects,
    InstallSnapshot,
    LoadSnapshot,
    SendRequest,
    VerifySnapshot,
)
from controller.raft.events import (
    Event,
    Moment,
    RequestFailed,
    ResponseReceived,
    SnapshotDamaged,
    SnapshotVerified,
    StreamLost,
    TimePassed,
)
from controller.raft.messages import (
    BeginQuorumEpochRequest,
    FetchRequest,
    FetchResponse,
    FetchSnapshotRequest,
    FetchSnapshotResponse,
    Refusal,
)
from controller.raft.state import (
    Candidate,
    Follower,
    LocalSnapshot,
    Prospective,
    RaftState,
    SavedState,
    restore,
)
from controller.raft.step import step
from controller.raft.voters import VoterSet, voters_at
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.epochs import EpochChain
from tests.unit.controller.raft.voter import (
    EPOCH,
    FOLLOWER,
    LOG,
    ME,
    NOW,
    THREE,
    TWO,
    ask,
    at,
    fetch,
    voter,
)
from tests.unit.controller.raft.world import config, voter_set

FAR = at(900, 4)
SIZE_BYTES = 200_000


def told(snapshot_id: OffsetAndEpoch = FAR, state: RaftState | None = None) -> RaftState:
    """A follower of TWO that got a snapshot's id as response to its fetch."""
    state = state or voter(replace(FOLLOWER, fetch=fetch(LOG.end, wait_ms=0)))
    assert isinstance(state.role, Follower)
    request = state.role.fetch
    assert isinstance(request, FetchRequest)
    response = FetchResponse(epoch=EPOCH, leader=TWO, snapshot_id=snapshot_id)
    return step(state, ResponseReceived(TWO, request, response), NOW)[0]


def out(state: RaftState) -> FetchSnapshotRequest:
    """The request that has no response yet."""
    assert isinstance(state.role, Follower)
    assert isinstance(state.role.fetch, FetchSnapshotRequest)
    return state.role.fetch


def chunk(
    state: RaftState, size: int, now_ms: int = NOW.now_ms, **changes: Any
) -> tuple[RaftState, Effects]:
    """The leader's response to that request."""
    request = out(state)
    response = FetchSnapshotResponse(
        epoch=EPOCH,
        leader=TWO,
        snapshot_id=request.snapshot_id,
        size_bytes=SIZE_BYTES,
        position=request.position,
        length=size,
        data=b"...",
    )
    response = replace(response, **changes)
    return step(state, ResponseReceived(TWO, request, response), Moment(now_ms=now_ms, random=0.5))


def test_a_follower_that_is_behind_downloads_and_installs_the_snapshot() -> None:
    """Then it fetches the log from the snapshot's end."""
    state = told()
    assert out(state) == FetchSnapshotRequest(
        epoch=EPOCH, snapshot_id=FAR, position=0, max_bytes=CHUNK_BYTES_FIRST
    )
    state, effects = chunk(state, 150_000)
    assert effects[0] == AppendChunk(snapshot_id=FAR, position=0, data=b"...")
    assert out(state).position == 150_000
    assert state.log == LOG, "the old log was changed before the snapshot was verified"
    state, effects = chunk(state, 50_000)
    append = AppendChunk(snapshot_id=FAR, position=150_000, data=b"...")
    assert effects == (append, VerifySnapshot(FAR))
    assert state.log == LOG
    voters = voter_set(2)
    state, effects = step(state, SnapshotVerified(snapshot_id=FAR, voters=voters), NOW)
    assert effects[:2] == (InstallSnapshot(FAR), LoadSnapshot(FAR))
    (sent,) = effects[2:]
    assert isinstance(sent, SendRequest)
    assert isinstance(sent.request, FetchRequest)
    assert (sent.to, sent.request.log_end) == (TWO, FAR)
    assert sent.request.high_watermark == 900
    assert state.log == EpochChain().begin_at(FAR)
    assert (state.high_watermark, state.flushed, state.voters) == (900, 900, voters)
    assert [snapshot.snapshot_id for snapshot in state.snapshots] == [FAR]
    assert voters_at(state.voter_history, Offset(900)) == voters


def test_after_a_restart_the_log_continues_at_the_snapshots_end() -> None:
    held = (LocalSnapshot(snapshot_id=FAR, size_bytes=9),)
    log = EpochChain().begin_at(FAR).append(EPOCH, 2)
    saved = SavedState(epoch=EPOCH)
    state = restore(config(1), saved, log, ((Offset(899), voter_set(2)),), NOW, snapshots=held)
    assert (state.high_watermark, state.log.start, state.log.end) == (900, FAR, at(902, EPOCH))
    with pytest.raises(AssertionError, match="no snapshot at"):
        restore(config(1), saved, log, (), NOW)


@pytest.mark.parametrize("snapshot_id", [at(3, 1), at(900, 6), at(900, -1)])
def test_an_impossible_snapshot_id_is_ignored(snapshot_id: OffsetAndEpoch) -> None:
    """It remains a follower, and fetches again a little later."""
    state = voter(replace(FOLLOWER, fetch=fetch(LOG.end, wait_ms=0)))
    state = told(snapshot_id, replace(state, high_watermark=Offset(3)))
    assert isinstance(state.role, Follower)
    assert (state.role.fetch, state.download) == (None, None)
    assert state.role.retry_ms > NOW.now_ms


def test_a_snapshot_replaces_uncommitted_records_beyond_its_end() -> None:
    """The leader's log begins at 4 in epoch 4. Ours ends at 5, with records that no other voter
    has."""
    state = told(at(4, 4))
    assert out(state).snapshot_id == at(4, 4)


def test_slow_chunks_are_followed_by_smaller_ones() -> None:
    """So slow links succeed, and fast links are used (KAFKA-19541)."""
    assert download.chunk_bytes(64_000, 10) == 128_000
    assert download.chunk_bytes(64_000, 100) == 64_000
    assert download.chunk_bytes(64_000, 125) == 51_200
    assert download.chunk_bytes(64_000, 100_000) == 32_000
    assert download.chunk_bytes(CHUNK_BYTES_MIN, 100_000) == CHUNK_BYTES_MIN
    assert download.chunk_bytes(CHUNK_BYTES_MAX, 0) == CHUNK_BYTES_MAX
    state, _ = chunk(told(), 60_000, now_ms=NOW.now_ms + 200)
    assert out(state).max_bytes == CHUNK_BYTES_FIRST // 2


@pytest.mark.parametrize("bytes_per_ms", [8, 20, 1_000, 100_000])
def test_a_snapshot_can_be_downloaded_over_a_link_of_any_speed(bytes_per_ms: int) -> None:
    """A chunk that takes longer than the timeout is requested again with a smaller size
    (KAFKA-19541)."""
    state = told()
    now_ms = NOW.now_ms
    failed = 0
    while state.download is not None and not state.download.complete:
        assert now_ms < NOW.now_ms + 200_000
        request = out(state)
        length = min(request.max_bytes, SIZE_BYTES - request.position)
        took_ms = length // bytes_per_ms
        if took_ms >= state.config.fetch_timeout_ms:
            failed += 1
            now_ms += state.config.fetch_timeout_ms - 1
            state, _ = step(state, RequestFailed(TWO, request), Moment(now_ms=now_ms, random=0.0))
            assert isinstance(state.role, Follower)
            later_ms = now_ms + 600
            now_ms = state.role.retry_ms
            state = replace(state, role=replace(state.role, deadline_ms=later_ms))
            state, _ = step(state, TimePassed(), Moment(now_ms=now_ms, random=0.5))
        else:
            now_ms += took_ms
            state, _ = chunk(state, length, now_ms=now_ms)
    assert state.download is not None
    assert (failed > 0) is (bytes_per_ms < 100)


def test_a_chunk_extends_the_fetch_timeout() -> None:
    state, _ = chunk(told(), 1_000, now_ms=NOW.now_ms + 500)
    assert isinstance(state.role, Follower)
    assert state.role.deadline_ms == NOW.now_ms + 500 + state.config.fetch_timeout_ms


def test_the_download_continues_after_a_broken_connection() -> None:
    state, _ = chunk(told(), 150_000)
    for lost in (StreamLost(TWO), RequestFailed(TWO, out(state))):
        after, _ = step(state, lost, NOW)
        assert isinstance(after.role, Follower)
        assert after.role.fetch is None
        again = Moment(now_ms=after.role.retry_ms, random=0.5)
        after = replace(after, role=replace(after.role, deadline_ms=99_999))
        after, _ = step(after, TimePassed(), again)
        assert out(after).position == 150_000
    assert out(after).max_bytes < out(state).max_bytes, (
        "the next chunk must be smaller than the one that did not arrive"
    )


def test_a_second_announcement_of_the_leader_causes_no_second_request() -> None:
    state = told()
    after, effects = ask(state, TWO, BeginQuorumEpochRequest(epoch=EPOCH))
    assert [effect for effect in effects if isinstance(effect, SendRequest)] == []
    assert out(after) == out(state)


FORGOTTEN: dict[str, dict[str, Any]] = {
    "missing": {"refusal": Refusal.SNAPSHOT_NOT_FOUND},
    "position": {"refusal": Refusal.POSITION_OUT_OF_RANGE},
    "another id": {"snapshot_id": at(901, 4)},
    "another size": {"size_bytes": SIZE_BYTES + 1},
    "more than there is": {"length": SIZE_BYTES},
    "another place": {"position": 7},
    "nothing": {"length": 0},
}


@pytest.mark.parametrize("name", FORGOTTEN)
def test_after_a_failed_download_the_follower_fetches_again(name: str) -> None:
    """For example, the leader has deleted the snapshot."""
    state, _ = chunk(told(), 1_000)
    state, effects = chunk(state, 1_000, **FORGOTTEN[name])
    assert effects == (AbandonDownload(FAR),)
    assert isinstance(state.role, Follower)
    assert (state.download, state.role.fetch) == (None, None)
    assert not state.role.lost
    again = Moment(now_ms=state.role.retry_ms, random=0.5)
    state, _ = step(state, TimePassed(), again)
    assert isinstance(state.role, Follower)
    assert isinstance(state.role.fetch, FetchRequest)


EPOCHS: dict[str, tuple[dict[str, Any], type, bool]] = {
    # the response, the role afterwards, whether the download continues
    "newer epoch, no leader": (
        {"refusal": Refusal.FENCED_LEADER_EPOCH, "epoch": Epoch(6), "leader": NodeId(-1)},
        object,
        False,
    ),
    "newer epoch, another leader": (
        {"refusal": Refusal.FENCED_LEADER_EPOCH, "epoch": Epoch(6), "leader": THREE},
        Follower,
        False,
    ),
    "older epoch": (
        {"refusal": Refusal.UNKNOWN_LEADER_EPOCH, "epoch": Epoch(4), "leader": NodeId(-1)},
        Follower,
        True,
    ),
}


@pytest.mark.parametrize("name", EPOCHS)
def test_responses_with_chunks_can_change_the_epoch(name: str) -> None:
    """Kafka's tests FromNewerEpoch and FromOlderEpoch."""
    changes, role, kept = EPOCHS[name]
    state, _ = chunk(told(), 1_000)
    state, effects = chunk(state, 1_000, **changes)
    assert isinstance(state.role, role)
    assert (state.download is not None) is kept
    assert (AbandonDownload(FAR) in effects) is not kept
    assert not [effect for effect in effects if isinstance(effect, AppendChunk)]


def test_a_chunk_is_ignored_by_a_voter_that_is_no_follower_any_more() -> None:
    """ToNotFollower."""
    state = told()
    request = out(state)
    response = FetchSnapshotResponse(
        epoch=EPOCH, leader=TWO, snapshot_id=FAR, size_bytes=9, length=3
    )
    state = voter(Candidate(deadline_ms=99_999, granted=frozenset({ME})))
    response = replace(response, leader=NO_NODE)
    assert step(state, ResponseReceived(TWO, request, response), NOW) == (state, ())


def test_the_download_of_another_snapshot_begins_at_the_start() -> None:
    state, _ = chunk(told(), 150_000)
    assert isinstance(state.role, Follower)
    request = fetch(LOG.end, wait_ms=0)
    state = replace(state, role=replace(state.role, fetch=request))
    response = FetchResponse(epoch=EPOCH, leader=TWO, snapshot_id=at(950, 5))
    state, effects = step(state, ResponseReceived(TWO, request, response), NOW)
    assert effects[0] == AbandonDownload(FAR)
    assert (out(state).snapshot_id, out(state).position) == (at(950, 5), 0)


def complete() -> RaftState:
    return chunk(told(), SIZE_BYTES)[0]


STALE: dict[str, Event] = {
    "another's": SnapshotVerified(snapshot_id=at(901, 4), voters=voter_set(3)),
    "another's damage": SnapshotDamaged(at(901, 4)),
}


@pytest.mark.parametrize("name", STALE)
def test_events_of_an_earlier_download_are_ignored(name: str) -> None:
    state = complete()
    assert step(state, STALE[name], NOW) == (state, ())


def test_a_damaged_download_is_repeated() -> None:
    state, effects = step(complete(), SnapshotDamaged(FAR), NOW)
    assert effects == (AbandonDownload(FAR),)
    assert state.download is None
    assert state.log == LOG


def test_a_follower_fetches_while_it_verifies_a_snapshot() -> None:
    """So the leader knows that it is alive. The responses do not change the download."""
    state = complete()
    assert isinstance(state.role, Follower)
    soon = Moment(now_ms=state.role.retry_ms, random=0.5)
    assert soon.now_ms < state.role.deadline_ms
    state, effects = step(state, TimePassed(), soon)
    assert isinstance(state.role, Follower)
    request = state.role.fetch
    assert isinstance(request, FetchRequest)
    response = FetchResponse(epoch=EPOCH, leader=TWO, snapshot_id=at(950, 5))
    state, effects = step(state, ResponseReceived(TWO, request, response), soon)
    assert effects == ()
    assert state.download is not None
    assert state.download.complete


def test_a_verified_snapshot_is_installed_even_without_a_leader() -> None:
    """It has only committed records. Only a leader does not install one."""
    role = Prospective(leader=TWO, deadline_ms=99_999, granted=frozenset({ME}))
    state = replace(complete(), role=role)
    state, effects = step(state, SnapshotVerified(snapshot_id=FAR, voters=voter_set(3)), NOW)
    assert effects == (InstallSnapshot(FAR), LoadSnapshot(FAR))
    assert state.role == role


def test_a_later_epoch_ends_the_download() -> None:
    """Another leader's snapshot has other bytes."""
    state, effects = ask(complete(), THREE, BeginQuorumEpochRequest(epoch=Epoch(6)))
    assert AbandonDownload(FAR) in effects
    verified = SnapshotVerified(snapshot_id=FAR, voters=voter_set(3))
    assert step(state, verified, NOW) == (state, ())
    assert state.log == LOG


def test_an_installed_snapshot_determines_the_voters() -> None:
    voters = VoterSet(voter_set(3).voters[1:])
    verified = SnapshotVerified(snapshot_id=FAR, voters=voters)
    state, _ = step(complete(), verified, NOW)
    assert state.voters == voters
    assert not state.is_voter
