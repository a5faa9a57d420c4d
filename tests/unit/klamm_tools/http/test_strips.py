"""The drawing of the controllers' logs, and of whom they hear."""

from klamm.quorum_status.status import combine
from klamm.quorum_status.survey import OwnView, Survey
from klamm.v1 import quorum_pb2 as pb
from klamm_tools.http import strips
from klamm_tools.http.strips import RUNS_SHOWN, Box, Kind
from tests.unit.klamm.quorum_status.views import follower, leader

LETTERS = {
    "L": pb.LOG_RUN_KIND_LEADER_CHANGE,
    "d": pb.LOG_RUN_KIND_DATA,
    "v": pb.LOG_RUN_KIND_VOTERS,
}


def runs(text: str, offset: int = 0) -> list[pb.LogRun]:
    """The runs of a text such as "1L1 1d50": each has an epoch, a kind and a number of records."""
    found = []
    for word in text.split():
        end = offset + int(word[2:])
        found.append(
            pb.LogRun(
                start_offset=offset, end_offset=end, epoch=int(word[0]), kind=LETTERS[word[1]]
            )
        )
        offset = end
    return found


def with_log(view: OwnView, log: str, high_watermark: int) -> OwnView:
    assert view.description is not None
    view.description.high_watermark = high_watermark
    view.description.responder_log.runs.extend(runs(log))
    return view


def drawn(*views: OwnView) -> strips.Drawing:
    return strips.draw(combine(Survey(views)))


def text(boxes: list[Box | None]) -> str:
    return " ".join("-" if box is None else f"{box.epoch or ''}{box.kind[0]}" for box in boxes)


def test_two_leaders_and_an_uncommitted_tail_are_aligned_by_offset() -> None:
    drawing = drawn(
        with_log(leader(1, epoch=1, is_confirmed=False), "1L1 1d1003", 999),
        with_log(leader(2), "1L1 1d998 2L1 2d9", 1_009),
    )
    assert [start for start, _ in drawing.columns] == [0, 1, 999, 1_000, 1_004]
    assert [(row.caption, row.high_watermark, text(row.boxes)) for row in drawing.strips] == [
        ("leader (unconfirmed), epoch 1", 999, "1l 1m 1m 1m -"),
        ("leader, epoch 2", 1_009, "1l 1m 2l 2m 2m"),
        ("standby, log unknown", None, "- - - - -"),
    ]


def test_a_log_that_is_far_behind_keeps_its_columns() -> None:
    drawing = drawn(
        with_log(follower(1, 2), "1L1 1d4", 5), with_log(leader(2), "1L1" + 30 * " 1v1 1d9", 301)
    )
    behind, ahead, _ = drawing.strips
    assert text(behind.boxes) == "1l 1m" + (1 + RUNS_SHOWN) * " -"
    assert ahead.boxes[2] == Box(Kind.OMITTED, None)


def test_voter_changes_do_not_hide_the_latest_elections() -> None:
    log = "1L1 1d9 2L1 2d9 3L1 3d9 4L1" + 10 * " 4v1 4d9"
    strip = drawn(with_log(leader(2), log, 131)).strips[1]
    assert text(strip.boxes) == "2l 2m 3l 3m 4l o" + RUNS_SHOWN // 2 * " 4v 4m"


def test_a_truncation_is_shown_until_the_strip_has_moved_past_it() -> None:
    view = with_log(leader(2), "1L1 2L1 2d9", 11)
    assert view.description is not None
    view.description.responder_log.truncated.extend(runs("1d3", offset=1))
    assert text(drawn(view).strips[1].truncated) == "- 1m 1m -"
    view.description.responder_log.runs.extend(runs(RUNS_SHOWN * "2v1 2d1 ", offset=11))
    assert drawn(view).strips[1].truncated == []


def test_a_pre_vote_belongs_to_the_election_of_the_next_epoch() -> None:
    view = leader(1)
    assert view.description is not None
    for epoch, pre_vote in ((4, True), (5, False)):
        view.description.responder_events.add(
            kind=pb.RAFT_EVENT_KIND_GRANTED_VOTE, epoch=epoch, peer_id=2, pre_vote=pre_vote
        )
    own, silent, _ = drawn(view).strips
    assert [(event.text, event.election_epoch) for event in own.events or ()] == [
        ("granted a pre-vote to controller-2 in epoch 4", 5),
        ("voted for controller-2 in epoch 5", 5),
    ]
    assert silent.events is None


def test_what_nobody_has_said_about_a_link_is_unknown() -> None:
    active = leader(1, hears=[2])
    assert [strip.hears for strip in drawn(active, follower(2, 1)).strips] == [
        [None, True, False],
        [None, None, None],
        [None, None, None],
    ]
