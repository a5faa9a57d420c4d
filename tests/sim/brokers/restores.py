"""A scenario in which the controllers go back in time: they are restored from backups, also twice,
or get an old copy of their disk. In between, topics are created, moved and deleted, and get more
partitions; and brokers are unregistered."""

import asyncio
from itertools import count
from typing import Any
from uuid import UUID

from broker.replica.partition import Partition
from controller.active.id_allocator import ProducerIdAllocator
from controller.recovery import distrust, epoch_bump
from klamm.common.ids import NodeId
from klamm.metadata.image import MetadataImage
from klamm.storage.records import NewRecord
from tests.sim.brokers.broker import Obstacle, SimClock
from tests.sim.brokers.mismatches import Mismatches, Place, Written, stored_bytes
from tests.sim.brokers.world import BROKERS, BrokersWorld

FIRST_RESTORE_MS = 1_800_000_000_000
RESTORE_INTERVAL_MS = 3_600_000
DAY_MS = 86_400_000
PARTITIONS_MAX = 4
RECOVERIES = 0.3
"""The share of restores that keep the leaders, as a quorum recovery does."""
KEEPS_RUNNING = 0.2
"""The share of brokers that nobody stops for a restore."""


class Restores(Mismatches):
    STEPS = 12
    KINDS: tuple[str, ...] = (
        *("create", "create", "delete", "move", "move", "grow", "back_up", "restore", "restore"),
        *("restore_twice", "grow_twice", "old_copy", "kill", "start_all", "unregister"),
    )
    NAMES = "first", "second", "third", "fourth"

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._backups: list[MetadataImage] = []
        self._restore_times_ms = count(FIRST_RESTORE_MS, RESTORE_INTERVAL_MS)

    def create_topics(self) -> None:
        for name in self.NAMES[:2]:
            self._create_any(name)
        self._backups.append(self.world.controllers.image)

    def _create_any(self, name: str) -> None:
        self._create_topic(name, self._some_brokers(), self.world.rng.randint(1, 2))

    async def _create(self) -> None:
        replicas = self._some_brokers()
        await self._start(self.world.brokers[replicas[0]])
        self._create_topic(
            self.world.rng.choice(self.NAMES), replicas, self.world.rng.randint(1, 2)
        )
        await asyncio.sleep(0.2)

    async def _delete(self) -> None:
        if topics := list(self._topics()):
            self._delete_topic(self.world.rng.choice(topics))

    async def _move(self) -> None:
        await self._start_all()
        if places := list(filter(self._is_in_sync, self._places())):
            await self._move_to(self.world.rng.choice(places).name, self._some_brokers())

    async def _grow(self) -> None:
        await self._grow_on(tuple(self.world.rng.sample(BROKERS, len(BROKERS))))

    async def _grow_on(self, brokers: tuple[NodeId, ...]) -> None:
        """Add a partition to each topic, with replicas on the first of these brokers."""
        await self._start(self.world.brokers[brokers[0]])
        for topic in self._topics():
            if len(topic.partitions) < PARTITIONS_MAX:
                replicas = brokers[: len(topic.partitions[0].replicas)]
                self.world.controllers.add_partition(topic.name, replicas)
        await asyncio.sleep(0.2)

    async def _grow_twice(self) -> None:
        """Partitions are added after a backup, and again after its restore, perhaps before a broker
        is back that has their former logs."""
        brokers = tuple(self.world.rng.sample(BROKERS, len(BROKERS)))
        await self._start_all()
        await self._back_up()
        await self._grow_on(brokers)
        await self._write()
        await self._restore_from(self._backups[-1])
        await self._grow_on(brokers)
        await self._write()
        await self._write()
        await self._start_all()

    async def _unregister(self) -> None:
        """The broker is down, or is stopped afterwards."""
        broker = self._victim()
        if self.world.rng.random() < 0.5:
            await self._end(broker)
        if broker.id in self.world.controllers.image.brokers:
            self.world.controllers.unregister(broker.id)
        await asyncio.sleep(self.world.rng.uniform(0, 1))
        await self._end(broker)

    async def _back_up(self) -> None:
        self._backups.append(self.world.controllers.image)

    async def _restore(self) -> None:
        await self._restore_from(self.world.rng.choice(self._backups))

    async def _restore_twice(self) -> None:
        """In between, records are written in later leader epochs, and to a new topic."""
        await self._restore_from(self._backups[-1])
        await self._start_all()
        await self._kill()
        await self._create()
        await self._write()
        await self._restore_from(self._backups[-1])

    async def _restore_from(self, backup: MetadataImage) -> None:
        """Restore a backup, and start some of the brokers."""
        rng = self.world.rng
        for broker in self.world.brokers.values():
            if broker.is_up and rng.random() >= KEEPS_RUNNING:
                broker.end()
        now_ms = next(self._restore_times_ms)
        history_id = UUID(int=rng.getrandbits(128))
        if rng.random() >= RECOVERIES:
            backup = distrust.without_leaders(backup)
        await self._go_back_to(epoch_bump.bump_epochs(backup, now_ms, history_id))
        for node_id in rng.sample(BROKERS, rng.randint(1, len(BROKERS))):
            await self._start(self.world.brokers[node_id])
        await self._until("all active leaders lead after a restore", self._do_leaders_lead)

    def _do_leaders_lead(self) -> bool:
        """A broker does not use a log that has a later leader epoch than the metadata."""
        active = {broker.id for broker in self.world.brokers.values() if self._is_active(broker)}
        return all(self._leader(place) for place in self._places() if place.row.leader in active)

    async def _old_copy(self) -> None:
        """All controllers get an old copy of their disks, which only brokers notice that have
        registered since. Leader epochs are then used twice, so the only promise is that topics stay
        on the disks that are newer than the copy."""
        await self._start_all()
        copy = self.world.controllers.image
        for broker in self.world.brokers.values():
            await self._end(broker)
            await self._start(broker)
        await self._create()
        await self._write()
        for broker in self.world.brokers.values():
            broker.end()
        await self._go_back_to(copy)
        self.written = [it for it in self.written if it.topic_id not in copy.topics.by_id]
        await self._start_all()
        for topic in self._topics():
            self._create_any(topic.name)

    async def _go_back_to(self, image: MetadataImage) -> None:
        """Replace the controllers by others that have these metadata."""
        world = self.world
        for controller in world.quorum.all:
            controller.end()
        await asyncio.sleep(1.0)
        world.controllers.restore(image)
        for place in self._places():
            self.written = [it for it in self.written if not self._may_be_lost(it, place)]
        for record in self.written:
            record.is_owed = False
        for controller in world.quorum.all:
            controller.start()
        world.quorum.elect()

    def _may_be_lost(self, record: Written, place: Place) -> bool:
        """Whether a replica that the backup takes for complete has fallen behind since. It may
        lead, and the other replicas then truncate what it lacks."""
        if not record.is_in(place):
            return False
        brokers = self.world.brokers.values()
        holders = {it.id for it in brokers if record.value in stored_bytes(it.files, place.name)}
        complete = {*place.row.isr, *place.row.elr}
        return bool(holders) and holders <= set(place.row.replicas) and not complete <= holders


class RegrownTopics(Restores):
    """Partitions that a restore has removed are added again."""

    STEPS = 2
    KINDS = ("grow_twice",)

    def _some_brokers(self) -> tuple[NodeId, ...]:
        """All of them, so that a follower often returns late with a former log."""
        return BROKERS


class FailedStarts(Restores):
    """The controllers get an old copy of their disks, and each broker's first start then fails."""

    STEPS = 1
    KINDS = ("old_copy",)

    async def _go_back_to(self, image: MetadataImage) -> None:
        await super()._go_back_to(image)
        brokers = self.world.brokers.values()
        for broker in brokers:
            broker.start(Obstacle.NO_CONTROLLER)
        await self._until("all starts fail", lambda: not any(broker.is_up for broker in brokers))


class NewProducers(Restores):
    """Each record is the first of a new idempotent producer, with an id from the controllers. They
    get old copies of their disks that lack only producer ids, so no record may be lost."""

    STEPS = 5
    KINDS = ("lose_ids", "lose_ids", "set_clock", "kill")

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._clock = SimClock(world.loop)
        """That of the controllers."""
        self._allocator = ProducerIdAllocator(self._clock, world.rng)

    async def _set_clock(self) -> None:
        self._clock.ahead_ms += self.world.rng.choice((-DAY_MS, DAY_MS))

    async def _lose_ids(self) -> None:
        """The same copy is used twice, while the brokers keep running."""
        await self._start_all()
        await self._until_in_sync()
        copy = self.world.controllers.image
        for _ in range(2):
            await self._write()
            self.check()
            await self._go_back_to(copy)
            self._allocator.on_elected()

    async def _append(self, leader: Partition, record: NewRecord, **_: Any) -> bool:
        producer_id = self.world.controllers.new_producer_id(self._allocator, self._victim().id)
        return await super()._append(
            leader, record, producer_id=producer_id, producer_epoch=0, base_sequence=0
        )
