"""What it costs the active controller that all brokers follow its log.

    python -m benchmarks.subscribers                    100,000 partitions; 3 and 100 subscribers
    python -m benchmarks.subscribers 1000000

The cluster is that of `scale.py`, with 100 imitated brokers. They fetch bytes and replay nothing,
so the times are those of the controllers. A step ends when all subscribers have its records.
"""

import argparse
import asyncio
import resource
import tempfile
import time
from collections.abc import Awaitable
from pathlib import Path

from rich.console import Console
from rich.table import Table

from benchmarks.scale import Results, Run
from benchmarks.scale_quorums import DEADLINE_S, RETRY_S, Broker, Klamm

BROKERS = 100
LOST = 10
SUBSCRIBERS = (3, 100)
FIRST_SUBSCRIBER_ID = 1_000
LOG_BYTES_A_PARTITION = 10
"""A snapshot is written after this many bytes for each partition, which is less than their
creation takes. So there is a snapshot, though it may lack the last partitions."""


class SubscribedRun(Run):
    """The subscribers are not the registered brokers, so their number stays when those are lost."""

    def __init__(self, quorum: Klamm, count: int) -> None:
        super().__init__(quorum)
        self._klamm = quorum
        self.subscribers = [Broker(FIRST_SUBSCRIBER_ID + number) for number in range(count)]

    async def measure_subscribers(self, partitions: int) -> None:
        quorum = self._klamm
        quorum.start()
        for broker_id in range(100, 100 + BROKERS):
            await self._add_broker(broker_id, follows=False)
        self._idle_cores = await self._cores()
        await self._time("create all partitions, without subscribers", self._create(partitions))
        await self._load_snapshots()
        for subscriber in self.subscribers:
            subscriber.tasks.append(asyncio.create_task(self._follow(subscriber)))
        await self._until_all_have(asyncio.sleep(0))
        self._idle_cores = await self._cores()
        self._note("cores of the idle controllers", self._idle_cores)
        await self._time("one broker fenced", self._until_all_have(quorum.fence(self.brokers[:1])))
        lost = self.brokers[1 : 1 + LOST]
        await self._time(f"{LOST} brokers lost at once", self._until_all_have(quorum.lose(lost)))
        self._note("elections", len(self._epochs) - 1)
        self._note("brokers fenced without a cause", len(self._wrongly_fenced))

    async def _load_snapshots(self) -> None:
        """Let all subscribers download the snapshot at once, while small changes are made."""
        began_s = time.monotonic()
        download = self._klamm.download_snapshot
        downloads = asyncio.gather(*(self._klamm.ask(download, one) for one in self.subscribers))
        slowest_s = 0.0
        while not downloads.done():
            slowest_s = max(slowest_s, await self._small_change())
        self._note("all download a snapshot", time.monotonic() - began_s)
        self._note("slowest small change meanwhile", slowest_s)
        self._note("MB of the snapshot", max(downloads.result()) / 2**20)

    async def _until_all_have(self, step: Awaitable[None]) -> None:
        await step
        end = await self._klamm.high_watermark()
        async with asyncio.timeout(DEADLINE_S):
            while any(one.log_end[0] < end for one in self.subscribers):  # noqa: ASYNC110
                await asyncio.sleep(RETRY_S)


async def run(partitions: int, subscribers: int) -> Results:
    class WithSnapshots(Klamm):
        SETTINGS = (
            f"metadata.log.max.record.bytes.between.snapshots={LOG_BYTES_A_PARTITION * partitions}"
        )

    with tempfile.TemporaryDirectory(prefix="subscribers-") as directory:
        quorum = WithSnapshots(Path(directory))
        measured = SubscribedRun(quorum, subscribers)
        try:
            await measured.measure_subscribers(partitions)
        finally:
            for broker in (*measured.brokers, *measured.subscribers):
                broker.end()
            quorum.kill(quorum.processes)
    return measured.results


async def run_all(partitions: int) -> list[Results]:
    """On one event loop, because gRPC keeps calling back into the first one."""
    return [await run(partitions, count) for count in SUBSCRIBERS]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("partitions", type=int, nargs="?", default=100_000)
    partitions = parser.parse_args().partitions
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    columns = asyncio.run(run_all(partitions))
    table = Table("seconds", *(f"{count} subscribers" for count in SUBSCRIBERS))
    for what in columns[0]:
        table.add_row(what, *(f"{column[what]:g}" for column in columns))
    Console().print(table)


if __name__ == "__main__":
    main()
