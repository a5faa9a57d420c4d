"""Runs one seed of the simulator of the quorum's I/O code.

python -m tests.sim.driver.replay 4711             run one seed, and print a summary
python -m tests.sim.driver.replay 4711 --shrink    if it fails, also search a smaller failing run
"""

import argparse
import logging
import sys

from tests.sim.driver.scenario import KINDS, PROFILES, TROUBLE_S, Run, shrink
from tests.sim.driver.world import DriverWorld


def main() -> int:
    arguments = _parser().parse_args()
    logging.disable()
    run = Run(
        arguments.seed,
        arguments.size,
        tuple(arguments.without),
        arguments.trouble_s,
        arguments.profile,
    )
    try:
        print(describe(run.go()))
    except AssertionError as error:
        print(error)
        if arguments.shrink:
            print(f"smaller: {shrink(run).again()}")
        return 1
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description="Simulate the quorum's I/O code from seeds.")
    parser.add_argument("seed", type=int)
    parser.add_argument("--profile", default="", choices=sorted(PROFILES), help="kind of trouble")
    parser.add_argument("--size", type=int, help="voters (default: by the seed)")
    parser.add_argument("--without", action="append", default=[], choices=KINDS, metavar="KIND")
    parser.add_argument("--trouble-s", type=float, default=TROUBLE_S, help="simulated seconds")
    parser.add_argument("--shrink", action="store_true", help="look for a smaller failure")
    return parser


def describe(world: DriverWorld) -> str:
    history = world.history
    return (
        f"seed {world.seed} ({world.size} voters): {world.loop.steps} steps, "
        f"{world.network.messages} messages, {len(history.claims)} claims, "
        f"{history.end} offsets committed, {len(history.acknowledged)} records acknowledged, "
        f"{len(history.refused)} refused, {history.unknown} proposals unknown, "
        f"{history.reads} reads, {world.disk_failures} disks failed, "
        f"{world.disks_lost} lost, {world.disks_replaced} replaced, "
        f"{world.turnover.total()} voters added, replaced or moved, "
        f"history {history.trace.hexdigest()}"
    )


if __name__ == "__main__":
    sys.exit(main())
