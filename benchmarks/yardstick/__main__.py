"""Sweep the old and the fixed release of each bug, and print a table in Markdown.

    python -m benchmarks.yardstick
    python -m benchmarks.yardstick quix_recovery --seconds 120
    python -m benchmarks.yardstick --proofs

The releases and the output of each run are kept in build/yardstick, or in YARDSTICK_CACHE.
Exit status: 0, also if the sweep misses bugs; 1 if a run could not be made, a test fails without
faults, or a proof does not hold.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from benchmarks.yardstick.bugs import HERE, Bug, install, read_bugs

EXTRA_SECONDS_MAX = 300
"""What a run may take beyond the sweep's budget."""
END_SECONDS_MAX = 30
FAULT = re.compile(r"^\s*It breaks if (.*):$", re.MULTILINE)
SUMMARY = re.compile(r"\b1 (passed|failed)(?:, \d+ warnings?)? in \d")


@dataclass(frozen=True)
class Run:
    """One run of pytest. `test` is "passed" or "failed", or else says why the test has no result.
    `faults` are those that the sweep reports as findings."""

    test: str
    status: int | None = None
    faults: tuple[str, ...] = ()

    @property
    def has_finding(self) -> bool:
        return self.test == "passed" and self.status == 1


def run_pytest(bug: Bug, version: str, cache: Path, file: str, sweep_seconds: float = 0) -> Run:
    """Run a file of the bug's folder with one release; as a sweep if it has `sweep_seconds`."""
    try:
        release = install(bug, version, cache)
    except (subprocess.SubprocessError, OSError) as error:
        print(f"{bug.package} {version} could not be installed: {error}", file=sys.stderr)
        return Run("not installed")
    what = "sweep" if sweep_seconds else Path(file).stem
    output = cache / "output" / f"{bug.name}-{version}-{what}.txt"
    output.parent.mkdir(exist_ok=True)
    print(f"{bug.name} {version}: {output}", file=sys.stderr)
    command = [sys.executable, "-m", "pytest", "-q", "--color=no", str(bug.folder / file)]
    if sweep_seconds:
        command += ["--klamm-sweep", f"--klamm-sweep-seconds={sweep_seconds}", "--timeout=0"]
    env = {**os.environ, "YARDSTICK_RELEASE": str(release)}
    with (
        output.open("w") as sink,
        subprocess.Popen(command, env=env, stdout=sink, stderr=subprocess.STDOUT) as pytest,
    ):
        try:
            status = pytest.wait(sweep_seconds + EXTRA_SECONDS_MAX)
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
    return Run(test, status, tuple(FAULT.findall(text)))


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def print_heading(*cells: str) -> None:
    print_row("bug", "releases", "kind", *cells)
    print("|---" * (3 + len(cells)) + "|")


def describe(bug: Bug) -> tuple[str, str, str]:
    return f"[{bug.name}]({bug.link})", f"{bug.package} {bug.old}, {bug.fixed}", bug.kind


def sweep(bugs: list[Bug], cache: Path, seconds: float) -> bool:
    """Print the table of the sweeps. Returns whether all tests passed without faults."""
    print_heading("old", "fixed", "it breaks if")
    found, all_swept = 0, True
    for bug in bugs:
        old, fixed = (
            run_pytest(bug, version, cache, "test_app.py", seconds)
            for version in (bug.old, bug.fixed)
        )
        swept = old.test == fixed.test == "passed"
        all_swept &= swept
        found += swept and old.has_finding and not fixed.has_finding
        faults = [*old.faults[:1], *(f"fixed release: {fault}" for fault in fixed.faults[:1])]
        results = outcome(old, "found", "missed"), outcome(fixed, "not clean", "clean")
        print_row(*describe(bug), *results, "; ".join(faults))
    print(f"\n{found} of {len(bugs)} bugs are found in the old release and not in the fixed one.")
    return all_swept


def outcome(run: Run, with_finding: str, without: str) -> str:
    if run.test != "passed":
        return f"not swept ({run.test})"
    return with_finding if run.has_finding else without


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
    parser.add_argument("--seconds", type=float, default=120, help="for each sweep (default: 120)")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in table]:
        parser.error(f"there is no bug {unknown[0]}; choose from {', '.join(table)}")
    if arguments.seconds < 1:
        parser.error("--seconds must be at least 1")
    bugs = [table[name] for name in arguments.names or table]
    default = HERE.parents[1] / "build" / "yardstick"
    cache = Path(os.environ.get("YARDSTICK_CACHE") or default).resolve()
    try:
        holds = prove(bugs, cache) if arguments.proofs else sweep(bugs, cache, arguments.seconds)
    except KeyboardInterrupt:
        return 130
    return 0 if holds else 1


if __name__ == "__main__":
    sys.exit(main())
