"""A scenario for disks that are slow, hang or fail. Each fault lasts while writes with acks=all
have to go on; see "Slow and failed disks" in docs/explanation/guarantees.md.

slow_replay     consumers replay old records from a slow disk: no write waits, nobody is fenced
hang            reads hang on one broker: it is fenced, and the replay goes on with another one
all_hang        all disks hang, and recover: nobody exits
log_fails       one log fails, on a leader or a follower: the replica leaves the ISR
disk_fails      a disk fails: its broker exits, and is not trusted after the disk is mounted again
all_disks_fail  all disks fail, and are mounted again: leaders return without a person
"""

import asyncio
import errno
from functools import partial
from itertools import count
from math import inf
from pathlib import Path

from broker.replica.manager import HANG_MS
from klamm.metadata.image import PartitionImage
from klamm.storage.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT
from klamm.storage.records import NewRecord
from tests.sim import threads
from tests.sim.brokers.broker import DATA, SimBroker
from tests.sim.brokers.client import Client
from tests.sim.brokers.outages import TOPIC, Outages, Writer
from tests.sim.brokers.world import BROKERS, BrokersWorld

OLD = "old"
OLD_RECORDS = 16
"""The topic that is replayed has one partition, which needs all three replicas in sync."""

WRITE_S = 1.0
FAILOVER_S = 3.0
"""The longest write while a disk is slow or hangs, and after a failure."""
SLOW_S = 4.0
"""The time for each read of a slow disk."""
SLOW_SYNC_S = 2.0, 5.0
"""The times for each fsync of a slow disk. Two of the longer ones take more than a hang."""
FENCED_S = HANG_MS / 1_000 + 2


class PatientWriter(Writer):
    """Writes to one partition with acks=all, and notes how long it has to wait."""

    passing = Client.passing

    def __init__(self, world: BrokersWorld, index: int) -> None:
        super().__init__(world, index)
        self._began_s = world.loop.time()
        self._longest_s = 0.0

    async def run(self) -> None:
        loop = self.world.loop
        for number in count():
            await self.append(self.index, TOPIC, [NewRecord(b"%d" % number)])
            self.acked.append(b"%d" % number)
            self._longest_s = max(self._longest_s, loop.time() - self._began_s)
            pause_s = self.world.rng.uniform(0, 1)
            self._began_s = loop.time() + pause_s
            await asyncio.sleep(pause_s)

    def take_longest_s(self) -> float:
        """The longest write since the last call, including the one under way."""
        longest_s = max(self._longest_s, self.world.loop.time() - self._began_s)
        self._longest_s = 0.0
        return longest_s


class SickDisks(Outages):
    KINDS = (
        *("slow_replay", "hang", "all_hang", "log_fails", "log_fails"),
        *("disk_fails", "all_disks_fail", "slow_syncs", "one_sync_hangs", "all_syncs_hang"),
    )

    def __init__(self, world: BrokersWorld) -> None:
        super().__init__(world)
        self._writers = [PatientWriter(world, index) for index in range(len(BROKERS))]
        self.writers = list(self._writers)
        self._hanging: set[SimBroker] = set()  # For membership only.
        self._old_read_s = 0.0
        self._sync_s: dict[tuple[SimBroker, str], float] = {}
        """How long a broker's fsyncs take in the directories whose names start with a prefix."""
        # Kafka's default, so that no write is rescued by a follower's timeout.
        world.settings["replica_lag_time_max_ms"] = "30000"
        world.settings["replica_high_watermark_checkpoint_interval_ms"] = "5000"
        world.settings["log_retention_check_interval_ms"] = "5000"
        for broker in world.brokers.values():
            broker.files.before_load = partial(self._wait_for_disk, broker)
            broker.files.before_sync = partial(self._wait_for_sync, broker)

    def create_topics(self) -> None:
        self.world.controllers.create_topic(TOPIC, len(BROKERS), {"min.insync.replicas": "2"})
        self.world.controllers.create_topic(OLD, 1, {"min.insync.replicas": "3"})

    async def _cause_faults(self) -> None:
        client = Client(self.world)
        for number in range(OLD_RECORDS):
            await client.append(0, OLD, [NewRecord(b"%d" % number * 200)])
        await super()._cause_faults()

    def _wait_for_disk(self, broker: SimBroker, path: Path) -> None:
        while broker in self._hanging:
            threads.pause(0.1)
        threads.pause(self._old_read_s if path.parent.name.startswith(OLD) else 0.005)

    def _wait_for_sync(self, broker: SimBroker, path: Path) -> None:
        """Only threads wait. The fsyncs of `threads.MAY_SYNC` take no time."""
        began_s = self.world.loop.time()
        threads.wait_while(
            lambda: any(
                one is broker
                and path.parent.name.startswith(prefix)
                and self.world.loop.time() < began_s + duration_s
                for (one, prefix), duration_s in self._sync_s.items()
            )
        )

    def _heal(self) -> None:
        super()._heal()
        self._sync_s.clear()
        self._hanging.clear()
        self._old_read_s = 0.0

    async def _cause(self, kind: str) -> None:
        await self._wait_for(lambda: len(self._old().isr) == len(BROKERS))
        for writer in self._writers:
            writer.take_longest_s()
        await super()._cause(kind)

    def _check_writes(self, limit_s: float) -> None:
        longest_s = max(writer.take_longest_s() for writer in self._writers)
        assert longest_s <= limit_s, f"a write has waited {longest_s:.1f} s: {self._rows()}"

    def _old(self) -> PartitionImage:
        topic = self.world.controllers.image.topics.named(OLD)
        assert topic is not None
        return topic.partitions[0]

    def _is_fenced(self, broker: SimBroker) -> bool:
        return self.world.controllers.image.brokers[broker.id].fenced

    def _replay(self, start: int = 0) -> "asyncio.Task[None]":
        async def read_to_end() -> None:
            client = Client(self.world)
            client.fetch_bytes = 200
            position = start
            while position < OLD_RECORDS:
                _, position = await client.read(OLD, 0, position)

        return asyncio.create_task(self.world.watched(read_to_end()))

    # Slow and hanging disks.

    async def _slow_replay(self) -> None:
        """More consumers than threads read old records, and the ends of all logs are evicted."""
        broker = self.world.brokers[self._old().leader]
        self._old_read_s = SLOW_S
        broker.files.waited_for.clear()
        broker.files.evict()
        replays = [self._replay(start) for start in range(OLD_RECORDS)]
        for _ in range(6):
            await asyncio.sleep(2)
            broker.files.evict()
            assert not self._is_fenced(broker), "a disk that makes progress has fenced its broker"
        self._check_writes(WRITE_S)
        assert not broker.files.waited_for, f"the event loop has read {broker.files.waited_for}"
        self._heal()
        await asyncio.gather(*replays)

    async def _hang(self) -> None:
        broker = self.world.brokers[self._old().leader]
        self._hanging.add(broker)
        broker.files.evict(OLD)
        replay = self._replay()
        await self._wait_for(lambda: self._is_fenced(broker), FENCED_S)
        await self._wait_for(replay.done, 10)
        assert self._is_fenced(broker), "it is unfenced while its disk hangs"
        self._check_writes(FAILOVER_S)

    async def _all_hang(self) -> None:
        brokers = self.world.brokers.values()
        processes = [broker.process for broker in brokers]
        self._hanging.update(brokers)
        for broker in brokers:
            broker.files.evict()
        replay = self._replay()
        await asyncio.sleep(self.world.rng.uniform(1, 2 * FENCED_S))
        self._heal()
        await self._wait_for(replay.done)
        assert [broker.incarnation for broker in brokers] == processes, "a broker has exited"

    async def _slow_syncs(self) -> None:
        """Each fsync of a log is slow, and together they take longer than a hang."""
        broker = self._any_broker()
        self._sync_s[broker, TOPIC] = sync_s = self.world.rng.choice(SLOW_SYNC_S)
        replicas = [one for one in broker.replicas or () if one.name.topic == TOPIC]
        before = [replica.high_watermark for replica in replicas]
        for _ in range(round(FENCED_S * sync_s)):
            await asyncio.sleep(0.5)
            assert not self._is_fenced(broker), "a disk whose fsyncs return has fenced its broker"
        for replica, offset in zip(replicas, before, strict=True):  # The clients give up sooner.
            assert replica.high_watermark > offset, "a slow disk has stopped the commits"

    async def _one_sync_hangs(self) -> None:
        """Only the writes to that log wait, until the broker is fenced."""
        broker = self._any_broker()
        self._sync_s[broker, OLD] = inf
        write = asyncio.create_task(
            self.world.watched(self._write_old()), name="a write to the hanging log"
        )
        await asyncio.sleep(HANG_MS / 1_000 - 1)
        self._check_writes(WRITE_S)
        assert not self._is_fenced(broker), "it is fenced before its fsync counts as hanging"
        await self._wait_for(lambda: self._is_fenced(broker), 3)
        await asyncio.sleep(FAILOVER_S)
        self._check_writes(FAILOVER_S)
        self._heal()
        await self._wait_for(write.done)

    async def _write_old(self) -> None:
        await Client(self.world).append(0, OLD, [NewRecord(b"late")])

    async def _all_syncs_hang(self) -> None:
        brokers = self.world.brokers.values()
        processes = [broker.process for broker in brokers]
        self._sync_s.update({(broker, ""): inf for broker in brokers})
        await asyncio.sleep(self.world.rng.uniform(1, 2 * FENCED_S))
        self._heal()
        before = [len(writer.acked) for writer in self._writers]
        await self._wait_for(
            lambda: all(
                len(writer.acked) > acked_count
                for writer, acked_count in zip(self._writers, before, strict=True)
            ),
            10,
        )
        assert [broker.incarnation for broker in brokers] == processes, "a broker has exited"

    # Failed logs and disks.

    async def _log_fails(self) -> None:
        """The log fails when it is flushed, so the replica may have all records at that time."""
        broker = self._any_broker()
        index = self.world.rng.randrange(len(BROKERS))
        operation = self.world.rng.choice(("append", "sync", "sync"))
        broker.files.fail(operation, path=f"{TOPIC}-{index}/", once=False)
        await self._wait_for(lambda: broker.id not in self._rows()[index][1], 5)
        for _ in range(200):
            await asyncio.sleep(0.02)
            assert broker.id not in self._rows()[index][1], "it has rejoined the ISR"
        self._check_writes(FAILOVER_S)
        assert broker.is_up, "one bad log has ended the broker"
        broker.end(power_lost=self.world.rng.random() < 0.5)
        broker.files.heal()
        broker.start()
        await self._wait_for(lambda: broker.id in self._rows()[index][1])
        assert not broker.files.has_dropped_records, (
            "it is in sync with records that no sync writes"
        )

    async def _disk_fails(self) -> None:
        broker = self._any_broker()
        self._fail(broker)
        await self._wait_for(lambda: not broker.is_up, FAILOVER_S)
        assert str(DATA) in broker.exit_reason, broker.exit_reason
        await asyncio.sleep(FAILOVER_S + 1)
        self._check_writes(FAILOVER_S)
        self._mount_again(broker)

    async def _all_disks_fail(self) -> None:
        """As in a power failure, what is not flushed is lost, but nothing that is acknowledged."""
        brokers = list(self.world.brokers.values())
        self.world.rng.shuffle(brokers)
        for broker in brokers:
            self._fail(broker)
        await self._wait_for(lambda: not any(broker.is_up for broker in brokers), FAILOVER_S)
        for broker in reversed(brokers):
            self._mount_again(broker)
            broker.start()
            await asyncio.sleep(self.world.rng.uniform(0, 2))

    def _fail(self, broker: SimBroker) -> None:
        broker.files.fail_whole(self.world.rng.choice((errno.EIO, errno.EROFS)))

    def _mount_again(self, broker: SimBroker) -> None:
        """The page cache is lost, but the boot id stays. The file system writes in order: after
        holes or garbage, or a batch whose epoch has not reached its checkpoint, and without a
        reboot, the broker takes that log for damaged."""
        broker.files.heal()
        broker.files.write_back_contents(LEADER_EPOCH_CHECKPOINT)
        broker.files.crash(self.world.rng, is_ordered=True)

    async def _check_at_end(self) -> None:
        for writer in self._writers:
            lost = set(writer.acked) - await self._stored(writer.index)
            assert not lost, f"lost: {sorted(lost)}"
