"""A scenario in which machines lose power in the middle of their writes: one, several or all.

Outlets          no committed record may be lost
ReleasedOutlets  disks also forget records, which may be lost as far as `tests.sim.promise` allows

`ledgers` checks that. Each partition gets a leader again, without a person unless a disk was
replaced. Compaction loses no key, and the replicas become identical.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import ClassVar, NamedTuple

from broker.replica.partition import Partition
from klamm.common.errors import ApiError
from klamm.common.ids import LOG_START, Epoch, Offset
from klamm.metadata.image import PartitionImage
from klamm.storage.log import Log
from klamm.storage.record_batch import build_batch, iter_batches, read_records
from klamm.storage.records import NewRecord
from tests.sim.brokers import released
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.client import Client
from tests.sim.brokers.fault_profiles import OPERATIONS_MAX, Disks
from tests.sim.brokers.ledgers import Contents, Ledgers, Place, Record
from tests.sim.brokers.world import BROKERS, END_S, PARTITIONS, BrokersWorld, Scenario
from tests.sim.promise import BrokenPromiseError, Promise

LOG = "log"
SINGLE = "single"
LATEST = "latest"
AGAIN = "again"

SMALL = {"internal.segment.bytes": "500", "index.interval.bytes": "100", "min.insync.replicas": "1"}
COMPACTED = {**SMALL, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}

VALUES_A_KEY = 6
"""After so many values a key is not written again, so that no later one hides its loss."""
TAIL_RECORDS = 20
PAUSE_S_MAX = 0.4
QUIET = 0.02
QUIET_S_MAX = 6.0
"""After this share of its records, a partition is quiet, so that some leaders write nothing."""
WATCH_S = 0.1
RELEASED_DISKS = 0.9
"""The share of disks that forget records in a power failure of `ReleasedOutlets`."""
WRITE_BACK_S = 0.75
"""After this time, the kernel has written what a killed process left in the page cache."""


class Entry(NamedTuple):
    """A record with its key."""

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
        self.ledgers = Ledgers(world)
        self._is_writing = True
        self._committed: dict[Place, dict[Entry, None]] = {}
        """The records that were seen below a leader's high watermark. Some are lost by now."""
        self._read_up_to: dict[Partition, Offset] = {}
        self._followed: dict[Partition, tuple[Offset, Epoch]] = {}
        """Each replica's last high watermark, and the last epoch of its log then."""
        world.before_exit = self._before_exit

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
            for index in range(PARTITIONS):
                self.world.go_on(self._write(topic, index))

    def describe(self) -> str:
        owed = sum(len(account.ledger.debts) for _, account in self.ledgers)
        unsettled = {
            str(place.name): account.row
            for place, account in self.ledgers
            if not self._is_in_sync(place, account.row)
        }
        return f"{owed} committed records kept, not in sync: {unsettled}"

    async def _write(self, topic: str, index: int) -> None:
        rng = self.world.rng
        client = Client(self.world)
        for number in count():
            record = NewRecord(b"value %d" % number, key=b"%d" % (number // VALUES_A_KEY))
            await client.append(index, topic, [record])
            pause_s_max = QUIET_S_MAX if rng.random() < QUIET else PAUSE_S_MAX
            await asyncio.sleep(rng.uniform(0, pause_s_max))
            if not self._is_writing:
                return

    def _before_exit(self, broker: SimBroker) -> None:
        self.ledgers.look()
        self.world.loop.spawn("world", self.world.watched(_write_back(broker, broker.machine)))

    # What must hold.

    async def _watch(self) -> None:
        while True:
            self.ledgers.look()
            for place, account in self.ledgers:
                self._check_guard(place, account.row)
                leader = self.ledgers.replica(place, account.row.leader)
                if leader and place.name.topic == LATEST:
                    self._note_committed(place, leader)
            await asyncio.sleep(WATCH_S)

    def _check_guard(self, place: Place, row: PartitionImage) -> None:
        """A replica drops committed records only after an election that is marked as unclean."""
        for node_id in row.replicas:
            if replica := self.ledgers.replica(place, node_id):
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
        while not all(self._is_in_sync(place, account.row) for place, account in self.ledgers):
            self.world.check()
            if self.world.loop.time() > end_s:
                raise BrokenPromiseError(Promise.SETTLING, self.describe())
            for place, account in self.ledgers:
                if account.has_new_disk and self.ledgers.is_stuck(account):
                    await self.world.operate(partial(self.ledgers.elect, place))
            await asyncio.sleep(0.3)
        self.ledgers.look()
        for place, account in self.ledgers:
            replicas = (self.ledgers.replica(place, node_id) for node_id in account.row.replicas)
            self._judge_logs(place, [replica.log for replica in replicas if replica])
        self.world.check()

    def _is_in_sync(self, place: Place, row: PartitionImage) -> bool:
        replicas = [self.ledgers.replica(place, node_id) for node_id in row.replicas]
        states = {
            (replica.log.end_offset, replica.high_watermark, replica.leader_epoch)
            for replica in replicas
            if replica
        }
        is_full = len(row.isr) == len(row.replicas) and not row.is_reassigning
        return is_full and all(replicas) and len(states) == 1

    def _judge_logs(self, place: Place, logs: list[Log]) -> None:
        if place.name.topic == LATEST:
            for log in logs:
                self._judge_keys(place, log)
            return
        start = max(log.log_start_offset for log in logs)
        contents = [_entries(log, start, log.end_offset) for log in logs]
        assert all(entries == contents[0] for entries in contents), f"{place.name} differs"
        offsets = [entry.offset for entry in contents[0] if entry.offset >= start]
        assert offsets == list(range(start, logs[0].end_offset)), f"{place.name} has holes"

    def _judge_keys(self, place: Place, log: Log) -> None:
        """Unless the end of the log was lost with it, a record or a later one has its key.

        The exception "a key whose last value was given up": a replica may have compacted its log by
        a committed record that was lost all the same.
        """
        latest = {entry.key: entry.offset for entry in _entries(log, LOG_START, log.end_offset)}
        contents = Contents((log.epochs,))
        given_up = {
            key: offset
            for offset, epoch, key in sorted(self._committed.get(place, ()))
            if Record(offset, epoch) not in contents
        }
        for offset, epoch, key in self._committed.get(place, ()):
            if Record(offset, epoch) in contents and given_up.get(key, -1) < offset:
                assert latest.get(key, -1) >= offset, f"{place.name} has lost the key {key!r}"


async def _write_back(broker: SimBroker, machine: int) -> None:
    """The kernel writes what a process has left in the page cache, unless the power fails first."""
    await asyncio.sleep(WRITE_BACK_S)
    if broker.machine == machine:
        broker.files.write_back()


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

    KINDS: tuple[str, ...] = (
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
        self._ledgers = scenario.ledgers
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
                    partition.append_as_leader(memoryview(bytearray(batch)), requires_min_isr=False)
                    partition.log.flush()
        victim.end()
        self.world.go_on(self._black_out_within(4.0))

    def _loses_power(self) -> bool:
        loses_power = self.world.rng.random() < 0.5
        if loses_power:
            self._ledgers.before_power_failure()
        return loses_power

    def _lose_power(self) -> None:
        self._cut_power([self.world.brokers[self._victim()]])

    def _black_out(self) -> None:
        self._cut_power(list(self.world.brokers.values()))

    def _cut_power(self, victims: Sequence[SimBroker]) -> None:
        self._ledgers.before_power_failure()
        for victim in victims:
            victim.end(power_lost=True)

    def _black_out_soon(self) -> None:
        """Between two file operations of one broker, such as those of a compaction."""
        victim = self.world.brokers[self._victim()]

        def with_the_others() -> bool:
            self._black_out()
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


class ReleasedOutlets(Outlets):
    """Most power failures leave the disks as the released version would have. The others meet the
    present version, as during an upgrade."""

    def _cut_power(self, victims: Sequence[SimBroker]) -> None:
        forgetful = [
            victim
            for victim in victims
            if victim.has_power and self.world.rng.random() < RELEASED_DISKS
        ]
        super()._cut_power(victims)
        with self._ledgers.forgetting([victim.id for victim in forgetful]):
            for victim in forgetful:
                released.forget(victim, self.world.rng)
