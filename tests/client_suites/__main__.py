"""Runs other projects' own tests against Klamm. Exits with 1 if a suite fails.

make client-suites                                       all suites
make client-suites SUITES=aiokafka                       one of them
make client-suites SUITES=kafka ARGS='--only FetchRequestTest'
"""

import argparse
import signal
import sys

from tests.client_suites import python_clients
from tests.client_suites.kafka import suite as kafka

KAFKA = "kafka"


def main() -> None:
    names = [*python_clients.SUITES, KAFKA]
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("suites", nargs="*", metavar="SUITE", help=", ".join(names))
    kafka.add_arguments(parser.add_argument_group("options of the suite kafka"))
    arguments = parser.parse_args()
    chosen = arguments.suites or names
    if unknown := [name for name in chosen if name not in names]:
        parser.error(f"SUITE must be one of {', '.join(names)}, got {unknown[0]!r}")
    failed = python_clients.failing([name for name in chosen if name != KAFKA])
    if KAFKA in chosen and not kafka.passes(arguments.only, arguments.jobs, anew=arguments.anew):
        failed.append(KAFKA)
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # So that the nodes are ended.
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
