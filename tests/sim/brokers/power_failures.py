"""A scenario in which machines lose power with records that are not flushed: one, several or all.

Records may be lost. But each partition gets a leader again without a person, that leader has every
committed record that an in-sync replica had flushed, and the replicas become identical.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import count
from typing import ClassVar, NamedTuple

from broker.replica.partition import Partition
from klamm.common.errors import ApiError
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch, TopicId, TopicPartition
from klamm.common.log.log import Log
from klamm.common.log.record_batch import build_batch, iter_batches, read_records
from klamm.common.log.records import NewRecord
from klamm.common.metadata.image import PartitionImage
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.client import Client
from tests.sim.brokers.fault_profiles import OPERATIONS_MAX, Disks
from tests.sim.brokers.world import BROKERS, END_S, PARTITIONS, BrokersWorld, Scenario

LOG = "log"
SINGLE = "single"
LATEST = "latest"
AGAIN = "again"

SMALL = {"internal.segment.bytes": "500", "index.interval.bytes": "100"}
COMPACTED = {**SMALL, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}

VALUES_A_KEY = 6
"""After so many values a key is not written again, so that no later one hides its loss."""
TAIL_RECORDS = 20
PAUSE_S_MAX = 0.4
WATCH_S = 0.1
KNOWN_S = 0.5
"""After this time, all other brokers have written to their disks that a broker is active."""


class Place(NamedTuple):
    topic_id: TopicId
    name: TopicPartition


class Entry(NamedTuple):
    """A record. Its offset and leader epoch identify it, and all records before it."""

    offset: Offset
    epoch: Epoch
    key: bytes


class PowerFailures(Scenario):
    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {
        LOG: {**SMALL, "min.insync.replicas": "2"},
        SINGLE: SMALL,
        LATEST: COMPACTED,
        AGAIN: SMALL,
    }

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._is_writing = True
        self._owed: dict[Place, list[OffsetAndEpoch]] = {}
        """The ends of what was committed and flushed at power failures, until a leader is seen to
        have it."""
        self._kept = 0
        self._committed: dict[Place, dict[Entry, None]] = {}
        """The records that were seen below a leader's high watermark. Some are lost by now."""
        self._read_up_to: dict[Partition, Offset] = {}
        self._followed: dict[Partition, tuple[Offset, Epoch]] = {}
        """Each replica's last high watermark, and the last epoch of its log then."""
        self._inactive_at_s: dict[NodeId, float] = dict.fromkeys(BROKERS, 0.0)

    def create_topics(self) -> None:
        for name, configs in self.topics.items():
            on = BROKERS[:1] if name == SINGLE else BROKERS
            self.world.controllers.create_topic(name, PARTITIONS, configs, on)

    def create_again(self) -> None:
        if any(broker.active for broker in self.world.controllers.image.brokers.values()):
            self.world.controllers.delete_topic(AGAIN)
            self.world.controllers.create_topic(AGAIN, PARTITIONS, self.topics[AGAIN])

    def start(self) -> None:
        self.world.go_on(self._watch())
        for topic in self.topics:
            self.world.go_on(self._write(topic))

    def describe(self) -> str:
        offline = [str(place.name) for place, row in self._rows() if row.leader < 0]
        return f"{self._kept} flushed ends kept, without a leader: {offline}"

    async def _write(self, topic: str) -> None:
        client = Client(self.world)
        for number in count():
            record = NewRecord(b"value %d" % number, key=b"%d" % (number // VALUES_A_KEY))
            await asyncio.gather(*(client.append(at, topic, [record]) for at in range(PARTITIONS)))
            await asyncio.sleep(self.world.rng.uniform(0, PAUSE_S_MAX))
            if not self._is_writing:
                return

    def _rows(self) -> Iterator[tuple[Place, PartitionImage]]:
        for topic in self.world.controllers.image.topics.by_id.values():
            for row in topic.partitions:
                yield Place(topic.topic_id, TopicPartition(topic.name, row.partition)), row

    def _replica(self, place: Place, node_id: NodeId) -> Partition | None:
        broker = self.world.brokers.get(node_id)
        found = broker.replicas.partition(*place.name) if broker and broker.replicas else None
        return found if found and found.usable and found.topic_id == place.topic_id else None

    def _leader(self, place: Place, row: PartitionImage) -> Partition | None:
        found = self._replica(place, row.leader)
        return found if found and found.leader_epoch == row.leader_epoch else None

    # What must hold.

    def before_power_failure(self) -> None:
        """Note what must survive it. Reads no file, since it may be called in a file operation."""
        self._check_leaders()
        known_since_s = self.world.loop.time() - KNOWN_S
        for place, row in self._rows():
            replicas = {node_id: self._replica(place, node_id) for node_id in row.isr}
            in_sync = {
                node_id: replica
                for node_id, replica in replicas.items()
                if replica and replica.leader_epoch == row.leader_epoch
            }
            for node_id, replica in in_sync.items():
                manager = self.world.brokers[node_id].replicas
                assert manager is not None, "it has a replica"
                end = min(
                    manager._log_directory.checkpoint_files.recovery_point(place.name),
                    replica.high_watermark,
                )
                if end > 0 and self._inactive_at_s[node_id] < known_since_s:
                    last_epoch = replica.log.epochs.epoch_at(Offset(end - 1))
                    self._owed.setdefault(place, []).append(OffsetAndEpoch(last_epoch, end))

    async def _watch(self) -> None:
        while True:
            for broker in self.world.controllers.image.brokers.values():
                if not broker.active:
                    self._inactive_at_s[broker.broker_id] = self.world.loop.time()
            self._check_leaders()
            for place, row in self._rows():
                self._check_guard(place, row)
                if place.name.topic == LATEST and (leader := self._leader(place, row)):
                    self._note_committed(place, leader)
            await asyncio.sleep(WATCH_S)

    def _check_leaders(self) -> None:
        for place, row in self._rows():
            leader = self._leader(place, row)
            for end in self._owed.pop(place, ()) if leader else ():
                if leader and not leader.log.epochs.holds(end):
                    why = f"broker {row.leader} leads {place.name} without the flushed {end}"
                    self.world.found(AssertionError(why))
                self._kept += 1

    def _check_guard(self, place: Place, row: PartitionImage) -> None:
        """A replica drops committed records only after an election that is marked as unclean."""
        for node_id in row.replicas:
            if replica := self._replica(place, node_id):
                before, last_epoch = self._followed.get(replica, (0, 0))
                assert replica.high_watermark >= before or row.unclean_epoch > last_epoch, (
                    f"broker {node_id} has dropped committed records of {place.name}"
                )
                self._followed[replica] = replica.high_watermark, replica.log.epochs.last_epoch

    def _note_committed(self, place: Place, leader: Partition) -> None:
        start = self._read_up_to.get(leader, leader.log_start_offset)
        seen = self._committed.setdefault(place, {})
        seen.update(dict.fromkeys(_entries(leader.log, start, leader.high_watermark)))
        self._read_up_to[leader] = leader.high_watermark

    async def judge(self) -> None:
        self._is_writing = False
        end_s = self.world.loop.time() + END_S
        while not all(self._is_in_sync(place, row) for place, row in self._rows()):
            self.world.check()
            assert self.world.loop.time() < end_s, f"it does not go on: {self.describe()}"
            await asyncio.sleep(0.3)
        self._check_leaders()
        for place, row in self._rows():
            logs = [it.log for node_id in row.replicas if (it := self._replica(place, node_id))]
            contents = [_entries(log, log.log_start_offset, log.end_offset) for log in logs]
            if place.name.topic == LATEST:
                for log, entries in zip(logs, contents, strict=True):
                    self._judge_keys(place, log, entries)
                continue
            assert all(entries == contents[0] for entries in contents), f"{place.name} differs"
            offsets = [entry.offset for entry in contents[0]]
            assert offsets == list(range(logs[0].end_offset)), f"{place.name} has holes"
        self.world.check()

    def _is_in_sync(self, place: Place, row: PartitionImage) -> bool:
        replicas = [self._replica(place, node_id) for node_id in row.replicas]
        ends = {it and (it.log.epochs.end, it.high_watermark, it.leader_epoch) for it in replicas}
        return len(row.isr) == len(row.replicas) and all(replicas) and len(ends) == 1

    def _judge_keys(self, place: Place, log: Log, entries: list[Entry]) -> None:
        """Unless the end of the log was lost with it, a record or a later one has its key."""
        latest = {entry.key: entry.offset for entry in entries}
        for offset, epoch, key in self._committed.get(place, ()):
            if log.epochs.holds(OffsetAndEpoch(epoch, Offset(offset + 1))):
                assert latest.get(key, -1) >= offset, f"{place.name} has lost the key {key!r}"


def _entries(log: Log, start: Offset, end: Offset) -> list[Entry]:
    found: list[Entry] = []
    while start < end and (data := log.read_verified(start, 1 << 20, end)):
        for header, batch in iter_batches(data):
            for record in read_records(batch):
                found.append(
                    Entry(Offset(record.offset), Epoch(header.leader_epoch), record.key or b"")
                )
            start = header.next_offset
    return found


class Outlets(Disks):
    """Any machine loses power at any time, whatever the others have."""

    KINDS = (
        *("black_out", "black_out", "black_out_soon", "black_out_soon", "lose_power"),
        *("black_out_with_controllers", "create_before_blackout", "stop_before_blackout"),
        *("start", "start", "start", "start", "fail_start", "kill", "stop", "move", "fail_over"),
        *("restart", "restart", "restart", "restart_slowly", "restart_slowly", "restart_slowly"),
        *("stop_before_blackout", "leave_a_tail", "leave_a_tail"),
        *("wait", "wait", "wait", "wait"),
    )

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        assert isinstance(scenario, PowerFailures)
        self._failures = scenario
        self._is_healed = False

    def heal(self) -> None:
        self._is_healed = True
        super().heal()

    def _wait(self) -> None:
        """Records are written and flushed."""

    def _restart_slowly(self) -> None:
        self.world.go_on(self._start_in_turn())

    async def _start_in_turn(self) -> None:
        for node_id in self.world.rng.sample(BROKERS, len(BROKERS)):
            if not self.world.brokers[node_id].is_up:
                self.world.brokers[node_id].start()
                await asyncio.sleep(self.world.rng.uniform(0, 0.5))

    def _leave_a_tail(self) -> None:
        """A leader is killed with many records that nobody has copied. The blackout follows."""
        victim = self.world.brokers[self._victim()]
        for partition in victim.replicas or ():
            if partition.name.topic in (LOG, AGAIN):
                batch = build_batch(
                    [NewRecord(b"tail")] * TAIL_RECORDS,
                    base_offset=Offset(0),
                    leader_epoch=Epoch(0),
                    timestamp_ms=victim.clock.wall_ms(),
                )
                with suppress(ApiError):
                    partition.append_as_leader(memoryview(bytearray(batch)), needs_in_sync=False)
                    partition.log.flush()
        victim.end()
        self.world.go_on(self._black_out_within(4.0))

    def _loses_power(self, victim: SimBroker) -> bool:
        self._failures.before_power_failure()
        return self.world.rng.random() < 0.5

    def _lose_power(self) -> None:
        self._failures.before_power_failure()
        self.world.brokers[self._victim()].end(power_lost=True)

    def _black_out(self, but: SimBroker | None = None) -> None:
        self._failures.before_power_failure()
        for broker in self.world.brokers.values():
            if broker is not but:
                broker.end(power_lost=True)

    def _black_out_soon(self) -> None:
        """Between two file operations of one broker, such as those of a compaction."""
        victim = self.world.brokers[self._victim()]

        def with_the_others() -> bool:
            self._black_out(but=victim)
            return True

        if victim.is_up:
            victim.end_after(self.world.rng.randrange(3 * OPERATIONS_MAX), with_the_others)

    def _black_out_with_controllers(self) -> None:
        """They come back first, and do not know that the brokers are down."""
        self._black_out()
        for controller in self.world.quorum.all:
            controller.end(power_lost=True)
        self._restart_controllers()
        if self.world.rng.random() < 0.5:
            self._restart()

    def _create_before_blackout(self) -> None:
        self._failures.create_again()
        self.world.go_on(self._black_out_within(0.3))

    def _stop_before_blackout(self) -> None:
        """The broker that has stopped may have records that all others lose."""
        victim = self.world.brokers[self._victim()]
        victim.stop()
        self.world.go_on(self._return_late(victim))

    async def _return_late(self, late: SimBroker) -> None:
        await self._black_out_within(0.4)
        for broker in self.world.brokers.values():
            if broker is not late and not broker.is_up:
                broker.start()

    async def _black_out_within(self, delay_s: float) -> None:
        await asyncio.sleep(self.world.rng.uniform(0, delay_s))
        if not self._is_healed:
            self._black_out()
