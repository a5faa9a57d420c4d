"""Prints a summary of runs, with a hash of all their messages, so that processes can be compared.

python -m tests.sim.histories SIMULATOR:PROFILE:SEED ...
"""

import logging
import sys

from tests.sim.brokers import replay as brokers
from tests.sim.driver import replay as driver
from tests.sim.driver.scenario import run_seed as run_driver
from tests.sim.quorum import replay as quorum
from tests.sim.quorum.world import QuorumWorld

QUORUM_MS = 8_000


def history(run: str) -> str:
    simulator, profile, seed = run.split(":")
    if simulator == "brokers":
        return brokers.describe(brokers.run_seed(int(seed), profile))
    if simulator == "driver":
        return driver.describe(run_driver(int(seed), profile))
    world = QuorumWorld(int(seed), profile=profile or None, traced=True)
    world.run(QUORUM_MS)
    return f"{world.steps} steps, history {quorum.history(world)}"


if __name__ == "__main__":
    logging.disable()
    for name in sys.argv[1:]:
        print(name, history(name), flush=True)
