"""Which config changes are folded into one entry, and when a live listing gets to show them."""

import random
from collections.abc import Iterable
from dataclasses import replace

import pytest

from klamm.v1.records_pb2 import MetadataRecord
from klamm_tools.admin_client.history.entries import Decision, Entry
from klamm_tools.admin_client.history.folding import REPEAT_GAP_MS, VALUES_BETWEEN_MAX, Folder
from klamm_tools.admin_client.history.state import History
from klamm_tools.admin_client.history.wording import Wording
from tests.unit.klamm_tools.admin_client.events import ID, altered, broker, configured, created, log

FENCED = "Controller:1", "FenceBroker", [broker(2, fenced=True)]


def decisions_of(*requests: tuple[str, str, list[MetadataRecord]]) -> list[Decision]:
    """The decisions for these requests, whose records are one second apart."""
    return list(History().decisions(log(*requests)))


def folded(entries: Iterable[Entry]) -> list[Entry]:
    folder = Folder()
    taken = []
    for entry in entries:
        folder.add(entry, now_ms=0)
        taken += folder.take_final()
    return taken + folder.finish()


def sentences(entries: Iterable[Entry]) -> list[str]:
    return [Wording().sentence(entry).text for entry in entries]


def test_interleaved_runs_take_one_entry_each_around_a_failover() -> None:
    requests = [altered(topic, number) for number in range(1_200) for topic in ("a", "b")]
    requests.insert(1_000, FENCED)
    assert sentences(folded(decisions_of(*requests))) == [
        "alice altered the configs of a 1,200 times in 2,399.0 s",
        "alice altered the configs of b 1,200 times in 2,399.0 s",
        "broker-2 disconnected",
    ]


def test_a_run_lists_the_values_of_each_config() -> None:
    _, _, *changes = decisions_of(*(altered("a", number) for number in range(7)))
    (run,) = folded(changes)
    assert Wording().changes(run) == [
        "a: retention.ms 0 -> 6 (in between: 2, 4), segment.ms 1 -> 5 (in between: 3)"
    ]


def retention_changes(values: Iterable[object]) -> list[Decision]:
    """The decisions that set `retention.ms` to each value. None removes the config."""
    records = (configured("a", "retention.ms", value) for value in values)
    return decisions_of(*(("User:alice", "IncrementalAlterConfigs", [each]) for each in records))


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ([7, 1000, 7], "7 (in between: 1000)"),
        ([None, 1000, None], "is no longer set (in between: 1000)"),
        ([7, 8, None, 9], "7 -> 9 (in between: 8, not set)"),
        ([7, 8, 8, 8], "7 -> 8"),
        ([7, *[1000, 7] * 500], "7 (in between: 1000, 7)"),
        (range(0, 1_000, 2), "0 -> 998 (in between: 2 to 996 in steps of 2)"),
        ([9, 8, 7, 6, 5, 4, 1000, 3], "9 -> 3 (in between: 8 to 4 in steps of 1, 1000)"),
        ([0, 1, 2, "03", 4, 5], "0 -> 5 (in between: 1, 2, 03, 4)"),
    ],
)
def test_a_run_names_every_value_that_was_in_force(values: list[object], expected: str) -> None:
    _, *changes = retention_changes(values)
    (run,) = folded(changes)
    assert Wording().changes(run) == [f"a: retention.ms {expected}"]


@pytest.mark.parametrize("is_live", [False, True])
def test_a_run_ends_rather_than_omit_a_value(is_live: bool) -> None:
    values = random.Random(0).sample(range(10**8, 10**9), 10 * VALUES_BETWEEN_MAX)
    folder = Folder()
    entries = []
    for change in retention_changes(values):
        folder.add(change, now_ms=0)
        entries += folder.take_all(now_ms=0) if is_live else folder.take_final()
    entries += folder.finish()
    lines = [line for entry in entries for line in Wording().changes(entry)]
    assert all(str(value) in " ".join(lines) for value in values)
    assert max(line.count(", ") + 1 for line in lines) <= VALUES_BETWEEN_MAX
    assert len(lines) <= 20


@pytest.mark.parametrize(
    "between",
    [
        pytest.param(altered("a", 1, "bob"), id="another user changes a config"),
        pytest.param(("User:alice", "CreateTopics", created("a", ID, 1)), id="it is recreated"),
    ],
)
def test_another_change_to_the_topic_ends_a_run(
    between: tuple[str, str, list[MetadataRecord]],
) -> None:
    decisions = decisions_of(altered("a", 0), between, altered("a", 2))
    assert folded(decisions) == decisions


@pytest.mark.parametrize(("pause_ms", "count"), [(REPEAT_GAP_MS, 1), (REPEAT_GAP_MS + 1, 2)])
def test_a_pause_ends_a_run(pause_ms: int, count: int) -> None:
    first, second = decisions_of(altered("a", 0), altered("a", 1))
    assert len(folded([first, replace(second, at_ms=first.at_ms + pause_ms)])) == count


def test_a_live_listing_gets_news_immediately_and_repeats_when_they_end() -> None:
    requests = [altered("a", number) for number in range(60)]
    requests[30] = FENCED
    requests[40] = "User:alice", "IncrementalAlterConfigs", [configured("a", "flush.ms", 1)]
    folder = Folder()
    printed = {}
    for second, decision in enumerate(decisions_of(*requests)):
        folder.add(decision, 1_000 * second)
        if entries := folder.take_all(1_000 * second):
            printed[second] = sentences(entries)
    once = "alice altered the configs of a"
    assert printed == {
        0: [once],
        1: [once],
        30: ["broker-2 disconnected"],
        40: [f"{once} 37 times in 37.0 s", once],
    }
    assert folder.take_all(59_000 + REPEAT_GAP_MS) == []
    assert sentences(folder.take_all(59_001 + REPEAT_GAP_MS)) == [f"{once} 19 times in 18.0 s"]


def test_a_run_that_has_ended_does_not_hold_up_a_long_listing() -> None:
    change, fencing = decisions_of(altered("a", 0), FENCED)
    folder = Folder()
    folder.add(change, now_ms=0)
    assert folder.take_final() == []
    folder.add(replace(fencing, at_ms=REPEAT_GAP_MS + 1), now_ms=0)
    assert len(folder.take_final()) == 2
