"""Runs simulations of the quorum: one seed, or many until one fails.

python -m tests.sim.quorum.replay 4711             run one seed, and print a summary
python -m tests.sim.quorum.replay 4711 --shrink    if it fails, also search a smaller failing run
python -m tests.sim.quorum.replay --seconds 600    run seeds from a random one on, until one fails
python -m tests.sim.quorum.replay --failovers      measure how many failovers are simulated a minute
"""

import argparse
import ast
import sys
from dataclasses import replace
from functools import partial

from tests.sim.quorum import failover
from tests.sim.quorum.faults import PROFILES, Faults, of_seed
from tests.sim.quorum.shrink import Run, shrink
from tests.sim.quorum.world import TROUBLE_MS, QuorumWorld
from tests.sim.searching import search


def main() -> int:
    arguments = _parser().parse_args()
    if arguments.failovers:
        print(failover.measure(arguments.seconds or 20.0))
        return 0
    if arguments.seed is None:
        return search(
            partial(_counts, arguments.profile), arguments.first, arguments.seconds or 600.0
        )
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
    parser.add_argument("seed", type=int, nargs="?", help="this one only")
    parser.add_argument("--seconds", type=float, help="how long (600, 20 for failovers)")
    parser.add_argument("--from", dest="first", type=int, help="first seed (default: by chance)")
    parser.add_argument("--profile", choices=PROFILES, help="of faults (default: in turn)")
    parser.add_argument(
        "--set", action="append", default=[], metavar="FAULT=VALUE", help="other than drawn"
    )
    parser.add_argument("--ms", type=float, default=TROUBLE_MS, help="of simulated trouble")
    parser.add_argument("--shrink", action="store_true", help="look for a smaller failure")
    parser.add_argument("--failovers", action="store_true", help="measure the simulator's speed")
    return parser


def _faults(arguments: argparse.Namespace) -> Faults:
    _, faults = of_seed(arguments.seed, arguments.profile)
    pairs = (row.partition("=") for row in arguments.set)
    return replace(faults, **{name: ast.literal_eval(value) for name, _, value in pairs})


def _counts(profile: str | None, seed: int) -> dict[str, int]:
    world = QuorumWorld(seed, profile=profile)
    world.run()
    judged = len(world.clients.operations)
    return {"elections": world.invariants.elections, "operations judged": judged}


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
