"""Runs a test again and again, with one fault each time. Pure: how it is run, and the clock, are
arguments."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from klamm.common.faults.recorded import RecordedRequest
from klamm.sweep.report import Finding, Report
from klamm.sweep.trials import Trial, is_tried, planned
from klamm.sweep.verdict import NOT_LOOKED_AT

RUN_S, RUN_FACTOR = 10.0, 10.0
"""With a fault, a test may take RUN_S and RUN_FACTOR times as long as without one."""

REST_S, REST_FACTOR = 1.0, 2.0
"""After the end of the budget, a run may go on for as long as this, computed in the same way."""


@dataclass(slots=True)
class Run:
    """A run of the test."""

    failure: str = ""
    """The error. Empty if the test has passed."""
    is_assertion: bool = False
    """Whether the test itself has found something wrong, and not the code under test."""
    is_skipped: bool = False
    is_stopped: bool = False
    """Whether it was stopped after its time limit."""
    took_s: float = 0.0
    """How long the test took, without what was done before and after it."""
    requests: Sequence[RecordedRequest] = ()
    """Only of runs without a fault."""
    can_kill: bool = False
    """Whether the test could do without one of the brokers."""
    hits: int = 0
    """How often the fault has happened."""
    by_fixtures: int = 0
    """How many requests that match the fault were sent before the test function began."""
    timeline: str = ""
    verdict: Sequence[str] = ()
    """See `Finding`."""


RunTest = Callable[[Trial | None, float], Run]
"""Runs the test with a fault, or without one, with a timeout in seconds."""


def search(
    report: Report,
    run: RunTest,
    now: Callable[[], float],
    seconds: float,
    *,
    with_final_errors: bool = True,
) -> None:
    """Find the faults that break a test, and fill its report.

    Long because all runs share one budget.

    Args:
        report: Has what was found so far if `run` is interrupted.
        run: Runs the test.
        now: The time in seconds.
        seconds: How long to try faults.
        with_final_errors: Whether to try errors after which clients do not try again. This needs
            runs that know `is_assertion`.
    """
    deadline_s = now() + seconds
    runs = [run(None, seconds)]
    if not runs[0].is_stopped:
        runs.append(run(None, seconds))
    report.unsuitable = _unsuitable(runs, seconds)
    if report.unsuitable:
        return
    trials, report.differing = planned(
        runs[0].requests, runs[1].requests, can_kill=all(without.can_kill for without in runs)
    )
    trials = [trial for trial in trials if with_final_errors or not trial.is_final]
    report.planned = len(trials)
    usual_s = max(without.took_s for without in runs)

    def attempt(trial: Trial | None) -> Run | None:
        """Returns None if there is no time for a run that shows something."""
        limit_s = RUN_S + RUN_FACTOR * usual_s
        left_s = max(0.0, deadline_s - now()) + REST_S + REST_FACTOR * usual_s
        result = run(trial, min(limit_s, left_s))
        return None if result.is_stopped and left_s < limit_s else result

    is_data_in_order = not any(_facts(without) for without in runs)
    found: set[object] = set()
    told: set[object] = set()
    for number, trial in enumerate(trials):
        if trial.kind in found:
            continue  # The same mistake, with the next request.
        once = attempt(trial) if now() < deadline_s else None
        if once is None:
            report.left = [other.what for other in trials[number:] if other.kind not in found]
            break
        report.tried += 1
        if _shows_mistake(trial, once):
            again = attempt(trial)
            if again is not None and _shows_mistake(trial, again):
                found.add(trial.kind)
                report.findings.append(_finding(trial, again))
                check = attempt(None)
                if check is not None and check.failure:
                    report.findings.pop()
                    report.later_failure = check.failure
                    break
            else:
                report.irregular.append(trial.what)
        elif is_data_in_order and trial.kind not in told and (facts := _unnoticed(trial, once)):
            told.add(trial.kind)
            report.unnoticed[trial.what] = facts
    report.is_complete = True


def _unsuitable(runs: Sequence[Run], seconds: float) -> str:
    """Why a test cannot be searched, from its runs without faults; or empty."""
    if any(run.is_skipped for run in runs):
        return "since it is skipped"
    if any(run.is_stopped for run in runs):
        return (
            f"since a run without faults takes longer than {seconds:g} s, the time limit of its "
            "whole sweep"
        )
    if failures := [run.failure for run in runs if run.failure]:
        often = "fails" if len(failures) == len(runs) else "fails in one of two runs"
        return f"since it {often} without faults: {failures[0]}"
    if not any(run.requests for run in runs):
        return "since it has sent nothing to the cluster"
    if not any(is_tried(request) for run in runs for request in run.requests):
        return "since the code under test has not produced, committed or changed topics"
    return ""


def _finding(trial: Trial, run: Run) -> Finding:
    return Finding(trial, run.failure, run.timeline, run.verdict, run.by_fixtures)


def _shows_mistake(trial: Trial, run: Run) -> bool:
    """After a final error, the code under test is right to fail; but if it does not, the test must
    find everything in order."""
    return bool(run.failure and run.hits and (run.is_assertion or not trial.is_final))


def _unnoticed(trial: Trial, run: Run) -> list[str]:
    """What a fault has done to the data of a test that passes. After a final error, records are
    rightly missing."""
    return [] if run.failure or trial.is_final else _facts(run)


def _facts(run: Run) -> list[str]:
    return [line for line in run.verdict if not line.startswith(NOT_LOOKED_AT)]
