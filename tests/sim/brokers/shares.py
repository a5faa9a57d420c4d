"""A scenario of a share group (KIP-932), whose members take records from the leaders of partitions
and acknowledge them. The logs have every kind of batch; see `share_writers`.

Only records are acquired. Every record that compaction must keep is accepted or rejected, and none
comes again after that is confirmed. While a leader is in office, no record is with two members.
Rejected records become dead letters, and the group reaches the end of each partition.
"""

import asyncio
from collections.abc import Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
)
from klamm.storage.records import NewRecord
from tests.sim.brokers.applications import IN, Transactional
from tests.sim.brokers.copies import COMPACTED, IN_SYNC
from tests.sim.brokers.groups import GroupScenario
from tests.sim.brokers.share_history import DELIVERIES_MAX, LOCK_S, History, term_of
from tests.sim.brokers.share_members import ShareMember
from tests.sim.brokers.share_writers import UNIQUE, MixedWriter
from tests.sim.brokers.world import END_S, PARTITIONS

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

GROUP = "workers"
DEAD = "dlq.in"

LATE_S = 0.0, 0.0, 4.0, 8.0
"""When the first members begin. If they are late, compaction is ahead of them."""

PATIENCE_S = 15.0
"""Dead letters must outlast faults of this length. After longer ones, they may be given up."""

CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "share.record.lock.duration.ms": f"{LOCK_S * 1_000:.0f}",
    "share.delivery.count.limit": str(DELIVERIES_MAX),
    "errors.deadletterqueue.topic.name": DEAD,
    "errors.deadletterqueue.copy.record.enable": "true",
}


class Shares(GroupScenario):
    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {
        IN: {**COMPACTED, "cleanup.policy": "compact,delete"},
        DEAD: {**IN_SYNC, "errors.deadletterqueue.group.enable": "true"},
        TRANSACTIONS_TOPIC: COMPACTED,
        OFFSETS_TOPIC: {**COMPACTED, "internal.segment.bytes": "3000"},
    }

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world, [GROUP])
        self.histories = [History(world, index) for index in range(PARTITIONS)]
        self._members: dict[int, ShareMember] = {}
        self._starts = [0] * PARTITIONS
        """Where the group continues in each partition."""
        self._unfinished = set(range(PARTITIONS))
        self._writers = [MixedWriter(world, index) for index in range(PARTITIONS)]
        self._is_read_committed = world.rng.random() < 0.7
        self._begin_s = world.rng.choice(LATE_S)

    def create_topics(self) -> None:
        # First: a broker that knows the topic, but not yet the configs, would begin at its end.
        isolation = "read_committed" if self._is_read_committed else "read_uncommitted"
        configs = {**CONFIGS, "share.isolation.level": isolation}
        self.world.controllers.configure(ResourceType.GROUP, GROUP, configs)
        super().create_topics()

    def start(self) -> None:
        for writer in self._writers:
            self.world.go_on(writer.run())
        super().start()

    def run_member(self, group: str, number: int) -> Coroutine[Any, Any, None]:
        self._members[number] = ShareMember(self.world, group, self.histories)
        return self._run_late(self._members[number])

    async def _run_late(self, member: ShareMember) -> None:
        await asyncio.sleep(max(0, self._begin_s - self.world.loop.time()))
        await member.run()

    def kill(self, group: str, number: int) -> None:
        super().kill(group, number)
        if self.world.rng.random() < 0.5:  # Otherwise its machine is lost.
            self._members[number].close_connections()

    def describe(self) -> str:
        accepted = [len(history.accepting) for history in self.histories]
        return f"{accepted} records accepted, continues at {self._starts}"

    def check(self) -> None:
        partition = partition_of(GROUP, PARTITIONS)
        for broker_id, broker in self.world.brokers.items():
            if broker.groups and term_of(self.world, broker_id, OFFSETS_TOPIC, partition):
                for (_, index), stored in broker.groups.deliveries(GROUP).items():
                    self.histories[index].check(stored)

    async def judge(self) -> None:
        healed_s = self.world.loop.time()
        end_s = healed_s + END_S
        admin = Transactional(self.world)
        while self._unfinished:
            self.world.check()
            self.check()
            assert self.world.loop.time() < end_s, f"it does not go on: {self.describe()}"
            await asyncio.sleep(0.3)
            await self._ask(admin)
        for index in range(PARTITIONS):
            offsets = range(self._writers[index].deleted_before, self._starts[index])
            kept = await self._read(IN, index, offsets)
            self._judge_records(index, offsets, kept)
            await self._judge_dead_letters(index, kept, healed_s - PATIENCE_S)
        self.world.check()

    def _judge_records(self, index: int, offsets: range, kept: Mapping[int, bytes]) -> None:
        """Compare the deliveries with what a consumer reads."""
        history = self.histories[index]
        # Each replica compacts by itself, so a former leader may have removed the other records.
        unique = {offset for offset, value in kept.items() if value.startswith(UNIQUE)}
        lost = sorted(unique - history.accepting - history.rejecting - history.given_up)
        assert not lost, f"nobody has acknowledged the records {lost} of partition {index}"
        for offset, value in history.values.items():
            name = f"record {offset} of partition {index}"
            assert kept.get(offset, value) == value, f"{name} was delivered as {value!r}"
            if self._is_read_committed and offset in offsets and value.startswith(UNIQUE):
                assert value in kept.values(), f"{name} was delivered, and is not committed"

    async def _judge_dead_letters(
        self, index: int, kept: Mapping[int, bytes], since_s: float
    ) -> None:
        history = self.histories[index]
        end = await Transactional(self.world).append(index, DEAD, [NewRecord(None)])
        letters = set((await self._read(DEAD, index, range(end))).values())
        allowed = {history.values.get(offset) for offset in history.rejecting | history.given_up}
        assert letters <= {*allowed, b""}, f"nobody has rejected {letters - allowed}"
        for offset, rejected_s in history.rejected_s.items():
            # As in Kafka, a late rejection succeeds without effect if another member has accepted
            # the record, and the group's start offset has passed it.
            if rejected_s >= since_s and offset in kept and offset not in history.accepting:
                value = kept[offset]
                assert value in letters, f"{value!r} of partition {index} has no dead letter"

    async def _read(self, topic: str, index: int, offsets: range) -> dict[int, bytes]:
        """The values of the committed records at these offsets."""
        consumer = Transactional(self.world)
        values: dict[int, bytes] = {}
        position = offsets.start
        while position < offsets.stop:
            records, position = await consumer.read(topic, index, position)
            values |= {record.offset: record.value for record in records}
        return {offset: value for offset, value in values.items() if offset in offsets}

    async def _ask(self, admin: Transactional) -> None:
        groups = [DescribeShareGroupOffsetsRequestGroup(group_id=GROUP, topics=None)]
        request = DescribeShareGroupOffsetsRequest(groups=groups)
        key = ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS
        answer = await admin.coordinate(OFFSETS_TOPIC, GROUP, key, 1, request, _of_described)
        for topic in answer.groups[0].topics:
            for row in topic.partitions:
                self._starts[row.partition_index] = row.start_offset
                writer = self._writers[row.partition_index]
                if writer.is_done and row.start_offset > writer.last_offset and row.lag == 0:
                    self._unfinished.discard(row.partition_index)


def _of_described(answer: Any) -> Iterable[int]:
    (group,) = answer.groups
    return group.error_code, *(row.error_code for topic in group.topics for row in topic.partitions)
