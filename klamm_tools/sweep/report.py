"""Formats a sweep's findings as text."""

import json
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import NamedTuple

from klamm.faults.fault import Fault
from klamm_tools.sweep.accepted import FILE, Accepted
from klamm_tools.sweep.judgement import Harm, Outcome
from klamm_tools.sweep.runs import Run
from klamm_tools.sweep.trials import Trial

LINES_MAX = 8
LINE_CHARACTERS_MAX = 200
"""How much of the end of an output, a log or the timeline is shown."""

HEADINGS = {
    Harm.CRASHED: "The application crashes",
    Harm.LOST: "Records are lost",
    Harm.STUCK: "The consumer is stuck",
    Harm.INVENTED: "Records are invented",
    Harm.DUPLICATED: "Records are written twice",
    Harm.FAILED: "The test fails, though no records are harmed,",
    Harm.NOTICED: "Something unexpected happens, though the test passes,",
}


class Summary(NamedTuple):
    """A report in a form that JSON can carry between processes."""

    text: str
    is_swept: bool
    details: Mapping[str, object]
    """See `Report.to_dict`."""


@dataclass(slots=True)
class Report:
    """The sweep of one test. It is filled while the sweep runs."""

    test: str
    accepted: Sequence[Accepted] = ()
    """The accepted findings of all tests."""
    command: Sequence[str] = ()
    """The command that runs the test; empty if pytest runs it."""
    options: Sequence[str] = ()
    """The options of `klamm sweep` that the command needs."""
    unsuitable: str = ""
    """Why there are no faults to try."""
    unfinished: str = "it was interrupted"
    """Why the list of faults was not finished; empty if it was."""
    failed_baseline: Run | None = None
    """A run without faults that has failed, which ends the sweep."""
    planned: list[Trial] = field(default_factory=list)
    unselected: list[Trial] = field(default_factory=list)
    """The other faults of the full list."""
    done_count: int = 0
    """How many of the planned faults are done."""
    outcomes: list[Outcome] = field(default_factory=list)
    unconfirmed: Outcome | None = None
    """The outcome of a run that was still being repeated."""
    passed: list[str] = field(default_factory=list)
    """The faults that happened and left nothing to report."""
    untriggered: list[Trial] = field(default_factory=list)
    """The faults that did not happen, because their request never came."""

    @property
    def findings(self) -> list[Outcome]:
        """The findings that are not accepted."""
        return [
            outcome
            for outcome in self.outcomes
            if outcome.is_finding and not self._matching_accepted(outcome)
        ]

    @property
    def notes(self) -> list[Outcome]:
        return [outcome for outcome in self.outcomes if not outcome.is_finding]

    @property
    def accepted_and_found(self) -> list[Accepted]:
        """The accepted findings that were found again."""
        return [
            *dict.fromkeys(
                line for outcome in self.outcomes for line in self._matching_accepted(outcome)
            )
        ]

    @property
    def accepted_and_gone(self) -> list[Accepted]:
        """This test's accepted findings that were looked for but not found."""
        untried = [trial.what for trial in self.unselected]
        tried = [trial.what for trial in self.planned]
        return [
            line
            for line in ([] if self.unfinished or self.unsuitable else self.accepted)
            if line.test == self.test and line not in self.accepted_and_found
            if any(map(line.matches_fault, tried)) or not any(map(line.matches_fault, untried))
        ]

    def _matching_accepted(self, outcome: Outcome) -> list[Accepted]:
        return [
            line
            for line in (self.accepted if outcome.is_finding else ())
            if line[:2] == (self.test, outcome.harm) and line.matches_fault(outcome.trial.what)
        ]

    def result(self) -> str:
        """The result in one line."""
        if self.unsuitable:
            return f"not swept because {self.unsuitable}"
        counts = [_format_count(len(self.findings), "finding")]
        counts += [f"{len(self.accepted_and_found)} accepted"] if self.accepted_and_found else []
        counts += [_format_count(len(self.notes), "note")] if self.notes else []
        if self.unfinished:
            progress = f"; {', '.join(counts)} in {self.done_count} of {len(self.planned)} faults"
            return f"NOT FINISHED because {self.unfinished}{progress if self.planned else ''}"
        return f"{', '.join(counts)} in {_format_count(self.done_count, 'fault')}"

    def summary(self) -> Summary:
        return Summary(self.text(), not self.unsuitable, self.to_dict())

    def text(self) -> str:
        """The report for the terminal, with the findings last. The result is the last line of a
        command's report, and the heading of each pytest report."""
        lines = [f"Note: {self._outcome_text(outcome)}" for outcome in self.notes]
        lines += [f"Accepted: {line}" for line in self.accepted_and_found]
        lines += [f"Accepted, but no longer found: {line}" for line in self.accepted_and_gone]
        lines += [
            f"Not tried, because the request was never sent: {trial.what}"
            for trial in self.untriggered
        ]
        lines += [f"FINDING: {self._outcome_text(outcome)}" for outcome in self.findings]
        if self.unconfirmed is not None:
            lines.append(f"Not confirmed: {self._outcome_text(self.unconfirmed)}")
        lines += _outputs(self.failed_baseline) if self.failed_baseline else ()
        result = f"{self.test}: {self.result()}"
        return "\n".join((*lines, result) if self.command else (result, *lines)).rstrip()

    def _outcome_text(self, outcome: Outcome) -> str:
        run = outcome.run
        what = outcome.trial.what
        lines = [
            *outcome.facts,
            f"The test failed: {run.error}" if run.error else "The test passed.",
        ]
        if run.error or run.crashes or outcome.is_finding:
            lines += _outputs(run)
        if outcome.is_finding:
            lines += _tail("the cluster's timeline", run.timeline)
        lines += self._how_to_reproduce(outcome)
        if outcome.is_finding:
            accepted = Accepted(self.test, outcome.harm, what)
            lines += [f"To accept this finding, add this line to {FILE}:", f"  {accepted}"]
        return "\n".join((f"{HEADINGS[outcome.harm]} if {what}.", *_indented(lines), ""))

    def _how_to_reproduce(self, outcome: Outcome) -> list[str]:
        """How to see an outcome again: a heading, and the line to paste."""
        fault = outcome.trial.fault
        fixture_matches = outcome.run.fixture_matches
        if self.command:
            fault_json = json.dumps(fault.to_dict(), ensure_ascii=False)
            words = ("klamm", "sweep", *self.options, "--fault", fault_json, "--", *self.command)
            return ["To run the test with only this fault:", f"  {shlex.join(words)}"]
        where = "once the topic exists" if fault.topic else "at the beginning"
        comment = ""
        if fixture_matches > fault.after:
            where = f"to the first fixture that uses kafka, {where}"
        else:
            fault = replace(fault, after=fault.after - fixture_matches)
        if (target := outcome.trial.target) and not fixture_matches:
            comment = f"  # or, exactly: topic=NAME, after={target.after}"
        return [f"To write a test with this fault, add {where}:", f"  {fault_line(fault)}{comment}"]

    def to_dict(self) -> dict[str, object]:
        """The report as a dictionary, for JSON output."""
        return {
            "test": self.test,
            "unsuitable": self.unsuitable,
            "unfinished": self.unfinished,
            "planned": len(self.planned),
            "done": self.done_count,
            "findings": [_to_dict(outcome) for outcome in self.findings],
            "notes": [_to_dict(outcome) for outcome in self.notes],
            "accepted": [str(line) for line in self.accepted_and_found],
            "accepted_and_gone": [str(line) for line in self.accepted_and_gone],
            "passed": self.passed,
            "without_hit": [trial.what for trial in self.untriggered],
        }


def _to_dict(outcome: Outcome) -> dict[str, object]:
    run = outcome.run
    return {
        "harm": outcome.harm.value,
        "what": outcome.trial.what,
        "fault": outcome.trial.fault.to_dict(),
        "facts": outcome.facts,
        "error": run.error and run.error.text,
        "output": run.output,
        "logs": [application.output for application in run.applications],
        "timeline": run.timeline.splitlines(),
    }


def _outputs(run: Run) -> Iterator[str]:
    yield from _tail("the test's output", run.output)
    for application in run.applications:
        yield from _tail(f"the log of {application.name}", application.output)


def _tail(name: str, text: str) -> list[str]:
    lines = [line[:LINE_CHARACTERS_MAX] for line in text.splitlines() if line.strip()]
    return [f"Last lines of {name}:", *_indented(lines[-LINES_MAX:])] if lines else []


def _indented(lines: Iterable[str]) -> Iterator[str]:
    return (f"  {line}" for line in lines)


def _format_count(count: int, noun: str) -> str:
    return f"{count or 'no'} {noun}{'' if count == 1 else 's'}"


def fault_line(fault: Fault) -> str:
    """The call that sets a fault in a test."""
    values = fault.to_dict()
    api = [_quoted(values.pop("api"))] if fault.api else []
    named = [
        f"{attribute.name}={_quoted(values[attribute.name])}"
        for attribute in fields(fault)
        if attribute.name in values
    ]
    return f"kafka.fault({', '.join([*api, *named])})"


def _quoted(value: object) -> str:
    """As in Python, with the quotation marks of most formatters."""
    text = repr(value)
    return f'"{value}"' if text == f"'{value}'" and '"' not in text else text
