"""Decides whether a run with a fault has revealed a bug.

The decision rests only on what happened to records and processes, compared with two fault-free
runs. It does not try to work out why a test failed, so it ignores assertion messages, durations,
threads and file paths. Decision 44 in docs/decisions explains why.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from klamm.faults import fault as faults
from klamm.faults.fault import Fault
from klamm_tools.sweep.runs import Difference, Run, difference, outputs, topics_of
from klamm_tools.sweep.trials import Trial
from klamm_tools.sweep.verdict import FactKind


class Harm(StrEnum):
    """What a fault has done. If several apply, the first counts."""

    CRASHED = "crashed"
    """An application exited with an error other than the injected one."""
    LOST = "lost"
    """Records are missing, and nothing will write them later."""
    STUCK = "stuck"
    """An application exited for good, or input is left over although nobody got an error."""
    INVENTED = "invented"
    """The output has more records, although no input was delivered twice."""
    DUPLICATED = "duplicates"
    FAILED = "failed"
    """The test has failed, and no harm to records was seen."""
    NOTICED = "noticed"
    """The test passed, but something is worth noting, such as an application restart."""


class Strictness(NamedTuple):
    """What the user wants reported as findings, in addition to the usual ones."""

    exactly_once: bool = False
    """Whether duplicates count."""
    strict: bool = False
    """Whether every failed test counts."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """A finding or a note about a run with a fault."""

    trial: Trial
    run: Run
    harm: Harm
    is_finding: bool
    facts: Sequence[str] = ()
    """What has happened to records and applications, in sentences."""


def judge(
    trial: Trial, run: Run, baseline: Sequence[Run], strictness: Strictness
) -> Outcome | None:
    """Judge what a fault did in a run, or return None if there is nothing to report. `baseline` has
    the runs without faults."""
    then = trial.fault.then
    diff = difference(baseline, run, injected_count=then in (faults.TOMBSTONE, faults.UNDECODABLE))
    harm = _harm(trial.fault, run, baseline, diff)
    if harm is None:
        return None
    is_finding = harm in (Harm.CRASHED, Harm.LOST, Harm.STUCK, Harm.INVENTED)
    is_finding |= harm is Harm.DUPLICATED and (
        strictness.exactly_once or diff.has_more_in_transactions
    )
    is_finding |= strictness.strict and run.error is not None and then != faults.UNDECODABLE
    return Outcome(trial, run, harm, is_finding and run.hits > 0, describe_run(run, diff))


def _harm(fault: Fault, run: Run, baseline: Sequence[Run], diff: Difference) -> Harm | None:
    kinds = {fact.kind for fact in run.facts} - {fact.kind for fact in baseline[0].facts}
    # After an undecodable value, a consumer may restart or drop a batch, as long as it continues.
    if fault.then != faults.UNDECODABLE:
        if not all(error.comes_from(fault.then) for error in run.crashes):
            return Harm.CRASHED
        if _is_lost(fault, run, baseline, diff):
            return Harm.LOST
    if _is_stuck(fault, run, baseline, diff):
        return Harm.STUCK
    if diff.has_more and fault.then == faults.PRODUCTION_LOG:
        return Harm.INVENTED  # Other faults deliver records again, or add one to the input.
    if (diff.has_more and fault.then not in faults.ODD_RECORDS) or FactKind.RESENT in kinds:
        return Harm.DUPLICATED
    if run.error is not None:
        return Harm.FAILED
    return Harm.NOTICED if run.crashes or FactKind.OTHER in kinds else None


def _is_lost(fault: Fault, run: Run, baseline: Sequence[Run], diff: Difference) -> bool:
    was_refused = any(fact.kind is FactKind.MISSING for fact in run.facts)
    is_missing = diff.has_fewer if diff.has_output else was_refused
    if not is_missing or not (diff.has_all_input or was_refused):
        return False
    if diff.has_output and diff.lag is not None:
        return diff.lag == 0
    # No commit says that the work was done, so the record is lost if somebody came to read it and
    # nobody got the error.
    refused = (
        request for request in run.requests if request.api == "Produce" and not request.is_done
    )
    written = {topic for request in refused for topic in topics_of(request)} | outputs(
        baseline[0].requests
    )
    reads = (request for request in run.requests if request.api in ("Fetch", "ListOffsets"))
    is_sought = any(written.intersection(topics_of(request)) for request in reads)
    is_raised = any(error.comes_from(fault.then) for error in (run.error, *run.crashes) if error)
    return run.error is not None and not is_raised and is_sought


def _is_stuck(fault: Fault, run: Run, baseline: Sequence[Run], diff: Difference) -> bool:
    if _count_exited(run) > max(map(_count_exited, baseline)):
        return True
    if run.error is None or run.error.comes_from(fault.then):
        return False
    if diff.has_output:
        return diff.has_fewer and bool(diff.lag)
    # Only commits show such a consumer's progress, and it need not repeat a commit that got an
    # error.
    return bool(diff.lag) and not (fault.api == "OffsetCommit" and fault.error)


def _count_exited(run: Run) -> int:
    return sum(application.has_exited for application in run.applications)


def describe_run(run: Run, diff: Difference) -> list[str]:
    """What has happened to records and applications, in sentences."""
    lines = [*(fact.text for fact in run.facts), *diff.lines]
    if any(fact.kind is FactKind.RESENT for fact in run.facts):
        lines.append("With enable.idempotence=true, brokers recognize a client's own retries.")
    if not diff.has_all_input:
        lines.append("The test ended before it had written all its input.")
    if diff.lag:
        lines.append(f"Input records that no group has committed: {diff.lag}.")
    elif diff.lag == 0 and (diff.has_fewer or (run.error and not diff.has_output)):
        lines.append("All input is committed, so it will not be processed again.")
    for application in run.applications:
        if count := len(application.errors):
            times = "once" if count == 1 else f"{count} times"
            lines.append(f"{application.name} failed {times}, with {application.errors[0]}")
        if application.has_exited:
            lines.append(f"{application.name} exited and did not come back.")
    return lines
