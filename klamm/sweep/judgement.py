"""Decides whether a failed run shows a bug. Pure.

    FINDING          records are lost, wrong, doubled or stuck, and the code went on
    NOT_IDEMPOTENT   records are doubled by a producer's own retry        ┐ findings with a cure,
    AT_LEAST_ONCE    records are doubled after a crash or a rebalance     ┘ which is told once
    GAVE_UP          the code has stopped with the error that it got      ┐
    SET_UP           the fault has hit the test, not the code under test  ├ notes
    IRREGULAR        the failure does not repeat                          ┘

What has happened to records and commits decides first, then what the test has looked at, and last
whether its error is the injected one. A lost record can end a test with any error, so no type of
exception rules out a finding. Some rules do tell a failed check or a timeout from other errors.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from klamm.common.faults import fault as faults
from klamm.sweep import errors
from klamm.sweep.errors import Error
from klamm.sweep.runs import CALL, Difference, Run, difference, has_deleted_topics, topics_of
from klamm.sweep.trials import Trial
from klamm.sweep.verdict import FactKind, some

WAITED_S, WAITED_FACTOR = 2.0, 1.25
"""A test has waited for something if it took WAITED_S and WAITED_FACTOR times its usual time. The
first run is no measure for that, because it also imports modules and fills caches."""

_LARGE_OFFSET = re.compile(rf"\b{faults.PRODUCTION_LOG_START // 1_000_000}\d{{6}}\b")


class Class(StrEnum):
    """The classes of failures; see the module."""

    FINDING = "finding"
    NOT_IDEMPOTENT = "not idempotent"
    AT_LEAST_ONCE = "at least once"
    GAVE_UP = "gave up"
    SET_UP = "set-up"
    IRREGULAR = "irregular"

    @property
    def is_finding(self) -> bool:
        return self in (Class.FINDING, Class.NOT_IDEMPOTENT, Class.AT_LEAST_ONCE)


@dataclass(frozen=True, slots=True)
class Failure:
    """A run that has failed with a fault."""

    trial: Trial
    class_: Class
    error: Error
    facts: Sequence[str] = ()
    """What has happened to the data and to applications, in sentences."""
    timeline: str = ""
    """See `Cluster.timeline`."""
    by_fixtures: int = 0
    """See `Run`."""
    signature: object = None
    """Equal for failures that look the same."""
    is_past_waiting: bool = False
    """Whether more time would not help: output is missing although its input is committed, or an
    application has stopped for good."""
    is_repeated: bool = False
    """Whether it looks like an earlier finding, and was therefore not confirmed by another run."""

    def reclassed(self, class_: Class) -> "Failure":
        return replace(self, class_=class_)


def judged(trial: Trial, run: Run, usual: Sequence[Run]) -> Failure | None:
    """The failure of a run with a fault; None if the test has passed, and no application has
    crashed. `usual` are runs without faults."""
    crashes = sorted((one for _, one in run.crashes), key=lambda e: e.comes_from(trial.fault.then))
    error = run.error or next(iter(crashes), None)
    if error is None:
        return None
    data = difference(usual, run)
    class_ = _class(trial, run, data, usual[-1].took_s)
    facts = described(run, data) if class_.is_finding else []
    found = [(one.place, re.sub(r"\d+", "", one.text)) for one in (error, *crashes[:1])]
    # All timeouts look alike, whatever has gone wrong.
    then = trial.fault.then if error.is_timeout and not crashes else None
    signature = found, then, data.has_fewer, data.has_more, data.uncommitted == 0
    is_past = data.has_fewer and data.uncommitted == 0
    is_past |= any(one.errors and not one.is_running for one in run.applications)
    return Failure(trial, class_, error, facts, run.timeline, run.by_fixtures, signature, is_past)


def described(run: Run, data: Difference) -> list[str]:
    """What has happened to the data and to applications, in sentences."""
    lines = [fact.text for fact in run.facts]
    if not any(fact.kind in (FactKind.MISSING, FactKind.RESENT) for fact in run.facts):
        lines += data.lines
    if data.read_again and not data.has_output:
        lines.append(f"The consumer has read records of {some(data.read_again)} again.")
    if data.uncommitted and run.error is not None:
        lines.append(f"Input records that no group has committed: {data.uncommitted}.")
    elif data.uncommitted == 0 and (data.has_fewer or (run.error and not data.has_output)):
        lines.append("All input is committed, so it will not be processed again.")
    for application in run.applications:
        if application.errors:
            count = len(application.errors)
            often = "once" if count == 1 else f"{count} times"
            lines.append(f"{application.name} has failed {often}: {application.errors[0]}")
    return lines


def _class(trial: Trial, run: Run, data: Difference, usual_s: float) -> Class:
    then, error, kinds = trial.fault.then, run.error, {fact.kind for fact in run.facts}
    if not run.hits:
        return Class.IRREGULAR
    if error is None:  # An application has crashed, and the next process has done its work.
        is_injected = all(crash.comes_from(then) for _, crash in run.crashes)
        return Class.GAVE_UP if is_injected else Class.FINDING
    if run.phase != CALL or _has_hit_set_up(trial, run):
        return Class.SET_UP
    if then in faults.OF_LOGS:
        return _after_unusual_log(then, run, error, data, usual_s)
    if FactKind.RESENT in kinds or _has_resent_to_deleted_topic(trial, run, error):
        return Class.NOT_IDEMPOTENT
    if FactKind.MISSING in kinds and data.has_fewer and data.uncommitted == 0:
        return Class.FINDING  # Whatever the code has said about it.
    if _has_given_up(trial, run, error, data):
        return Class.GAVE_UP
    is_allowed = then in (*faults.OF_GROUPS, faults.APPLICATION_KILLED)
    # Results that are not in Kafka cannot be counted.
    is_doubled = data.has_more or (data.read_again and not data.has_output and error.is_check)
    if is_allowed and is_doubled and not data.has_fewer and not data.is_transactional:
        return Class.AT_LEAST_ONCE
    return Class.SET_UP if _is_only_uncommitted(trial, run, error, data) else Class.FINDING


def _is_only_uncommitted(trial: Trial, run: Run, error: Error, data: Difference) -> bool:
    """Whether a check has failed although no record is harmed: the test expects a commit that was
    refused, or a position that a rebalance has taken from a consumer that never commits."""
    if not error.is_check or run.crashes or data.lines:
        return False
    if trial.fault.api == "OffsetCommit":
        return data.has_output and bool(data.uncommitted)
    commits = any(request.api in ("OffsetCommit", "TxnOffsetCommit") for request in run.requests)
    return trial.fault.then in faults.OF_GROUPS and not commits


def _has_hit_set_up(trial: Trial, run: Run) -> bool:
    """Whether the request was sent to prepare the test."""
    is_in_fixture = run.by_fixtures > trial.fault.after
    if trial.fault.is_of_consumers or trial.fault.then in faults.OF_LOGS:
        return False
    if trial.fault.api in ("CreateTopics", "CreatePartitions", "DeleteTopics"):
        has_raised = run.error is not None and not run.error.is_check
        return is_in_fixture or (run.is_sent_by_test and has_raised)
    return trial.feeds_code or (trial.is_input and (is_in_fixture or run.is_sent_by_test))


def _after_unusual_log(
    then: str, run: Run, error: Error, data: Difference, usual_s: float
) -> Class:
    """A test may well expect other offsets or records. It is a finding only if the consumer has
    died, is stuck, or has left out records."""
    is_own = error.is_check or error.is_timeout or error.is_in_test
    if run.crashes or not is_own:
        return Class.FINDING
    if error.is_check and _LARGE_OFFSET.search(error.text):
        return Class.SET_UP
    has_waited = error.is_timeout or run.took_s > WAITED_S + WAITED_FACTOR * usual_s
    has_lost = data.has_fewer and not data.has_wrong
    if not has_waited:
        return Class.FINDING if error.is_check and has_lost else Class.SET_UP
    # After an odd record, a test that waits for exactly its usual output waits in vain.
    is_known = data.has_output or data.uncommitted is not None
    is_through = then in faults.ODD_RECORDS and is_known and not has_lost and not data.uncommitted
    return Class.SET_UP if is_through else Class.FINDING


def _has_resent_to_deleted_topic(trial: Trial, run: Run, error: Error) -> bool:
    """Whether the requests show the duplicates that a log, which is gone, would have shown."""
    if (trial.fault.api, trial.fault.then) != ("Produce", faults.RESPONSE_LOST):
        return False
    is_idempotent = any(request.api == "InitProducerId" for request in run.requests)
    later = run.requests[run.requests_before :]
    has_resent = any(request.api == "Produce" and request.is_done for request in later)
    return has_deleted_topics(run) and error.is_check and has_resent and not is_idempotent


def _has_given_up(trial: Trial, run: Run, error: Error, data: Difference) -> bool:
    then = trial.fault.then
    if error.comes_from(then):
        return True
    if run.applications:  # One that was started again, or runs on, has not given up.
        return any(
            not one.is_running and any(error.comes_from(then) for error in one.errors[-1:])
            for one in run.applications
        )
    if trial.fault.api == "Produce" and trial.fault.error is not None:
        if data.uncommitted and errors.names(run.output, then):
            return True  # Another thread has said why it stops, and has left its input.
        if any(fact.kind is FactKind.MISSING for fact in run.facts):
            return not _has_looked(run)  # Otherwise, only the code can have told the test.
    return False


def _has_looked(run: Run) -> bool:
    """Whether anybody has read the topic of a refused Produce after the fault."""
    later = run.requests[run.requests_before :]
    refused = [one for one in later if one.api == "Produce" and not one.is_done]
    topics = {topic for request in refused for topic in topics_of(request)}
    reads = (request for request in later if request.api in ("Fetch", "ListOffsets"))
    return not topics or any(topics.intersection(topics_of(request)) for request in reads)
