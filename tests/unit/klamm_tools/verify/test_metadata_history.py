"""Which reads of the metadata are violations, and whether they count as lost or as stale."""

import pytest

from klamm_tools.verify.metadata_history import LatestChanges, MetadataHistory, ReadResult


def play(script: str) -> MetadataHistory:
    """Run these steps after changes 1 to 4 have been acknowledged.

    4,3     a read returns these numbers; `none` means that it does not find the topic
    4,3@7   the same, with the offset 7 instead of 0
    ack     the next change, conditional on the latest read, is acknowledged
    begin   a slow read begins, and `end:4,3` is its response
    gone    the final read has not found the topic
    """
    history = MetadataHistory()
    missed = history.on_read(history.expected, reading("0,0"))
    slow = history.expected
    for step in ["ack"] * 4 + script.split():
        if step == "ack":
            history.on_acknowledged(history.next_number, missed)
        elif step == "begin":
            slow = history.expected
        elif step == "gone":
            history.on_topic_lost()
        elif step.startswith("end:"):
            history.on_read(slow, reading(step.removeprefix("end:")))
        else:
            missed = history.on_read(history.expected, reading(step))
    return history


def reading(step: str) -> ReadResult:
    text, _, offset = step.partition("@")
    numbers = None if text == "none" else LatestChanges(*map(int, text.split(",")))
    return ReadResult(controller_id=2, offset=int(offset or 0), numbers=numbers)


@pytest.mark.parametrize(
    ("script", "lost", "stale_reads", "next_number"),
    [
        ("4,3 ack 4,5", [], 0, 6),
        # Change 5 has an unknown outcome. It is repeated unless it turns up.
        ("4,3 4,3", [], 0, 5),
        ("4,3 4,5", [], 0, 6),
        # A read may miss what was acknowledged or seen after it began.
        ("begin ack end:4,3", [], 0, 6),
        ("begin 4,5 end:4,3", [], 0, 6),
        # It may also see a change before that is acknowledged.
        ("begin end:4,5 4,5", [], 0, 6),
        # Once a change has been acknowledged or seen, it has to stay.
        ("2,3 4,3 ack", [], 1, 6),
        ("4,5 4,3", [], 1, 6),
        ("none 4,3", [], 1, 5),
        # The quorum has gone back, and accepts the next change on top of the older state.
        ("2,1 2,1 ack 2,5 ack 6,5", [3, 4], 0, 7),
        ("0,0 ack", [1, 2, 3, 4], 0, 6),
        # It goes back between a read and the change, which overwrites one of the two configs.
        ("4,3 ack 2,5 ack", [4], 0, 7),
        ("2,3 ack 2,5 ack 6,3", [4], 1, 7),
        ("none none gone", [1, 2, 3, 4], 0, 5),
        # Offsets do not decrease, unless the reads overlap.
        ("4,3@7 4,3@7 4,3@8", [], 0, 5),
        ("4,3@8 4,3@7 4,3@7 4,3@8", [], 2, 5),
        ("4,3@7 begin 4,3@9 end:4,3@8 4,3@9", [], 0, 5),
        ("4,3@7 begin 4,3@9 end:4,3@8 4,3@8", [], 1, 5),
        ("4,3@8 2,3@7 4,3@8", [], 1, 5),
        # After a loss, they start from the end of the shorter log.
        ("4,3@50 2,1@20 ack 2,5@21 ack 6,5@22", [3, 4], 0, 7),
        ("4,3@50 2,1@20 ack 2,5@21 ack 6,5@23 6,5@22", [3, 4], 1, 7),
        # Somebody else's value is not one of the changes.
        ("86400000,3 4,3", [], 0, 5),
    ],
)
def test_reads(script: str, lost: list[int], stale_reads: int, next_number: int) -> None:
    history = play(script)
    findings = history.findings()
    assert [number for span in findings.lost.ranges for number in span] == lost
    assert findings.stale_reads == stale_reads
    assert findings.violates == bool(lost or stale_reads)
    assert history.stale_controller_ids == ({2} if findings.violates else set())
    assert history.next_number == next_number


def test_a_topic_that_is_lost_before_the_first_change_is_a_violation() -> None:
    history = MetadataHistory()
    history.on_read(history.expected, reading("none"))
    history.on_topic_lost()
    assert history.findings().violates
