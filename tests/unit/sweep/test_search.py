"""How a sweep decides what breaks a test. The test is a function here."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from klamm.common.faults.fault import TEST_PRODUCER, Fault
from klamm.common.faults.recorded import RecordedRequest
from klamm.sweep.report import Report
from klamm.sweep.search import RUN_S, Run, search
from klamm.sweep.trials import Trial

ORDERS = 2 * [RecordedRequest("Produce", "shop", ({"topic": "orders"},), is_done=True)]
LOST, FINAL = "response lost", "TOPIC_AUTHORIZATION_FAILED"
FAILED = Run("assert 2 == 1", is_assertion=True, hits=1, timeline="12:00:00.000  fault")


class TimedTest:
    """Takes a second without faults."""

    def __init__(self, with_fault: Callable[[Fault], Run]) -> None:
        self._with_fault = with_fault
        self.now_s = 0.0

    def run(self, trial: Trial | None, limit_s: float) -> Run:
        """A run that would take longer than its limit is stopped."""
        result = Run(requests=ORDERS) if trial is None else replace(self._with_fault(trial.fault))
        needs_s = result.took_s or 1.0
        result.took_s, result.is_stopped = min(needs_s, limit_s), needs_s > limit_s
        self.now_s += result.took_s
        return result


def swept(
    with_fault: Callable[[Fault], Run], seconds: float = 100.0, *, with_final_errors: bool = True
) -> Report:
    report, test = Report("test_shop"), TimedTest(with_fault)
    search(report, test.run, lambda: test.now_s, seconds, with_final_errors=with_final_errors)
    return report


def test_a_finding_is_confirmed_and_told_once() -> None:
    report = swept(lambda fault: FAILED if fault.then == LOST else Run(hits=1))
    assert (
        report.text()
        == """\
test_shop: 1 of 5 faults break it
  It breaks if the response to the 1st Produce for orders is lost:
    assert 2 == 1
  For a test that fails for this reason alone, add this line at the beginning:
    kafka.fault("Produce", then="response lost")
  What happened:
    12:00:00.000  fault"""
    )


def test_a_test_that_fails_only_once_is_no_finding() -> None:
    runs = iter([FAILED])
    report = swept(lambda _: next(runs, Run(hits=1)))
    assert not report.findings
    assert report.irregular == ["the response to the 1st Produce for orders is lost"]


@pytest.mark.parametrize(
    ("run", "is_found"),
    [
        (FAILED, True),
        (Run("KafkaException: denied", hits=1), False),
        (Run("assert 2 == 1", is_assertion=True, hits=0), False),
    ],
)
def test_after_a_final_error_the_application_may_fail(run: Run, is_found: bool) -> None:
    report = swept(lambda fault: run if fault.then == FINAL else Run(hits=1))
    assert bool(report.findings) == is_found


def test_what_was_left_out_is_told() -> None:
    report = swept(lambda _: Run(hits=1), seconds=6.0)
    assert (
        "none of 4 faults break it\n  Faults that were not tried for lack of time: the 2nd Produce"
        in report.text()
    )
    assert report.left == [
        f"the 2nd Produce for orders gets {error}" for error in ("NOT_ENOUGH_REPLICAS", FINAL)
    ]


@pytest.mark.parametrize(
    ("runs", "why"),
    [
        ([Run("boom"), Run("boom")], "since it fails without faults: boom"),
        ([Run(), Run("boom")], "since it fails in one of two runs without faults: boom"),
        ([Run(is_skipped=True), Run(is_skipped=True)], "since it is skipped"),
        ([Run(), Run()], "since it has sent nothing to the cluster"),
        (
            [Run("still runs", is_stopped=True)],
            "since a run without faults takes longer than 100 s, the time limit of its whole sweep",
        ),
        (
            2 * [Run(requests=[replace(ORDERS[0], client_id=TEST_PRODUCER)])],
            "since the code under test has not produced, committed or changed topics",
        ),
    ],
)
def test_a_test_must_pass_without_faults(runs: list[Run], why: str) -> None:
    report, left = Report("test_shop"), iter(runs)
    search(report, lambda _, __: next(left), lambda: 0.0, 100.0)
    assert report.text() == f"test_shop: left out, {why}"


def test_what_was_found_before_an_interruption_is_told() -> None:
    def interrupted(fault: Fault) -> Run:
        if fault.then != LOST:
            raise KeyboardInterrupt
        return FAILED

    report = Report("test_shop")
    with pytest.raises(KeyboardInterrupt):
        search(report, TimedTest(interrupted).run, lambda: 0.0, 100.0)
    assert report.text().startswith("test_shop: 1 of 1 faults break it (interrupted)")


def test_an_exit_status_does_not_tell_who_has_failed_after_a_final_error() -> None:
    report = swept(lambda _: Run(hits=1), with_final_errors=False)
    assert (report.tried, report.is_complete) == (4, True)


def test_a_test_that_hangs_with_a_fault_is_a_finding() -> None:
    hangs = Run("still runs", hits=1, took_s=1_000.0)
    report = swept(lambda fault: hangs if fault.then == LOST else Run(hits=1))
    assert [finding.failure for finding in report.findings] == ["still runs"]


def test_a_run_that_was_stopped_for_lack_of_time_shows_nothing() -> None:
    hangs = Run("still runs", hits=1, took_s=1_000.0)
    report = swept(lambda _: hangs, seconds=2.0 + RUN_S / 2)
    assert (report.findings, report.irregular, report.tried) == ([], [], 0)
    assert len(report.left) == 6


def test_a_finding_needs_time_for_a_second_run() -> None:
    runs = iter([replace(FAILED, took_s=8.0)])
    hangs = Run("still runs", hits=1, took_s=1_000.0)
    report = swept(lambda _: next(runs, hangs), seconds=9.0)
    assert report.irregular == ["the response to the 1st Produce for orders is lost"]


def test_a_fault_is_not_blamed_if_the_test_has_begun_to_fail_without_it() -> None:
    report, runs = Report("test_shop"), iter(2 * [Run(requests=ORDERS)])
    search(report, lambda _, __: next(runs, FAILED), lambda: 0.0, 100.0)
    assert report.text() == (
        "test_shop: none of 1 faults break it\n"
        "  The sweep ended early, because the test now fails without faults, too. Does a run "
        "leave something behind, such as a client that is not closed?\n"
        "    assert 2 == 1"
    )


@pytest.mark.parametrize(
    ("by_fixtures", "where", "after"),
    [
        (0, "at the beginning", ", after=1"),
        (1, "at the beginning", ""),
        (2, "to the first fixture that uses kafka, at the beginning", ", after=1"),
    ],
)
def test_the_line_to_paste_does_not_count_what_was_sent_before_it(
    by_fixtures: int, where: str, after: str
) -> None:
    failed = replace(FAILED, by_fixtures=by_fixtures)
    report = swept(lambda fault: failed if (fault.then, fault.after) == (LOST, 1) else Run(hits=1))
    assert f'line {where}:\n    kafka.fault("Produce", then="{LOST}"{after})' in report.text()


def test_a_command_is_repeated_with_its_topics() -> None:
    report = Report("npm test", ["npm", "test"], topics="orders:6:3")
    report.findings = swept(lambda _: FAILED).findings
    assert "klamm sweep --topics orders:6:3 --fault '{" in report.text()


TWICE = "orders-0 has records twice"


def test_what_a_fault_does_to_the_data_is_told_although_the_test_passes() -> None:
    def weak(fault: Fault) -> Run:
        return Run(hits=1, verdict=[TWICE if fault.then in (LOST, FINAL) else "Not checked: x"])

    report = swept(weak)
    assert not report.findings
    assert report.text().splitlines() == [
        "test_shop: none of 6 faults break it",
        "  It passes if the response to the 1st Produce for orders is lost, but:",
        f"    {TWICE}",
    ]


def test_what_is_wrong_with_the_data_without_faults_is_not_blamed_on_them() -> None:
    report, always = Report("test_shop"), Run(requests=ORDERS, hits=1, verdict=[TWICE])
    search(report, lambda _, __: always, lambda: 0.0, 100.0)
    assert report.text() == "test_shop: none of 6 faults break it"
