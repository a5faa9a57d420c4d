"""Cuts the power of real nodes, seed after seed, until the time is over. Needs root.

python -m tests.process.power --seconds 600             sizes and settings by chance
python -m tests.process.power --seed 4711 --nodes 3     only this seed

Exits with 1 if a check fails, and with 77 if this machine cannot cut the power of a file system.
"""

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.process.power.disks import UnavailableError, prove_that_cuts_lose_data
from tests.process.power.nodes import formatted_nodes
from tests.process.power.trial import Trial

UNAVAILABLE = 77
ALONE = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
"""Runs a command as the first process of new namespaces for processes and mounts."""
FLUSHES_ALL = {"log.flush.interval.messages": "1"}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--seconds", type=float, default=600.0, help="how long; default: %(default)s")
    add("--seed", type=int, help="only this one")
    add("--rounds", type=int, default=4, help="of each seed; every second one has two cuts")
    add("--moves", type=int, default=2, help="further rounds with moves, if there are three nodes")
    add("--nodes", type=int, choices=(1, 3), help="default: by chance")
    add("--flush", choices=("default", "all"), help="all: log.flush.interval.messages=1")
    add("--directory", type=Path, help=argparse.SUPPRESS)  # Set within the namespaces.
    return parser.parse_args()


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


def run_seed(seed: int, options: argparse.Namespace) -> None:
    """Run the power cuts that this seed chooses.

    Raises:
        AssertionError, TimeoutError: A check has failed.
    """
    rng = random.Random(seed)
    by_chance = rng.choice((1, 3, 3)), rng.choice(("default", "default", "all"))
    count = options.nodes or by_chance[0]
    flush = options.flush or by_chance[1]
    title = f"--seed {seed} --nodes {count} --flush {flush}"
    settings = FLUSHES_ALL if flush == "all" else {}
    with formatted_nodes(options.directory / str(seed), count, settings) as nodes:
        trial = Trial(nodes, rng, flushes_all=flush == "all")
        try:
            trial.start()
            for number in range(options.rounds):
                outcome = trial.run_round(cuts_twice=number % 2 == 1)
                print(f"{title}, round {number + 1}: {outcome}", flush=True)
            for number in range(options.moves if count > 1 else 0):
                print(f"{title}, moves {number + 1}: {trial.run_moves()}", flush=True)
        except Exception:
            print(f"{nodes.ends_of_logs()}\nFailed: python -m tests.process.power {title}")
            raise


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
    if options.seed is not None:
        run_seed(options.seed, options)
        return 0
    while time.monotonic() < end_s:
        run_seed(random.randrange(1 << 32), options)
    return 0


if __name__ == "__main__":
    sys.exit(main())
