"""How a final read is judged, and how the result is reported."""

import pickle
from dataclasses import replace

import pytest

from klamm.verify.availability import Interruption, State
from klamm.verify.report import QUORUM, Incident, Report, as_json, summary
from klamm.verify.verdict import Acks, Audit, History, NotJudged, PartitionResult


def partition(acknowledged: str, consumed: str, log: str | None) -> PartitionResult:
    """Each digit is a record's number. Without a log, the partition is not judged."""
    history = History(sent=10)
    for digit in acknowledged:
        history.acknowledged.add(int(digit))
    for digit in consumed:
        history.consumed.add(int(digit))
    audit = Audit(history)
    audit.read(map(int, log or ""))
    outcome = NotJudged("There is no leader") if log is None else audit.findings()
    return PartitionResult(partition=0, history=history, outcome=outcome, longest_pause_ms=1_500)


def report(*partitions: PartitionResult, acks: Acks = Acks.ALL) -> Report:
    return Report(
        topic="t", acks=acks, partitions=partitions, incidents=[], longest_quorum_pause_ms=None
    )


@pytest.mark.parametrize(
    ("acknowledged", "consumed", "log", "counts", "with_all", "with_one"),
    [
        ("012", "01", "012", (0, 0, 0), "passed", "passed"),
        # A write with an unknown outcome may be present, absent, or late.
        ("02", "0", "012", (0, 0, 0), "passed", "passed"),
        ("02", "0", "02", (0, 0, 0), "passed", "passed"),
        ("02", "0", "021", (0, 0, 0), "passed", "passed"),
        # Once it has been consumed, it has to stay.
        ("02", "01", "02", (1, 0, 0), "failed", "failed"),
        ("", "0", "", (1, 0, 0), "failed", "failed"),
        # Acknowledged records are missing at the start, in the middle, and at the end.
        ("01234", "", "13", (3, 0, 0), "failed", "failed"),
        # Only idempotence rules out duplicates and reordering.
        ("012", "", "01012", (0, 2, 0), "failed", "passed"),
        ("0", "", "011", (0, 1, 0), "failed", "passed"),
        ("012", "", "021", (0, 0, 1), "failed", "passed"),
        # These prove nothing.
        ("", "0", "0", (0, 0, 0), "inconclusive", "inconclusive"),
        ("012", "012", None, (None, None, None), "inconclusive", "inconclusive"),
    ],
)
def test_one_partition(
    acknowledged: str, consumed: str, log: str | None, counts: object, with_all: str, with_one: str
) -> None:
    result = partition(acknowledged, consumed, log)
    (shown,) = as_json(report(result))["partitions"]
    assert (shown["lost"], shown["duplicated"], shown["reordered"]) == counts
    assert report(result).verdict == with_all
    assert report(result, acks=Acks.LEADER).verdict == with_one


def test_the_worst_partition_decides() -> None:
    intact = partition("0", "0", "0")
    offline = partition("0", "0", None)
    truncated = partition("0", "0", "")
    assert report(offline, intact).verdict == "inconclusive"
    assert report(offline, truncated, offline, intact).verdict == "failed"


def test_the_summary_names_the_lost_records() -> None:
    assert summary(report(partition("0123456", "012", "046"))) == [
        "Partition 0: 4 lost (#1 to #3 and #5), of which 2 had already been consumed.",
        "Longest pause: 1.50 s for writes.",
        "FAILED: 7 records acknowledged, 4 lost, 0 duplicated, 0 reordered.",
    ]


def test_an_unknown_loss_is_not_reported_as_zero() -> None:
    offline = partition("01", "", None)
    assert summary(report(offline)) == [
        "Could not judge partition 0: There is no leader.",
        "Longest pause: 1.50 s for writes.",
        "INCONCLUSIVE: 2 records acknowledged, but no partition could be judged.",
    ]
    verdict = summary(report(offline, partition("0", "", "0")))[-1]
    assert verdict.endswith("only 1 of 2 partitions could be judged.")


def test_the_summary_says_which_pauses_never_ended() -> None:
    ongoing = Interruption(state=State.ONGOING, start_ms=0, duration_ms=1_500)
    incidents = [Incident(0, ongoing), Incident(QUORUM, ongoing)]
    assert summary(replace(report(partition("0", "", None)), incidents=incidents))[-3:-1] == [
        "Writes to partition 0 had not resumed when the check ended.",
        "The quorum was still not answering when the check ended.",
    ]


def test_memory_does_not_grow_with_the_number_of_records() -> None:
    def size_after(count: int) -> int:
        history = History()
        for number in range(count):
            history.acknowledged.add(number)
            history.consumed.add(number)
        audit = Audit(history)
        audit.read(range(count))
        return len(pickle.dumps(audit))

    assert size_after(3_000) == size_after(300)
