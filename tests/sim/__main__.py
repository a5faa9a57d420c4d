"""Run the simulators with fresh seeds for a given time. Exits with 1 if any run fails or hangs."""

import argparse
import asyncio
import signal
import sys
from collections.abc import Sequence
from functools import partial

import loky

from tests.sim.budget import Budget, run_python
from tests.sim.searches import SEARCHES


def main(argv: Sequence[str]) -> int:
    parser = _parser()
    arguments = parser.parse_args(argv)
    if min(arguments.seconds, arguments.jobs, arguments.timeout) <= 0:
        parser.error("--seconds, --jobs and --timeout must be positive")
    for prefix in arguments.prefix:
        if not any(search.name.startswith(prefix) for search in SEARCHES):
            names = ", ".join(search.name for search in SEARCHES)
            parser.error(f"no search starts with {prefix!r}; choose from: {names}")
    searches = [search for search in SEARCHES if search.name.startswith(tuple(arguments.prefix))]
    budget = Budget(searches, arguments.seconds, partial(run_python, timeout_s=arguments.timeout))
    try:
        asyncio.run(budget.spend(arguments.jobs))
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    finally:
        print(f"\n{budget.report()}")
    return 1 if budget.failures else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument(
        "prefix", nargs="*", default=[""], help="select searches, such as driver or brokers/disks"
    )
    parser.add_argument("--seconds", type=float, default=600, help="the budget (default: 600)")
    parser.add_argument(
        "--jobs", type=int, default=loky.cpu_count(), help="parallel runs (default: all cores)"
    )
    parser.add_argument(
        "--timeout", type=float, default=600, help="seconds until a run has hung (default: 600)"
    )
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
