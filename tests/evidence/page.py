"""Turns the recorded results into a page: a summary, a table, and the details."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from tests.evidence.results import OUTPUTS, Outcome, Result
from tests.evidence.rows import Row

PAGE = Path("docs/development/evidence.md")

HEAD = """\
# Recorded runs

<!-- Written by `make evidence`. Do not edit. -->
"""

EXPLANATION = """\
These checks and benchmarks take too long for CI, so they
[run before a release](../../CONTRIBUTING.md#record-the-long-checks). Each row shows its latest full
run, so it stays **failed** if only the failing tests were fixed and rerun. A benchmark has passed
if it ran to its end. Follow a row's link for its command, its output and the reason for a failure.

The build is the id that `klamm --version` prints: a digest of the source of the controller, the
broker and the library. Commits to the tools, the tests and the documentation do not change it.
"""

NOT_RUN = "not run"


def write(root: Path, rows: Sequence[Row], results: Mapping[str, Result]) -> None:
    """Write the page into the repository at `root`."""
    (root / PAGE).write_text(render(rows, results))


def render(rows: Sequence[Row], results: Mapping[str, Result]) -> str:
    """Return the page as Markdown."""
    machines = sorted({results[row.name].machine for row in rows if row.name in results})
    setups = {machine: number for number, machine in enumerate(machines, start=1)}
    sections = [HEAD, _summary(rows, results), EXPLANATION, _table(rows, results), "## Details\n"]
    if setups:
        listed = "".join(f"{number}. {machine}\n" for machine, number in setups.items())
        sections.append(f"Each row ran on one of these setups:\n\n{listed}")
    for row in rows:
        lines = _details(row, results.get(row.name), setups)
        sections.append(f"### {row.name}\n\n" + "".join(f"- {line}\n" for line in lines))
    return "\n".join(sections)


def _outcome(result: Result | None) -> str:
    return NOT_RUN if result is None else result.outcome.value


def _link(row: Row) -> str:
    return f"[{row.name}](#{row.name})"


def _summary(rows: Sequence[Row], results: Mapping[str, Result]) -> str:
    by_outcome: dict[str, list[Row]] = {}
    for row in rows:
        by_outcome.setdefault(_outcome(results.get(row.name)), []).append(row)
    passed = by_outcome.pop(Outcome.PASSED, [])
    lines = [f"**{len(passed)} of {len(rows)} rows have passed.**"]
    builds = {results[row.name].build for row in rows if row.name in results}
    if len(builds) == 1:
        lines[0] += f" All results describe the build {builds.pop()}."
    elif builds:
        lines[0] += f" The results describe {len(builds)} different builds."
    if by_outcome:
        lines.append("")
    for outcome, others in by_outcome.items():
        lines.append(f"- {outcome.capitalize()}: {', '.join(map(_link, others))}.")
    return "\n".join(lines) + "\n"


def _table(rows: Sequence[Row], results: Mapping[str, Result]) -> str:
    lines = ["| row | what it checks | result | commit | build |", "|---|---|---|---|---|"]
    for row in rows:
        result = results.get(row.name)
        outcome = _outcome(result)
        shown = outcome if outcome == Outcome.PASSED else f"**{outcome}**"
        commit = "" if result is None else result.commit
        build = "" if result is None else result.build
        lines.append(f"| {_link(row)} | {row.subject} | {shown} | {commit} | {build} |")
    return "\n".join(lines) + "\n"


def _details(row: Row, result: Result | None, setups: Mapping[str, int]) -> Iterator[str]:
    if result is None:
        yield f"Command: `{row.command}`"
        return
    yield f"Command: `{result.command}`"
    duration = f"{result.seconds // 60} min {result.seconds % 60} s"
    yield (
        f"{result.outcome.capitalize()} on {result.date}, at {result.commit}, after {duration}, "
        f"on setup {setups[result.machine]}."
    )
    if result.load is not None:
        yield f"Load average: {result.load.before:g} before, {result.load.mean:g} during the run."
    has_output = row.keeps_output and result.outcome in (Outcome.PASSED, Outcome.FAILED)
    if not (has_output and result.outcome is Outcome.PASSED):
        yield f"It ended with: {result.summary}"
    if has_output:
        yield f"[The whole output](../../{OUTPUTS}/{row.name}.txt)"
    if result.note:
        yield result.note
