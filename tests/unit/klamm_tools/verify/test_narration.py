"""What `klamm verify` says about interruptions while it runs."""

from klamm_tools.verify.availability import Interruption, LeaderChange, State
from klamm_tools.verify.narration import (
    ALWAYS_ANNOUNCE_AFTER_MS,
    ANNOUNCE_AFTER_MS,
    GATHER_DELAYS_MS,
    PAUSE_LINES_MAX,
    PERIOD_MS,
    Narrator,
)
from klamm_tools.verify.report import QUORUM, Incident, Subject


def ended(subject: Subject, duration_ms: int = 600, change: LeaderChange | None = None) -> Incident:
    interruption = Interruption(
        state=State.ENDED, start_ms=0, duration_ms=duration_ms, leader_change=change
    )
    return Incident(subject, interruption)


def ongoing(subject: Subject, duration_ms: int) -> Incident:
    return Incident(subject, Interruption(state=State.ONGOING, start_ms=0, duration_ms=duration_ms))


def without_lines_left() -> Narrator:
    narrator = Narrator(str)
    assert len(narrator.update(0, [ended(QUORUM)] * PAUSE_LINES_MAX, [])) == PAUSE_LINES_MAX
    return narrator


def test_a_failover_stays_on_the_screen_among_many_pauses() -> None:
    narrator = Narrator(str)
    lines = []
    for second in range(120):
        incidents = [ended(second % 6, 1_200), ended(QUORUM, 1_100)]
        if second == 30:
            incidents.append(ended(1, change=LeaderChange(4, 5)))
        stall = ongoing((second + 1) % 6, ANNOUNCE_AFTER_MS)
        new_lines = narrator.update(1_000 * second, incidents, [stall], is_last=second == 119)
        assert any("took over from broker-4" in line for line in new_lines) == (second == 30)
        lines += new_lines
    assert len(lines) <= 24
    assert sum("more pauses of up to 1.20 s" in line for line in lines) == 2


def test_delays_share_a_line_and_precede_the_next_stall() -> None:
    narrator = Narrator(str)
    assert narrator.update(0, [ended(0)], []) == []
    shared, _ = narrator.update(GATHER_DELAYS_MS, [ended(1)], [])
    assert shared.startswith("Partitions 0 and 1 accepted no writes")
    assert narrator.update(2_000, [ended(0)], [ongoing(0, ANNOUNCE_AFTER_MS)]) == [
        "Partition 0 accepted no writes for 0.60 s, and resumed with the same leader.",
        "Partition 0 stopped accepting writes.",
    ]


def test_further_pauses_are_summed_up_when_the_period_ends() -> None:
    narrator = without_lines_left()
    assert narrator.update(PERIOD_MS - 1, [ended(3), ended(3, 900), ended(4)], []) == []
    assert narrator.update(PERIOD_MS, [], []) == [
        "3 more pauses of up to 0.90 s ended without a leader change, in partitions 3 and 4."
    ]
    assert narrator.update(PERIOD_MS, [ended(QUORUM)], []) == [
        "The quorum did not answer for 0.60 s."
    ]


def test_a_long_outage_and_its_end_are_always_announced_once() -> None:
    narrator = without_lines_left()
    assert narrator.update(1, [], [ongoing(QUORUM, ALWAYS_ANNOUNCE_AFTER_MS - 1)]) == []
    outage = [ongoing(QUORUM, ALWAYS_ANNOUNCE_AFTER_MS)]
    assert narrator.update(2, [], outage) == ["The quorum stopped answering."]
    assert narrator.update(3, [], outage) == []
    assert narrator.update(4, [ended(QUORUM, 7_000)], []) == [
        "The quorum did not answer for 7.00 s."
    ]


def test_a_stall_is_not_announced_again_when_an_earlier_pause_is_reported_late() -> None:
    narrator = Narrator(str)
    stall = Incident(QUORUM, Interruption(state=State.ONGOING, start_ms=700, duration_ms=2_000))
    assert narrator.update(2_700, [], [stall]) == ["The quorum stopped answering."]
    assert narrator.update(2_701, [ended(QUORUM)], [stall]) == [
        "The quorum did not answer for 0.60 s."
    ]
