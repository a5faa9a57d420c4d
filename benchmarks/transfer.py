"""Transfers of the quorum's leadership: the duration of the command, and how long writes are
interrupted.

    python -m benchmarks.transfer [--times 40] [-o json]

A local cluster has three controllers and three brokers, all of them running. One client transfers
the leadership, and another one makes one small write after the other.

1. The duration of the command, until the new leader has claimed leadership, without writes.
2. The same, until a following write is committed.
3. With continuous writes: the time from the last write that the old leader acknowledged to the
   first one of the new leader. This includes the duration of a write, so the usual duration in the
   same run is shown too. The client has to find the new leader by itself.
"""

import argparse
import asyncio
import bisect
import itertools
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from rich.progress import Progress

from benchmarks.figures import Figure, figure, show
from benchmarks.writes import WRITE_DEADLINE_S, prepare, write
from klamm.common.controller_client.client import ControllerClient
from klamm.local_cluster.processes.cluster import LocalCluster
from klamm.v1 import admin_pb2

GOAL = "≤ 50 ms"
BETWEEN = 10
"""Number of acknowledged writes before and after a transfer."""

Advance = Callable[[], None]


@dataclass
class Samples:
    """All in seconds."""

    command: list[float] = field(default_factory=list)
    with_a_write: list[float] = field(default_factory=list)
    still: list[float] = field(default_factory=list)
    usual: list[float] = field(default_factory=list)


@dataclass
class Writer:
    """Makes one write after the other, and records when each was acknowledged."""

    client: ControllerClient
    acknowledged: list[float] = field(default_factory=list)
    ending: bool = False
    _wanted: int = 0
    _reached: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self) -> None:
        while not self.ending:
            await write(self.client, f"{5_000_000 + len(self.acknowledged)}")
            self.acknowledged.append(time.monotonic())
            if len(self.acknowledged) >= self._wanted:
                self._reached.set()

    async def wait_more(self) -> None:
        """Wait until BETWEEN more writes are acknowledged."""
        self._wanted = len(self.acknowledged) + BETWEEN
        self._reached.clear()
        async with asyncio.timeout(WRITE_DEADLINE_S):
            await self._reached.wait()

    def gaps(self, since: float, until: float) -> list[float]:
        """Seconds between successive acknowledgements, from the last before `since` to the first
        after `until`."""
        first = max(0, bisect.bisect_right(self.acknowledged, since) - 1)
        last = bisect.bisect_right(self.acknowledged, until)
        times = self.acknowledged[first : last + 1]
        return [after - before for before, after in itertools.pairwise(times)]


async def hand_over(client: ControllerClient) -> float:
    """Transfer the leadership to another controller. Returns the seconds that the command took."""
    while True:
        told = (await client.describe_quorum()).quorum
        target = next(voter.voter_id for voter in told.voters if voter.voter_id != told.leader_id)
        request = admin_pb2.TransferLeadershipRequest(voter_id=target)
        began = time.monotonic()
        answer = await client.transfer_leadership(request)
        took = time.monotonic() - began
        assert answer.leader_id == target
        if answer.former_leader_id != target:
            return took
        # It was the leader already, but the controller that was asked did not know that yet.


async def idle(cluster: LocalCluster, times: int, samples: Samples, advance: Advance) -> None:
    """Measure transfers without other writes."""
    client = ControllerClient(cluster.controller_addresses)
    try:
        for number in range(times):
            await write(client, f"{3_000_000 + number}")
            took = await hand_over(client)
            began = time.monotonic()
            await write(client, f"{4_000_000 + number}")
            samples.command.append(took)
            samples.with_a_write.append(took + time.monotonic() - began)
            advance()
    finally:
        await client.close()


async def busy(cluster: LocalCluster, times: int, samples: Samples, advance: Advance) -> None:
    """Measure transfers while another client writes."""
    client = ControllerClient(cluster.controller_addresses)
    writer = Writer(ControllerClient(cluster.controller_addresses))
    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(writer.run())
            for _ in range(times):
                calm = time.monotonic()
                await writer.wait_more()
                began = time.monotonic()
                await hand_over(client)
                done = time.monotonic()
                await writer.wait_more()
                samples.still.append(max(writer.gaps(began, done)))
                samples.usual += writer.gaps(calm, began)[1:-1]
                advance()
            writer.ending = True
    finally:
        await client.close()
        await writer.client.close()


async def measure(times: int, progress: Progress) -> Samples:
    samples = Samples()
    with tempfile.TemporaryDirectory(prefix="klamm-transfer-") as directory:
        async with LocalCluster.open(Path(directory), base_port=0) as cluster:
            await cluster.start()
            client = ControllerClient(cluster.controller_addresses)
            try:
                await prepare(client)
            finally:
                await client.close()
            for what, how in (("nothing else to do", idle), ("writes going on", busy)):
                task = progress.add_task(what, total=times)
                await how(cluster, times, samples, partial(progress.advance, task))
    return samples


def figures(samples: Samples) -> list[Figure]:
    return [
        figure("handed over: the command", samples.command, GOAL),
        figure("handed over → a write that follows committed", samples.with_a_write, GOAL),
        figure("under load: old leader's last write → new one's first", samples.still, GOAL),
        figure("under load: one write → the next, otherwise", samples.usual),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--times", type=int, default=40, help="of each kind (default 40)")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    arguments = parser.parse_args()
    with Progress(transient=True, disable=arguments.output == "json") as progress:
        samples = asyncio.run(measure(arguments.times, progress))
    show("Transfer", figures(samples), [], as_json=arguments.output == "json")


if __name__ == "__main__":
    main()
