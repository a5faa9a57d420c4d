"""Counts the calls of Python functions that one record causes in three brokers.

    python -m benchmarks.function_calls
    python -m benchmarks.function_calls 3:1 --top 20 --checkout ../other-checkout

Each case is PARTITIONS:CONSUMERS. One record is under way at a time, with acks=all, and each
consumer has all partitions. Unlike times, the counts hardly depend on the machine or its load.
To leave out the work of timers, records are sent in blocks, and each function counts with the
fewest calls that it had in any block.

The last row counts an empty poll instead: a fetch that waits, and times out without records.
"""

import asyncio
import json
import operator
import os
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial, reduce
from pathlib import Path

from benchmarks import counted_broker, systems
from benchmarks.command import conclude, new_parser, prepare, print_table
from benchmarks.nodes import BROKERS, Checkout, Nodes, started
from benchmarks.ordinary_clients import Clients, wait_until
from benchmarks.results import markdown_table
from benchmarks.wire_client import is_in_sync

CASES = ("3:1", "300:1", "6:20")
BLOCKS = 30
SMALL_BLOCKS = 8
BLOCK_SIZE = 6
"""The number of records, or empty polls, in a block."""
POLLED_PARTITIONS = 10

RARE_TIMERS = {
    "klamm.fast.failover.enable": "false",
    "broker.session.timeout.ms": "60000",
    "broker.heartbeat.interval.ms": "5000",
    "metadata.max.idle.interval.ms": "0",
    "replica.fetch.wait.max.ms": "10000",
}


class Counted(Checkout):
    def command(self, node: int, command: Sequence[str]) -> Sequence[str]:
        if node in BROKERS and command == systems.KLAMM.commands.start:
            command = (sys.executable, "-P", counted_broker.__file__)
        return super().command(node, command)


def calls_since_last(nodes: Nodes) -> Counter[str]:
    """The calls of each function in all brokers, since the last call of this function."""
    calls = Counter[str]()
    for broker in BROKERS:
        file = nodes.data_directory(broker).parent / counted_broker.FILE
        file.write_text("")
        os.kill(nodes.pid(broker), signal.SIGUSR1)
        wait_until(partial(_has_line, file), "a broker's counts", every_s=0.002)
        calls.update(json.loads(file.read_text()))
    return calls


def _has_line(file: Path) -> bool:
    return file.read_text().endswith("\n")


def count(nodes: Nodes, case: str, block_count: int, top: int) -> list[list[str]]:
    partitions, consumers = map(int, case.split(":"))
    blocks = []
    with Clients(nodes) as clients:
        clients.consumer_settings["fetch.wait.max.ms"] = 30_000
        with clients.one_at_a_time(partitions, consumers) as round_trip:
            for _ in range(1 + block_count):
                for _ in range(BLOCK_SIZE):
                    round_trip()
                blocks.append(calls_since_last(nodes))
    return lines_of(partitions, str(consumers), blocks, top)


async def count_empty_polls(nodes: Nodes, block_count: int, top: int) -> list[list[str]]:
    topic = "empty"
    blocks = []
    with nodes.client() as client:
        await client.create([topic], POLLED_PARTITIONS * len(BROKERS))
        await client.wait_until([topic], is_in_sync)
        for _ in range(1 + block_count):
            for _ in range(BLOCK_SIZE):
                await client.poll(topic, wait_ms=1)
            blocks.append(await asyncio.to_thread(calls_since_last, nodes))
    return lines_of(POLLED_PARTITIONS, "an empty poll", blocks, top)


def lines_of(
    partitions: int, consumers: str, blocks: Sequence[Counter[str]], top: int
) -> list[list[str]]:
    """Add up each function's lowest count in any block. The first block is only a warm-up."""
    least = reduce(operator.and_, blocks[1:])
    return [
        [str(partitions), consumers, f"{least.total() / BLOCK_SIZE:,.0f}"],
        *(["", name, f"{calls / BLOCK_SIZE:,.1f}"] for name, calls in least.most_common(top)),
    ]


def main() -> int:
    parser = new_parser(__doc__, with_kafka=False)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: {' '.join(CASES)}")
    parser.add_argument("--top", type=int, default=0, help="also list the most frequent functions")
    parser.add_argument("--checkout", type=Path, default=systems.ROOT, metavar="DIR")
    arguments = prepare(parser)
    for case in arguments.cases:
        partitions, _, consumers = case.partition(":")
        if not (partitions.isdigit() and consumers.isdigit() and int(partitions)):
            parser.error(f"a case must be PARTITIONS:CONSUMERS, such as 3:1, got {case}")
    block_count = SMALL_BLOCKS if arguments.small else BLOCKS
    lines = []
    with started(systems.KLAMM, RARE_TIMERS, Counted(arguments.checkout)) as nodes:
        for case in arguments.cases or CASES:
            lines += count(nodes, case, block_count, arguments.top)
        lines += asyncio.run(count_empty_polls(nodes, block_count, arguments.top))
    print_table(
        markdown_table(("partitions", "consumers", "function calls"), lines), arguments.checkout
    )
    return conclude()


if __name__ == "__main__":
    sys.exit(main())
