"""How long one gRPC call can hold a controller's event loop.

A controller casts no vote and answers no fetch during a step of its loop, so a long step causes an
election. This sends every method at its largest size, as a user without any ACL and as one whose
ACLs allow everything, and against each of several large stored states. It prints the CPU time of
the longest step for the slowest calls. A step should take at most 0.1 s (decision 53), and those
over 0.5 s are listed in docs/explanation/failure-model.md.

The controller runs in this process, with a simulated disk and network; tests/fuzz/longest_step.py
explains what is measured. For example: python -m benchmarks.longest_steps_grpc --states access
"""

import sys
from collections import defaultdict

from benchmarks import command
from tests.fuzz.largest_calls import STATES, USERS
from tests.fuzz.longest_step import GIVE_UP_S, Measurement, measure

ROWS_PER_STATE = 8


def main() -> int:
    parser = command.new_parser(__doc__, with_kafka=False)
    parser.add_argument("--states", nargs="+", choices=STATES, help="default: all")
    parser.add_argument("--calls", default="", help="only the calls whose names contain this text")
    parser.add_argument("--all", action="store_true", help="print every call, not just the slowest")
    options = command.prepare(parser)
    problems = []
    for name in options.states or (["throttles"] if options.small else STATES):
        print(f"measuring with {STATES[name].title}", file=sys.stderr)
        measurements = measure(STATES[name], lambda call: options.calls in call.label)
        command.print_table(_table(STATES[name].title, measurements, shows_all=options.all))
        problems += [
            f"{name}: {row.call}, {row.user}: {row.status}"
            for row in measurements
            if row.longest_step_s >= GIVE_UP_S
        ]
    return command.conclude(problems)


def _table(title: str, measurements: list[Measurement], *, shows_all: bool) -> str:
    by_call: dict[str, list[Measurement]] = defaultdict(list)
    for measurement in sorted(measurements, key=lambda row: -row.longest_step_s):
        by_call[measurement.call].append(measurement)
    lines = [
        f"| the slowest of {len(by_call)} calls, with {title} | {' | '.join(USERS)} |",
        "| --- |" + " ---: |" * len(USERS),
    ]
    for call, rows in list(by_call.items())[: None if shows_all else ROWS_PER_STATE]:
        cells = {row.user: f"{row.longest_step_s * 1_000:,.0f} ms, {row.status}" for row in rows}
        lines.append(f"| {call} | {' | '.join(cells[user] for user in USERS)} |")
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
