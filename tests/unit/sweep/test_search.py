"""How a sweep spends its time, and what it reports. The test is a function here."""

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest

from klamm.common.faults.fault import TEST_PRODUCER, Fault
from klamm.common.faults.recorded import RecordedRequest
from klamm.sweep.errors import Error
from klamm.sweep.judgement import Class
from klamm.sweep.report import NOTES, Report, text_of
from klamm.sweep.runs import ApplicationRun, Run
from klamm.sweep.search import RUN_FACTOR, RUN_S, search
from klamm.sweep.trials import Trial
from klamm.sweep.verdict import Fact, FactKind

ORDERS = 2 * [RecordedRequest("Produce", "shop", ({"topic": "orders"},), is_done=True)]
LOST, FINAL = "response lost", "TOPIC_AUTHORIZATION_FAILED"
CHECK = Error(text="assert 2 == 1", place="test_shop.py:7", is_check=True)
FAILED = Run(CHECK, hits=1, timeline="12:00:00.000  fault")
BOOM = Error(text="boom")
TWICE = Fact(FactKind.RESENT, "orders-0 has records twice")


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
        if result.is_stopped:
            result.error = Error(text="stopped", is_timeout=True)
        self.now_s += result.took_s
        return result


def swept(with_fault: Callable[[Fault], Run], seconds: float = 100.0) -> Report:
    report, test = Report("test_shop"), TimedTest(with_fault)
    search(report, test.run, lambda: test.now_s, seconds)
    return report


def only_with(then: str, run: Run) -> Callable[[Fault], Run]:
    return lambda fault: run if fault.then == then else Run(hits=1)


def classes(report: Report) -> Sequence[Class]:
    return [failure.class_ for failure in report.failures]


def test_a_finding_is_confirmed_and_told_once() -> None:
    assert (
        swept(only_with(LOST, FAILED)).text()
        == """\
test_shop: 1 finding in 7 faults
  It breaks if the response to the 1st Produce for orders is lost:
    test_shop.py:7: assert 2 == 1
  For a test that fails for this reason alone, add this line at the beginning:
    kafka.fault("Produce", then="response lost")
  What happened:
    12:00:00.000  fault"""
    )


def test_a_failure_that_does_not_repeat_is_a_note_with_its_error_and_its_line() -> None:
    runs = iter([FAILED])
    assert swept(lambda _: next(runs, Run(hits=1))).text().splitlines() == [
        "test_shop: no findings and 1 note in 8 faults",
        f"  Note: {NOTES[Class.IRREGULAR]} if the response to the 1st Produce for orders is lost:",
        "    test_shop.py:7: assert 2 == 1",
        '    kafka.fault("Produce", then="response lost")',
    ]


def test_code_that_gives_up_is_a_note() -> None:
    denied = Error(text="KafkaException: Topic authorization failed", place="shop.py:3")
    report = swept(only_with(FINAL, Run(denied, hits=1)))
    assert (classes(report), report.findings) == (2 * [Class.GAVE_UP], [])
    assert f'shop.py:3: {denied.text}\n    kafka.fault("Produce", then="{FINAL}")' in report.text()


def test_an_ignored_error_is_found_although_the_client_refuses_the_next_record() -> None:
    refused = Run(Error(text="KafkaException: Topic authorization failed"), hits=1)
    runs = {(FINAL, 0): refused, (FINAL, 1): FAILED}
    report = swept(lambda fault: runs.get((fault.then, fault.after), Run(hits=1)), seconds=4.0)
    assert classes(report) == [Class.GAVE_UP, Class.FINDING]


def test_further_faults_with_the_same_failure_take_one_run_and_three_lines() -> None:
    report = swept(lambda _: FAILED)
    assert report.text().count("It breaks if") == 1
    assert report.text().count("It fails in the same way if") == 2


def test_a_finding_is_not_a_repetition_of_one_with_a_known_cure() -> None:
    runs = {LOST: replace(FAILED, facts=[TWICE]), FINAL: FAILED}
    assert "It breaks if" in swept(lambda fault: runs.get(fault.then, Run(hits=1))).text()


def test_a_producer_that_is_not_idempotent_is_explained_once_for_all_tests() -> None:
    failing = swept(only_with(LOST, replace(FAILED, facts=[TWICE])))
    passing = swept(only_with(LOST, Run(hits=1, facts=[TWICE])))
    assert (classes(failing), passing.failures) == ([Class.NOT_IDEMPOTENT], [])
    text = text_of([failing.summary(), passing.summary()])
    assert (text.count("enable.idempotence=true"), text.count(TWICE.text)) == (1, 2)
    assert "It breaks if" not in text


def test_a_fault_that_has_not_happened_is_told() -> None:
    text = swept(only_with(LOST, Run(hits=0))).text()
    assert text.endswith("Left out: 2 faults whose request did not come.")


@pytest.mark.parametrize("applications", [[], [ApplicationRun("shop")]])
def test_no_broker_is_killed_under_an_application(applications: list[ApplicationRun]) -> None:
    report, passing = Report("test_shop"), Run(requests=ORDERS, hits=1, can_kill=True)
    search(report, lambda *_: replace(passing, applications=applications), lambda: 0.0, 100.0)
    assert any("a broker is killed" in what for what in report.passed) == (not applications)


def test_what_was_left_out_is_one_line() -> None:
    report = swept(lambda _: Run(hits=1), seconds=6.0)
    assert report.text().splitlines() == [
        "test_shop: none of 4 faults break it",
        "  Left out: 4 faults for lack of time.",
    ]


@pytest.mark.parametrize(
    ("runs", "why"),
    [
        ([Run(BOOM), Run(BOOM)], "since it fails without faults: boom"),
        ([Run(), Run(BOOM)], "since it fails in one of two runs without faults: boom"),
        ([Run(is_skipped=True), Run(is_skipped=True)], "since it is skipped"),
        ([Run(), Run()], "since it has sent nothing to the cluster"),
        (
            [Run(BOOM, is_stopped=True)],
            "since a run without faults takes longer than 100 s, the time limit of its whole sweep",
        ),
        (
            2 * [Run(requests=[replace(ORDERS[0], client_id=TEST_PRODUCER)])],
            "since the code under test has not produced, fetched, committed or changed topics",
        ),
        (
            [Run(applications=[ApplicationRun("node shop.js", [BOOM])])],
            "since the application node shop.js fails without faults: boom",
        ),
        (
            2
            * [Run(applications=[ApplicationRun("shop")], requests=[replace(ORDERS[0], api="X")])],
            "since the application shop has not joined a consumer group",
        ),
    ],
)
def test_a_test_must_pass_without_faults(runs: list[Run], why: str) -> None:
    report, left = Report("test_shop"), iter(runs)
    search(report, lambda _, __: next(left), lambda: 0.0, 100.0)
    assert report.text() == f"test_shop: left out, {why}"


@pytest.mark.parametrize(("runs", "counts"), [(1, "no findings and 1 note"), (2, "1 finding")])
def test_what_was_seen_before_an_interruption_is_told(runs: int, counts: str) -> None:
    failing = iter(runs * [FAILED])

    def interrupted(_: Fault) -> Run:
        for run in failing:
            return run
        raise KeyboardInterrupt

    report = Report("test_shop")
    with pytest.raises(KeyboardInterrupt):
        search(report, TimedTest(interrupted).run, lambda: 0.0, 100.0)
    assert report.text().startswith(f"test_shop: {counts} in 1 fault (interrupted)")


def test_a_test_that_hangs_is_a_finding_but_one_that_is_slow_is_not() -> None:
    assert classes(swept(only_with(LOST, Run(hits=1, took_s=1_000.0)))) == [Class.FINDING]
    slow = Run(hits=1, took_s=2 * (RUN_S + RUN_FACTOR))
    assert swept(only_with(LOST, slow)).text() == "test_shop: none of 8 faults break it"


def test_a_fault_is_not_blamed_if_the_test_has_begun_to_fail_without_it() -> None:
    report, runs = Report("test_shop"), iter(2 * [Run(requests=ORDERS)])
    search(report, lambda _, __: next(runs, FAILED), lambda: 0.0, 100.0)
    assert classes(report) == [Class.IRREGULAR]
    assert "The sweep ended early, because the test now fails without faults" in report.text()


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


def test_a_command_is_repeated_with_its_options() -> None:
    report = Report("npm test", ["npm", "test"], ["--topics", "orders:6:3"])
    report.failures = swept(lambda _: FAILED).failures
    assert "klamm sweep --topics orders:6:3 --fault '{" in report.text()


def test_what_a_fault_does_to_the_data_is_told_although_the_test_passes() -> None:
    reordered = Fact(FactKind.OTHER, "orders-0 has a after b")
    assert swept(only_with(LOST, Run(hits=1, facts=[reordered]))).text().splitlines() == [
        "test_shop: none of 8 faults break it",
        "  Note: It passes if the response to the 1st Produce for orders is lost, but:",
        f"    {reordered.text}",
    ]


def test_what_is_wrong_with_the_data_without_faults_is_not_blamed_on_them() -> None:
    report, always = Report("test_shop"), Run(requests=ORDERS, hits=1, facts=[TWICE])
    search(report, lambda _, __: always, lambda: 0.0, 100.0)
    assert report.text() == "test_shop: none of 8 faults break it"
