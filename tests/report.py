"""Write a page about the tests: the planted bugs, and the last run with `--progress`.

python -m tests.report                 build/tests.md
python -m tests.report --durations     tests/durations.json: the weights of `pytest --progress`
"""

import argparse
import json
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.progress import DURATIONS, PROCESSOR, RESULTS, clock
from tests.sim import mutants
from tests.sim.model import alone

PAGE = RESULTS.with_suffix(".md")

Results = dict[str, dict[str, float]]
"""The counts and seconds of each test file."""


def table(header: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> Iterator[str]:
    for row in (header, ("---",) * len(header), *rows):
        yield f"| {' | '.join(map(str, row))} |"


def planted_bugs() -> Iterator[str]:
    """Those of all simulators, and the seeds of `tests/sim/seeds.json`."""
    everybody, model = mutants.recorded(), mutants.recorded(alone.JUDGES)
    yield from table(
        ("planted bug", "what the code does wrong", "simulator", "faults", "seed", "model's seed"),
        (
            (
                mutant.name,
                mutant.description,
                simulator.name,
                mutant.profile or "mixed",
                everybody.get(mutant.name, "?"),
                model.get(mutant.name, ""),
            )
            for simulator, mutant in mutants.REGISTRY
        ),
    )


def last_run(results: Results) -> Iterator[str]:
    """By folder, those with the most processor time first."""
    folders: dict[str, Counter[str]] = {}
    for file, counts in results.items():
        folders.setdefault(str(Path(file).parent), Counter()).update(counts)
    folders["together"] = sum(folders.values(), Counter())
    yield from table(
        ("tests", "passed", "failed", "skipped", "minutes", "processor time"),
        (
            (
                name,
                counts["tests"] - counts["failed"] - counts["skipped"],
                counts["failed"],
                counts["skipped"],
                clock(counts["wall_s"]),
                clock(counts[PROCESSOR]),
            )
            for name, counts in sorted(
                folders.items(), key=lambda folder_and_counts: -folder_and_counts[1][PROCESSOR]
            )
        ),
    )


def page(results: Results) -> str:
    lines = [
        "# Tests",
        "",
        "## Planted bugs",
        "",
        "The seeds that find each planted bug: with all checks, and with the model of Raft alone.",
        "",
        *planted_bugs(),
        "",
        "## Last run",
        "",
        *last_run(results),
    ]
    return "\n".join(lines) + "\n"


def durations(results: Results) -> dict[str, float]:
    """Mean seconds of a test, by file; those of quick files are not worth a line."""
    means = {file: counts["wall_s"] / counts["tests"] for file, counts in results.items()}
    return {file: round(mean, 2) for file, mean in sorted(means.items()) if mean >= 0.1}


def main() -> int:
    parser = argparse.ArgumentParser(description="Write a page about the tests.")
    parser.add_argument("--durations", action="store_true", help="write tests/durations.json")
    arguments = parser.parse_args()
    if not RESULTS.exists():
        print("run `make test` first", file=sys.stderr)
        return 1
    results: Results = json.loads(RESULTS.read_text())
    if arguments.durations:
        DURATIONS.write_text(json.dumps(durations(results), indent=1) + "\n")
    else:
        PAGE.write_text(page(results))
        print(PAGE)
    return 0


if __name__ == "__main__":
    sys.exit(main())
