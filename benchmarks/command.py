"""What the benchmarks' commands share: options, checks for missing tools, and the final report."""

import argparse
import compileall
import os
import resource
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks import provenance, systems
from benchmarks.results import Results, Table
from tests.process.server import JARS

ROUNDS = 3
PACKAGES = ("klamm", "klamm_tools", "controller", "broker")


def new_parser(description: str | None, *, with_kafka: bool = True) -> argparse.ArgumentParser:
    """Create a parser with --small, and with --only if the benchmark also measures Kafka."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--small", action="store_true", help="use tiny sizes, to check that the benchmark works"
    )
    if with_kafka:
        parser.add_argument("--only", choices=("klamm", "kafka"), help="default: both")
    else:
        parser.set_defaults(only="klamm")
    return parser


def rounds(is_small: bool) -> range:
    """Return the rounds in which a measurement is repeated."""
    return range(1 if is_small else ROUNDS)


def missing_as_root(*tools: str) -> list[str]:
    """List what is missing to run these programs as root."""
    missing = [f"`{tool}`" for tool in tools if shutil.which(tool) is None]
    return missing if os.geteuid() == 0 else ["root", *missing]


def prepare(parser: argparse.ArgumentParser, missing: Sequence[str] = ()) -> argparse.Namespace:
    """Parse the command line, and prepare this process for starting nodes.

    Exits with status 2 and a list of everything that is missing, if the benchmark cannot run.

    Args:
        parser: A parser from `new_parser`.
        missing: The benchmark's own requirements that this machine does not meet.
    """
    options = parser.parse_args()
    missing = [*missing] if sys.platform == "linux" else ["Linux"]
    if options.only != "klamm":
        if shutil.which("java") is None:
            missing.append("Java (or use --only klamm)")
        if not any(JARS.glob("kafka-clients-*.jar")):
            missing.append("Kafka's jars (run `make kafka-jars`, or use --only klamm)")
    if missing:
        parser.exit(2, f"This benchmark needs {', '.join(missing)}.\n")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # So that the nodes are stopped after SIGTERM, too.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job ignores it.
    compile_checkout(systems.ROOT)
    return options


def compile_checkout(directory: Path) -> None:
    """Compile Klamm's code, as pip does. Otherwise a start would include the compiler's time."""
    for package in PACKAGES:
        compileall.compile_dir(directory / package, quiet=2)


def measure_systems(
    only: str | None, measure: Callable[[systems.System, Results], None]
) -> list[Results]:
    """Measure one system after the other, even if the first fails. `only` is the option --only."""
    columns = []
    for system in systems.chosen(only, systems.DEFAULT_KAFKA_HEAP_GB):
        results = Results(systems.title(system))
        columns.append(results)
        with results.part("the benchmark"):
            measure(system, results)
    return columns


def print_table(markdown: str, checkout: Path = systems.ROOT) -> None:
    """Print a table, followed by the commit of the measured checkout, and the machine."""
    commit = provenance.describe_commit(checkout)
    print(f"{markdown}\n\nMeasured at {commit} on {provenance.describe_machine()}.\n", flush=True)


def conclude(problems: Sequence[str] = ()) -> int:
    """Report the outcome on stderr, and return the exit status."""
    print("\n".join(problems) or "all figures were measured", file=sys.stderr)
    return 1 if problems else 0


def report(*tables: Table) -> int:
    """Print tables. Return the exit status, which is 1 if a part failed or a figure is missing."""
    for table in tables:
        print_table(table.markdown())
    return conclude([problem for table in tables for problem in table.problems()])
