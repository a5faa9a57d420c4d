"""Runs a test once per fault, using a function supplied by the caller, and confirms each finding.

run with the fault ─▶ finding? ─▶ again with the fault ─▶ again without it ─▶ report
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from klamm.faults.fault import GROUP_OUTCOMES
from klamm_tools.sweep.judgement import Outcome, Strictness, judge
from klamm_tools.sweep.report import Report
from klamm_tools.sweep.runs import Run, commits_all, difference, inputs, lag
from klamm_tools.sweep.trials import Scope, Trial, is_selected, plan_trials

RUN_S = 5.0
RUN_FACTOR = 2.0
"""With a fault, a test is stopped after RUN_S and RUN_FACTOR times its usual time."""

REBALANCE_S = 7.0
"""A rebalance may take this much more: two heartbeats of most clients."""

COMMIT_S = 7.0
"""How long consumers get after a test to commit their input. Most clients commit every 5 s."""
EFFECT_S = 2.0
"""How long code that does not commit all its input gets, after a test with a fault."""

CONFIRM_FACTOR = 2.5
"""A run that confirms a finding gets this many times as long, so that a slow test or a busy machine
is not mistaken for a stuck consumer."""


class Settings(NamedTuple):
    """What the user has asked for."""

    timeout_s: float
    """The time limit of a run without faults."""
    is_all: bool = False
    only: Collection[str] = ()
    """With `is_all`, it chooses the faults; see `trials.is_selected`."""
    strictness: Strictness = Strictness()


@dataclass(frozen=True, slots=True)
class Attempt:
    """How to run the test once."""

    trial: Trial | None
    limit_s: float
    """When the test is stopped."""
    settle_s: float = COMMIT_S
    """How long to wait after the test until `is_settled`."""
    baseline: Sequence[Run] = ()
    """The first two runs, which had no faults. It is empty during those two runs."""

    def is_settled(self, run: Run) -> bool:
        """Whether waiting would change nothing, because the input is committed and the output is
        complete."""
        if not self.baseline:
            return not lag(run, inputs(run.requests))
        diff = difference(self.baseline, run)
        has_input = bool(inputs(self.baseline[0].requests))
        return not diff.has_fewer and (diff.lag == 0 or not has_input)

    @property
    def needs_applications(self) -> bool:
        """Whether to stop the test when its applications are gone. In some tests they are jobs,
        which exit on their own."""
        return bool(self.baseline) and not any(
            application.has_exited for application in self.baseline[0].applications
        )


RunTest = Callable[[Attempt], Run]


def search(
    report: Report, run: RunTest, settings: Settings, on_progress: Callable[[str], None]
) -> None:
    """Find the faults that break a test.

    Args:
        report: Filled in as the search proceeds, so it keeps the results so far if `run` is
            interrupted.
        run: Runs the test.
        settings: What the user asked for.
        on_progress: Receives a progress line before each run.
    """
    baseline: list[Run] = []
    for number in (1, 2):
        on_progress(f"run {number} of 2 without faults")
        baseline.append(last := run(Attempt(None, settings.timeout_s)))
        if last.is_skipped:
            report.unsuitable = "it is skipped"
            report.unfinished = ""
            return
        if failure := _failure(last):
            report.unfinished = f"it fails without faults: {failure}"
            report.failed_baseline = last
            return
    has_applications = bool(baseline[0].applications)
    # An application knows only one broker's address, and could not start again without that broker.
    scope = Scope(
        not has_applications and all(baseline_run.can_lose_broker for baseline_run in baseline),
        has_applications,
    )
    for trial in plan_trials(baseline[0].requests, baseline[1].requests, scope):
        is_wanted = is_selected(trial, settings.only, is_all=settings.is_all)
        (report.planned if is_wanted else report.unselected).append(trial)
    if not report.planned:
        report.unsuitable = _why_no_trials(report, baseline)
        report.unfinished = ""
        return
    trial_runner = _TrialRunner(report, run, baseline, settings.strictness, on_progress)
    for number, trial in enumerate(report.planned, start=1):
        on_progress(f"{number} of {len(report.planned)}: {trial.what}")
        if any(
            outcome.is_finding and outcome.trial.cause == trial.cause for outcome in report.outcomes
        ):
            on_progress("  skipped: a similar fault has already shown a finding")
        else:
            trial_runner.run_trial(trial)
        if report.failed_baseline is not None:
            return
        report.done_count = number
    missed = [trial.what for trial in report.untriggered if trial.is_first]
    report.unfinished = f"the fault was not triggered in two runs: {missed[0]}" if missed else ""


class _TrialRunner:
    """The runs with faults."""

    def __init__(
        self,
        report: Report,
        run: RunTest,
        baseline: Sequence[Run],
        strictness: Strictness,
        on_progress: Callable[[str], None],
    ) -> None:
        self._report = report
        self._run = run
        self._baseline = baseline
        self._strictness = strictness
        self._on_progress = on_progress
        self._limit_s = RUN_S + RUN_FACTOR * max(baseline_run.took_s for baseline_run in baseline)
        self._settle_s = COMMIT_S if commits_all(baseline) else EFFECT_S

    def run_trial(self, trial: Trial) -> None:
        """Run the test with a fault, and add what that shows to the report."""
        report = self._report
        run, outcome = self._run_and_judge(trial, 1.0)
        if not run.hits and trial.is_first:
            self._on_progress("  not triggered; trying again")
            run, outcome = self._run_and_judge(trial, CONFIRM_FACTOR)
        if outcome and outcome.is_finding:
            self._on_progress(f"  possible finding ({outcome.harm}); running again to confirm")
            report.unconfirmed = outcome  # Ctrl-C may come first.
            run, outcome = self._run_and_judge(trial, CONFIRM_FACTOR)
        if outcome and (outcome.is_finding or (outcome.run.error and not run.hits)):
            self._on_progress("  running again without the fault")
            # A failed run may leave something behind that makes all later runs fail.
            check = self._run(Attempt(None, CONFIRM_FACTOR * self._limit_s, 0.0, self._baseline))
            if failure := _failure(check):
                report.failed_baseline = check
                report.unfinished = (
                    f"it now fails even without faults: {failure}. Does a run leave something "
                    "behind, such as an unclosed client?"
                )
                return
        first = report.unconfirmed
        report.unconfirmed = None
        if not run.hits:
            report.untriggered.append(trial)
        elif outcome is not None:
            report.outcomes.append(outcome)
        elif first is not None:
            facts = [*first.facts, "This did not happen again in a second run with more time."]
            report.outcomes.append(replace(first, is_finding=False, facts=facts))
        else:
            report.passed.append(trial.what)

    def _run_and_judge(self, trial: Trial, factor: float) -> tuple[Run, Outcome | None]:
        limit_s = self._limit_s + (REBALANCE_S if trial.fault.then in GROUP_OUTCOMES else 0)
        run = self._run(Attempt(trial, factor * limit_s, factor * self._settle_s, self._baseline))
        return run, judge(trial, run, self._baseline, self._strictness)


def _failure(run: Run) -> str:
    """What went wrong in a run without faults, or ""."""
    crashed = (
        f"{application.name} exited with {application.errors[0]}"
        for application in run.applications
        if application.errors
    )
    return next(crashed, str(run.error or ""))


def _why_no_trials(report: Report, baseline: Sequence[Run]) -> str:
    if report.unselected:
        return "none of the selected faults applies to its requests; the full list has others"
    if not baseline[0].requests:
        return "it sent nothing to the cluster"
    return (
        "the code under test did not produce, fetch, commit or change topics with its own client; "
        "faults are not injected into the fixture's calls"
    )
