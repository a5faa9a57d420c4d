"""What a sweep has found, as text. Pure."""

import json
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import NamedTuple

from klamm.common.faults.fault import Fault
from klamm.sweep.judgement import Class, Failure

LISTED_MAX = 3
"""How many faults or requests are named in a line."""
TIMELINE_LINES_MAX = 12

NOTES = {
    Class.GAVE_UP: "The code gives up with the error that it got",
    Class.SET_UP: "The test's own set-up or expectations fail",
    Class.IRREGULAR: "It has failed, but not each time or not by the fault,",
}

CURES = {
    Class.NOT_IDEMPOTENT: (
        "A producer is not idempotent, so it stores records twice when it retries. Set "
        "enable.idempotence=true (kafka-python and aiokafka: enable_idempotence=True; KafkaJS: "
        "idempotent: true; Sarama: Producer.Idempotent), and leave retries to the client."
    ),
    Class.AT_LEAST_ONCE: (
        "A consumer gets records again that it had not committed, and processes them twice. "
        "Commit offsets in the transaction that writes the results; or, if at least once is "
        "enough, let the test accept duplicates."
    ),
}
"""Findings that all tests of a project share. Each is explained once."""


class Summary(NamedTuple):
    """A finished report, as JSON can carry it from one process to another."""

    text: str
    is_swept: bool
    has_findings: bool
    shared: Sequence[tuple[str, str]]
    """The findings that are left out of `text`, each after its class: see CURES."""
    details: Mapping[str, object]
    """See `Report.to_dict`."""


@dataclass(slots=True)
class Report:
    """The sweep of one test. It is filled while the sweep runs."""

    test: str
    command: Sequence[str] = ()
    """The command that runs the test; empty if pytest runs it."""
    options: Sequence[str] = ()
    """The options of `klamm sweep` that the command needs."""
    is_complete: bool = False
    unsuitable: str = ""
    """Why no faults were tried."""
    planned: int = 0
    """How many faults there are to try. Similar ones are left out after a failure."""
    tried: int = 0
    failures: list[Failure] = field(default_factory=list)
    """Every fault with which the test has failed."""
    passed: list[str] = field(default_factory=list)
    """The faults that have happened, and with which it has passed."""
    unnoticed: dict[str, list[str]] = field(default_factory=dict)
    """Faults with which the test passes, and what they have done to the data."""
    resent: dict[str, list[str]] = field(default_factory=dict)
    """Like `unnoticed`, for the duplicates of a producer that is not idempotent."""
    without_group: Sequence[str] = ()
    """The names of applications that are not killed, because no group was joined."""
    differing: list[str] = field(default_factory=list)
    """Requests that not every run sends."""
    left: list[str] = field(default_factory=list)
    """Faults for which there was no time."""
    without_hit: int = 0
    """How many faults were tried, but did not happen, because their request did not come."""
    later_failure: str = ""
    """The error of a later run without faults. Such a failure ends the sweep."""

    @property
    def findings(self) -> list[Failure]:
        """The failures that make the exit status 1."""
        return [failure for failure in self.failures if failure.class_.is_finding]

    def summary(self) -> Summary:
        shared = [
            (failure.class_.value, "\n".join(self._briefly(f"{self.test} fails", failure)))
            for failure in self.failures
            if failure.class_ in CURES
        ]
        for what, facts in [*self.resent.items()][:1]:
            passes = f"  {self.test} passes if {what}, but:\n    {facts[0]}"
            shared.append((Class.NOT_IDEMPOTENT.value, passes))
        text = "\n".join(self._lines())
        return Summary(text, not self.unsuitable, bool(self.findings), shared, self.to_dict())

    def text(self) -> str:
        """The report as text, for the terminal."""
        return text_of([self.summary()])

    def _lines(self) -> Iterator[str]:
        if self.unsuitable:
            yield f"{self.test}: left out, {self.unsuitable}"
            return
        yield f"{self.test}: {self._counts()}{'' if self.is_complete else ' (interrupted)'}"
        for failure in self.failures:
            if failure.class_ is Class.FINDING and not failure.is_repeated:
                yield from self._in_full(failure)
        for failure in self.failures:
            if failure.class_ is Class.FINDING and failure.is_repeated:
                yield from self._briefly("It fails in the same way", failure)
        for class_, heading in NOTES.items():
            for failure in self.failures:
                if failure.class_ is class_:
                    yield from self._briefly(f"Note: {heading}", failure)
        for what, facts in self.unnoticed.items():
            yield f"  Note: It passes if {what}, but:"
            yield from _indented(facts)
        if self.later_failure:
            yield (
                "  The sweep ended early, because the test now fails without faults, too. Does a "
                "run leave something behind, such as a client that is not closed?"
            )
            yield f"    {self.later_failure}"
        if left_out := "; ".join(self._left_out()):
            yield f"  Left out: {left_out}."

    def _counts(self) -> str:
        findings, notes = len(self.findings), len(self.failures) - len(self.findings)
        if not self.failures:
            return f"none of {self.tried} faults break it"
        counted = [_counted(findings, "finding"), *([_counted(notes, "note")] if notes else [])]
        return f"{' and '.join(counted)} in {_counted(self.tried, 'fault')}"

    def _left_out(self) -> Iterator[str]:
        if self.left:
            yield f"{_counted(len(self.left), 'fault')} for lack of time"
        if self.without_hit:
            yield f"{_counted(self.without_hit, 'fault')} whose request did not come"
        if self.without_group:
            yield f"killing {_listed(self.without_group)}, which has not joined a consumer group"
        if self.differing:
            yield f"requests that differ between runs ({_listed(self.differing)})"

    def _in_full(self, finding: Failure) -> Iterator[str]:
        yield f"  It breaks if {finding.trial.what}:"
        yield from _indented([str(finding.error), *finding.facts])
        if self.command:
            yield "  To run it with this fault alone:"
        else:
            yield f"  For a test that fails for this reason alone, add this line {_where(finding)}:"
        yield f"    {self._repetition(finding)}"
        events = finding.timeline.splitlines()
        yield "  What happened:"
        yield from _indented(["…"] * (len(events) > TIMELINE_LINES_MAX))
        yield from _indented(events[-TIMELINE_LINES_MAX:])

    def _briefly(self, heading: str, failure: Failure) -> Iterator[str]:
        is_elsewhere = not self.command and failure.by_fixtures > failure.trial.fault.after
        comment = "  # in the first fixture that uses kafka" if is_elsewhere else ""
        yield f"  {heading} if {failure.trial.what}:"
        facts = failure.facts[:1] if failure.class_ in CURES else ()
        yield from _indented([str(failure.error), *facts, self._repetition(failure) + comment])

    def _repetition(self, failure: Failure) -> str:
        """The line with which a failure can be seen again."""
        fault = failure.trial.fault
        if self.command:
            wanted = json.dumps(fault.to_dict(), ensure_ascii=False)
            return shlex.join(
                ("klamm", "sweep", *self.options, "--fault", wanted, "--", *self.command)
            )
        if failure.by_fixtures <= fault.after:
            fault = replace(fault, after=fault.after - failure.by_fixtures)
        if (aim := failure.trial.aim) and not failure.by_fixtures:
            return f"{fault_line(fault)}  # or, exactly: topic=NAME, after={aim.after}"
        return fault_line(fault)

    def to_dict(self) -> dict[str, object]:
        """The report as a dictionary, for JSON output."""
        return {
            "test": self.test,
            "complete": self.is_complete,
            "unsuitable": self.unsuitable,
            "tried": self.tried,
            "findings": [_to_dict(failure) for failure in self.findings],
            "notes": [_to_dict(one) for one in self.failures if not one.class_.is_finding],
            "passed": self.passed,
            "unnoticed": self.unnoticed | self.resent,
            "applications_without_group": self.without_group,
            "differing_requests": self.differing,
            "without_hit": self.without_hit,
            "no_time_for": self.left,
            "later_failure_without_faults": self.later_failure,
        }


def text_of(summaries: Sequence[Summary]) -> str:
    """The reports of all tests, and then the findings that they share."""
    lines = [summary.text for summary in summaries]
    for class_, cure in CURES.items():
        if found := [text for one in summaries for name, text in one.shared if name == class_]:
            lines += [cure, *found]
    return "\n".join(lines)


def _to_dict(failure: Failure) -> dict[str, object]:
    return {
        "class": failure.class_.value,
        "what": failure.trial.what,
        "fault": failure.trial.fault.to_dict(),
        "error": failure.error.text,
        "place": failure.error.place,
        "facts": failure.facts,
        "timeline": failure.timeline.splitlines(),
    }


def _where(failure: Failure) -> str:
    where = "when the topic exists" if failure.trial.fault.topic else "at the beginning"
    if failure.by_fixtures > failure.trial.fault.after:
        return f"to the first fixture that uses kafka, {where}"
    return where


def _indented(lines: Iterable[str]) -> Iterator[str]:
    return (f"    {line}" for line in lines)


def _counted(count: int, noun: str) -> str:
    return f"{count or 'no'} {noun}{'' if count == 1 else 's'}"


def _listed(items: Sequence[str]) -> str:
    more = [f"and {len(items) - LISTED_MAX} more"] if len(items) > LISTED_MAX else []
    return "; ".join([*items[:LISTED_MAX], *more])


def fault_line(fault: Fault) -> str:
    """The call that sets a fault in a test."""
    values = fault.to_dict()
    api = [_quoted(values.pop("api"))] if fault.api else []
    named = [
        f"{one.name}={_quoted(values[one.name])}" for one in fields(fault) if one.name in values
    ]
    return f"kafka.fault({', '.join([*api, *named])})"


def _quoted(value: object) -> str:
    """As in Python, with the quotation marks of most formatters."""
    text = repr(value)
    return f'"{value}"' if text == f"'{value}'" and '"' not in text else text
