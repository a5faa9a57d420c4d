"""How a controller keeps, logs and sends its Raft events."""

import logging
from dataclasses import replace
from enum import IntEnum
from typing import Any

import pytest

from controller.quorum.recent_events import ENTRIES_MAX, REPEAT_MS, RecentEvents
from klamm.quorum_status.event_codec import entry_from_wire, entry_to_wire
from klamm.quorum_status.event_wording import describe_event
from klamm.quorum_status.events import EventEntry, EventKind, LossReason, RaftEvent, VoteRefusal
from klamm.v1 import quorum_pb2, records_pb2
from tests.clock import FakeClock

FOLLOWED = RaftEvent(kind=EventKind.BECAME_FOLLOWER, epoch=4, peer_id=2)
LOST = RaftEvent(kind=EventKind.LOST_LEADER, epoch=4, peer_id=2, loss=LossReason.PINGS_ENDED)
ASKED = RaftEvent(kind=EventKind.ASKED_FOR_VOTES, epoch=4, pre_vote=True)
FAILED = RaftEvent(kind=EventKind.TOO_FEW_VOTES, epoch=4, pre_vote=True, granting_voters=(1,))


def after(events: list[RaftEvent], pause_ms: int) -> list[tuple[RaftEvent, int]]:
    """The entries and their counts, if the events come with this pause between them."""
    clock = FakeClock()
    recent = RecentEvents(clock)
    for event in events:
        recent.add(event)
        clock.now_ms += pause_ms
    return [(entry.event, entry.count) for entry in recent.entries]


@pytest.mark.parametrize("pause_ms", [250, 2 * REPEAT_MS])
def test_a_lone_survivor_keeps_its_history_and_a_quiet_log(
    pause_ms: int, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    entries = after([FOLLOWED, LOST, *500 * [ASKED, FAILED]], pause_ms)
    assert entries == [(FOLLOWED, 1), (LOST, 1), (ASKED, 500), (FAILED, 500)]
    assert caplog.messages == [describe_event(event) for event, _ in entries]


def test_a_flapping_link_is_counted_and_ends_with_the_latest_event() -> None:
    entries = after([*200 * [LOST, ASKED, FOLLOWED], LOST], pause_ms=100)
    assert entries == [(ASKED, 200), (FOLLOWED, 200), (LOST, 201)]


def test_a_later_loss_of_the_same_leader_has_its_own_entries() -> None:
    events = 2 * [LOST, ASKED, FOLLOWED]
    assert after(events, REPEAT_MS) == [(event, 1) for event in events]


def test_only_the_latest_entries_are_kept() -> None:
    events = [replace(FOLLOWED, epoch=epoch) for epoch in range(ENTRIES_MAX + 5)]
    assert after(events, pause_ms=1) == [(event, 1) for event in events[5:]]


def test_an_entry_survives_the_wire_and_an_unknown_kind_is_worded() -> None:
    event = replace(FAILED, peer_id=3, loss=LossReason.TRANSFER, offset=7, record_count=2)
    event = replace(event, refusal=VoteRefusal.LOG_BEHIND)
    entry = EventEntry(event=event, count=3, first_ms=10, last_ms=20)
    message = entry_to_wire(entry)
    assert entry_from_wire(message) == entry
    message.kind = quorum_pb2.RaftEventKind.ValueType(99)
    assert "does not recognize" in describe_event(entry_from_wire(message).event)


@pytest.mark.parametrize(
    ("members", "wire", "prefix"),
    [
        (EventKind, quorum_pb2.RaftEventKind, "RAFT_EVENT_KIND_"),
        (VoteRefusal, quorum_pb2.VoteRefusal, "VOTE_REFUSAL_"),
        (LossReason, records_pb2.LossReason, "LOSS_REASON_"),
    ],
)
def test_the_numbers_are_those_of_the_protos(
    members: type[IntEnum], wire: Any, prefix: str
) -> None:
    assert {prefix + member.name: member.value for member in members} == dict(wire.items())


def test_every_reason_has_words_of_its_own() -> None:
    refused = RaftEvent(kind=EventKind.REFUSED_VOTE, epoch=4, peer_id=2)
    events = [replace(LOST, loss=loss) for loss in LossReason]
    events += [replace(refused, refusal=refusal) for refusal in VoteRefusal]
    assert len({describe_event(event) for event in events}) == len(events)
