"""Scenarios in which brokers do not have the disks that the controllers know.

NewDisks      brokers get new disks, or their former ones, or files that they cannot read
Replacements  a frozen broker is replaced by another machine, and wakes up later
"""

import asyncio
from uuid import UUID

from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS
from broker.replica.disk.log_directory import FLUSHED_LOGS, PARTITION_METADATA
from klamm.common.ids import NO_NODE, NodeId
from tests.sim.brokers.broker import DATA, SimBroker, new_disk
from tests.sim.brokers.mismatches import ANOTHER_FORMAT, Mismatches, Place, Written
from tests.sim.brokers.world import BROKERS, BrokersWorld
from tests.sim.disk import SimFiles


class NewDisks(Mismatches):
    """A leader never lacks a record, except that the only replica has those of its present disk.
    And a partition is only offline if no replica can be trusted."""

    KINDS = (
        *("new_disk", "new_disk", "former_disk", "former_disk", "spoil", "spoil_all"),
        *("last_disk", "kill", "settle", "settle"),
    )
    REPLICAS = (BROKERS[:1], BROKERS[1:2], BROKERS[:2], BROKERS[1:])
    """Those of each topic."""

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._former_disks: dict[NodeId, SimFiles] = {}
        self._is_harmed = False
        """Whether a disk was replaced or spoiled since all replicas were in sync."""

    def create_topics(self) -> None:
        for number, replicas in enumerate(self.REPLICAS):
            self._create_topic(f"topic{number}", replicas)

    def _is_owed(self, record: Written, place: Place) -> bool:
        disk = self.world.brokers[place.row.leader].files
        return super()._is_owed(record, place) and (
            len(place.row.replicas) > 1 or record.disk is disk
        )

    def _move_out(self, broker: SimBroker, directory: str) -> None:
        """A broker refuses a former disk on which it can read no topic id. A person who then moves
        out an only replica chooses to go on without its records."""
        for place in self._places():
            is_only_replica = str(place.name) == directory and place.row.replicas == (broker.id,)
            if is_only_replica and self._is_unreadable(broker, directory):
                for record in self.written:
                    if record.is_in(place) and record.disk is broker.files:
                        record.is_owed = False
        super()._move_out(broker, directory)

    async def _new_disk(self) -> None:
        await self._give_new_disk(self._victim())

    async def _last_disk(self) -> None:
        """A broker gets a new disk while another replica is down and behind."""
        behind, last = self.world.rng.sample(self.REPLICAS[2], 2)
        await self._end(self.world.brokers[behind])
        await self._write()
        await self._give_new_disk(self.world.brokers[last])

    async def _give_new_disk(self, broker: SimBroker) -> None:
        directory_id = UUID(int=self.world.rng.getrandbits(128))
        self.disks.append(new_disk(self.world.rng, broker.id, directory_id))
        await self._swap(broker, self.disks[-1])

    async def _former_disk(self) -> None:
        """Even where the broker was the last complete replica, it must not lead with that disk."""
        if self.world.rng.random() < 0.5:
            await self._settle()
        if not self._former_disks:
            return
        broker = self.world.brokers[self.world.rng.choice(list(self._former_disks))]
        await self._swap(broker, self._former_disks[broker.id])

    async def _swap(self, broker: SimBroker, disk: SimFiles) -> None:
        await self._end(broker)
        self._former_disks[broker.id] = broker.files
        broker.replace_disk(disk)
        self._is_harmed = True
        before = {place.name: place.row.leader_epoch for place in self._places()}
        await self._start(broker)
        for place in self._places():
            if place.row.replicas == (broker.id,) and place.row.leader != NO_NODE:
                is_unclean = place.row.unclean_epoch >= before[place.name]
                assert is_unclean, f"not unclean: {self.describe()}"

    async def _spoil(self) -> None:
        broker = self._victim()
        await self._end(broker)
        self._spoil_files(broker)
        await self._start(broker)

    async def _spoil_all(self) -> None:
        """As a new version of all brokers, whose small files have another format."""
        for broker in self.world.brokers.values():
            await self._end(broker)
            self._spoil_files(broker)
        await self._start_all()
        self.check()
        await self._settle()

    def _spoil_files(self, broker: SimBroker) -> None:
        self._is_harmed = True
        paths = [DATA / FLUSHED_LOGS, DATA / HIGH_WATERMARKS]
        for path, data in broker.files.snapshot().items():
            if path.suffix == ".log" and data:
                paths.append(path.with_name(PARTITION_METADATA))
        for path in paths:
            broker.files.replace_content(path, ANOTHER_FORMAT)

    async def _settle(self) -> None:
        """Start all brokers, and wait until each partition is in sync or has a reason to be
        offline. Then create those again that are offline, as their owner might."""
        await self._start_all()
        await self._until("all have settled", lambda: all(map(self._is_settled, self._places())))
        self.check()
        for place in self._places():
            if not self._is_in_sync(place):
                self._create_topic(place.topic.name, place.row.replicas)
        await self._until_in_sync()
        await asyncio.sleep(0.2)  # Followers learn of the new topics.
        self._is_harmed = False

    def _is_settled(self, place: Place) -> bool:
        row = place.row
        if row.leader != NO_NODE:
            return self._is_in_sync(place)
        if len(row.replicas) == 1:
            return self._is_unreadable(self.world.brokers[row.replicas[0]], str(place.name))
        return self._is_harmed and not row.isr and not row.elr


class Replacements(Mismatches):
    """The frozen broker's disk has the only copy of some records. While it is away, their
    partitions go on empty, get more replicas, or are moved."""

    STEPS = 4
    KINDS = ("replace", "replace", "replace", "restart")

    def create_topics(self) -> None:
        for node_id in BROKERS:
            self._create_topic(f"alone{node_id}", (node_id,), 2)
        self._create_topic("shared", BROKERS[:2], 2)

    async def _restart(self) -> None:
        await self._kill()
        await self._start_all()

    async def _replace(self) -> None:
        await self._until_in_sync()
        world = self.world
        frozen = self._victim()
        world.loop.pause(frozen.process)
        await self._until(f"broker {frozen.id} is fenced", lambda: self._is_fenced(frozen))
        successor = SimBroker(world, frozen.id)
        successor.replace_disk(new_disk(world.rng, frozen.id, UUID(int=world.rng.getrandbits(128))))
        self.disks.append(successor.files)
        self._put_in_place(successor)
        await self._start(successor)
        await self._write()
        await self._until_in_sync()
        for place in self._places():
            if place.row.replicas == (frozen.id,):
                await self._move_to(place.name, self._some_brokers())
        await self._write()
        if world.rng.random() < 0.3:
            await self._wake_beside_successor(frozen)
        await self._until_in_sync()
        await self._end(successor)
        self._put_in_place(frozen)
        await self._wake(frozen)
        await self._start(frozen)
        await self._until_in_sync()
        self.check()
        self.create_topics()
        await asyncio.sleep(0.2)

    def _put_in_place(self, broker: SimBroker) -> None:
        """Partitions with no other replica go on with what this broker's disk has."""
        self.world.brokers[broker.id] = self.world.network.servers[broker.id] = broker
        for place in self._places():
            if place.row.replicas == (broker.id,):
                self._forgive(place)

    async def _wake_beside_successor(self, frozen: SimBroker) -> None:
        await self._wake(frozen)
        await self._until(f"the former broker {frozen.id} exits", lambda: not frozen.is_up)

    async def _wake(self, frozen: SimBroker) -> None:
        """It may register again before it has read the metadata log."""
        frozen.hears_metadata = False
        self.world.loop.resume(frozen.process)
        await asyncio.sleep(self.world.rng.choice((0, 0.5, 0.5)))
        frozen.hears_metadata = True
