"""What a sweep has found, as text. Pure."""

import json
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, fields, replace

from klamm.common.faults.fault import Fault
from klamm.sweep.trials import Trial

LISTED_MAX = 5
"""How many faults of a kind are named."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A fault with which the test has failed twice, and without which it has then passed."""

    trial: Trial
    failure: str
    """The error."""
    timeline: str
    """See `Cluster.timeline`."""
    verdict: Sequence[str] = ()
    """What went wrong with the data; see `sweep.verdict`."""
    by_fixtures: int = 0
    """See `search.Run`."""


@dataclass(slots=True)
class Report:
    """The sweep of one test. It is filled while the sweep runs."""

    test: str
    command: Sequence[str] = ()
    """The command that runs the test; empty if pytest runs it."""
    topics: str = ""
    """The topics that the command needs, as for `--topics`."""
    is_complete: bool = False
    unsuitable: str = ""
    """Why no faults were tried."""
    planned: int = 0
    """How many faults there are to try. Similar ones are left out after a finding."""
    tried: int = 0
    findings: list[Finding] = field(default_factory=list)
    unnoticed: dict[str, list[str]] = field(default_factory=dict)
    """Faults with which the test passes, and what they have done to the data."""
    irregular: list[str] = field(default_factory=list)
    """Faults with which the test has failed only once."""
    differing: list[str] = field(default_factory=list)
    """Requests that not every run sends."""
    left: list[str] = field(default_factory=list)
    """Faults for which there was no time."""
    later_failure: str = ""
    """The error of a later run without faults. Such a failure ends the sweep."""

    def text(self) -> str:
        """The report as text, for the terminal."""
        return "\n".join(self._lines())

    def _lines(self) -> Iterator[str]:
        if self.unsuitable:
            why, _, output = self.unsuitable.partition("\n")
            yield f"{self.test}: left out, {why}"
            yield from _indented(output)
            return
        found = f"{len(self.findings) or 'none'} of {self.tried} faults break it"
        yield f"{self.test}: {found}{'' if self.is_complete else ' (interrupted)'}"
        for finding in self.findings:
            yield f"  It breaks if {finding.trial.what}:"
            yield from _indented("\n".join((finding.failure, *finding.verdict)))
            yield from self._repetition(finding)
            yield "  What happened:"
            yield from _indented(finding.timeline)
        for what, facts in self.unnoticed.items():
            yield f"  It passes if {what}, but:"
            yield from _indented("\n".join(facts))
        yield from _listed("Faults with which it failed only once", self.irregular)
        yield from _listed("Requests that differ between runs without faults", self.differing)
        yield from _listed("Faults that were not tried for lack of time", self.left)
        if self.later_failure:
            yield (
                "  The sweep ended early, because the test now fails without faults, too. Does a "
                "run leave something behind, such as a client that is not closed?"
            )
            yield from _indented(self.later_failure)

    def _repetition(self, finding: Finding) -> Iterator[str]:
        """How to see a failure again."""
        fault = finding.trial.fault
        if self.command:
            yield "  To run it with this fault alone:"
            wanted = json.dumps(fault.to_dict(), ensure_ascii=False)
            topics = ("--topics", self.topics) if self.topics else ()
            words = ("klamm", "sweep", *topics, "--fault", wanted, "--", *self.command)
            yield f"    {shlex.join(words)}"
        else:
            where = "when the topic exists" if fault.topic else "at the beginning"
            if finding.by_fixtures > fault.after:
                where = f"to the first fixture that uses kafka, {where}"
            else:
                fault = replace(fault, after=fault.after - finding.by_fixtures)
            yield f"  For a test that fails for this reason alone, add this line {where}:"
            yield f"    {fault_line(fault)}"

    def to_dict(self) -> dict[str, object]:
        """The report as a dictionary, for JSON output."""
        return {
            "test": self.test,
            "complete": self.is_complete,
            "unsuitable": self.unsuitable,
            "tried": self.tried,
            "findings": [
                {
                    "what": finding.trial.what,
                    "fault": finding.trial.fault.to_dict(),
                    "failure": finding.failure,
                    "verdict": finding.verdict,
                    "timeline": finding.timeline.splitlines(),
                }
                for finding in self.findings
            ],
            "unnoticed": self.unnoticed,
            "failed_once": self.irregular,
            "differing_requests": self.differing,
            "no_time_for": self.left,
            "later_failure_without_faults": self.later_failure,
        }


def _indented(text: str) -> Iterator[str]:
    return (f"    {line}" for line in text.splitlines())


def _listed(title: str, items: list[str]) -> Iterator[str]:
    if items:
        more = [f"and {len(items) - LISTED_MAX} more"] if len(items) > LISTED_MAX else []
        yield f"  {title}: {'; '.join([*items[:LISTED_MAX], *more])}"


def fault_line(fault: Fault) -> str:
    """The call that sets a fault in a test."""
    values = fault.to_dict()
    api = values.pop("api")
    named = "".join(
        f", {name.name}={_quoted(values[name.name])}"
        for name in fields(fault)
        if name.name in values
    )
    return f"kafka.fault({_quoted(api)}{named})"


def _quoted(value: object) -> str:
    """As in Python, with the quotation marks of most formatters."""
    text = repr(value)
    return f'"{value}"' if text == f"'{value}'" and '"' not in text else text
