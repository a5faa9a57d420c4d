"""Run the checks and benchmarks that CI leaves out, and record their results.

make evidence                          run every row that has not passed yet
make evidence ARGS=--restart           forget all results first, as for a new release
make evidence ROWS="fuzzers release"   run these rows, even if they have passed

Exits with 1 unless all selected rows have passed.
"""

import argparse
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from tests.evidence import page, results, running
from tests.evidence.page import PAGE
from tests.evidence.results import OUTPUTS, RESULTS, Outcome, Result
from tests.evidence.rows import ROWS, Row


def main(arguments: Sequence[str], root: Path, rows: Sequence[Row]) -> int:
    """Run the command line on a table of rows in the repository at `root`; return the status."""
    by_name = {row.name: row for row in rows}
    parser = argparse.ArgumentParser(
        "python -m tests.evidence",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="ROW", help=", ".join(by_name))
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--restart", action="store_true", help="forget all results first")
    mode.add_argument("--note", help="run nothing, but add this remark to the named rows' results")
    mode.add_argument("--page", action="store_true", help="run nothing, but write the page again")
    options = parser.parse_args(arguments)
    if options.restart and options.names:
        parser.error("--restart forgets all results; to run a row again, just name it")
    if options.restart:
        _clean_commit(root)  # Keep the results if no row could run.
        _save(root, rows, {})
    recorded = results.load(root)
    for name in options.names:
        if name not in by_name:
            parser.error(f"ROW must be one of {', '.join(by_name)}, got {name!r}")
        if options.note is not None:
            if name not in recorded:
                parser.error(f"{name} has no result to add a note to")
            recorded[name] = replace(recorded[name], note=options.note)
    if options.page or options.note is not None:
        _save(root, rows, recorded)
        return 0

    def has_passed(row: Row) -> bool:
        result = recorded.get(row.name)
        return result is not None and (result.outcome, result.command) == (
            Outcome.PASSED,
            row.command,
        )

    selected = [by_name[name] for name in options.names]
    selected = selected or [row for row in rows if not has_passed(row)]
    for row in selected:
        commit = _clean_commit(root)
        log = running.LOGS / f"{row.name}.log"
        print(f"{row.name}: running for at most {row.minutes_max:g} minutes; see {log}", flush=True)
        result = running.run(row, root, commit)
        # A note, or another row's result, may have been saved while this row ran.
        recorded = results.load(root) | {row.name: result}
        _save(root, rows, recorded)
        print(f"{row.name}: {result.outcome}: {result.summary}", flush=True)
    print(f"{sum(map(has_passed, rows))} of {len(rows)} rows have passed; see {PAGE}.")
    return 0 if all(map(has_passed, selected)) else 1


def _save(root: Path, rows: Sequence[Row], recorded: Mapping[str, Result]) -> None:
    results.save(root, recorded)
    page.write(root, rows, recorded)


def _clean_commit(root: Path) -> str:
    """Return the commit that is checked out. Exit if the code differs from it."""

    def git(*words: str) -> str:
        return subprocess.check_output(["git", *words], cwd=root, text=True).rstrip()

    generated = (f":!{path}" for path in (RESULTS, PAGE, OUTPUTS, running.LOGS))
    if changes := git("status", "--porcelain", "--", *generated):
        sys.exit(f"Each result names its commit, so commit or stash these changes:\n{changes}")
    return git("rev-parse", "--short=8", "HEAD")


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM):  # So that the running row is stopped, too.
        signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1:], Path(__file__).resolve().parents[2], ROWS))
    except KeyboardInterrupt:
        print("Interrupted. The finished rows are recorded; run `make evidence` to continue.")
        sys.exit(130)
