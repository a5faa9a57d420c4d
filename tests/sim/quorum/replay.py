"""Runs one seed of the quorum's simulator.

python -m tests.sim.quorum.replay 4711             run one seed, and print a summary
python -m tests.sim.quorum.replay 4711 --shrink    if it fails, also search a smaller failing run
python -m tests.sim.quorum.replay --failovers      measure how many failovers are simulated a minute
"""

import argparse
import ast
import sys
from dataclasses import replace

from tests.sim.quorum import failover
from tests.sim.quorum.faults import PROFILES, Faults, of_seed
from tests.sim.quorum.shrink import Run, shrink
from tests.sim.quorum.world import TROUBLE_MS, QuorumWorld


def main() -> int:
    arguments = _parser().parse_args()
    if arguments.failovers:
        print(failover.measure(arguments.seconds))
        return 0
    run = Run(arguments.seed, _faults(arguments), arguments.profile, arguments.ms)
    world = run.world(traced=True)
    try:
        world.run(arguments.ms)
    except AssertionError as error:
        print(error)
        if arguments.shrink:
            print(f"smaller: {shrink(run).world().again()}")
        return 1
    print(describe(world))
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description="Simulate the quorum from seeds.")
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("seed", type=int, nargs="?")
    action.add_argument("--failovers", action="store_true", help="measure the simulator's speed")
    parser.add_argument("--seconds", type=float, default=20.0, help="for --failovers (default 20)")
    parser.add_argument("--profile", choices=PROFILES, help="of faults (default: in turn)")
    parser.add_argument(
        "--set", action="append", default=[], metavar="FAULT=VALUE", help="other than drawn"
    )
    parser.add_argument("--ms", type=float, default=TROUBLE_MS, help="of simulated trouble")
    parser.add_argument("--shrink", action="store_true", help="look for a smaller failure")
    return parser


def _faults(arguments: argparse.Namespace) -> Faults:
    _, faults = of_seed(arguments.seed, arguments.profile)
    pairs = (row.partition("=") for row in arguments.set)
    return replace(faults, **{name: ast.literal_eval(value) for name, _, value in pairs})


def describe(world: QuorumWorld) -> str:
    return (
        f"seed {world.seed} ({world.profile}, {world.faults.voters} voters, "
        f"{world.faults.observers} observers): {world.steps} steps, "
        f"{world.fault_schedule.crashes} crashes, {world.invariants.elections} elections, "
        f"{len(world.invariants.committed)} records committed, "
        f"{len(world.clients.operations)} operations judged, history {history(world)}"
    )


def history(world: QuorumWorld) -> str:
    """A hash of all events and effects of a run, to compare two runs."""
    assert world.trace is not None, "only of a world that is traced"
    return world.trace.hexdigest()


if __name__ == "__main__":
    sys.exit(main())
