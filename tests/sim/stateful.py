"""Runs a model, whose steps Hypothesis chooses, with one seed after the other."""

import argparse
import logging
from collections.abc import Callable
from functools import partial

import hypothesis
from hypothesis import HealthCheck, Phase
from hypothesis.stateful import RuleBasedStateMachine, run_state_machine_as_test

from tests.sim.mutants import WRECKED
from tests.sim.planting import Mutant, planted
from tests.sim.searching import search

EXAMPLES = 50
"""For each seed."""
STEPS = 40


def run_machine(
    machine: type[RuleBasedStateMachine],
    seed: int,
    examples: int = EXAMPLES,
    *,
    shrinks: bool = False,
) -> None:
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
    run_state_machine_as_test(hypothesis.seed(seed)(machine), settings=settings)


def is_found(mutant: Mutant, run: Callable[[], None]) -> bool:
    """Whether `run` fails while the bug is planted."""
    with planted(mutant):
        try:
            run()
        except WRECKED:
            raise
        except Exception:
            return True
    return False


def _run_or_report(machine: type[RuleBasedStateMachine], seed: int) -> dict[str, int]:
    try:
        run_machine(machine, seed)
    except Exception as error:
        steps = "\n".join(getattr(error, "__notes__", ()))
        raise AssertionError(f"{steps}\nseed {seed}: {error!r}") from error
    return {"examples": EXAMPLES}


def main(machine: type[RuleBasedStateMachine], description: str) -> int:
    """The command of a model. Returns its exit code."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--seed", type=int, help="run only this seed, and shrink what it finds")
    parser.add_argument("--seconds", type=float, default=60, help="default: 60")
    arguments = parser.parse_args()
    logging.disable()
    if arguments.seed is None:
        return search(partial(_run_or_report, machine), None, arguments.seconds)
    run_machine(machine, arguments.seed, shrinks=True)
    return 0
