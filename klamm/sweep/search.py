"""Runs a test again and again, with one fault each time. Pure: how it is run, and the clock, are
arguments.

    run with the fault ─▶ fails ─▶ finding? ─▶ again, with more time ─▶ without the fault ─▶ report
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from klamm.common.faults.fault import OF_GROUPS
from klamm.sweep.judgement import Class, Failure, judged
from klamm.sweep.report import Report
from klamm.sweep.runs import Run, difference
from klamm.sweep.trials import DENIED, Scope, Trial, has_joined, planned
from klamm.sweep.verdict import FactKind

RUN_S, RUN_FACTOR = 5.0, 2.0
"""With a fault, a test is stopped after RUN_S and RUN_FACTOR times its usual time."""

REBALANCE_S = 7.0
"""A rebalance may take this much more: two heartbeats of most clients."""

AGAIN_FACTOR = 2.5
"""A run that repeats a failure has this many times as long, so that a test that is only slow, or a
busy machine, is not taken for a consumer that is stuck."""

RunTest = Callable[[Trial | None, float], Run]
"""Runs the test with a fault, or without one, with a timeout in seconds."""


def search(
    report: Report,
    run: RunTest,
    now: Callable[[], float],
    seconds: float,
    only: Collection[str] = (),
) -> None:
    """Find the faults that break a test, and fill its report.

    Args:
        report: Has what was found so far if `run` is interrupted.
        run: Runs the test.
        now: The time in seconds.
        seconds: After this time, no further fault is begun.
        only: See `Scope`.
    """
    deadline_s = now() + seconds
    usual = [run(None, seconds)]
    if not usual[0].is_stopped and not usual[0].crashes:
        usual.append(run(None, seconds))
    report.unsuitable = _unsuitable(usual, seconds)
    if report.unsuitable:
        return
    names = [application.name for application in usual[0].applications]
    if not has_joined(usual[0].requests):
        report.without_group = names
    # An application knows only one broker's address, and could not start again without that broker.
    can_kill = not names and all(one.can_kill for one in usual)
    scope = Scope(can_kill, bool(names), only)
    trials, report.differing = planned(usual[0].requests, usual[1].requests, scope)
    if not trials:
        report.unsuitable = _why_no_trials(report, only)
        return
    report.planned = len(trials)
    searching = _Search(report, run, usual)
    for number, trial in enumerate(trials):
        if now() >= deadline_s:
            report.left = [one.what for one in trials[number:] if one.cause not in searching.failed]
            break
        if trial.cause not in searching.failed:  # The same mistake, with another request.
            searching.try_out(trial)
            if last := searching.follow_up(trial, trials[number + 1 :]):
                searching.try_out(last)
        if report.later_failure:
            break
    report.is_complete = True


class _Search:
    """The runs with faults."""

    def __init__(self, report: Report, run: RunTest, usual: Sequence[Run]) -> None:
        self._report, self._run, self._usual = report, run, usual
        self._limit_s = RUN_S + RUN_FACTOR * max(one.took_s for one in usual)
        self._is_data_in_order = not any(_harm(one) for one in usual)
        self._has_just_failed = False
        self.failed: set[object] = set()
        """The causes of failures so far; see `Trial`."""
        self._unnoticed: set[object] = set()

    def try_out(self, trial: Trial) -> None:
        """Run the test with a fault, and add what that shows to the report."""
        report, follows_failure = self._report, self._has_just_failed
        limit_s = self._limit_s + (REBALANCE_S if trial.fault.then in OF_GROUPS else 0)
        once = self._run(trial, limit_s)
        report.tried += 1
        report.without_hit += not once.hits and once.error is None
        failure = judged(trial, once, self._usual)
        self._has_just_failed = failure is not None
        if failure is None:
            report.passed += [trial.what] if once.hits else []
            self._note_harm(trial, once)
            return
        is_known = failure.class_ is Class.FINDING and any(
            (other.class_, other.signature) == (Class.FINDING, failure.signature)
            for other in report.findings
        )
        if is_known and not once.is_stopped:
            failure = replace(failure, is_repeated=True)
        elif failure.class_ is Class.FINDING or once.is_stopped:
            # Until it is confirmed, it is a note: Ctrl-C may come first.
            report.failures.append(failure.reclassed(Class.IRREGULAR))
            limit_s *= 1 if failure.is_past_waiting else AGAIN_FACTOR
            again = judged(trial, self._run(trial, limit_s), self._usual)
            report.failures.pop()
            if again is None and once.is_stopped:
                report.passed.append(trial.what)
                return  # It only needs more time.
            follows_failure = again is not None
            is_regular = again is not None and again.class_ is not Class.IRREGULAR
            failure = again if again and is_regular else failure.reclassed(Class.IRREGULAR)
        report.failures.append(failure)
        if failure.class_ is not Class.IRREGULAR:
            self.failed.add(trial.cause)
        if follows_failure:
            self._check_without_fault(failure)

    def follow_up(self, trial: Trial, later: Sequence[Trial]) -> Trial | None:
        """If the code has given up after its first Produce was refused: the fault for its last one.
        The code may have ignored the error, and the client have refused the next record at once."""
        report, is_refusal = self._report, trial.fault.then == DENIED
        last = report.failures[-1] if report.failures and not report.later_failure else None
        if is_refusal and last and (last.trial, last.class_) == (trial, Class.GAVE_UP):
            return next((one for one in later if one.cause == trial.cause), None)
        return None

    def _check_without_fault(self, last: Failure) -> None:
        """A failed run may leave something behind that lets all later runs fail."""
        check = self._run(None, AGAIN_FACTOR * self._limit_s)
        self._has_just_failed = False
        if check.error is not None:
            self._report.failures[-1] = last.reclassed(Class.IRREGULAR)
            self._report.later_failure = str(check.error)

    def _note_harm(self, trial: Trial, run: Run) -> None:
        """What a fault has done to the data of a test that passes. After an error, the code may
        rightly leave records out, unless it commits their input."""
        data, lines = difference(self._usual, run), _harm(run)
        if data.has_fewer and data.uncommitted == 0 and trial.fault.is_of_consumers:
            lines += data.lines
        if self._is_data_in_order and lines and trial.cause not in self._unnoticed:
            self._unnoticed.add(trial.cause)
            is_resent = any(fact.kind is FactKind.RESENT for fact in run.facts)
            (self._report.resent if is_resent else self._report.unnoticed)[trial.what] = lines


def _harm(run: Run) -> list[str]:
    harmless = (FactKind.UNCHECKED, FactKind.MISSING, FactKind.READ_AGAIN)
    return [fact.text for fact in run.facts if fact.kind not in harmless]


def _unsuitable(runs: Sequence[Run], seconds: float) -> str:
    """Why a test cannot be searched, from its runs without faults; or empty."""
    if any(run.is_skipped for run in runs):
        return "since it is skipped"
    for name, error in (crash for run in runs for crash in run.crashes):
        return f"since the application {name} fails without faults: {error}"
    if any(run.is_stopped for run in runs):
        return (
            f"since a run without faults takes longer than {seconds:g} s, the time limit of its "
            "whole sweep"
        )
    if failed := [run for run in runs if run.error is not None]:
        often = "fails" if len(failed) == len(runs) else "fails in one of two runs"
        return f"since it {often} without faults: {failed[0].error}"
    if not any(run.requests for run in runs):
        return "since it has sent nothing to the cluster"
    return ""


def _why_no_trials(report: Report, only: Collection[str]) -> str:
    if report.without_group:
        return f"since the application {report.without_group[0]} has not joined a consumer group"
    if only:
        return f"since no fault of {', '.join(only)} is possible with its requests"
    return "since the code under test has not produced, fetched, committed or changed topics"
