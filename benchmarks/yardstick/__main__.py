"""Sweep the old and the fixed release of each bug, and print a table in Markdown.

    python -m benchmarks.yardstick
    python -m benchmarks.yardstick quix_recovery --all
    python -m benchmarks.yardstick --needed
    python -m benchmarks.yardstick --proofs

The releases and the output of each run are kept in build/yardstick, or in YARDSTICK_CACHE.
Exit status: 0, also if the sweep misses bugs; 1 if a run could not be made, a test fails without
faults, or a proof does not hold.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.yardstick.bugs import HERE, Bug, install, read_bugs

RUN_SECONDS_MAX = 7_200
END_SECONDS_MAX = 30
SUMMARY = re.compile(r"\b1 (passed|failed)(?:, \d+ warnings?)? in \d")


@dataclass(frozen=True)
class Run:
    """One run of pytest. `test` is "passed", "failed" or "swept", or else says why the test has no
    result. `report` is that of the sweep, from `--klamm-sweep-json`."""

    test: str
    report: dict[str, Any] | None = None


def run_pytest(bug: Bug, version: str, cache: Path, file: str, *sweep: str) -> Run:
    """Run a file of the bug's folder with one release; as a sweep if it has options for that."""
    try:
        release = install(bug, version, cache)
    except (subprocess.SubprocessError, OSError) as error:
        print(f"{bug.package} {version} could not be installed: {error}", file=sys.stderr)
        return Run("not installed")
    what = "sweep" if sweep else Path(file).stem
    output = cache / "output" / f"{bug.name}-{version}-{what}.txt"
    output.parent.mkdir(exist_ok=True)
    print(f"{bug.name} {version}: {output}", file=sys.stderr)
    command = [sys.executable, "-m", "pytest", "-q", "--color=no", str(bug.folder / file)]
    if sweep:
        command += [*sweep, "--timeout=0", f"--klamm-sweep-json={output}.json"]
    env = {**os.environ, "YARDSTICK_RELEASE": str(release)}
    with (
        output.open("w") as sink,
        subprocess.Popen(command, env=env, stdout=sink, stderr=subprocess.STDOUT) as pytest,
    ):
        try:
            status = pytest.wait(RUN_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            # After SIGINT, pytest still ends the cluster and the application.
            pytest.send_signal(signal.SIGINT)
            try:
                pytest.wait(END_SECONDS_MAX)
            finally:
                pytest.kill()
            return Run("timed out")
    text = output.read_text()
    summary = SUMMARY.search(text)
    test = summary[1] if summary and status in (0, 1) else "error"
    if not sweep or test == "error":
        return Run(test)
    [report] = json.loads(Path(f"{output}.json").read_text())
    why = report["unfinished"] or report["unsuitable"]
    return Run(why) if why else Run("swept", report)


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def print_heading(*cells: str) -> None:
    print_row("bug", "releases", "kind", *cells)
    print("|---" * (3 + len(cells)) + "|")


def describe(bug: Bug) -> tuple[str, str, str]:
    return f"[{bug.name}]({bug.link})", f"{bug.package} {bug.old}, {bug.fixed}", bug.kind


def sweep(bugs: list[Bug], cache: Path, jobs: int, *, is_all: bool, only_needed: bool) -> bool:
    """Print the table of the sweeps. Returns whether all of them were finished."""
    releases = [(bug, version) for bug in bugs for version in (bug.old, bug.fixed)]
    for bug, version in releases:  # One after another: two bugs can share a release.
        with suppress(subprocess.SubprocessError, OSError):  # `run_pytest` says why.
            install(bug, version, cache)
    print_heading("result", "only the old release has it, if", "other findings")
    results = []

    def run(release: tuple[Bug, str]) -> Run:
        options = ["--klamm-sweep-all"] if is_all else []
        options += ["--klamm-sweep-strict"] if release[0].strict else []
        options += [f"--klamm-sweep-only={then}" for then in release[0].needs if only_needed]
        return run_pytest(*release, cache, "test_app.py", "--klamm-sweep", *options)

    pool = ThreadPoolExecutor(jobs)
    try:
        runs = pool.map(run, releases)
        for bug in bugs:
            results.append(compared(bug, next(runs), next(runs)))
            print_row(*describe(bug), *results[-1])
    finally:
        pool.shutdown(cancel_futures=True)
    found = sum(result == "found" for result, _, _ in results)
    print(f"\n{found} of {len(bugs)} bugs are found in the old release and not in the fixed one.")
    return not any(result.startswith("not swept") for result, _, _ in results)


def compared(bug: Bug, old: Run, fixed: Run) -> tuple[str, str, str]:
    """The result, the fault that shows the bug, and the numbers of findings with other faults."""
    if old.report is None or fixed.report is None:
        return f"not swept ({old.test}, {fixed.test})", "", ""
    counts = [
        sum(one["fault"]["then"] not in bug.needs for one in report["findings"])
        for report in (old.report, fixed.report)
    ]
    others = f"{counts[0]} old, {counts[1]} fixed"
    # A fixed release may rightly write duplicates, or end with the error that it got.
    harmless = [*fixed.report["passed"], *(note["what"] for note in fixed.report["notes"])]
    for one in old.report["findings"]:
        if one["fault"]["then"] in bug.needs and one["what"] in harmless:
            return "found", f"{one['what']} ({one['harm']})", others
    for one in old.report["notes"]:
        if one["fault"]["then"] in bug.needs and one["what"] in fixed.report["passed"]:
            return "only a note", one["what"], others
    return "missed", "", others


def prove(bugs: list[Bug], cache: Path) -> bool:
    """Print the table of the proofs. Returns whether all of them hold: the test passes with both
    releases, and the proof only with the fixed one."""
    print_heading("test, old", "test, fixed", "proof, old", "proof, fixed")
    proven = 0
    for bug in bugs:
        results = [
            run_pytest(bug, version, cache, file).test
            for file in ("test_app.py", "proof.py")
            for version in (bug.old, bug.fixed)
        ]
        proven += results == ["passed", "passed", "failed", "passed"]
        print_row(*describe(bug), *results)
    print(f"\n{proven} of {len(bugs)} bugs are proven.")
    return proven == len(bugs)


def main() -> int:
    table = read_bugs()
    parser = argparse.ArgumentParser(
        "python -m benchmarks.yardstick",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="of bugs.toml (default: all)")
    parser.add_argument("--proofs", action="store_true", help="run tests and proofs, do not sweep")
    parser.add_argument("--all", action="store_true", help="try the full list of faults")
    parser.add_argument("--needed", action="store_true", help="try only the faults in `needs`")
    parser.add_argument("--jobs", type=int, default=2, help="sweeps at a time (default: 2)")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in table]:
        parser.error(f"there is no bug {unknown[0]}; choose from {', '.join(table)}")
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    bugs = [table[name] for name in arguments.names or table]
    default = HERE.parents[1] / "build" / "yardstick"
    cache = Path(os.environ.get("YARDSTICK_CACHE") or default).resolve()
    try:
        if arguments.proofs:
            holds = prove(bugs, cache)
        else:
            faults = {"is_all": arguments.all, "only_needed": arguments.needed}
            holds = sweep(bugs, cache, arguments.jobs, **faults)
    except KeyboardInterrupt:
        return 130
    return 0 if holds else 1


if __name__ == "__main__":
    sys.exit(main())
