"""One run: three controllers and clients under faults, and the checks afterwards."""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from itertools import repeat
from pathlib import Path

import grpc.aio

from klamm.common.errors import KlammError
from klamm.controller_client.client import ControllerClient
from klamm.controller_client.node_channel import Node
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from tests.deadline import PROCESSES_S
from tests.process.namespaces import callers, planted
from tests.process.namespaces.callers import Watcher
from tests.process.namespaces.clients import TOPICS, Clients, describe, set_config
from tests.process.namespaces.controllers import IDS, NamespacedControllers, wait_for
from tests.process.namespaces.history import History, Kind, Outcome, judge, judge_watch, writes_in
from tests.process.namespaces.nemesis import Nemesis
from tests.process.namespaces.network import network
from tests.process.running import node_at, repeat_until_known

WRITES_BETWEEN = 10
"""Writes that must be acknowledged before each fault."""
WRITES_A_SECOND_MIN = 1.0
READS_A_SECOND_MIN = 0.5
"""Minimum rates over the whole run: a tenth or less of what a slow machine achieves."""
PROGRESS_MS = 100
MS_A_CALL = 20_000
KEYS = {
    # Without no-op records, a former leader has nothing uncommitted until it gets a request.
    "metadata.max.idle.interval.ms": "0",
    # Without snapshots, a full disk does not delete the beginning of the log: see `whole_log`.
    "metadata.log.max.record.bytes.between.snapshots": str(1 << 40),
    "metadata.log.max.snapshot.interval.ms": "0",
}


class WrongHistoryError(AssertionError):
    """What the clients or the watcher saw contradicts the log."""


@dataclass(slots=True)
class Trial:
    """The settings of a run."""

    directory: Path
    seed: int
    fault_s: float
    """Faults are caused until they have taken this long together."""
    clocks: Path | None = None
    """See `controllers.faketime`."""
    of_versions: bool = False
    """Only faults that mix versions: see other_version.py."""
    only: str = ""
    """If not empty, the only kind of fault."""
    bug: planted.Bug | None = None
    """Is planted in the clients and in the controllers."""
    story: list[str] = field(default_factory=list)
    on_tell: Callable[[str], None] = print
    began: float = field(default_factory=time.monotonic)
    recovery_s_max: float = 0.0

    def tell(self, what: str) -> None:
        line = f"{time.monotonic() - self.began:7.1f} s  {what}"
        self.story.append(line)
        self.on_tell(line)

    async def run(self) -> History:
        """Run the trial. An error gets a note with the faults, the logs and the seed."""
        with network(IDS) as net, (self.bug or nullcontext)():
            controllers = NamespacedControllers(self.directory, net, self.clocks, KEYS, self.bug)
            try:
                return await self._run(controllers)
            except Exception as error:
                error.add_note(self._account(controllers))
                raise
            finally:
                await controllers.close()

    def _account(self, controllers: NamespacedControllers) -> str:
        story = "\n".join(self.story)
        again = f"python -m tests.process.soak --seconds {self.fault_s:.0f} --seed {self.seed}"
        again += " --clocks" if self.clocks is not None else ""
        again += " --versions" if self.of_versions else ""
        return f"\n{story}\n\n{controllers.last_lines()}\n\nseed {self.seed}: {again}"

    async def _run(self, controllers: NamespacedControllers) -> History:
        await controllers.start(*IDS)
        await controllers.wait_leader(PROCESSES_S)
        await _create_topics(controllers)
        clients = Clients(controllers, self.seed)
        watcher = Watcher(list(controllers.addresses.values()))
        watching = asyncio.create_task(watcher.run())
        try:
            async with clients:
                began = time.monotonic()
                await self._trouble(controllers, clients)
                served_s = time.monotonic() - began
            history = clients.history
            self.tell(f"{_counts(history)}; the longest recovery took {self.recovery_s_max:.1f} s")
            log = await self._end(controllers, history)

            async def has_all() -> bool | None:
                if watching.done():
                    watching.result()
                return watcher.offset >= len(log) or None

            await wait_for(has_all, "the watcher to have the whole log", PROCESSES_S)
        finally:
            watching.cancel()
            await asyncio.wait([watching])
        wrong = judge(history.entries, writes_in(log)) + judge_watch(watcher.responses, log)
        if wrong:
            raise WrongHistoryError("\n".join(wrong[:10]))
        assert not controllers.tracebacks(), "\n".join(controllers.tracebacks())
        reads = history.count(Kind.LINEARIZABLE)
        assert history.count(Kind.WRITE) >= served_s * WRITES_A_SECOND_MIN, _counts(history)
        assert reads >= served_s * READS_A_SECOND_MIN, _counts(history)
        return history

    async def _trouble(self, controllers: NamespacedControllers, clients: Clients) -> None:
        """Cause faults, with pauses in which writes must succeed again."""
        nemesis = Nemesis(controllers, clients, self.seed, self.tell)
        spent_s = 0.0
        await self._recover(clients)
        kinds = repeat(self.only) if self.only else nemesis.kinds(of_versions=self.of_versions)
        for kind in kinds:
            began = time.monotonic()
            await nemesis.strike(kind)
            spent_s += time.monotonic() - began
            await self._recover(clients)
            gone = set(IDS) - controllers.running()
            assert not gone, f"controllers that ended by themselves: {gone}"
            if spent_s >= self.fault_s:
                return

    async def _recover(self, clients: Clients) -> None:
        began = time.monotonic()
        goal = clients.history.count(Kind.WRITE) + WRITES_BETWEEN

        async def gone_on() -> bool | None:
            clients.check()
            return clients.history.count(Kind.WRITE) >= goal or None

        await wait_for(gone_on, "writes to go on", PROCESSES_S)
        self.recovery_s_max = max(self.recovery_s_max, time.monotonic() - began)

    async def _end(
        self, controllers: NamespacedControllers, history: History
    ) -> Sequence[metadata.WatchEvent]:
        """Make a last write, and check that all three controllers have the same log and state.
        Returns that log."""
        client = ControllerClient(list(controllers.addresses.values()))
        try:
            request = set_config(TOPICS[0], history.value())
            answer = await repeat_until_known(
                lambda: client.incremental_alter_configs(request, MS_A_CALL)
            )
        finally:
            await client.close()
        end = answer.committed_offset
        logs = {}
        states = {}
        for node_id, address in controllers.addresses.items():
            node = node_at(address)
            try:
                logs[node_id] = await wait_for(
                    lambda node=node: _log(node, end),  # type: ignore[misc]
                    f"controller {node_id} to send its log up to {end}",
                    PROCESSES_S,
                )
                states[node_id] = await wait_for(
                    lambda node=node: _state(node, end),  # type: ignore[misc]
                    f"controller {node_id} to have {end}",
                    PROCESSES_S,
                )
            finally:
                await node.close()
        assert not [node_id for node_id, log in logs.items() if log != logs[IDS[0]]]
        assert not [state for state in states.values() if state != states[IDS[0]]]
        return logs[IDS[0]]


async def _create_topics(controllers: NamespacedControllers) -> None:
    """Create the topics, with a broker that runs only for that."""
    client = ControllerClient(list(controllers.addresses.values()))
    topics = [
        admin.NewTopic(name=topic, num_partitions=1, replication_factor=1)
        for topic in (*TOPICS, callers.TOPIC)
    ]

    async def created() -> bool | None:
        try:
            answer = await client.create_topics(admin.CreateTopicsRequest(topics=topics), MS_A_CALL)
        except KlammError:
            return None
        return all(result.error_code == 0 for result in answer.results) or None

    await controllers.broker.start()
    try:
        await wait_for(created, "topics to be created", PROCESSES_S)
    finally:
        await controllers.broker.close()
        await client.close()


async def _log(node: Node, end: int) -> list[metadata.WatchEvent] | None:
    """All events below `end` in this controller's log; None if the stream breaks."""
    events: list[metadata.WatchEvent] = []
    request = metadata.WatchRequest(from_offset=0, progress_interval_ms=PROGRESS_MS)
    try:
        async for answer in node.metadata.Watch(request, timeout=PROCESSES_S):
            events.extend(event for event in answer.events if event.offset < end)
            if answer.header.offset >= end:
                return events
    except grpc.aio.AioRpcError:
        return None
    return None


async def _state(node: Node, end: int) -> list[metadata.Topic] | None:
    try:
        return list((await describe(node, Kind.BOUNDED, end, TOPICS)).topics)
    except grpc.aio.AioRpcError:
        return None


def _counts(history: History) -> str:
    writes = ", ".join(
        f"{history.count(Kind.WRITE, outcome)} {outcome.value}" for outcome in Outcome
    )
    reads = sum(history.count(number) for number in Kind if number is not Kind.WRITE)
    return f"writes: {writes}; reads: {history.count(Kind.LINEARIZABLE)} linearizable of {reads}"
