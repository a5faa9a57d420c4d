"""Runs histories in the model of `tests.sim.replication`, which copies the broker's shell by hand,
and on the simulator's real brokers. Both must have the same leader and records after each event.

Real brokers cannot be stepped, so both clusters come to rest after each event.
"""

import asyncio
import errno
from random import Random
from typing import NamedTuple
from uuid import UUID

import pytest

from broker.replica.partition import Partition
from klamm.common.ids import LOG_START, NO_NODE, NodeId
from klamm.metadata.image import TopicImage
from klamm.storage.records import NewRecord
from tests.sim.brokers import released
from tests.sim.brokers.broker import SimBroker, new_disk
from tests.sim.brokers.client import Client
from tests.sim.brokers.world import BROKERS, BrokersWorld, FaultProfile, Scenario
from tests.sim.loop import SimulatedLoop, run
from tests.sim.replication import histories
from tests.sim.replication.histories import Event, History
from tests.sim.replication.world import ANOTHER_DIRECTORY, NAME, Settings, World, records_of

pytestmark = pytest.mark.slow

REST_S = 3.0
"""Simulated time in which a broker notices that its disk has failed, or starts and gets in sync."""
NEVER_MS = 3_600_000


class State(NamedTuple):
    leader: int
    records: list[int]
    """The leader's committed records. Each is the index of the event that has written it."""


def states_of_model(history: History, min_insync: int, *, is_released: bool) -> list[State]:
    world = World(Settings(BROKERS, min_insync, is_released=is_released))
    written_by: dict[tuple[int, int], int] = {}
    states = []
    for index, event in enumerate(history):
        assert histories.is_possible(world, event), event
        histories.apply(world, event)
        _come_to_rest(world)
        leader = world.leader
        log = records_of(world.disks[leader.me].log)[: leader.high_watermark] if leader else ()
        records = [written_by.setdefault(record, index) for record in log]
        states.append(State(world.partition.leader, records))
    return states


def _come_to_rest(world: World) -> None:
    for node in sorted(world.active.keys() - world.running.keys()):
        world.fence(node)
    for _ in range(histories.ROUNDS_MAX):
        histories.replicate(world)
        for node in world.running:
            world.serve(node)
            world.checkpoint(node)


class _KeepsNothing(Random):
    """With these numbers, a simulated disk loses all that was not flushed, as the model's does."""

    def randint(self, a: int, b: int) -> int:
        return a


class RealBrokers(Scenario):
    """Runs a history, and compares the state after each event with the model's."""

    def __init__(
        self, world: BrokersWorld, history: History, min_insync: int, *, is_released: bool
    ) -> None:
        super().__init__(world)
        world.network.is_slow = False
        world.settings["log_flush_offset_checkpoint_interval_ms"] = str(NEVER_MS)
        self._history = history
        self._min_insync = min_insync
        self._is_released = is_released

    def create_topics(self) -> None:
        self.world.controllers.create_topic(NAME, 1, {"min.insync.replicas": str(self._min_insync)})

    @property
    def _topic(self) -> TopicImage:
        topic = self.world.controllers.image.topics.named(NAME)
        assert topic is not None
        return topic

    async def judge(self) -> None:
        await asyncio.sleep(REST_S)
        for broker in self.world.brokers.values():
            broker.is_supervised = False
            broker.files.write_back()
        expected = states_of_model(self._history, self._min_insync, is_released=self._is_released)
        for index, event in enumerate(self._history):
            await self._apply(index, event)
            await asyncio.sleep(REST_S)
            while self._has_unfenced_dead_broker():  # The last one keeps its whole session.
                await asyncio.sleep(REST_S)
            self.world.check()
            assert await self._state() == expected[index], f"after event {index}: {event}"

    def _has_unfenced_dead_broker(self) -> bool:
        registered = self.world.controllers.image.brokers
        return any(
            registered[node].active and not self.world.brokers[node].is_up for node in BROKERS
        )

    async def _apply(self, index: int, event: Event) -> None:
        match event.name:
            case "commit":
                await Client(self.world).append(0, NAME, [NewRecord(b"%d" % index)])
            case "elect":
                self.world.controllers.elect_unclean(self._topic.topic_id, 0)
            case _:
                for node in event.nodes or BROKERS:
                    self._apply_to(self.world.brokers[node], event.name)

    def _apply_to(self, broker: SimBroker, name: str) -> None:
        match name:
            case "serve":
                if broker.exit_reason:  # Its disk has failed, and is mounted again.
                    broker.files.heal()
                    broker.files.crash(_KeepsNothing(0), is_ordered=True)
                broker.start()
            case "stop":
                broker.stop()
            case "die":
                broker.end()
            case "power" | "blackout":
                broker.files.crash(_KeepsNothing(0), is_ordered=True)
                broker.end(power_lost=True)
                if self._is_released:
                    released.forget(broker, _KeepsNothing(0))
            case "empty":
                broker.replace_disk()
            case "new-disk":
                broker.replace_disk(
                    new_disk(self.world.rng, broker.id, UUID(int=ANOTHER_DIRECTORY))
                )
            case "fail-log":
                self._replica(broker.id).take_offline("its log has failed")
            case "fail-disk":
                broker.files.fail_whole(errno.EIO)
            case _:
                raise AssertionError(f"real brokers have no event {name}")

    def _replica(self, node: NodeId) -> Partition:
        replicas = self.world.brokers[node].replicas
        replica = replicas.partition(NAME, 0) if replicas else None
        assert replica is not None, f"broker {node} is down, or has no replica"
        return replica

    async def _state(self) -> State:
        leader = self._topic.partitions[0].leader
        end = LOG_START if leader == NO_NODE else self._replica(leader).high_watermark
        reader = Client(self.world)
        records: list[int] = []
        while len(records) < end:
            found, _ = await reader.read(NAME, 0, len(records))
            records += (int(record.value) for record in found)
        return State(leader, records)


HISTORIES = {
    "kills": (1, "commit, die 1, commit, die 2, die 3, serve 1, serve 3", State(3, [0, 2])),
    "an eligible replica": (
        2,
        "stop 1, commit, stop 2, die 3, empty 3, serve 3, serve 2",
        State(2, [1]),
    ),
    "a blackout": (2, "commit, commit, blackout, serve 3, serve 2, serve 1", State(3, [0, 1])),
    "a broker that was down": (
        1,
        "stop 3, commit, stop 1, power 2, serve 2, commit, serve 1",
        State(2, [1, 5]),
    ),
    "released: the longest log is down": (
        1,
        "stop 3, commit, stop 1, power 2, serve 1, stop 1, serve 2, serve 1",
        State(1, [1]),
    ),
    "released: a broker that was down": (
        1,
        "stop 3, commit, stop 1, power 2, serve 2, commit, serve 1",
        State(2, [5]),
    ),
    "a person elects": (
        1,
        "stop 1, commit, stop 2, commit, die 3, new-disk 3, serve 3, serve 1, serve 2, elect",
        State(2, [1]),
    ),
    "a failed log": (1, "commit, fail-log 1, commit, die 1, serve 1, die 2", State(1, [0, 2])),
    "a failed disk": (
        1,
        "stop 3, commit, stop 2, commit, fail-disk 1, serve 2, serve 1",
        State(1, [1, 3]),
    ),
}
"""`min.insync.replicas`, the events, and the state at the end. In the histories that are called
"released", the brokers run the released version."""


@pytest.mark.parametrize("name", HISTORIES)
def test_the_model_and_real_brokers_have_the_same_leader_and_records(name: str) -> None:
    min_insync, text, last_state = HISTORIES[name]
    history = histories.parse(text)
    is_released = name.startswith("released")
    assert states_of_model(history, min_insync, is_released=is_released)[-1] == last_state

    async def main(loop: SimulatedLoop) -> None:
        world = BrokersWorld(loop)
        scenario = RealBrokers(world, history, min_insync, is_released=is_released)
        await world.run(scenario, FaultProfile, rounds=0)

    run(0, main)
