"""Checks with one seed that loading gives the state that wrote the log.

python -m tests.sim.loading.search 17
"""

import argparse
import logging
from collections.abc import Callable, Mapping

from tests.sim.loading import producers
from tests.sim.loading.groups import GroupsWorld
from tests.sim.loading.transactions import TransactionsWorld

SUBJECTS: Mapping[str, Callable[[int], None]] = {
    "groups": lambda seed: GroupsWorld(seed).run(),
    "transactions": lambda seed: TransactionsWorld(seed).run(),
    "producers": producers.run,
}
"""For each kind of state, the function that runs one history."""

HISTORIES = 20
"""How many histories the command runs for each subject. One takes less time than Python's start."""


def main() -> None:
    parser = argparse.ArgumentParser(description="Compare loaded state with live state.")
    parser.add_argument("seed", type=int)
    first = parser.parse_args().seed * HISTORIES
    logging.disable()
    for run in SUBJECTS.values():
        for history in range(first, first + HISTORIES):
            run(history)


if __name__ == "__main__":
    main()
