"""Scenarios in which the brokers' disks and the metadata do not match. Each takes random steps, one
after the other, and writes records in between.

Restores   controllers are restored from backups, also twice; brokers are unregistered
NewDisks   brokers get new disks, or their former ones, or files that they cannot read

In both, every record of a topic that nobody has deleted stays on some disk. All records are
flushed, so a power failure loses none.
"""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count
from uuid import UUID

from broker.replica.partition import Partition
from broker.replica.storage import DELETE_SUFFIX, FLUSHED_LOGS, HIGH_WATERMARKS, PARTITION_METADATA
from broker.replica.strays import STRAY_SUFFIX
from controller.recovery import epoch_bump
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, TopicId
from klamm.common.log.record_batch import build_batch
from klamm.common.log.records import NewRecord
from klamm.common.metadata.image import MetadataImage, TopicImage
from tests.sim.brokers.broker import DATA, SimBroker, new_disk
from tests.sim.brokers.records import entries
from tests.sim.brokers.world import BROKERS, BrokersWorld, Scenario
from tests.sim.disk import SimFiles

STEPS = 14
WAIT_S = 15.0
"""Simulated seconds within which the cluster must reach each expected state."""
CHECKPOINT_S = 0.8
"""Within this time, followers learn a high watermark and save it."""

CONFIGS = {"flush.messages": "1"}
ANOTHER_FORMAT = b"version: 7\n"

FIRST_RESTORE_MS = 1_800_000_000_000
RESTORE_INTERVAL_MS = 3_600_000


@dataclass(frozen=True, slots=True)
class Written:
    """An acknowledged record."""

    topic_id: TopicId
    value: bytes
    disk: SimFiles
    """That of the leader at the time."""


class Mismatches(Scenario):
    """The base of both scenarios. Each topic has one partition."""

    KINDS: tuple[str, ...] = ()
    """Names of the methods that each take one step."""

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        world.network.is_slow = False
        self.written: list[Written] = []
        """The records of topics that nobody has deleted."""
        self.disks = [broker.files for broker in world.brokers.values()]
        """Also those that no broker has now."""
        self.steps: list[str] = []
        self._numbers = count()

    def describe(self) -> str:
        rows = {topic.name: topic.partitions[0] for topic in self._topics()}
        return f"{len(self.written)} records after {' '.join(self.steps)}; {rows}"

    async def judge(self) -> None:
        for _ in range(STEPS):
            await self._write()
            self.steps.append(self.world.rng.choice(self.KINDS))
            await getattr(self, f"_{self.steps[-1]}")()
            self.world.check()
            self.check()
        await self._start_all()
        self.check()
        await self._check_deletion()

    # What must hold.

    def check(self) -> None:
        kept = b"".join(
            data
            for disk in self.disks
            for path, data in disk.snapshot().items()
            if path.suffix == ".log" and not path.parent.name.endswith(DELETE_SUFFIX)
        )
        gone = [record.value for record in self.written if record.value not in kept]
        assert not gone, f"no disk has {gone} any more: {self.describe()}"
        for topic in self._topics():
            if leader := self._leader(topic):
                last_epoch = leader.log.epochs.last_epoch
                assert last_epoch <= leader.leader_epoch, (
                    f"{topic.name} has records of epoch {last_epoch}: {self.describe()}"
                )

    async def _check_deletion(self) -> None:
        """Whatever has happened, a broker deletes the topics that are deleted while it is down."""
        broker = self._victim()
        before = self._directories(broker)
        unreadable = [name for name in before if self._is_unreadable(broker, name)]
        await self._end(broker)
        for topic in self._topics():
            self._delete_topic(topic)
        await self._start(broker)
        after = self._directories(broker)
        strays = [name for name in before if name.endswith(STRAY_SUFFIX)]
        assert set(strays) <= set(after), f"a stray was deleted: {before} became {after}"
        assert len(after) == len(strays) + len(unreadable), f"{before} became {after}"

    # Steps.

    async def _write(self) -> None:
        """Append a record to each partition that has a leader."""
        for topic in self._topics():
            leader = self._leader(topic)
            if leader is None:
                continue
            value = b"<record %d>" % next(self._numbers)
            batch = build_batch(
                [NewRecord(value)],
                base_offset=Offset(0),
                leader_epoch=Epoch(0),
                timestamp_ms=self.world.clock.wall_ms(),
            )
            disk = self.world.brokers[topic.partitions[0].leader].files
            end = leader.append_as_leader(memoryview(bytearray(batch)), True).end_offset
            for _ in range(100):
                if leader.leader is None:
                    break
                if leader.high_watermark >= end:
                    self.written.append(Written(topic.topic_id, value, disk))
                    break
                await asyncio.sleep(0.02)
        await asyncio.sleep(CHECKPOINT_S)

    async def _kill(self) -> None:
        await self._end(self._victim())

    async def _start_all(self) -> None:
        for broker in self.world.rng.sample(list(self.world.brokers.values()), len(BROKERS)):
            await self._start(broker)

    # Parts of steps.

    async def _end(self, broker: SimBroker) -> None:
        """Kill a broker, or cut its power, and wait until the controllers have noticed."""
        if broker.is_up:
            broker.end(power_lost=self.world.rng.random() < 0.5)
            await self._until(f"broker {broker.id} is fenced", lambda: not self._is_active(broker))

    async def _start(self, broker: SimBroker) -> None:
        """Start a broker. Sometimes it loses power early in its first attempt."""
        if broker.is_up:
            return
        if self.world.rng.random() < 0.3:
            broker.start()
            await asyncio.sleep(self.world.rng.uniform(0, 0.1))
            broker.end(power_lost=True)
        broker.start()
        await self._until(f"broker {broker.id} is active", lambda: self._is_active(broker))
        await asyncio.sleep(0.3)  # All brokers learn of it, and followers fetch.

    def _create_topic(self, name: str, replicas: tuple[NodeId, ...]) -> None:
        """Create a topic, after deleting the one that has its name."""
        if (former := self.world.controllers.image.topics.named(name)) is not None:
            self._delete_topic(former)
        self.world.controllers.create_topic(name, 1, CONFIGS, replicas)

    def _delete_topic(self, topic: TopicImage) -> None:
        self.world.controllers.delete_topic(topic.name)
        self.written = [record for record in self.written if record.topic_id != topic.topic_id]

    async def _until(self, what: str, condition: Callable[[], bool]) -> None:
        end_s = self.world.loop.time() + WAIT_S
        while not condition():
            self.world.check()
            assert self.world.loop.time() < end_s, f"waited until {what}: {self.describe()}"
            await asyncio.sleep(0.05)

    # The state.

    def _victim(self) -> SimBroker:
        return self.world.brokers[self.world.rng.choice(BROKERS)]

    def _topics(self) -> Iterator[TopicImage]:
        return iter(self.world.controllers.image.topics)

    def _is_active(self, broker: SimBroker) -> bool:
        known = self.world.controllers.image.brokers.get(broker.id)
        return known is not None and known.active and known.broker_epoch == broker.uptime

    def _leader(self, topic: TopicImage) -> Partition | None:
        """The replica that leads the topic in its present leader epoch, if one does."""
        row = topic.partitions[0]
        replicas = None if row.leader == NO_NODE else self.world.brokers[row.leader].replicas
        found = None if replicas is None else replicas.partition(topic.name, 0)
        if found is None or found.leader is None or found.topic_id != topic.topic_id:
            return None
        return found if found.leader_epoch == row.leader_epoch else None

    def _is_in_sync(self, topic: TopicImage) -> bool:
        row = topic.partitions[0]
        is_full = len(row.isr) == len(row.replicas) and not row.moves
        return is_full and self._leader(topic) is not None

    def _directories(self, broker: SimBroker) -> list[str]:
        """The names of the partitions' directories and the strays on a broker's disk."""
        parents = {path.parent for path in broker.files.snapshot()} - {DATA}
        return sorted(path.name for path in parents if not path.name.endswith(DELETE_SUFFIX))

    def _is_unreadable(self, broker: SimBroker, directory: str) -> bool:
        content = broker.files.snapshot().get(DATA / directory / PARTITION_METADATA)
        return content == ANOTHER_FORMAT and not directory.endswith(STRAY_SUFFIX)


class Restores(Mismatches):
    """Topics are created, moved and deleted between a backup and its restores."""

    KINDS = (
        *("create", "create", "delete", "move", "move", "back_up", "restore", "restore"),
        *("restore_twice", "kill", "start_all", "unregister"),
    )
    NAMES = "first", "second", "third", "fourth"

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._backups: list[MetadataImage] = []
        self._restore_times_ms = count(FIRST_RESTORE_MS, RESTORE_INTERVAL_MS)

    def create_topics(self) -> None:
        for name in self.NAMES[:2]:
            self._create_topic(name, self._some_brokers())
        self._backups.append(self.world.controllers.image)

    def _some_brokers(self) -> tuple[NodeId, ...]:
        return tuple(self.world.rng.sample(BROKERS, self.world.rng.randint(1, 2)))

    async def _create(self) -> None:
        await self._start_all()
        self._create_topic(self.world.rng.choice(self.NAMES), self._some_brokers())
        await asyncio.sleep(0.2)

    async def _delete(self) -> None:
        if topics := list(self._topics()):
            self._delete_topic(self.world.rng.choice(topics))

    async def _move(self) -> None:
        await self._start_all()
        if topics := list(filter(self._is_in_sync, self._topics())):
            name = self.world.rng.choice(topics).name
            self.world.controllers.move(name, 0, self._some_brokers())
            await self._until(
                f"{name} has moved",
                lambda: not any(topic.partitions[0].moves for topic in self._topics()),
            )
            await asyncio.sleep(0.2)

    async def _unregister(self) -> None:
        broker = self._victim()
        await self._end(broker)
        await asyncio.sleep(1.0)  # Its last heartbeat has arrived.
        if broker.id in self.world.controllers.image.brokers:
            self.world.controllers.unregister(broker.id)

    async def _back_up(self) -> None:
        self._backups.append(self.world.controllers.image)

    async def _restore(self) -> None:
        await self._restore_from(self.world.rng.choice(self._backups))

    async def _restore_twice(self) -> None:
        """In between, records are written in later leader epochs, and to a new topic."""
        await self._restore_from(self._backups[-1])
        await self._kill()
        await self._create()
        await self._write()
        await self._restore_from(self._backups[-1])

    async def _restore_from(self, backup: MetadataImage) -> None:
        """Restore a backup while the brokers are down, and start them."""
        world = self.world
        for broker in world.brokers.values():
            if broker.is_up:
                broker.end()
        for controller in world.quorum.all:
            controller.end()
        await asyncio.sleep(1.0)
        jump = epoch_bump.epoch_jump(next(self._restore_times_ms))
        history_id = UUID(int=world.rng.getrandbits(128))
        world.controllers.restore(epoch_bump.bump_epochs(backup, jump, history_id))
        for controller in world.quorum.all:
            controller.start()
        world.quorum.elect()
        await self._start_all()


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

    def check(self) -> None:
        super().check()
        for topic in self._topics():
            row, leader = topic.partitions[0], self._leader(topic)
            if leader is None:
                continue
            disk = self.world.brokers[row.leader].files
            values = {value for _, value in entries(leader, Offset(0), leader.log.end_offset)}
            missing = [
                record.value
                for record in self.written
                if record.topic_id == topic.topic_id
                and (len(row.replicas) > 1 or record.disk is disk)
                and record.value not in values
            ]
            assert not missing, f"{topic.name} is led without {missing}: {self.describe()}"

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
        """Only while all replicas are in sync: the last known leader may lead with an old disk."""
        await self._settle()
        if self._former_disks:
            node_id = self.world.rng.choice(list(self._former_disks))
            await self._swap(self.world.brokers[node_id], self._former_disks[node_id])
            await self._settle()

    async def _swap(self, broker: SimBroker, disk: SimFiles) -> None:
        await self._end(broker)
        self._former_disks[broker.id] = broker.files
        broker.replace_disk(disk)
        self._is_harmed = True
        await self._start(broker)
        for topic in self._topics():
            row = topic.partitions[0]
            if row.replicas == (broker.id,) and row.leader != NO_NODE:
                assert row.unclean_epoch >= row.leader_epoch - 2, f"not unclean: {self.describe()}"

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
        await self._until("all have settled", lambda: all(map(self._is_settled, self._topics())))
        self.check()
        for topic in self._topics():
            if not self._is_in_sync(topic):
                self._create_topic(topic.name, topic.partitions[0].replicas)
        await self._until("all are in sync", lambda: all(map(self._is_in_sync, self._topics())))
        await asyncio.sleep(0.2)  # Followers learn of the new topics.
        self._is_harmed = False

    def _is_settled(self, topic: TopicImage) -> bool:
        row = topic.partitions[0]
        if row.leader != NO_NODE:
            return self._is_in_sync(topic)
        if len(row.replicas) == 1:
            return self._is_unreadable(self.world.brokers[row.replicas[0]], f"{topic.name}-0")
        return self._is_harmed and not row.isr and not row.elr
