"""A scenario of a share group (KIP-932), whose members take records from the leaders of partitions
and acknowledge them. Every record must be accepted, and none comes again after that. While a leader
is in office, no record is with two members."""

import asyncio
from collections.abc import Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from klamm.common.metadata.records import ResourceType
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
)
from tests.sim.brokers.applications import IN, Transactional, Writer
from tests.sim.brokers.copies import COMPACTED, IN_SYNC
from tests.sim.brokers.groups import GroupScenario
from tests.sim.brokers.share_history import DELIVERIES_MAX, LOCK_S, History, term_of
from tests.sim.brokers.share_members import ShareMember
from tests.sim.brokers.world import END_S, PARTITIONS

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

GROUP = "workers"
COUNT = 20
"""Records in each partition."""

CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "share.record.lock.duration.ms": f"{LOCK_S * 1_000:.0f}",
    "share.delivery.count.limit": str(DELIVERIES_MAX),
}


class Shares(GroupScenario):
    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {
        IN: IN_SYNC,
        OFFSETS_TOPIC: {**COMPACTED, "internal.segment.bytes": "3000"},
    }

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world, [GROUP])
        self.histories = [History(world, index) for index in range(PARTITIONS)]
        self._members: dict[int, ShareMember] = {}
        self._starts = [0] * PARTITIONS
        """Where the group continues in each partition."""

    def create_topics(self) -> None:
        # First: a broker that knows the topic, but not yet the configs, would begin at its end.
        self.world.controllers.configure(ResourceType.GROUP, GROUP, CONFIGS)
        super().create_topics()

    def start(self) -> None:
        for index in range(PARTITIONS):
            self.world.go_on(Writer(self.world, index, COUNT).run())
        super().start()

    def run_member(self, group: str, number: int) -> Coroutine[Any, Any, None]:
        self._members[number] = ShareMember(self.world, group, self.histories)
        return self._members[number].run()

    def kill(self, group: str, number: int) -> None:
        super().kill(group, number)
        self._members[number].close_connections()

    def describe(self) -> str:
        accepted = [len(history.accepting) for history in self.histories]
        return f"{accepted} of {COUNT} records accepted, continues at {self._starts}"

    def check(self) -> None:
        partition = partition_of(GROUP, PARTITIONS)
        for broker_id, broker in self.world.brokers.items():
            if broker.groups and term_of(self.world, broker_id, OFFSETS_TOPIC, partition):
                for (_, index), stored in broker.groups.deliveries(GROUP).items():
                    self.histories[index].check(stored)

    async def judge(self) -> None:
        end_s = self.world.loop.time() + END_S
        admin = Transactional(self.world)
        while self._starts != [COUNT] * PARTITIONS:
            self.world.check()
            self.check()
            assert self.world.loop.time() < end_s, f"it does not go on: {self.describe()}"
            await asyncio.sleep(0.3)
            await self._ask(admin)
        self.world.check()
        for index, history in enumerate(self.histories):
            lost = sorted(set(range(COUNT)) - history.accepting - history.given_up)
            assert not lost, f"nobody has accepted the records {lost} of partition {index}"

    async def _ask(self, admin: Transactional) -> None:
        groups = [DescribeShareGroupOffsetsRequestGroup(group_id=GROUP, topics=None)]
        request = DescribeShareGroupOffsetsRequest(groups=groups)
        key = ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS
        answer = await admin.coordinate(OFFSETS_TOPIC, GROUP, key, 1, request, _of_described)
        for topic in answer.groups[0].topics:
            for row in topic.partitions:
                self._starts[row.partition_index] = row.start_offset


def _of_described(answer: Any) -> Iterable[int]:
    (group,) = answer.groups
    return group.error_code, *(row.error_code for topic in group.topics for row in topic.partitions)
