"""Which pauses are reported as interruptions."""

import pytest

from klamm_tools.verify.availability import Availability, Interruption, State

THRESHOLD_MS = 500


def replay(events: str) -> Availability:
    """`120` is a success at that time, `L4` confirms leader 4, and `end` ends the requests."""
    availability = Availability(THRESHOLD_MS)
    for event in events.split():
        if event == "end":
            availability.on_finished()
        elif event.startswith("L"):
            availability.on_leader(int(event[1:]))
        else:
            availability.on_success(int(event))
    return availability


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        # Neither a slow start nor a hiccup is an interruption.
        ("9000 L4 9020 L4", []),
        ("L4 L5 20 40 L5", []),
        ("0 L4 499 L4 520", []),
        # A long pause is one, even if the leader stays, or is never confirmed again.
        ("0 L4 20 L4 520 L4", [(20, 500, None)]),
        ("0 L4 700 720 1320 end", [(0, 700, None), (720, 600, None)]),
        # A fast failover is one, whether the consumer or the producer finds the new leader first.
        ("0 L4 20 L5 90 110 L5", [(20, 70, (4, 5))]),
        ("0 L4 20 90 110 L5 130", [(20, 70, (4, 5))]),
        # The new leader may be found only after the last request.
        ("0 L4 20 90 end L5 3000", [(20, 70, (4, 5))]),
        # An earlier hiccup is not blamed on the failover.
        ("0 300 L4 320 L5 390", [(320, 70, (4, 5))]),
        # A slow failover is reported once, even with several elections.
        ("0 L4 2000 2020 L5 2040 L5", [(0, 2000, (4, 5))]),
        ("0 L4 L5 L6 2000 L6", [(0, 2000, (4, 6))]),
        ("0 L4 L5 L4 2000 L4", [(0, 2000, None)]),
    ],
)
def test_interruptions_that_ended(events: str, expected: list[object]) -> None:
    availability = replay(events)
    availability.flush()
    ended = availability.take_ended()
    assert [(each.start_ms, each.duration_ms, each.leader_change) for each in ended] == expected
    assert availability.take_ended() == []


@pytest.mark.parametrize(("leader_id", "change"), [(1, None), (2, (1, 2))])
def test_a_response_that_names_the_leader_is_reported_immediately(
    leader_id: int, change: object
) -> None:
    availability = replay("0 L1")
    availability.on_success(700, leader_id)
    (ended,) = availability.take_ended()
    assert (ended.duration_ms, ended.leader_change) == (700, change)


def test_a_pause_counts_before_it_has_ended() -> None:
    availability = replay("0 100")
    assert availability.ongoing(599) is None
    ongoing = Interruption(state=State.ONGOING, start_ms=100, duration_ms=900)
    assert availability.ongoing(1_000) == ongoing
    assert availability.longest_pause_ms(1_000) == 900


def test_silence_after_the_last_request_is_not_a_pause() -> None:
    availability = replay("0 100 end 5000 end")
    assert availability.ongoing(9_000) is None
    assert availability.longest_pause_ms(9_000) == 100
