"""Cuts the power of real nodes, seed after seed, and checks that nothing is lost. Needs root.

python -m tests.process.power --seconds 600    clusters of random sizes, for this long
python -m tests.process.power --rounds 30      the same, for this many rounds
python -m tests.process.power --seed 4711      only this seed

Each seed has a new cluster. Its rounds take turns: one cut, a second cut during the recovery, and
with three nodes, a cut during moves. The seed ends when it has had two rounds of each kind.

Exits with 1 if a check fails, and with 77 if this machine cannot cut the power of a file system.
"""

import argparse
import itertools
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from tests.process.power.disks import UnavailableError, prove_that_cuts_lose_data
from tests.process.power.nodes import formatted_nodes
from tests.process.power.trial import Trial

UNAVAILABLE = 77
ALONE = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
"""Runs a command as the first process of new namespaces for processes and mounts."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    limit = parser.add_mutually_exclusive_group().add_argument
    limit("--seconds", type=float, default=600.0, help="how long; default: %(default)s")
    limit("--rounds", type=int, help="how many rounds, of all seeds together")
    add("--seed", type=int, help="only this one; with --rounds, it runs that many rounds")
    add("--nodes", type=int, choices=(1, 3), help="default: by chance")
    add("--disks", choices=("shared", "own"), help="one for all nodes, or not; default: by chance")
    add("--directory", type=Path, help=argparse.SUPPRESS)  # Set within the namespaces.
    options = parser.parse_args()
    if options.rounds is not None and options.rounds < 1:
        parser.error(f"--rounds must be at least 1, got {options.rounds}")
    return options


def run_in_namespaces() -> int:
    """Run this command again, so that it sees only its own processes and has its own mounts."""
    try:
        subprocess.run([*ALONE, "true"], check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"cannot create namespaces for processes and mounts: {error}")
        return UNAVAILABLE
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # So that the images are deleted.
    with tempfile.TemporaryDirectory(prefix="klamm-power-") as directory:
        command = [sys.executable, "-m", "tests.process.power", "--directory", directory]
        return subprocess.call([*ALONE, *command, *sys.argv[1:]])


def run_seed(seed: int, options: argparse.Namespace, rounds_max: int | None) -> int:
    """Run the power cuts that this seed chooses. Returns the number of rounds.

    Raises:
        AssertionError, TimeoutError: A check has failed.
    """
    rng = random.Random(seed)
    by_chance = rng.choice((1, 3, 3)), rng.choice(("shared", "own"))
    count = options.nodes or by_chance[0]
    disks = options.disks or by_chance[1]
    title = f"--seed {seed} --nodes {count} --disks {disks}"
    directory = options.directory / str(seed)
    with formatted_nodes(directory, count, shares_disk=disks == "shared") as nodes:
        trial = Trial(nodes, rng)
        kinds = [partial(trial.run_round, cuts_twice=twice) for twice in (False, True)]
        if count > 1:
            kinds.append(partial(trial.run_moves))
        rounds = itertools.cycle(kinds) if options.seed is not None and rounds_max else 2 * kinds
        number = 0
        try:
            trial.start()
            for number, run_round in enumerate(itertools.islice(rounds, rounds_max), start=1):
                print(f"{title}, round {number}: {run_round()}", flush=True)
        except Exception:
            command = f"python -m tests.process.power {title} --rounds {max(1, number)}"
            print(f"{nodes.ends_of_logs()}\nFailed: {command}")
            raise
    return number


def main() -> int:
    options = parse_arguments()
    if options.directory is None or os.getpid() != 1:
        return run_in_namespaces()
    end_s = time.monotonic() + options.seconds
    try:
        prove_that_cuts_lose_data(options.directory / "proof")
    except UnavailableError as error:
        print(error)
        return UNAVAILABLE
    done = 0
    if options.seed is not None:
        done = run_seed(options.seed, options, options.rounds)
    elif options.rounds is not None:
        while done < options.rounds:
            done += run_seed(random.randrange(1 << 32), options, options.rounds - done)
    else:
        while time.monotonic() < end_s:
            done += run_seed(random.randrange(1 << 32), options, None)
    print(f"Nothing that was acknowledged was lost. Rounds: {done}.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
