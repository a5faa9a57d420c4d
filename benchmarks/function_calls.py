"""Counts the calls of Python functions that one record causes in three brokers.

    python -m benchmarks.function_calls
    python -m benchmarks.function_calls 3:1 --top 20 --checkout ../other-checkout

Each case is PARTITIONS:CONSUMERS. One record is under way at a time, with acks=all, and each
consumer has all partitions. Unlike times, the counts hardly depend on the machine or its load: the
result is that of the block of records with the fewest calls, in which timers did the least.
"""

import argparse
import asyncio
import json
import os
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from benchmarks import counted_broker, systems
from benchmarks.nodes import BROKERS, NODES, Checkout, Nodes, run_with_nodes
from benchmarks.ordinary_clients import Clients, wait_until

CASES = ("3:1", "300:1", "6:20")
BLOCKS = 10
BLOCK_RECORDS = 12

RARE_TIMERS = {
    "klamm.fast.failover.enable": "false",
    "broker.session.timeout.ms": "60000",
    "broker.heartbeat.interval.ms": "5000",
    "metadata.max.idle.interval.ms": "0",
    "replica.fetch.wait.max.ms": "10000",
}


class Counted(Checkout):
    def command(self, node: int, command: Sequence[str]) -> Sequence[str]:
        *program, properties = command
        if node in BROKERS and tuple(program) == systems.KLAMM.server:
            command = (sys.executable, "-P", counted_broker.__file__, properties)
        return super().command(node, command)


def calls_since_last(nodes: Nodes) -> Counter[str]:
    """The calls of each function in all brokers, since the last call of this function."""
    calls = Counter[str]()
    for broker in BROKERS:
        file = nodes.data_directory(broker).parent / counted_broker.FILE
        file.write_text("")
        os.kill(nodes.pid(broker), signal.SIGUSR1)
        wait_until(partial(_has_line, file), "a broker's counts")
        calls.update(json.loads(file.read_text()))
    return calls


def _has_line(file: Path) -> bool:
    return file.read_text().endswith("\n")


def count(nodes: Nodes, case: str, top: int) -> None:
    partitions, consumers = map(int, case.split(":"))
    blocks = []
    with Clients(nodes) as clients:
        clients.consumer_settings["fetch.wait.max.ms"] = 30_000
        with clients.one_at_a_time(partitions, consumers) as round_trip:
            for _ in range(1 + BLOCKS):
                for _ in range(BLOCK_RECORDS):
                    round_trip()
                blocks.append(calls_since_last(nodes))
    least = min(blocks[1:], key=Counter.total)
    print(f"| {partitions} | {consumers} | {least.total() / BLOCK_RECORDS:,.0f} |", flush=True)
    for name, calls in least.most_common(top):
        print(f"| | {name} | {calls / BLOCK_RECORDS:,.1f} |")


async def measure(cases: Sequence[str], top: int, nodes: Nodes) -> None:
    for key, value in RARE_TIMERS.items():
        nodes.configure(key, value)
    nodes.start(*NODES)
    with nodes.client() as client:
        await client.wait_for_brokers()
    print("| partitions | consumers | function calls for a record |\n|---:|---:|---:|")
    for case in cases:
        await asyncio.to_thread(count, nodes, case, top)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: {' '.join(CASES)}")
    parser.add_argument("--top", type=int, default=0, help="also list the most frequent functions")
    parser.add_argument("--checkout", type=Path, default=systems.ROOT, metavar="DIR")
    arguments = parser.parse_args()
    for case in arguments.cases:
        partitions, _, consumers = case.partition(":")
        if not (partitions.isdigit() and consumers.isdigit() and int(partitions)):
            parser.error(f"a case must be PARTITIONS:CONSUMERS, such as 3:1, got {case}")
    systems.prepare(parser, with_kafka=False)
    work = partial(measure, arguments.cases or CASES, arguments.top)
    asyncio.run(run_with_nodes(systems.KLAMM, work, machines=Counted(arguments.checkout)))


if __name__ == "__main__":
    main()
