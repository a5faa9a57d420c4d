"""Flips one bit on one disk, in every place of a small partition, and checks that it costs nothing.

python -m tests.sim.brokers.flips                                   all cases
python -m tests.sim.brokers.flips "all killed/leader/last epoch" 24  one case, with logs

    segment 0                 segment 4
    │ first  │ aborted │      │ abort  │ committed │ commit │ plain │ last │
    │ 0 1 2  │ 3       │      │ 4      │ 5 6       │ 7      │ 8 9   │ 10 11│
      └ deleted                 └ "middle"                            └ in a later leader epoch

A case has a moment at which the bit flips (`MOMENTS`), the role of the damaged replica (`ROLES`), a
place (`PLACES`), and the number of a bit in this place.

With three replicas, no acknowledged record may be lost, no aborted one may be read, and all
replicas must become equal again without a person. With one replica, nothing may be deleted, all
other batches must be served, and producers must be able to go on.
"""

import argparse
import asyncio
import logging
import random
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from broker.replica import producer_state, verification
from broker.replica.context import PartitionFetchParams
from broker.replica.partition import Partition
from broker.replica.producer_state import Marker
from klamm.common.errors import KlammError
from klamm.common.ids import Epoch, NodeId, Offset
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import PartitionImage
from klamm.storage import log, segment_indexes
from klamm.storage.record_batch import HEADER_BYTES, build_batch, iter_batches
from klamm.storage.records import NewRecord
from klamm.telemetry import logs
from tests.sim.brokers.broker import DATA, SimBroker
from tests.sim.brokers.client import Client, RefusedError
from tests.sim.brokers.world import BROKERS, BrokersWorld, FaultProfile, Scenario
from tests.sim.loop import SimulatedLoop

TOPIC = "orders"
DIRECTORY = DATA / f"{TOPIC}-0"
LOG_START = 1
PRODUCER_ID = 7
MONTH_MS = 30 * 86_400_000
SAMPLE_SIZE = 10
WAIT_S = 20.0
"""Simulated seconds within which each step must end."""

RUNNING = "running"
STOPPED = "stopped"
KILLED = "killed"
ALL_KILLED = "all killed"
MOMENTS = (RUNNING, STOPPED, KILLED, ALL_KILLED)

LEADER = "leader"
FOLLOWER = "follower"
ALONE = "only replica"
ROLES = (LEADER, FOLLOWER, ALONE)

BATCHES = {"first": 0, "middle": 2, "plain": 5, "last": 6}
FIELDS = {
    "offset": range(64),
    "length": range(64, 96),
    "epoch": range(96, 128),
    # The checksum covers the other fields. One bit of each, which changes its meaning.
    **{
        field: range(8 * byte + bit, 8 * byte + bit + 1)
        for field, byte, bit in (
            ("magic", 16, 0),
            ("checksum", 20, 0),
            ("attributes", 22, 4),
            ("last offset delta", 26, 0),
            ("base timestamp", 29, 0),
            ("max timestamp", 37, 0),
            ("producer id", 50, 0),
            ("producer epoch", 52, 0),
            ("sequence", 56, 0),
            ("count", 60, 0),
            ("payload", 69, 0),
        )
    },
}
"""The bits of each field, counted from the start of the batch."""

COMPACTION_FILE = "cleaner-offset-checkpoint"
FILES = {
    **{
        DIRECTORY / f"{base:020d}.{suffix}": value
        for base in (0, 4)
        for suffix, value in (("index", rb"(?s).{8}"), ("timeindex", rb"(?s).{3}"))
    },
    DIRECTORY / "leader-epoch-checkpoint": rb"\n0*[1-9]",
    DIRECTORY / "partition.metadata": rb"topic_id: .",
    DIRECTORY / "producers.snapshot": rb'"end_offset":\d',
    DIRECTORY / COMPACTION_FILE: rb"\d \d",
    DATA / "replication-offset-checkpoint": rb"orders 0 \d",
    DATA / "recovery-point-offset-checkpoint": rb"orders 0 \d",
    DATA / "log-start-offset-checkpoint": rb"orders 0 \d",
    DATA / "flushed-logs": rb'"orders-0","\d',
    DATA / "boot-id": rb"\d",
    DATA / "history-id": rb"[\w-]{5}",
    DATA / "broker-epoch": rb'"brokerEpoch": \d',
    DATA / ".kafka_cleanshutdown": rb'"brokerEpoch": \d',
}
"""The other files, each with a pattern that ends at a byte of an important value. Bits flip in that
byte, in the first one, and in the last one."""
FAR_BYTE = 5
"""In an offset index also in this one, so that the first entry points beyond the segment."""

PLACES = {
    **{f"{batch} {field}": len(bits) for batch in BATCHES for field, bits in FIELDS.items()},
    **{path.name: 4 if path.suffix == ".index" else 3 for path in FILES},
}
"""The name of each place, and how many of its bits are flipped."""


class Case(NamedTuple):
    moment: str
    role: str
    place: str
    bit: int

    @property
    def profile(self) -> str:
        return f"{self.moment}/{self.role}/{self.place}"


def cases() -> Iterator[Case]:
    for moment in MOMENTS:
        for role in ROLES:
            for place, bits in PLACES.items():
                exists = place != ".kafka_cleanshutdown" or moment == STOPPED
                if exists and (moment, role) != (ALL_KILLED, ALONE):
                    yield from (Case(moment, role, place, bit) for bit in range(bits))


class FlipWorld(BrokersWorld):
    """Brokers look for expired records often, so that a damaged timestamp has an effect."""

    def config(self, node_id: NodeId, **settings: str) -> BrokerConfig:
        return replace(super().config(node_id, **settings), log_retention_check_interval_ms=100)


class Flip(Scenario):
    """One case. The damaged broker is always the first one."""

    def __init__(self, world: BrokersWorld, case: Case) -> None:
        super().__init__(world)
        self.case = case
        self.victim, self.second, self.third = world.brokers.values()
        self.acknowledged: dict[int, bytes] = {}
        """The values that a read_committed consumer must get, by offset."""
        self.waits_for = ""
        self._is_compacted = case.place == COMPACTION_FILE
        """Each replica compacts its log at another time, so their files cannot be compared."""

    def create_topics(self) -> None:
        replicas = BROKERS[:1] if self.case.role == ALONE else BROKERS
        configs = {
            "min.insync.replicas": str(min(2, len(replicas))),
            "internal.segment.bytes": "500",
            "index.interval.bytes": "100",
        }
        if self._is_compacted:
            configs["cleanup.policy"] = "compact"
        self.world.controllers.create_topic(TOPIC, 1, configs, replicas)

    def describe(self) -> str:
        return f"waiting for {self.waits_for}; {self.image}"

    async def judge(self) -> None:
        if self.case.role == ALONE:
            await self._with_one_replica()
        else:
            await self._with_three_replicas()
        self.world.check()

    # The two courses of events.

    async def _with_three_replicas(self) -> None:
        victim = self.victim
        second = self.second
        third = self.third
        moment = self.case.moment
        await self._until("the start", lambda: len(self.image.isr) == 3)
        if moment == RUNNING:
            await self._end(third)  # It will copy the damaged batch from the running broker.
        await self._fill(victim if self.case.role == LEADER else second, via=(second, victim))
        if moment == ALL_KILLED:
            # The last one to be fenced is the last known leader.
            for broker in sorted((victim, second, third), key=lambda b: b.id == self.image.leader):
                broker.end()
                self.world.controllers.fence(broker.id)
        elif moment != RUNNING:
            await self._end(victim)
        self._flip()
        self.world.go_on(self._read_again_and_again())
        if moment == RUNNING:
            self.world.controllers.move_leader(TOPIC, 0, victim.id)
        elif moment == ALL_KILLED:
            # It runs alone for a while, and saves whatever it has made of its log.
            await self._start(victim)
            await asyncio.sleep(0.3)
            await self._end(victim, in_order=True)
            await self._start(victim)
        else:
            # A leader epoch without records, which a damaged epoch may be mistaken for.
            await self._lead(third, second, third)
            await self._append(b"while it is down")
        for broker in (victim, third, second):
            if not broker.is_up:
                await self._start(broker)
        await self._until("equal replicas", self._are_replicas_equal)
        await self._append(b"afterwards")
        # What the broker has derived from its damaged log may only be used after the next start.
        await self._end(victim)
        await self._start(victim)
        await self._until("equal replicas after a restart", self._are_replicas_equal)
        for broker in (victim, second, third):
            await self._lead(broker)
            assert await self._read() == self.acknowledged, f"broker {broker.id} has other records"

    async def _with_one_replica(self) -> None:
        victim = self.victim
        await self._fill(victim, via=())
        end_offset: int = self.leader.log.end_offset
        if self.case.moment != RUNNING:
            await self._end(victim)
        before = self._batches(victim)
        self._flip()
        flipped = self._batches(victim, like=before)
        for _ in range(2):
            if not victim.is_up:
                await self._start(victim)
            await self._lead(victim)
            assert await self._append(b"afterwards") == end_offset, "offsets are used again"
            end_offset += 1
            await asyncio.sleep(1.0)
            found = self._batches(victim, like=before)
            if self._is_compacted:
                assert await self._read() == self.acknowledged
            for offset, batch in () if self._is_compacted else before.items():
                kept = found[offset][HEADER_BYTES:] == flipped[offset][HEADER_BYTES:]
                assert kept, f"the records at offset {offset} are no longer on the disk"
                if flipped[offset] == batch:
                    row = PartitionFetchParams(
                        fetch_offset=Offset(max(offset, LOG_START)), max_bytes=1
                    )
                    assert bytes(self.leader.read(row, at_least_one_batch=True).records) == batch
            await self._end(victim)

    # The partition.

    @property
    def image(self) -> PartitionImage:
        topic = self.world.controllers.image.topics.named(TOPIC)
        assert topic is not None
        return topic.partitions[0]

    @property
    def leader(self) -> Partition:
        partition = self._replica(self.image.leader)
        assert partition is not None, "there is a leader"
        return partition

    def _replica(self, node_id: NodeId) -> Partition | None:
        broker = self.world.brokers.get(node_id)
        replicas = None if broker is None else broker.replicas
        return None if replicas is None else replicas.partition(TOPIC, 0)

    async def _fill(self, leader: SimBroker, via: tuple[SimBroker, ...]) -> None:
        """Write the batches of the picture above. All of the broker's files exist afterwards, but
        the last batch is newer than its checkpoints."""
        await self._lead(self.victim)
        await self._append(b"deleted" * 40, b"1", b"2")
        await self._append(b"aborted", sequence=0, age_ms=MONTH_MS)
        self.leader.delete_before(Offset(LOG_START))
        del self.acknowledged[0], self.acknowledged[3]
        if self.case.moment == ALL_KILLED:
            await self._wait_for_checkpoints()  # The next start has to read the marker.
        self.leader.end_transaction(Marker(PRODUCER_ID, 0, False, 0))
        await self._append(b"5", b"6", sequence=1)
        self.leader.end_transaction(Marker(PRODUCER_ID, 0, True, 0))
        await self._append(b"8", b"9")
        if not via:
            await self._end(leader, in_order=True)
            await self._start(leader)
        await self._lead(*via, leader)
        if self.case.moment != ALL_KILLED or not self.case.place.startswith(tuple(BATCHES)):
            await self._wait_for_checkpoints()
        await self._append(b"10", b"11")
        if self.case.moment != ALL_KILLED:
            await asyncio.sleep(0.8)  # Followers learn the high watermark, and save it.
        if self.case.place.endswith("index") and (replica := self._replica(self.victim.id)):
            replica.log.write_indexes()  # The first step of a checkpoint that does not end.
        assert len(self.leader.log.epochs.entries) == len(self.leader.log.readers()) == 2

    async def _wait_for_checkpoints(self) -> None:
        await asyncio.sleep(
            self.world.config(self.victim.id).log_flush_offset_checkpoint_interval_ms / 900
        )

    async def _append(self, *values: bytes, sequence: int | None = None, age_ms: int = 0) -> int:
        """Append a batch with acks=all, and return its offset. With a sequence number, it is part
        of a transaction. The producer does without a coordinator, which would take most of the
        time."""
        await self._until("a leader", self._is_writable)
        leader = self.leader
        is_plain = sequence is None
        batch = build_batch(
            [
                NewRecord(key=b"%d" % (leader.log.end_offset + at), value=value)
                for at, value in enumerate(values)
            ],
            base_offset=Offset(0),
            leader_epoch=Epoch(0),
            timestamp_ms=self.world.clock.wall_ms() - age_ms,
            transactional=not is_plain,
            producer_id=-1 if is_plain else PRODUCER_ID,
            producer_epoch=-1 if is_plain else 0,
            base_sequence=-1 if sequence is None else sequence,
        )
        verification_guard = producer_state.last_marker_offset(leader.producers.table, PRODUCER_ID)
        appended = leader.append_as_leader(memoryview(bytearray(batch)), True, verification_guard)
        await self._until("the commit", lambda: leader.high_watermark >= appended.end_offset)
        self.acknowledged.update(enumerate(values, appended.base_offset))
        return appended.base_offset

    def _is_writable(self) -> bool:
        partition = self._replica(self.image.leader)
        state = None if partition is None else partition.leader
        return state is not None and (
            state.epoch_state.leader_epoch == self.image.leader_epoch
            and len(state.epoch_state.isr) >= state.epoch_state.min_insync
        )

    async def _read(self) -> dict[int, bytes]:
        """What a read_committed consumer gets.

        Raises:
            RefusedError.
        """
        client = Client(self.world)
        found = dict[int, bytes]()
        offset = LOG_START
        while offset <= max(self.acknowledged):
            records, offset = await client.read(TOPIC, 0, offset)
            for record in records:
                # The producer may not have its response yet.
                expected = self.acknowledged.get(record.offset, record.offset > 11 and record.value)
                assert record.value == expected, f"a consumer got {record}"
                found[record.offset] = record.value
        return found

    async def _read_again_and_again(self) -> None:
        while True:
            with suppress(RefusedError):
                await self._read()
            await asyncio.sleep(0.2)

    def _are_replicas_equal(self) -> bool:
        replicas = [self._replica(node_id) for node_id in self.image.isr]
        if len(replicas) < 3 or any(r is None or r.log.damaged_from is not None for r in replicas):
            return False
        contents = {
            b"".join(self._segments(broker).values()) for broker in self.world.brokers.values()
        }
        return len(contents) == 1 or self._is_compacted

    # Brokers.

    async def _until(self, what: str, condition: Callable[[], bool]) -> None:
        self.waits_for = what
        end_s = self.world.loop.time() + WAIT_S
        while not condition():
            self.world.check()
            assert self.world.loop.time() < end_s, f"still {self.describe()}"
            await asyncio.sleep(0.02)

    async def _lead(self, *brokers: SimBroker) -> None:
        """Let these brokers lead, one after the other."""
        for broker in brokers:
            self.world.controllers.move_leader(TOPIC, 0, broker.id)
        last = brokers[-1].id
        await self._until(
            f"leader {last}", lambda: self.image.leader == last and self._is_writable()
        )

    async def _start(self, broker: SimBroker) -> None:
        broker.start()
        controllers = self.world.controllers
        await self._until(
            f"broker {broker.id}", lambda: controllers.image.brokers[broker.id].active
        )

    async def _end(self, broker: SimBroker, *, in_order: bool = False) -> None:
        if in_order or self.case.moment == STOPPED:
            broker.stop()
            await self._until(f"the end of broker {broker.id}", lambda: not broker.is_up)
        else:
            broker.end()
        self.world.controllers.fence(broker.id)

    # Files.

    def _segments(self, broker: SimBroker) -> dict[Path, bytes]:
        names = (name for name in broker.files.list(DIRECTORY) if name.endswith(".log"))
        return {DIRECTORY / name: broker.files.content(DIRECTORY / name) for name in names}

    def _batches(self, broker: SimBroker, like: dict[int, bytes] | None = None) -> dict[int, bytes]:
        """The batches on a disk, by offset. If they may be damaged, `like` says where they are."""
        data = b"".join(self._segments(broker).values())
        if like is None:
            return {header.base_offset: bytes(batch) for header, batch in iter_batches(data)}
        found = {}
        position = 0
        for offset, batch in like.items():
            found[offset] = data[position : position + len(batch)]
            position += len(batch)
        return found

    def _flip(self) -> None:
        files = self.victim.files
        (_, _, place, bit) = self.case
        self.victim.is_damaged = self.victim.is_up  # After a start, it verifies what it sends.
        for path, pattern in FILES.items():
            if path.name == place:
                data = files.content(path)
                value = re.search(pattern, data)
                assert value is not None, f"{path} has no such value: {data!r}"
                files.damage(
                    path,
                    (value.end() - 1, 0, len(data) - 1, FAR_BYTE)[bit],
                    0b1 if "index" in place else 0b10,
                )
                return
        starts = []
        for path, data in self._segments(self.victim).items():
            position = 0
            for header, _ in iter_batches(data):
                starts.append((path, position))
                position += header.size_bytes
        batch, _, field = place.partition(" ")
        (path, position) = starts[BATCHES[batch]]
        (byte, shift) = divmod(FIELDS[field][bit], 8)
        files.damage(path, position + byte, 1 << shift)


def run_case(bit: int, profile: str) -> None:
    """Run one case.

    Args:
        bit: The number of the bit in its place, modulo their count. It is also the seed.
        profile: Moment, role and place, separated by slashes.

    Raises:
        AssertionError: A check failed.
    """
    moment, role, place = profile.split("/")
    case = Case(moment, role, place, bit % PLACES[place])
    loop = SimulatedLoop(random.Random(bit))

    async def main() -> None:
        world = FlipWorld(loop)
        world.network.is_slow = False
        await world.run(Flip(world, case), FaultProfile, rounds=0)

    try:
        with (
            mock.patch.object(verification, "PASS_MS_MIN", 2_000),
            # Otherwise so few records would be one tail, for which no derived file is read.
            mock.patch.object(log, "SAVE_INTERVAL_RECORDS", 1),
            mock.patch.object(segment_indexes, "SAVE_INTERVAL_RECORDS", 1),
        ):
            loop.run_world(main())
    except (AssertionError, KlammError) as error:
        again = f'python -m tests.sim.brokers.flips "{profile}" {bit}'
        raise AssertionError(f"{error}\n{again}") from error.__cause__ or error


def main() -> int:
    parser = argparse.ArgumentParser(description="Flip one bit on one disk, in every place.")
    parser.add_argument("profile", nargs="?", default="", help="a part of MOMENT/ROLE/PLACE")
    parser.add_argument("bit", nargs="?", type=int, help="only this bit of each place")
    parser.add_argument("--seed", type=int, help=f"run a random sample of {SAMPLE_SIZE} cases")
    arguments = parser.parse_args()
    chosen = [
        c for c in cases() if arguments.profile in c.profile and arguments.bit in (None, c.bit)
    ]
    if arguments.seed is not None:
        random.Random(arguments.seed).shuffle(chosen)
        del chosen[SAMPLE_SIZE:]
    if len(chosen) == 1:
        logs.configure(log_format="text", level="INFO", node="simulator")
    else:
        logging.disable()
    failed = 0
    for number, case in enumerate(chosen, 1):
        try:
            run_case(case.bit, case.profile)
        except AssertionError as error:
            failed += 1
            print(error)
        if number % 100 == 0 or number == len(chosen):
            print(f"{number} of {len(chosen)} cases, {failed} failed", flush=True)
    return 1 if failed or not chosen else 0


if __name__ == "__main__":
    sys.exit(main())
