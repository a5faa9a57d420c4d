"""Which runs a sweep makes, and what it reports. The test is a function here."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from klamm.faults.fault import TEST_PRODUCER, Fault
from klamm.faults.recorded import RecordedRequest
from klamm_tools.sweep.accepted import FILE, Accepted, read_accepted
from klamm_tools.sweep.errors import Error
from klamm_tools.sweep.report import Report
from klamm_tools.sweep.runs import ApplicationRun, Run
from klamm_tools.sweep.search import RUN_S, Attempt, Settings, search

ORDERS = 2 * [RecordedRequest("Produce", "shop", ({"topic": "orders"},), is_done=True)]
LOST = "response lost"
WHAT = "the response to the 1st Produce for orders is lost"
CHECK = Error("test_shop.py:7: assert 2 == 1")
BOOM = Error("boom")
PASSED = Run(hits=1)
CRASHED = Run(
    CHECK,
    output="ordering",
    applications=[ApplicationRun("shop", [BOOM], output="started\nboom")],
    hits=1,
    timeline="12:00:00.000  fault",
)


def swept(
    with_fault: Callable[[Fault], Run], accepted: Sequence[Accepted] = (), **settings: Any
) -> Report:
    return searched(
        lambda one: with_fault(one.trial.fault) if one.trial else Run(requests=ORDERS),
        Report("test_shop", accepted),
        **settings,
    )


def searched(run: Callable[[Attempt], Run], report: Report | None = None, **more: Any) -> Report:
    report = report or Report("test_shop")
    search(report, run, Settings(100.0, **more), lambda _: None)
    return report


def if_lost(run: Run) -> Callable[[Fault], Run]:
    return lambda fault: run if fault.then == LOST else PASSED


def test_a_finding_explains_itself() -> None:
    assert (
        swept(if_lost(CRASHED)).text()
        == f"""\
test_shop: 1 finding in 2 faults
FINDING: The application crashes if {WHAT}.
  shop failed once, with boom
  The test failed: test_shop.py:7: assert 2 == 1
  Last lines of the test's output:
    ordering
  Last lines of the log of shop:
    started
    boom
  Last lines of the cluster's timeline:
    12:00:00.000  fault
  To write a test with this fault, add at the beginning:
    kafka.fault("Produce", then="response lost")
  To accept this finding, add this line to klamm-accepted.txt:
    test_shop | crashed | {WHAT}"""
    )


def test_so_does_a_failure_without_harm() -> None:
    assert swept(if_lost(Run(CHECK, output="ordering", hits=1))).text().splitlines() == [
        "test_shop: no findings, 1 note in 2 faults",
        f"Note: The test fails, though no records are harmed, if {WHAT}.",
        "  The test failed: test_shop.py:7: assert 2 == 1",
        "  Last lines of the test's output:",
        "    ordering",
        "  To write a test with this fault, add at the beginning:",
        '    kafka.fault("Produce", then="response lost")',
    ]


def test_a_finding_that_more_time_cures_is_a_note() -> None:
    def slow(attempt: Attempt) -> Run:
        if attempt.trial is None:
            return Run(requests=ORDERS)
        return CRASHED if attempt.limit_s <= RUN_S else PASSED

    report = searched(slow)
    assert report.result() == "no findings, 2 notes in 2 faults"
    assert "did not happen again" in report.text()


def test_the_full_list_leaves_out_what_would_repeat_a_finding() -> None:
    assert swept(if_lost(CRASHED), is_all=True).result() == "1 finding in 8 faults"


def test_a_fault_that_does_not_happen_leaves_the_list_unfinished() -> None:
    report = swept(if_lost(Run(hits=0)))
    assert report.unfinished == f"the fault was not triggered in two runs: {WHAT}"
    assert "NOT FINISHED" in report.result()


def test_a_later_request_need_not_come() -> None:
    report = swept(lambda fault: Run(hits=not fault.after), is_all=True, only=[LOST])
    assert report.unfinished == ""
    assert "Not tried, because the request was never sent: the response to the 2nd" in report.text()


@pytest.mark.parametrize("applications", [[], [ApplicationRun("shop")]])
def test_no_broker_is_killed_under_an_application(applications: list[ApplicationRun]) -> None:
    passing = Run(requests=ORDERS, hits=1, can_lose_broker=True, applications=applications)
    report = searched(lambda _: passing, is_all=True)
    assert any("a broker is killed" in what for what in report.passed) == (not applications)


@pytest.mark.parametrize(
    ("runs", "result"),
    [
        ([Run(BOOM)], "NOT FINISHED because it fails without faults: boom"),
        ([Run(), Run(BOOM)], "NOT FINISHED because it fails without faults: boom"),
        ([CRASHED], "NOT FINISHED because it fails without faults: shop exited with boom"),
        ([Run(is_skipped=True)], "not swept because it is skipped"),
        ([Run(), Run()], "not swept because it sent nothing to the cluster"),
        (
            2 * [Run(requests=[replace(ORDERS[0], client_id=TEST_PRODUCER)])],
            "not swept because the code under test did not produce",
        ),
    ],
)
def test_a_test_must_pass_without_faults(runs: list[Run], result: str) -> None:
    left = iter(runs)
    assert searched(lambda _: next(left)).result().startswith(result)


@pytest.mark.parametrize(("runs", "heading"), [(3, "Not confirmed: "), (5, "FINDING: ")])
def test_what_was_seen_before_an_interruption_is_told(runs: int, heading: str) -> None:
    usual = Run(requests=ORDERS)
    left = [usual, usual, CRASHED, CRASHED, usual][:runs]
    report = Report("test_shop")

    def interrupted(_: Attempt) -> Run:
        if not left:
            raise KeyboardInterrupt
        return left.pop(0)

    with pytest.raises(KeyboardInterrupt):
        searched(interrupted, report)
    assert report.result().startswith("NOT FINISHED because it was interrupted")
    assert heading in report.text()


def test_a_fault_is_not_blamed_if_the_test_has_begun_to_fail_without_it() -> None:
    runs = iter(2 * [Run(requests=ORDERS)])
    report = searched(lambda _: next(runs, CRASHED))
    assert report.findings == []
    assert report.unfinished.startswith("it now fails even without faults")


@pytest.mark.parametrize(
    ("fixture_matches", "where", "after"),
    [
        (0, "at the beginning", ", after=1"),
        (1, "at the beginning", ""),
        (2, "to the first fixture that uses kafka, at the beginning", ", after=1"),
    ],
)
def test_the_line_to_paste_does_not_count_what_was_sent_before_it(
    fixture_matches: int, where: str, after: str
) -> None:
    failed = replace(CRASHED, fixture_matches=fixture_matches)
    report = swept(lambda fault: failed if fault.after else PASSED, is_all=True, only=[LOST])
    assert f'add {where}:\n    kafka.fault("Produce", then="{LOST}"{after})' in report.text()


def test_a_command_is_repeated_with_its_options_and_ends_with_its_result() -> None:
    report = swept(if_lost(CRASHED))
    report.command = ["npm", "test"]
    report.options = ["--topics", "orders:6:3"]
    assert "klamm sweep --topics orders:6:3 --fault '{" in report.text()
    assert report.text().endswith("\ntest_shop: 1 finding in 2 faults")


def test_the_line_of_the_report_accepts_a_finding(tmp_path: Path) -> None:
    line = swept(if_lost(CRASHED)).text().splitlines()[-1]
    (tmp_path / FILE).write_text(f"# Known.\n\n{line}\n")
    accepted = read_accepted(None, tmp_path)
    assert swept(if_lost(CRASHED), accepted).result() == "no findings, 1 accepted in 2 faults"
    assert swept(lambda _: CRASHED, accepted).result() == "1 finding, 1 accepted in 2 faults"
    at_second = swept(
        lambda one: CRASHED if one.after else PASSED, accepted, is_all=True, only=[LOST]
    )
    assert at_second.findings == []


@pytest.mark.parametrize("other", [{"test": "test_bills"}, {"harm": "lost"}])
def test_a_line_accepts_only_its_test_and_its_harm(other: dict[str, str]) -> None:
    line = Accepted("test_shop", "crashed", WHAT)._replace(**other)
    assert len(swept(if_lost(CRASHED), [line]).findings) == 1


def test_an_accepted_finding_that_is_gone_is_named_if_its_fault_was_tried() -> None:
    line = Accepted("test_shop", "crashed", WHAT)
    assert f"Accepted, but no longer found: {line}" in swept(lambda _: PASSED, [line]).text()
    assert swept(lambda _: PASSED, [line], only=["NOT_ENOUGH_REPLICAS"]).accepted_and_gone == []


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b"# Known.\ntest_shop | lost\n", "line 2: must be TEST | HARM | FAULT"),
        (b"test_shop | gone | a tombstone", "line 1: must be"),
        ("\n\nü".encode("utf-16"), "line 3: must be"),
        (None, "No such file"),
    ],
)
def test_a_file_that_cannot_be_read(tmp_path: Path, content: bytes | None, why: str) -> None:
    assert read_accepted(None, tmp_path) == []
    if content is not None:
        (tmp_path / "known").write_bytes(content)
    with pytest.raises(ValueError, match="known") as raised:
        read_accepted(tmp_path / "known", tmp_path)
    assert why in str(raised.value)
