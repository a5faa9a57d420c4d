"""A scenario of producers without transactions, and checks of what they have written.

topic log      keeps all records: numbers from idempotent producers with acks=all, and others
               with acks=1
topic latest   is compacted: the last value of each key must stay
topic again    is deleted and created again with the same name
"""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING, ClassVar

from broker.replica.partition import Partition
from broker.replica.producer_state import ProducerEpoch
from controller.plan.unclean_recovery import with_current_ends
from klamm.common.errors import ApiError, StorageError
from klamm.common.ids import NodeId, Offset
from klamm.storage.log import Log
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.records import NewRecord
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.client import Client, Read
from tests.sim.brokers.controllers import rack
from tests.sim.brokers.producers import PAUSE_S_MAX, Producer
from tests.sim.brokers.world import BROKERS, END_S, PARTITIONS, Scenario

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

_read_verified = Log.read_verified  # A planted bug replaces it for brokers.

LOG = "log"
LATEST = "latest"
AGAIN = "again"

NUMBERS = 60
"""Records of each producer."""
KEYS = 5

SMALL = {"min.insync.replicas": "2", "internal.segment.bytes": "500", "index.interval.bytes": "100"}
COMPACTED = {
    **SMALL,
    "cleanup.policy": "compact",
    "min.cleanable.dirty.ratio": "0.01",
    # Longer than any replica is away: else it brings back what was deleted meanwhile.
    "delete.retention.ms": "200000",
}


class ProducerWithAcks1(Client):
    """A producer with acks=1."""

    def __init__(self, world: "BrokersWorld", index: int) -> None:
        super().__init__(world)
        self.index = index
        self.acked: dict[int, tuple[int, int]] = {}
        """For each number, the acknowledged offset, and the leader epoch for which it was sent."""

    async def run(self) -> None:
        for number in range(NUMBERS):
            records = [NewRecord(b"one %d" % number)]
            offset = await self.append(self.index, LOG, records, acks=1)
            self.acked[number] = offset, self.leader_epoch
            await asyncio.sleep(self.world.rng.uniform(0, PAUSE_S_MAX / 2))


class KeyWriter(Client):
    """Sets and deletes keys of the compacted topic."""

    def __init__(self, world: "BrokersWorld", index: int) -> None:
        super().__init__(world)
        self.index = index
        self.values: dict[bytes, bytes] = {}
        self.is_done = False

    async def run(self) -> None:
        producer = ProducerEpoch(await self.world.next_id(0), 0)
        rng = self.world.rng
        sequence = 0
        for number in range(NUMBERS):
            keys = [b"%d" % rng.randrange(KEYS) for _ in range(rng.randint(1, 3))]
            values = [None if rng.random() < 0.2 else b"%d" % number for _ in keys]
            records = [NewRecord(value, key) for key, value in zip(keys, values, strict=True)]
            await self.append(self.index, LATEST, records, producer, sequence)
            sequence += len(records)
            self.values.update({key: value or b"" for value, key, *_ in records if key})
            await asyncio.sleep(rng.uniform(0, PAUSE_S_MAX / 2))
        self.is_done = True


class Renewing(Client):
    """Writes into `again`, whichever topic has that name at the moment."""

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world)
        self.acked: list[bytes] = []
        """Values that were acknowledged at the first attempt since the topic was last created."""
        self.gone: set[bytes] = set()
        """The same of deleted topics: none of these values may appear again. For membership
        only."""
        self.is_done = False

    async def run(self) -> None:
        for number in range(NUMBERS):
            value = b"again %d" % number
            asked = self.attempts
            await self.append(0, AGAIN, [NewRecord(value)])
            if self.attempts == asked + 1:
                self.acked.append(value)
            await asyncio.sleep(self.world.rng.uniform(0, PAUSE_S_MAX / 2))
        self.is_done = True

    def on_deleted(self) -> None:
        self.gone.update(self.acked)
        self.acked.clear()


class Reader(Client):
    """Reads a partition continuously, and asks for its end offset."""

    def __init__(self, world: "BrokersWorld", topic: str, index: int) -> None:
        super().__init__(world)
        self.topic = topic
        self.index = index
        self.seen: list[Read] = []
        self.position = 0

    async def run(self) -> None:
        while True:
            found, self.position = await self.read(self.topic, self.index, self.position)
            self.seen += found
            end = await self.end_offset(self.topic, self.index)
            assert end >= self.position, f"{self.topic} ended at {self.position}, and ends at {end}"
            await asyncio.sleep(self.world.rng.uniform(0, 0.2))


class Records(Scenario):
    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {
        LOG: SMALL,
        LATEST: COMPACTED,
        AGAIN: SMALL,
    }

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world)
        self.keeps_all = False
        """Records that were acknowledged with acks=1 must be kept, too."""
        of_each = range(PARTITIONS)
        self.producers = [Producer(world, LOG, number, NUMBERS) for number in of_each]
        self.loose = [ProducerWithAcks1(world, number) for number in of_each]
        self.keepers = [KeyWriter(world, number) for number in of_each]
        self.renewing = Renewing(world)
        self.readers = [Reader(world, LOG, number) for number in of_each]
        self._committed: list[list[Entry]] = [[] for _ in of_each]
        """For each partition of `log`, the records below the highest high watermark that was
        seen."""
        self._checked: dict[tuple[NodeId, int], tuple[Partition, Offset]] = {}
        self._ends: dict[Partition, Offset] = {}
        self._highest = [Offset(0) for _ in of_each]
        """For each partition of `log`, the highest high watermark with which a request was sent."""
        world.network.on_request = self._check_sender

    def start(self) -> None:
        clients: tuple[Producer | ProducerWithAcks1 | KeyWriter | Renewing | Reader, ...] = (
            *self.producers,
            *self.loose,
            *self.keepers,
            self.renewing,
            *self.readers,
        )
        for client in clients:
            self.world.go_on(client.run())

    def create_again(self) -> None:
        controllers = self.world.controllers
        controllers.delete_topic(AGAIN)
        self.renewing.on_deleted()
        controllers.create_topic(AGAIN, PARTITIONS, self.topics[AGAIN])

    def describe(self) -> str:
        acked = sum(len(producer.acked) for producer in self.producers)
        return f"{acked} acknowledged by all, {sum(map(len, self._committed))} committed"

    # What must hold.

    def check(self) -> None:
        """Check that all replicas have the same records below their high watermarks, and always
        will."""
        for broker in self.world.brokers.values():
            for index in range(PARTITIONS):
                found = broker.replicas and broker.replicas.partition(LOG, index)
                if found and found.is_usable:
                    self._check_replica(broker, index, found)

    def _check_sender(self, sender: NodeId) -> None:
        """Checks of states that last only for a moment."""
        broker = self.world.brokers.get(sender)
        if broker is None or broker.replicas is None:
            return
        for index in range(PARTITIONS):
            if partition := broker.replicas.partition(LOG, index):
                self._highest[index] = max(self._highest[index], partition.high_watermark)
                if broker.is_damaged:
                    self._check_isr(broker, index, partition)
                else:
                    self._check_high_watermark(broker, partition)

    def _check_high_watermark(self, broker: SimBroker, partition: Partition) -> None:
        """That of a follower never goes back, not even until a new leader has caught up."""
        end = partition.high_watermark
        if end < self._ends.get(partition, 0):
            why = f"the high watermark of broker {broker.id} went back to {end}"
            self.world.found(AssertionError(why))
        self._ends[partition] = end

    def _check_isr(self, broker: SimBroker, index: int, partition: Partition) -> None:
        """A replica that has dropped committed records is not in the ISR: it could be elected."""
        end = partition.log.end_offset
        highest = self._highest[index]
        topic = self.world.controllers.image.topics.named(LOG)
        if end < highest and topic is not None and broker.id in topic.partitions[index].isr:
            why = f"broker {broker.id} is in the ISR with {end} of {highest} committed records"
            self.world.found(AssertionError(why))

    def _check_replica(self, broker: SimBroker, index: int, partition: Partition) -> None:
        known, checked = self._checked.get((broker.id, index), (partition, Offset(0)))
        end = partition.high_watermark
        if known is not partition or (broker.is_damaged and end < checked):
            checked = Offset(0)
        assert end >= checked, f"the high watermark of broker {broker.id} went back to {end}"
        try:
            found = entries(partition, checked, end)
        except (ApiError, StorageError):
            return  # A bit has flipped, or the disk fails. Somebody will find that out.
        committed = self._committed[index]
        for offset, entry in enumerate(found, checked):
            if offset < len(committed):
                assert committed[offset] == entry, f"broker {broker.id} differs at {offset}"
            else:
                committed.append(entry)
        self._checked[broker.id, index] = partition, end

    async def judge(self) -> None:
        end_s = self.world.loop.time() + END_S
        while not self._is_settled():
            self.world.check()
            self.check()
            assert self.world.loop.time() < end_s, f"it does not go on: {self.describe()}"
            await self.world.operate(self._elect_among_empty_replicas)
            await self.world.operate(self._elect_after_a_failed_log)
            await asyncio.sleep(0.3)
        self.check()
        for index in range(PARTITIONS):
            await self._judge_log(index)
            for broker in self.world.brokers.values():
                self._judge_latest(broker, index)
        for index in range(PARTITIONS):
            kept = {record.value for record in await self._all(AGAIN, index)}
            back = sorted(kept & self.renewing.gone)
            assert not back, f"of a topic that was deleted: {back}"
        self.world.check()

    def _elect_among_empty_replicas(self) -> None:
        """Act as the administrator in a case that needs one here (decision 33, "Cost").

        The topic was created just after a broker had died, which cannot tell later that it never
        had the logs. Before it returned, the other in-sync replica got another disk.
        """
        topic = self.world.controllers.image.topics.named(AGAIN)
        assert topic is not None
        for row in topic.partitions:
            is_offline = not row.isr and not row.elr
            is_empty = [end.offset for end in row.recovery.ends] == [0] * len(BROKERS)
            unfit = [self.world.brokers[replica] for replica in row.recovery.unfit]
            is_explained = bool(unfit) and all(broker.was_disk_replaced for broker in unfit)
            if is_offline and is_empty and is_explained and not self.renewing.acked:
                self.world.controllers.elect_unclean(topic.topic_id, row.partition)

    def _elect_after_a_failed_log(self) -> None:
        """Act as the administrator if one complete replica has lost power, and the log of the
        other could not be opened: promise 6 lets the partition wait. Every record is still owed."""
        image = self.world.controllers.image
        failing = {broker.id for broker in self.world.brokers.values() if broker.had_disk_errors}
        for topic in image.topics.by_id.values():
            for row in topic.partitions:
                recovery = with_current_ends(row.recovery, image.brokers)
                is_offline = not row.isr and not row.elr and len(recovery.ends) == len(BROKERS)
                has_failed_log = bool(recovery.unfit) and failing.issuperset(recovery.unfit)
                if is_offline and has_failed_log and not failing.issuperset(recovery.awaited):
                    self.world.controllers.elect_unclean(topic.topic_id, row.partition)

    def _is_settled(self) -> bool:
        """Whether everything is written, all replicas have it, and none knows of damage."""
        writers: tuple[Producer | KeyWriter, ...] = (*self.producers, *self.keepers)
        writing = [*(writer.is_done for writer in writers), self.renewing.is_done]
        numbers = [len(producer.acked) == NUMBERS for producer in self.loose]
        return all(writing) and all(numbers) and self._is_in_sync()

    def _is_in_sync(self) -> bool:
        image = self.world.controllers.image
        for name in self.topics:
            topic = image.topics.named(name)
            assert topic is not None, name
            for row in topic.partitions:
                copies = [
                    broker.replicas and broker.replicas.partition(name, row.partition)
                    for broker in self.world.brokers.values()
                ]
                ends = {(copy.log.end_offset, copy.high_watermark) for copy in copies if copy}
                if len(row.isr) < len(BROKERS) or not all(copies) or len(ends) != 1:
                    return False
                if any(copy.log.damaged_from is not None for copy in copies if copy):
                    return False
        return True

    async def _all(self, topic: str, index: int) -> list[Read]:
        # The readers still run, and a client remembers the server of only one request.
        reader = Client(self.world)
        found = []
        position = 0
        end = -1
        while position != end:
            end = position
            more, position = await reader.read(topic, index, end, wait_ms=0)
            found += more
        return found

    async def _judge_log(self, index: int) -> None:
        found = await self._all(LOG, index)
        assert [record.offset for record in found] == list(range(len(found))), (
            "offsets are left out"
        )
        reader = self.readers[index]
        assert reader.seen == found[: len(reader.seen)], "a reader has seen what was lost"
        values = [record.value for record in found]
        numbers = [value for value in values if value.startswith(b"all ")]
        acked = self.producers[index].acked
        assert numbers == [b"all %d" % number for number in sorted(acked)], (
            f"{sorted(acked)} were acknowledged, and the log has {numbers}"
        )
        for number, offset in acked.items():
            is_there = offset is None or values[offset] == b"all %d" % number
            assert is_there, f"{number} was acknowledged at {offset}"
        if self.keeps_all:
            self._judge_acks_1(index, found)

    def _judge_acks_1(self, index: int, found: list[Read]) -> None:
        """Only an election from outside the ISR may lose records, and only of earlier leaders."""
        elections = self.world.controllers.elections_outside_isr(LOG, index)
        for number, (offset, epoch) in self.loose[index].acked.items():
            record = found[offset] if offset < len(found) else None
            is_there = record is not None and record.value == b"one %d" % number
            is_excused = any(
                epoch < elected and (record is None or elected <= record.leader_epoch)
                for elected in elections
            )
            assert is_there or is_excused, f"{number} was acknowledged at {offset} with acks=1"

    def _judge_latest(self, broker: SimBroker, index: int) -> None:
        """Check the last value of each key on one broker: every replica is compacted by itself."""
        partition = broker.replicas and broker.replicas.partition(LATEST, index)
        assert partition, f"broker {broker.id} has no replica"
        try:
            values = last_values(partition)
        except (ApiError, StorageError):
            assert broker.is_damaged, f"broker {broker.id} cannot read a log that is intact"
            return
        expected = self.keepers[index].values
        for key in (b"%d" % key for key in range(KEYS)):
            now = values.get(key, b"")
            last = expected.get(key, b"")
            where = f"broker {broker.id}"
            assert now == last, f"{key!r} was set to {last!r}, and is {now!r} on {where}"


def last_values(partition: Partition) -> dict[bytes, bytes]:
    """The last value of each key; empty if it was deleted. Raises as `entries`."""
    log = partition.log
    values = dict[bytes, bytes]()
    at = log.log_start_offset
    while data := _read_verified(log, at, 1 << 20):
        for header, batch in iter_batches(data):
            values |= {record.key or b"": record.value or b"" for record in read_records(batch)}
            at = header.next_offset
    return values


Entry = tuple[int, bytes]
"""Leader epoch and value of a record."""


def entries(partition: Partition, start: Offset, end: Offset) -> list[Entry]:
    """Read a replica's log.

    Raises:
        ApiError, StorageError: A bit on the disk has flipped, or the disk fails.
    """
    found: list[Entry] = []
    while start < end:
        data = _read_verified(partition.log, start, 1 << 20, end)
        assert data, f"{partition.name} has nothing at {start}, and goes on to {end}"
        for header, batch in iter_batches(data):
            records = [record for record in read_records(batch) if start <= record.offset < end]
            found += ((header.leader_epoch, record.value or b"") for record in records)
            start = header.next_offset
    return found


class NearRecords(Records):
    """The same with consumers that read from followers."""

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world)
        for reader, broker in zip(self.readers, reversed(BROKERS), strict=False):
            reader.rack = rack(broker)

    async def judge(self) -> None:
        await super().judge()
        assert any(reader.reads_nearby for reader in self.readers), "the run proves nothing"


class EarlyRetries(Records):
    """The same with producers that repeat batches before their first copies are replicated."""

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world)
        for producer in self.producers:
            producer.is_impatient = True


class StampedByBrokers(Records):
    """The records have log append times, so a leader whose clock is behind accepts them."""

    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {
        name: {**configs, "message.timestamp.type": "LogAppendTime"}
        for name, configs in Records.topics.items()
    }
