"""The base of scenarios in which the brokers' disks and the metadata do not match: `restores`,
`new_disks` and `recreations`. Each takes random steps, one after the other, and writes records in
between. Any start may fail a few times first.

In all of them, every record of a topic that nobody has deleted stays on some disk, leaders have the
records that are owed to consumers, and replicas agree.
"""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import count
from typing import Any, NamedTuple

from broker.replica.disk.log_directory import DELETE_SUFFIX, PARTITION_METADATA
from broker.replica.disk.strays import HISTORY_ID, STRAY_SUFFIX
from broker.replica.partition import Partition
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, TopicId, TopicPartition
from klamm.metadata.image import PartitionImage, TopicImage
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.sim.brokers.broker import DATA, SimBroker
from tests.sim.brokers.records import entries
from tests.sim.brokers.world import BROKERS, BrokersWorld, Scenario
from tests.sim.disk import SimFiles

CHECKPOINT_S = 0.8
"""Within this time, followers learn a high watermark and save it."""
FAILED_STARTS = 0.35
FAILED_START_S = 0.6
"""The share of starts that fail, and when one is killed that has not failed by itself."""

ANOTHER_FORMAT = b"version: 7\n"


class Place(NamedTuple):
    """A partition, as the controllers have it now."""

    topic: TopicImage
    row: PartitionImage

    @property
    def name(self) -> TopicPartition:
        return TopicPartition(self.topic.name, self.row.partition)


@dataclass(slots=True)
class Written:
    """An acknowledged record."""

    topic_id: TopicId
    partition: int
    value: bytes
    disk: SimFiles
    """That of the leader at the time."""
    is_owed: bool = True
    """Each leader must have it. Otherwise it is enough that a person can bring it back."""

    def is_in(self, place: Place) -> bool:
        return (self.topic_id, self.partition) == (place.topic.topic_id, place.row.partition)


def stored_bytes(disk: SimFiles, name: TopicPartition) -> bytes:
    """The segments in a partition's directory."""
    directory = DATA / str(name)
    files = disk.snapshot().items()
    return b"".join(data for path, data in files if path.match(f"{directory}/*.log"))


class Mismatches(Scenario):
    STEPS = 14
    STALLS = 0.01
    """The share of the work in threads that stalls."""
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
        rows = {str(place.name): place.row for place in self._places()}
        return f"{len(self.written)} records after {' '.join(self.steps)}; {rows}"

    async def judge(self) -> None:
        for broker in self.world.brokers.values():
            broker.is_supervised = False
            self.world.threads.stalls[f"broker-{broker.id}"] = self.STALLS
        for _ in range(self.STEPS):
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
        for place in self._places():
            if leader := self._leader(place):
                self._check_leader(place, leader)

    def _check_leader(self, place: Place, leader: Partition) -> None:
        last_epoch = leader.log.epochs.last_epoch
        assert last_epoch <= leader.leader_epoch, (
            f"{place.name} has records of epoch {last_epoch}: {self.describe()}"
        )
        led = entries(leader, Offset(0), leader.log.end_offset)
        values = {value for _, value in led}
        owed = (record for record in self.written if self._is_owed(record, place))
        missing = [record.value for record in owed if record.value not in values]
        assert not missing, f"{place.name} is led without {missing}: {self.describe()}"
        for node_id in place.row.isr:
            if replica := self._replica(place, node_id):
                copied = entries(replica, Offset(0), replica.high_watermark)
                is_checked = replica.high_watermark == replica.log.end_offset == len(led)
                assert copied == led or not is_checked, (
                    f"broker {node_id} has {copied} in {place.name}, not {led}: {self.describe()}"
                )

    def _is_owed(self, record: Written, place: Place) -> bool:
        return record.is_owed and record.is_in(place)

    async def _check_deletion(self) -> None:
        """Whatever has happened, a broker deletes the topics that are deleted while it is down.

        It keeps them as strays only if it has a directory that it cannot compare with a new
        history of the metadata, so that it does not follow that history yet.
        """
        broker = self._victim()
        before = self._directories(broker)
        strays = [name for name in before if name.endswith(STRAY_SUFFIX)]
        kept = [name for name in before if self._is_unreadable(broker, name)]
        used = [str(partition.name) for partition in broker.replicas or () if partition.has_role]
        unused = set(before).difference(strays, used)
        if unused and DATA / HISTORY_ID not in broker.files.snapshot():
            kept = [name for name in before if name not in strays]
        await self._end(broker)
        for topic in self._topics():
            self._delete_topic(topic)
        await self._start(broker, may_fail=False)
        after = self._directories(broker)
        assert set(strays) <= set(after), f"a stray was deleted: {before} became {after}"
        assert len(after) == len(strays) + len(kept), f"{before} became {after}"

    # Steps.

    async def _write(self) -> None:
        """Append a record to each partition that has a leader."""
        await asyncio.gather(*map(self._write_to, self._places()))
        await asyncio.sleep(CHECKPOINT_S)

    async def _write_to(self, place: Place) -> None:
        leader = self._leader(place)
        if leader is None:
            return
        value = b"<record %d>" % next(self._numbers)
        disk = self.world.brokers[place.row.leader].files
        if await self._append(leader, NewRecord(value)):
            self.written.append(Written(place.topic.topic_id, place.row.partition, value, disk))

    async def _append(self, leader: Partition, record: NewRecord, **producer: Any) -> bool:
        """Returns whether the record is committed within two seconds."""
        await self._until(  # A broker may learn that it leads before its session has begun.
            f"the leader of {leader.name} has a session",
            lambda: leader.leader is None or not leader.may_be_replaced,
        )
        if leader.leader is None:
            return False
        batch = build_batch(
            [record],
            base_offset=Offset(0),
            leader_epoch=Epoch(0),
            timestamp_ms=self.world.clock.wall_ms(),
            **producer,
        )
        leader_epoch = leader.leader_epoch
        end = leader.append_as_leader(memoryview(bytearray(batch)), True).end_offset
        for _ in range(100):
            if leader.leader is None or leader.leader_epoch != leader_epoch:
                break
            if leader.high_watermark >= end:
                return True
            await asyncio.sleep(0.02)
        return False

    async def _kill(self) -> None:
        await self._end(self._victim())

    async def _start_all(self) -> None:
        for broker in self.world.rng.sample(list(self.world.brokers.values()), len(BROKERS)):
            await self._start(broker)

    # Parts of steps.

    async def _end(self, broker: SimBroker) -> None:
        """Kill a broker, or cut its power, and wait until the controllers have noticed."""
        if broker.is_up:
            broker.end(power_lost=self._loses_power())
            await self._until(f"broker {broker.id} is fenced", lambda: self._is_fenced(broker))

    def _loses_power(self) -> bool:
        return self.world.rng.random() < 0.5

    async def _start(self, broker: SimBroker, *, may_fail: bool = True) -> None:
        """Start a broker unless it runs, and wait until it is active."""
        if self._is_active(broker):
            return
        while may_fail and not broker.is_up and self.world.rng.random() < FAILED_STARTS:
            await self._start_in_vain(broker)
        for _ in range(3):  # It may be running and exit, and its next start may be refused.
            if not broker.is_up:
                broker.start()
            await self._until(
                f"broker {broker.id} is active", lambda: self._is_active(broker) or not broker.is_up
            )
            if broker.is_up:
                await asyncio.sleep(0.3)  # All brokers learn of it, and followers fetch.
                return
            self._help(broker)
        raise AssertionError(f"{broker.exit_reason}: {self.describe()}")

    async def _start_in_vain(self, broker: SimBroker) -> None:
        broker.start_in_vain(self._loses_power)
        end_s = self.world.loop.time() + self.world.rng.uniform(0, 2 * FAILED_START_S)
        await self._until("it fails", lambda: not broker.is_up or self.world.loop.time() > end_s)
        if broker.is_up:
            broker.end(power_lost=self._loses_power())

    def _help(self, broker: SimBroker) -> None:
        """Do what the message of a broker that has exited asks for."""
        if "move the partitions out of this directory" not in broker.exit_reason:
            return
        for name in self._directories(broker):
            if not name.endswith(STRAY_SUFFIX):
                self._move_out(broker, name)
        broker.files.sync_directory(DATA)

    def _move_out(self, broker: SimBroker, directory: str) -> None:
        target = DATA / f"{directory}.moved{next(self._numbers)}{STRAY_SUFFIX}"
        broker.files.rename(DATA / directory, target)

    def _create_topic(
        self,
        name: str,
        replicas: tuple[NodeId, ...],
        partitions: int = 1,
        configs: Mapping[str, str] | None = None,
    ) -> None:
        """Create a topic, after deleting the one that has its name."""
        if (former := self.world.controllers.image.topics.named(name)) is not None:
            self._delete_topic(former)
        self.world.controllers.create_topic(name, partitions, configs or {}, replicas)

    def _delete_topic(self, topic: TopicImage) -> None:
        self.world.controllers.delete_topic(topic.name)
        self.written = [record for record in self.written if record.topic_id != topic.topic_id]

    def _forgive(self, place: Place) -> None:
        """Leaders of this partition may lack what was written so far."""
        for record in self.written:
            if record.is_in(place):
                record.is_owed = False

    async def _move_to(self, name: TopicPartition, replicas: tuple[NodeId, ...]) -> None:
        self.world.controllers.move(*name, replicas)
        await self._until(
            f"{name} has moved",
            lambda: (
                not any(place.row.is_reassigning for place in self._places() if place.name == name)
            ),
        )
        await asyncio.sleep(0.2)

    async def _next_leader(self) -> Partition:
        await self._until("there is a leader", lambda: all(map(self._leader, self._places())))
        (leader,) = filter(None, map(self._leader, self._places()))
        return leader

    async def _until_in_sync(self) -> None:
        await self._until("all are in sync", lambda: all(map(self._is_in_sync, self._places())))

    # The state.

    def _victim(self) -> SimBroker:
        return self.world.brokers[self.world.rng.choice(BROKERS)]

    def _some_brokers(self) -> tuple[NodeId, ...]:
        return tuple(self.world.rng.sample(BROKERS, self.world.rng.randint(1, 2)))

    def _topics(self) -> Iterator[TopicImage]:
        return iter(self.world.controllers.image.topics)

    def _places(self) -> list[Place]:
        return [Place(topic, row) for topic in self._topics() for row in topic.partitions]

    def _is_active(self, broker: SimBroker) -> bool:
        known = self.world.controllers.image.brokers.get(broker.id)
        return known is not None and known.active and known.broker_epoch == broker.uptime

    def _is_fenced(self, broker: SimBroker) -> bool:
        known = self.world.controllers.image.brokers.get(broker.id)
        return known is None or known.fenced

    def _replica(self, place: Place, node_id: NodeId) -> Partition | None:
        """A broker's replica, if it has its role in the present leader epoch."""
        replicas = self.world.brokers[node_id].replicas
        found = None if replicas is None else replicas.partition(*place.name)
        if found is None or found.topic_id != place.topic.topic_id or not found.is_usable:
            return None
        return found if found.leader_epoch == place.row.leader_epoch else None

    def _leader(self, place: Place) -> Partition | None:
        found = None if place.row.leader == NO_NODE else self._replica(place, place.row.leader)
        return None if found is None or found.leader is None else found

    def _is_in_sync(self, place: Place) -> bool:
        is_full = len(place.row.isr) == len(place.row.replicas) and not place.row.is_reassigning
        return is_full and self._leader(place) is not None

    def _directories(self, broker: SimBroker) -> list[str]:
        """The names of the partitions' directories and the strays on a broker's disk."""
        parents = {path.parent for path in broker.files.snapshot()} - {DATA}
        return sorted(path.name for path in parents if not path.name.endswith(DELETE_SUFFIX))

    def _is_unreadable(self, broker: SimBroker, directory: str) -> bool:
        content = broker.files.snapshot().get(DATA / directory / PARTITION_METADATA)
        return content == ANOTHER_FORMAT and not directory.endswith(STRAY_SUFFIX)
