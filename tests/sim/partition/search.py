"""Runs the model of a partition with one seed after the other.

python -m tests.sim.partition.search --seconds 600      new seeds, until one fails
python -m tests.sim.partition.search --seed 17          that seed, and the shortest steps that fail
"""

import argparse
import logging
import sys

import hypothesis
from hypothesis import HealthCheck, Phase
from hypothesis.stateful import run_state_machine_as_test

from tests.sim.partition.machine import PartitionMachine
from tests.sim.searching import search

EXAMPLES = 50
"""For each seed."""
STEPS = 40


def run_seed(seed: int, examples: int = EXAMPLES, *, shrinks: bool = False) -> None:
    """Raises what the first check raises that fails. Its notes have the steps."""
    settings = hypothesis.settings(
        max_examples=examples,
        stateful_step_count=STEPS,
        phases=[Phase.generate, Phase.shrink] if shrinks else [Phase.generate],
        database=None,
        deadline=None,
        derandomize=False,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    machine = hypothesis.seed(seed)(PartitionMachine)
    run_state_machine_as_test(machine, settings=settings)


def _run_or_report(seed: int) -> dict[str, int]:
    try:
        run_seed(seed)
    except Exception as error:
        steps = "\n".join(getattr(error, "__notes__", ()))
        raise AssertionError(f"{steps}\nseed {seed}: {error!r}") from error
    return {"examples": EXAMPLES}


def main() -> int:
    parser = argparse.ArgumentParser(description="Hold a partition's replicas against the model.")
    parser.add_argument("--seed", type=int, help="run only this seed, and shrink what it finds")
    parser.add_argument("--seconds", type=float, default=60, help="default: 60")
    arguments = parser.parse_args()
    logging.disable()
    if arguments.seed is None:
        return search(_run_or_report, None, arguments.seconds)
    run_seed(arguments.seed, shrinks=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
