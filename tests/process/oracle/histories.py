"""Gives both nodes the same random events, and compares their decisions after each.

A history has four imitated brokers and one topic of its own. It ends at the first difference, or
when its heartbeats were late.
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE
from klamm.protocol.api import ApiKey
from tests.deadline import DEADLINE_MS
from tests.process.oracle.nodes import Broker, Node

EVENTS = 25
"""Events in one history."""

WEIGHTS = {
    "fence": 4,
    "unfence": 8,
    "stop": 2,
    "restart": 2,
    "restart with an old disk": 1,
    "unregister": 1,
    "shrink": 5,
    "expand": 8,
    "reassign": 3,
    "cancel": 2,
    "elect preferred": 2,
    "elect unclean": 2,
    "set min.insync.replicas": 1,
    "set unclean.leader.election.enable": 1,
    "add a partition": 1,
    "delete and create": 1,
}
"""The kinds of events, and how often each is drawn."""


class Event(NamedTuple):
    """A kind of event, with random arguments, of which it uses those that it needs."""

    kind: str
    broker: int
    partition: int
    replicas: list[int]
    number: int


class Partition(NamedTuple):
    leader: int
    replicas: list[int]
    isr: set[int]
    eligible: set[int]
    """Without brokers that are no replicas any more, which Kafka keeps."""
    moves: bool
    """Whether a reassignment is in progress."""


class Outcome(NamedTuple):
    """The error code of an event, and the topic after it."""

    code: ErrorCode
    partitions: list[Partition]


@dataclass(frozen=True)
class Difference:
    seed: int
    events: list[Event]
    """The history, up to the event after which the nodes differ."""
    before: list[Partition]
    klamm: Outcome
    kafka: Outcome
    retargeted: set[int]
    """The partitions whose present reassignment was given another target."""

    @property
    def event(self) -> Event:
        return self.events[-1]


class Side:
    """One node's part of a history: its imitated brokers, and its topic."""

    def __init__(self, node: Node, seed: int, ids: Sequence[int]) -> None:
        self._node = node
        self._topic = f"topic-{seed}"
        self._marker = f"marker-{seed}"
        self._brokers = {broker_id: Broker(broker_id) for broker_id in ids}
        self._unfenced: set[int] = set()
        self._heartbeats = asyncio.Lock()
        self._described: Any = None
        self._partition_epochs: Counter[int] = Counter()
        self._renewed_s = time.monotonic()
        self._was_late = False

    async def begin(self, min_insync: int) -> None:
        ids = list(self._brokers)
        for broker in self._brokers.values():
            await self._node.register(broker, -1)
            await self._heartbeat(broker)
        assert await self._create(self._marker, ids[:1], 1) == ErrorCode.NONE
        assert await self._create(self._topic, ids[:3], min_insync) == ErrorCode.NONE

    async def keep_sessions(self) -> None:
        """Repeat the heartbeats of the unfenced brokers, until cancelled."""
        while True:
            await asyncio.sleep(self._node.SESSION_MS / 5_000)
            began_s = time.monotonic()
            async with self._heartbeats:
                for broker_id in tuple(self._unfenced):
                    await self._node.heartbeat(self._brokers[broker_id])
            self._was_late = self.was_late  # First, because it reads `_renewed_s`.
            self._renewed_s = began_s

    @property
    def was_late(self) -> bool:
        """Whether a busy machine has delayed heartbeats so long that a session may have expired.
        Then the node has decided on an event that the history does not have."""
        return self._was_late or time.monotonic() - self._renewed_s > self._node.SESSION_MS / 1_000

    def close(self) -> None:
        """End the brokers' sessions: a connection to Klamm can have only so many streams."""
        for broker in self._brokers.values():
            if broker.stream is not None:
                broker.stream.cancel()

    async def partitions(self) -> list[Partition]:
        self._described = await self._node.describe(self._topic, self._marker)
        asked = {
            "name": self._topic,
            "partition_indexes": list(range(len(self._described.partitions))),
        }
        listed = await self._node.ask(ApiKey.LIST_PARTITION_REASSIGNMENTS, topics=[asked])
        moving = [each.partition_index for topic in listed.topics for each in topic.partitions]
        return [
            Partition(
                each.leader_id,
                each.replica_nodes,
                set(each.isr_nodes),
                set(each.eligible_leader_replicas or ()) & set(each.replica_nodes),
                each.partition_index in moving,
            )
            for each in sorted(self._described.partitions, key=lambda each: each.partition_index)
        ]

    @property
    def has_eligible(self) -> bool:
        return any(each.eligible_leader_replicas for each in self._described.partitions)

    async def outcome(self, event: Event) -> Outcome:
        code = await self._to_broker(event) or await self._to_topic(event)
        return Outcome(ErrorCode(code), await self.partitions())

    async def _to_broker(self, event: Event) -> int:
        """Carry out the event if it is about a broker."""
        broker = self._brokers[event.broker]
        is_running = event.broker in self._unfenced
        match event.kind:
            case "fence" | "unfence":
                await self._heartbeat(broker, fence=event.kind == "fence")
            case "stop":
                await self._stop(broker)
            case "restart":
                if is_running:
                    await self._stop(broker)
                await self._node.register(broker, broker.epoch)
            case "restart with an old disk":
                if is_running:
                    await self._heartbeat(broker, fence=True)
                await self._node.register(broker, broker.epoch - 1)
            case "unregister":
                async with self._heartbeats:
                    self._unfenced.discard(event.broker)
                response = await self._node.ask(ApiKey.UNREGISTER_BROKER, broker_id=event.broker)
                return int(response.error_code)
        return ErrorCode.NONE

    async def _to_topic(self, event: Event) -> int:
        """Carry out the event if it is about the topic."""
        node = self._node
        name = self._topic
        match event.kind:
            case "shrink" | "expand":
                return await self._alter_isr(event)
            case "reassign" | "cancel":
                target = event.replicas if event.kind == "reassign" else None
                move = {"partition_index": event.partition, "replicas": target}
                topics = [{"name": name, "partitions": [move]}]
                response = await node.ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, topics=topics)
                return int(response.error_code or response.responses[0].partitions[0].error_code)
            case "elect preferred" | "elect unclean":
                response = await node.ask(
                    ApiKey.ELECT_LEADERS,
                    election_type=int(event.kind == "elect unclean"),
                    topic_partitions=[{"topic": name, "partitions": [event.partition]}],
                )
                return int(response.replica_election_results[0].partition_result[0].error_code)
            case "set min.insync.replicas":
                return await node.set_config(name, "min.insync.replicas", str(event.number))
            case "set unclean.leader.election.enable":
                value = "true" if event.number > 1 else "false"
                return await node.set_config(name, "unclean.leader.election.enable", value)
            case "add a partition":
                count = len(self._described.partitions) + 1
                more = {
                    "name": name,
                    "count": count,
                    "assignments": [{"broker_ids": event.replicas}],
                }
                response = await node.ask(
                    ApiKey.CREATE_PARTITIONS, topics=[more], timeout_ms=DEADLINE_MS
                )
                return int(response.results[0].error_code)
            case "delete and create":
                await node.ask(
                    ApiKey.DELETE_TOPICS, topics=[{"name": name}], timeout_ms=DEADLINE_MS
                )
                self._partition_epochs.clear()
                return await self._create(name, event.replicas, event.number)
        return ErrorCode.NONE

    async def _heartbeat(self, broker: Broker, *, fence: bool = False, stop: bool = False) -> bool:
        async with self._heartbeats:
            change = self._unfenced.discard if fence or stop else self._unfenced.add
            change(broker.broker_id)
            return await self._node.heartbeat(broker, fence=fence, stop=stop)

    async def _stop(self, broker: Broker) -> None:
        while True:
            if await self._heartbeat(broker, stop=True):
                return
            await asyncio.sleep(0.1)

    async def _create(self, name: str, replicas: list[int], min_insync: int) -> int:
        topic = {
            "name": name,
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [{"partition_index": 0, "broker_ids": replicas}],
            "configs": [{"name": "min.insync.replicas", "value": str(min_insync)}],
        }
        response = await self._node.ask(ApiKey.CREATE_TOPICS, topics=[topic])
        return int(response.topics[0].error_code)

    async def _alter_isr(self, event: Event) -> int:
        """Clients are not told a partition's epoch, so try them in order, from the last known."""
        (now,) = (
            one for one in self._described.partitions if one.partition_index == event.partition
        )
        isr = [each for each in now.isr_nodes if each != event.broker]
        isr += [event.broker] if event.kind == "expand" else []
        for epoch in range(self._partition_epochs[event.partition], 10 * EVENTS):
            code = await self._node.alter_isr(
                self._brokers[now.leader_id],
                [self._brokers[each] for each in isr],
                self._described.topic_id,
                partition_index=event.partition,
                leader_epoch=now.leader_epoch,
                partition_epoch=epoch,
            )
            if code != ErrorCode.INVALID_UPDATE_VERSION:
                self._partition_epochs[event.partition] = epoch
                break
        return code


def _is_possible(event: Event, partitions: list[Partition], stopped: set[int]) -> bool:
    """Whether real brokers could cause the event."""
    if not partitions:
        return event.kind == "delete and create" or event.kind.startswith("restart")
    now = partitions[event.partition]
    if event.kind in ("shrink", "expand"):
        is_follower = event.broker in now.replicas and now.leader not in (NO_NODE, event.broker)
        return is_follower and (event.broker in now.isr) == (event.kind == "shrink")
    return event.kind not in ("fence", "unfence", "stop") or event.broker not in stopped


async def run(klamm: Node, kafka: Node, seed: int, done: Counter[str]) -> Difference | None:
    """Run one history, and return its first difference. Counts compared events in `done`."""
    rng = random.Random(seed)
    ids = [100 + 4 * seed + number for number in range(4)]
    sides = [Side(node, seed, ids) for node in (klamm, kafka)]
    async with asyncio.TaskGroup() as tasks:
        sessions = [tasks.create_task(side.keep_sessions()) for side in sides]
        difference = await _compare(sides, rng, seed, ids, done)
        for session in sessions:
            session.cancel()
    for side in sides:
        side.close()
    return difference


async def _compare(
    sides: list[Side], rng: random.Random, seed: int, ids: list[int], done: Counter[str]
) -> Difference | None:
    min_insync = rng.randint(1, 3)
    await asyncio.gather(*(side.begin(min_insync) for side in sides))
    now, _ = await asyncio.gather(*(side.partitions() for side in sides))
    events = [Event("begin", ids[0], 0, ids[:3], min_insync)]
    stopped: set[int] = set()
    retargeted: set[int] = set()
    while len(events) <= EVENTS:
        (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        replicas = rng.sample(ids, rng.randint(1, 3))
        event = Event(
            kind, rng.choice(ids), rng.randrange(len(now) or 1), replicas, rng.randint(1, 3)
        )
        if not _is_possible(event, now, stopped):
            continue
        if kind == "delete and create" and any(side.has_eligible for side in sides):
            continue  # Kafka 4.4 may keep the topic in an index, and fail at a later registration.
        if kind in ("stop", "unregister"):
            stopped.add(event.broker)
        elif kind.startswith("restart"):
            stopped.discard(event.broker)
        elif kind == "reassign" and now[event.partition].moves:
            retargeted.add(event.partition)
        events.append(event)
        ours, theirs = await asyncio.gather(*(side.outcome(event) for side in sides))
        if any(side.was_late for side in sides):
            return None
        done[kind] += 1
        if ours != theirs:
            return Difference(seed, events, now, ours, theirs, retargeted)
        now = ours.partitions
        retargeted &= {number for number, partition in enumerate(now) if partition.moves}
    return None
