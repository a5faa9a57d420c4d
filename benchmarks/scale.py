"""The controllers alone, at the size for which KRaft was made, for `beside_kafka.py`.

Three real controllers manage stub brokers (`scale_quorums.py`). Topics have 100 partitions with 3
replicas. Each step is timed until a small change is committed after it: a topic with 1 partition.
Failovers and controlled shutdowns of single brokers take turns, because a JVM is slower in the
first few steps, whichever they are.
"""

import asyncio
import itertools
import statistics
import tempfile
import time
from collections.abc import Awaitable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from benchmarks import command, systems
from benchmarks.results import Results, Row, Unit, longest_steps
from benchmarks.scale_quorums import RETRY_S, Broker, Kafka, Klamm, KlammWithoutPings, Quorum
from klamm.storage.record_batch import iter_batches

PARTITIONS_OF_A_TOPIC = 100
TOPICS_OF_A_REQUEST = 50
FOLLOWERS = 3
"""The number of brokers that follow the metadata log."""
QUIET_CORES = 0.15
"""A step begins when the controllers use no more than this beyond what they do when idle."""
QUIET_WAIT_S = 15
LOST_BROKERS = 10
SMALL_CHANGES = 200

QUORUMS: dict[str, type[Quorum]] = {kind.NAME: kind for kind in (Klamm, KlammWithoutPings, Kafka)}

CREATED = Row("Create all partitions", is_cold=True)
MEMORY = Row("Memory of the largest controller", Unit.MEGABYTES)
SMALL_CHANGE = Row(f"Create one more topic, median of {SMALL_CHANGES}")
FENCED = Row("One broker is fenced")
SHUT_DOWN = Row("Controlled shutdown of one broker")
LOST = Row(f"{LOST_BROKERS} brokers are lost at once")
KILLED = Row("The active controller is killed, until the next change")
RESTARTED = Row("All controllers start again, until the next change", is_cold=True)
ELECTIONS = Row("Elections without a cause", Unit.COUNT)
FENCINGS = Row("Healthy brokers fenced", Unit.COUNT)
ROWS = (
    CREATED,
    MEMORY,
    SMALL_CHANGE,
    FENCED,
    SHUT_DOWN,
    LOST,
    KILLED,
    RESTARTED,
    ELECTIONS,
    FENCINGS,
)


class Plan(NamedTuple):
    """The size of the benchmark."""

    partitions: int = 1_000_000
    brokers: int = 100
    rounds: int = command.ROUNDS
    settle_s: int = 10
    """A pause after the start, in which a JVM finishes compiling."""


SMALL_PLAN = Plan(partitions=1_000, brokers=15, rounds=1, settle_s=1)


class Run:
    """One system at one size."""

    def __init__(self, quorum: Quorum) -> None:
        self.brokers: list[Broker] = []
        self._quorum = quorum
        self._heartbeat_count = 0
        self._numbers = itertools.count()
        self._idle_cores = 0.0
        self._epochs: set[int] = set()
        """The leader epochs in the metadata log."""
        self._wrongly_fenced: set[int] = set()

    async def measure(self, plan: Plan, results: Results) -> None:
        quorum = self._quorum
        brokers = self.brokers
        quorum.start()
        for broker_id in range(100, 100 + plan.brokers):
            await self._add_broker(broker_id, follows=len(brokers) < FOLLOWERS)
        # Keep the work of starting up out of the first measurement.
        await asyncio.sleep(plan.settle_s)
        self._idle_cores = await self._cores()
        elections = len(self._epochs)
        results.note(CREATED, await self._time(self._create(plan.partitions)))
        results.note(MEMORY, self._memory_mb())
        times_s = [await self._small_change() for _ in range(SMALL_CHANGES)]
        results.note(SMALL_CHANGE, statistics.median(times_s))
        victims = iter(brokers)
        for _ in range(plan.rounds):
            results.note(FENCED, await self._time(quorum.fence([next(victims)])))
            results.note(SHUT_DOWN, await self._time(self._shut_down(next(victims))))
        lost = list(itertools.islice(victims, LOST_BROKERS))
        results.note(LOST, await self._time(quorum.lose(lost)))
        results.note(ELECTIONS, len(self._epochs) - elections)
        if quorum.SYSTEM is systems.KLAMM:
            logs = [server.log() for server in quorum.servers.values()]
            step_s = max(map(systems.longest_step_s, logs))
            results.remarks.append(longest_steps(results.system, {"controller": step_s}))
        quorum.servers[quorum.active].kill()
        results.note(KILLED, await self._small_change())
        await self._wait_until_quiet()
        quorum.kill_all()
        quorum.start()
        results.note(RESTARTED, await self._small_change())
        await asyncio.sleep(quorum.HEARTBEAT_S + 1)  # Each broker learns whether it is fenced.
        results.note(FENCINGS, len(self._wrongly_fenced))
        for task in (task for broker in brokers for task in broker.tasks):
            if task.done() and not task.cancelled():
                task.result()

    def close(self) -> None:
        """Stop the stub brokers, and kill the controllers."""
        for broker in self.brokers:
            broker.end()
        self._quorum.kill_all()

    async def _add_broker(self, broker_id: int, *, follows: bool) -> None:
        broker = Broker(broker_id)
        self.brokers.append(broker)
        await self._quorum.ask(self._quorum.register, broker)
        await self._quorum.until(broker, lambda: not broker.is_fenced)
        broker.tasks.append(asyncio.create_task(self._send_heartbeats(broker)))
        if follows:
            broker.tasks.append(asyncio.create_task(self._follow(broker)))

    async def _send_heartbeats(self, broker: Broker) -> None:
        while True:
            await asyncio.sleep(self._quorum.HEARTBEAT_S)
            if not broker.may_shut_down:
                await self._quorum.until(broker, lambda: True)
                self._heartbeat_count += 1
            if broker.is_fenced and not (broker.wants_fence or broker.wants_shut_down):
                self._wrongly_fenced.add(broker.broker_id)

    async def _follow(self, broker: Broker) -> None:
        while True:
            batches = await self._quorum.ask(self._quorum.fetch, broker)
            for header, _ in iter_batches(batches):
                broker.log_end = header.next_offset, header.leader_epoch
                self._epochs.add(header.leader_epoch)
            if not batches:
                await asyncio.sleep(RETRY_S)

    async def _create(self, partitions: int) -> None:
        names = [f"topic-{number}" for number in range(partitions // PARTITIONS_OF_A_TOPIC)]
        for first in range(0, len(names), TOPICS_OF_A_REQUEST):
            some = names[first : first + TOPICS_OF_A_REQUEST]
            await self._quorum.ask(self._quorum.create, some, PARTITIONS_OF_A_TOPIC)

    async def _shut_down(self, broker: Broker) -> None:
        broker.wants_shut_down = True
        await self._quorum.until(broker, lambda: broker.may_shut_down)

    async def _small_change(self) -> float:
        began_s = time.monotonic()
        await self._quorum.ask(self._quorum.create, [f"small-{next(self._numbers)}"], 1)
        return time.monotonic() - began_s

    async def _time(self, step: Awaitable[None]) -> float:
        began_s = time.monotonic()
        await step
        await self._small_change()
        took_s = time.monotonic() - began_s
        await self._wait_until_quiet()
        return took_s

    async def _wait_until_quiet(self) -> None:
        deadline_s = time.monotonic() + QUIET_WAIT_S
        while await self._cores() > self._idle_cores + QUIET_CORES:
            if time.monotonic() > deadline_s:
                break

    async def _cores(self) -> float:
        """The CPU time that the controllers take in the next second."""
        before_s = self._cpu_s()
        await asyncio.sleep(1)
        return self._cpu_s() - before_s

    def _cpu_s(self) -> float:
        return sum(map(systems.cpu_s, self._running_pids()))

    def _memory_mb(self) -> int:
        return round(max(map(systems.memory_mb, self._running_pids())))

    def _running_pids(self) -> list[int]:
        servers = self._quorum.servers.values()
        for server in servers:
            server.check()
        return [server.process.pid for server in servers if server.is_running()]


def measure(system: systems.System, results: Results, plan: Plan) -> None:
    """Measure one system into `results`."""

    async def work(directory: Path) -> None:
        with closing(Run(QUORUMS[system.name](directory))) as run:
            await run.measure(plan, results)

    with tempfile.TemporaryDirectory(prefix="scale-") as directory:
        asyncio.run(work(Path(directory)))
