"""Runs a secured cluster under steady load and faults, and checks its records and its resources.

python -m tests.soak --seconds 7200                 two hours, with 54 GB
python -m tests.soak --seconds 480 --plant-leaks    must fail

Exits with 1 if a record is lost or doubled, a client stalls, a node logs a traceback, or the
memory, descriptors, threads or disk space of a node keep growing. Growth is judged in runs of at
least 480 seconds. Needs Linux with glibc, and 900 times the rate as disk space: 7 GB by default.
"""

import argparse
import os
import random
import shutil
import sys
import tempfile
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from rich.console import Console

from tests.soak import heap, report
from tests.soak.trial import soak


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.soak",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--seconds", type=float, default=600.0, help="how long; default: %(default)s")
    add("--rate", type=float, default=7.5, help="MB written per second; default: %(default)s")
    add("--seed", type=int, default=random.randrange(1 << 32), help="default: by chance")
    add("--picture", type=Path, metavar="FILE", help="draw the resources; needs matplotlib")
    add("--keep", action="store_true", help="keep the data and logs even if the run passes")
    add("--plant-leaks", action="store_true", help="run the nodes with leaks")
    options = parser.parse_args()
    for name in ("seconds", "rate"):
        if getattr(options, name) <= 0:
            parser.error(f"--{name} must be positive, got {getattr(options, name):g}")
    if sys.platform != "linux":
        parser.error("this command needs Linux, because it reads /proc")
    if not heap.is_measurable():
        parser.error("this command needs glibc 2.33 or later, to measure the memory in use")
    if options.picture and find_spec("matplotlib") is None:
        parser.error("--picture needs matplotlib: pip install --group plot")
    return options


def main() -> int:
    options = parse_arguments()
    say = partial(print, flush=True)
    directory = Path(tempfile.mkdtemp(prefix="klamm-soak-"))
    say(f"Running for {options.seconds:.0f} s with --seed {options.seed}, in {directory}")
    outcome = soak(
        directory, options.seconds, options.rate, options.seed, say, is_leaking=options.plant_leaks
    )
    Console(width=110).print(report.table(outcome))
    if not outcome.failures:
        say("Passed.")
    if outcome.failures or options.keep:
        say(f"The nodes' data are in {directory}. Their logs and the list of faults are in logs/.")
    else:
        shutil.rmtree(directory)
    if options.picture and outcome.samples:
        options.picture.parent.mkdir(parents=True, exist_ok=True)
        report.draw(outcome, options.picture)
        say(f"The picture is in {options.picture}.")
    for failure in outcome.failures:
        say(f"FAILED: {failure}")
    return 1 if outcome.failures else 0


if __name__ == "__main__":
    # After a failure, clients may still be in calls of librdkafka, which would block a normal exit.
    os._exit(main())
