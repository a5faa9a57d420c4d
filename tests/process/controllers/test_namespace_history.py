"""The check of the clients' history finds impossible histories, and accepts possible ones."""

from dataclasses import replace

import pytest

from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.records_pb2 import MetadataRecord
from tests.process.namespaces.history import (
    ANY_NODE,
    Entry,
    Kind,
    Outcome,
    Written,
    judge,
    judge_watch,
)

LOG = (Written(10, "red", "a"), Written(12, "red", "b"), Written(13, "blue", "c"))


def entry(kind: Kind, value: str | None, called: float, returned: float, offset: int) -> Entry:
    return Entry(
        kind=kind,
        outcome=Outcome.OK,
        node=1,
        life=1,
        key="red",
        value=value,
        called=called,
        returned=returned,
        offset=offset,
    )


FIRST = entry(Kind.WRITE, "a", 1, 2, 11)
SECOND = entry(Kind.WRITE, "b", 3, 4, 13)
SEEN = entry(Kind.LINEARIZABLE, "b", 5, 6, 13)
UNKNOWN = replace(SECOND, outcome=Outcome.UNKNOWN, offset=-1)


@pytest.mark.parametrize(
    "history",
    [
        [FIRST, SECOND, SEEN],
        [FIRST, UNKNOWN, SEEN],
        [entry(Kind.LINEARIZABLE, None, 0, 1, 9), FIRST],
        [FIRST, replace(UNKNOWN, value="never"), entry(Kind.LINEARIZABLE, "a", 5, 6, 12)],
        [FIRST, replace(FIRST, value="refused", outcome=Outcome.FAILED)],
        [FIRST, SECOND, entry(Kind.LOCAL, "a", 5, 6, 11)],
        [FIRST, SECOND, replace(entry(Kind.BOUNDED, "a", 5, 6, 12), min_offset=11)],
    ],
)
def test_possible_histories_are_accepted(history: list[Entry]) -> None:
    assert judge(history, LOG) == []


@pytest.mark.parametrize(
    ("history", "word"),
    [
        ([replace(FIRST, value="lost")], "its place in the log holds"),
        ([replace(FIRST, offset=12)], "its place in the log holds"),
        ([replace(FIRST, outcome=Outcome.FAILED)], "refused, and in the log"),
        ([replace(SEEN, value="a")], "at this offset the log says b"),
        ([replace(SEEN, offset=12)], "at this offset the log says a"),
        ([replace(entry(Kind.BOUNDED, "a", 5, 6, 12), min_offset=13)], "older than was asked"),
        ([SECOND, entry(Kind.LINEARIZABLE, "a", 5, 6, 12)], "not linearizable by position"),
        (
            [FIRST, SECOND, SEEN, entry(Kind.LINEARIZABLE, "a", 7, 8, 12)],
            "'red' are not linearizable",
        ),
        ([replace(UNKNOWN, called=7, returned=8), SEEN], "not linearizable by position"),
        (
            [entry(Kind.LOCAL, "b", 1, 2, 13), entry(Kind.LOCAL, "a", 3, 4, 12)],
            "controller 1 went back in its life 1",
        ),
    ],
)
def test_impossible_histories_are_found(history: list[Entry], word: str) -> None:
    assert any(word in name for name in judge(history, LOG)), judge(history, LOG)


def test_a_repeated_value_in_the_log_is_found() -> None:
    assert "twice" in judge([], [*LOG, Written(14, "red", "a")])[0]


def test_a_restarted_process_may_have_an_earlier_state() -> None:
    ahead = entry(Kind.LOCAL, "b", 1, 2, 13)
    behind = entry(Kind.LOCAL, "a", 3, 4, 12)
    assert judge([ahead, replace(behind, life=2)], LOG) == []


REPEATING = (
    Written(10, "red", "a", "1"),
    Written(12, "red", "b", "2"),
    Written(14, "red", "a", "3"),
)


def call(request_id: str, value: str, called: float, offset: int) -> Entry:
    """A write through `klamm.client`, which takes one second."""
    write = entry(Kind.WRITE, value, called, called + 1, offset)
    return replace(write, node=ANY_NODE, request_id=request_id)


@pytest.mark.parametrize(
    ("last", "finding"),
    [
        (call("3", "a", 5, 15), ""),
        (call("no-op", "b", 5, 13), ""),
        (call("no-op", "a", 5, 13), "at this offset the log says b"),
        (call("no-op", "a", 5, 11), "not linearizable by position"),
        (replace(call("3", "a", 5, -1), outcome=Outcome.UNKNOWN), ""),
        (replace(call("3", "a", 5, -1), outcome=Outcome.FAILED), "refused, and in the log"),
        (replace(call("4", "a", 5, -1), outcome=Outcome.FAILED), ""),
        (replace(entry(Kind.EXACT, "a", 5, 6, 11), min_offset=11), ""),
        (replace(entry(Kind.EXACT, "a", 5, 6, 11), min_offset=13), "not at the offset"),
    ],
)
def test_writes_of_values_that_repeat(last: Entry, finding: str) -> None:
    wrong = judge([call("1", "a", 1, 11), call("2", "b", 3, 13), last], REPEATING)
    assert bool(wrong) == bool(finding), wrong
    assert finding in "".join(wrong)


@pytest.mark.parametrize(
    ("responses", "finding"),
    [
        ([(1, [0]), (1, []), (4, [1, 2, 3]), (5, [4])], ""),
        ([(1, [0]), (4, [3])], "went from 1 to 4"),
        ([(1, [0]), (3, [0, 1, 2])], "went from 1 to 3"),
        ([(3, [0, 2, 1])], "went from 0 to 3"),
        ([(1, [0]), (0, [])], "went from 1 to 0"),
        ([(2, [0, 1]), (3, [2])], "ends within a decision"),
    ],
)
def test_the_responses_of_a_watch(responses: list[tuple[int, list[int]]], finding: str) -> None:
    """The log has four records, of which the second and third are one decision."""

    def event(offset: int) -> metadata.WatchEvent:
        request = "" if offset == 2 else "CreateTopics"
        return metadata.WatchEvent(offset=offset, request=request, record=MetadataRecord())

    sent = [
        metadata.WatchResponse(
            header=metadata.ResponseHeader(offset=end), events=map(event, offsets)
        )
        for end, offsets in responses
    ]
    wrong = judge_watch(sent, list(map(event, range(4))))
    assert bool(wrong) == bool(finding), wrong
    assert finding in "".join(wrong)
