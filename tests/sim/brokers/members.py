"""Members of consumer groups. They read `in`, and commit their position after each fetch.

classic    JoinGroup, SyncGroup, Heartbeat; one member assigns the partitions
modern     ConsumerGroupHeartbeat; the coordinator assigns them (KIP-848)

Now and then, a member changes its preferred assignor and its subscription. After
OFFSET_OUT_OF_RANGE, it continues at the end of the log, as with `auto.offset.reset=latest`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from math import inf
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple
from uuid import UUID

from broker.groups.assignors import ASSIGNORS
from broker.groups.coordinator import OFFSETS_TOPIC
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_EPOCH
from klamm.protocol import consumer_protocol
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from klamm.protocol.messages.heartbeat import HeartbeatRequest
from klamm.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from klamm.protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from klamm.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from tests.sim.brokers.applications import IN, Transactional
from tests.sim.brokers.client import AGAIN_S, RefusedError, top_code

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

SESSION_MS = 1_500
REBALANCE_MS = 1_000
HEARTBEAT_S = 0.2
STAYS = 0.97
"""Probability that a member stays in the group at a heartbeat. Otherwise it leaves and joins
again."""
CHANGES = 0.05
"""Probability that a member changes its preferences at a heartbeat."""

CLASSIC_ASSIGNORS = ("range", "roundrobin")
SUBSCRIPTIONS = ((IN,), (IN, "absent"))
"""The second topic does not exist, so every subscription has the same partitions."""


class Committed(NamedTuple):
    turn: int
    """Number of the assignment under which the offset was committed, see `Progress.assigned`."""
    offset: int


class Progress:
    """What a group has processed and committed in each partition. Raises AssertionError if members
    contradict each other."""

    def __init__(self, group: str, partitions: int) -> None:
        self.group = group
        self.processed: list[set[bytes]] = [set() for _ in range(partitions)]
        self.committed = [Committed(0, 0)] * partitions
        """For each partition, the last commit that was acknowledged."""
        self.reset_to = [inf] * partitions
        """For each partition, the lowest offset to which a member has reset its position."""
        self._turns = 0
        self._owners: dict[tuple[int, int], str] = {}
        """The owner of each partition in each generation."""

    def assigned(self, generation: int, member: str, partitions: Iterable[int]) -> int:
        """A member was assigned these partitions. Returns a number that is larger each time."""
        for partition in partitions:
            owner = self._owners.setdefault((generation, partition), member)
            assert owner == member, (
                f"{owner} and {member} own {partition} in generation {generation}"
            )
        self._turns += 1
        return self._turns

    def acknowledged(self, partition: int, now: Committed, asked_after: Committed) -> None:
        """A commit was acknowledged.

        Args:
            asked_after: The last acknowledged commit of the partition when this one was sent.
        """
        assert now.turn >= asked_after.turn, (
            f"{self.group}: who had partition {partition} before has committed {now.offset}, "
            f"after {asked_after.offset} of the next"
        )
        self.committed[partition] = max(self.committed[partition], now)

    def on_reset(self, partition: int, position: int, new_position: int) -> None:
        """A member has reset its position for a reason that the guarantees allow. The group no
        longer owes the records that it skips, and its committed offset may decrease."""
        self.processed[partition].update(
            b"%d" % skipped for skipped in range(position, new_position)
        )
        self.reset_to[partition] = min(self.reset_to[partition], new_position)


class Member(Transactional, ABC):
    """What members do with their partitions in both protocols."""

    version = 8
    """Version of OffsetCommit and OffsetFetch."""
    assignors: ClassVar[Sequence[str]]
    """The assignors of this protocol."""

    def __init__(self, world: "BrokersWorld", progress: Progress) -> None:
        super().__init__(world)
        self.progress = progress
        self.group = progress.group
        self.member_id = ""
        self.generation = -1
        """The generation; in the modern protocol, the member epoch."""
        self._heard_s = 0.0
        self._turn: dict[int, int] = {}
        self._offsets: dict[int, int] = {}
        """The next offset to read in each assigned partition."""
        self.is_patient = world.rng.random() < 0.5
        self.choose_preferences()

    def choose_preferences(self) -> None:
        """Choose an order of the assignors, and a subscription."""
        self.preferred_assignors = list(self.assignors)
        self.world.rng.shuffle(self.preferred_assignors)
        self.subscription = list(self.world.rng.choice(SUBSCRIPTIONS))

    async def run(self) -> None:
        while True:
            try:
                await self.join()
                while True:
                    await self._process()
                    if self.world.loop.time() - self._heard_s > HEARTBEAT_S:
                        await self.heartbeat()
                        self._heard_s = self.world.loop.time()
            except RefusedError as error:
                self._offsets.clear()
                self.on_refused(error.code)
                await asyncio.sleep(self.world.rng.uniform(*AGAIN_S))

    @abstractmethod
    async def join(self) -> None:
        """Join the group, and take over the assignment.

        Raises:
            RefusedError.
        """

    @abstractmethod
    async def heartbeat(self) -> None:
        """Tell the coordinator that the member is there, or leave.

        Raises:
            RefusedError.
        """

    @abstractmethod
    def on_refused(self, code: ErrorCode) -> None:
        """Prepare to join again.

        Raises:
            AssertionError: No member should get this error.
        """

    async def ask(self, key: ApiKey, version: int, request: object) -> Any:
        return await self.coordinate(OFFSETS_TOPIC, self.group, key, version, request, top_code)

    async def have(self, partitions: frozenset[int]) -> None:
        """Take over an assignment: drop other partitions, and fetch the committed offsets of new
        ones."""
        for offset in self._offsets.keys() - partitions:
            del self._offsets[offset]
        new = sorted(partitions - self._offsets.keys())
        if not new:
            return
        turn = self.progress.assigned(self.generation, self.member_id, partitions)
        self._turn |= dict.fromkeys(new, turn)
        before = list(self.progress.committed)
        topics = [OffsetFetchRequestTopics(name=IN, partition_indexes=new)]
        group = OffsetFetchRequestGroup(group_id=self.group, topics=topics)
        if self.version > 8:
            group.member_id = self.member_id
            group.member_epoch = self.generation
        request = OffsetFetchRequest(groups=[group], require_stable=True)
        answer = await self.coordinate(
            OFFSETS_TOPIC, self.group, ApiKey.OFFSET_FETCH, self.version, request, _of_fetched
        )
        for row in answer.groups[0].topics[0].partitions:
            at = max(0, row.committed_offset)
            reset_to = self.progress.reset_to[row.partition_index]
            known = min(before[row.partition_index].offset, reset_to)
            assert at >= known, f"{self.group}: {known} was committed, and it begins at {at}"
            self._offsets[row.partition_index] = at
            # The committed leader epoch would keep a member from ever waiting for an old leader.
            epoch = NO_EPOCH if self.is_patient else row.committed_leader_epoch
            self.begin_at(IN, row.partition_index, at, epoch)

    async def _process(self) -> None:
        for offset in sorted(self._offsets):
            asked_s = self.world.loop.time()
            try:
                found, end = await self.read(IN, offset, self._offsets[offset], wait_ms=20)
            except RefusedError as error:
                if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                    raise
                await self._reset_position(offset, asked_s)
                continue
            for record in found:
                self.progress.processed[offset].add(record.value)
            if end > self._offsets[offset]:
                await self._commit(offset, end)
                self._offsets[offset] = end
        await asyncio.sleep(self.world.rng.uniform(0, 0.05))

    async def _reset_position(self, partition: int, asked_s: float) -> None:
        """Handle OFFSET_OUT_OF_RANGE for a fetch that was first sent at `asked_s`.

        No record is deleted or lost here, so the position was valid. Only a replaced leader that
        cannot reach the controllers is allowed to reject it.
        """
        position = self._offsets[partition]
        broker = self.world.brokers[self._server]
        assert broker.cut_off_at_s >= asked_s, (
            f"{self.group}: broker {broker.id} made a member drop its valid position {position} "
            f"in partition {partition}"
        )
        end = await self.end_offset(IN, partition)
        self.progress.on_reset(partition, position, end)
        self._offsets[partition] = end
        self.begin_at(IN, partition, end, NO_EPOCH)

    async def _commit(self, partition: int, offset: int) -> None:
        before = self.progress.committed[partition]
        row = OffsetCommitRequestPartition(
            partition_index=partition,
            committed_offset=offset,
            committed_leader_epoch=self.committed_epoch(IN, partition),
        )
        request = OffsetCommitRequest(
            group_id=self.group,
            generation_id_or_member_epoch=self.generation,
            member_id=self.member_id,
            topics=[OffsetCommitRequestTopic(name=IN, partitions=[row])],
        )
        key = ApiKey.OFFSET_COMMIT
        await self.coordinate(OFFSETS_TOPIC, self.group, key, self.version, request, _of_committed)
        self.progress.acknowledged(partition, Committed(self._turn[partition], offset), before)


class ClassicMember(Member):
    assignors = CLASSIC_ASSIGNORS

    async def join(self) -> None:
        subscription = consumer_protocol.Subscription(topics=self.subscription)
        metadata = consumer_protocol.encode_subscription(subscription)
        request = JoinGroupRequest(
            group_id=self.group,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=REBALANCE_MS,
            member_id=self.member_id,
            protocol_type=consumer_protocol.PROTOCOL_TYPE,
            protocols=[
                JoinGroupRequestProtocol(name=name, metadata=metadata)
                for name in self.preferred_assignors
            ],
        )
        joined = await self.coordinate(
            OFFSETS_TOPIC, self.group, ApiKey.JOIN_GROUP, 7, request, _but_for_the_id
        )
        self.member_id = joined.member_id
        if joined.error_code:
            await self.join()
            return
        self.generation = joined.generation_id
        sync = SyncGroupRequest(
            group_id=self.group, generation_id=self.generation, member_id=self.member_id
        )
        if joined.leader == self.member_id:
            sync.assignments = self._assign([member.member_id for member in joined.members])
        synced = await self.ask(ApiKey.SYNC_GROUP, 3, sync)
        assigned = consumer_protocol.assignment(bytes(synced.assignment))
        await self.have(frozenset(index for topic in assigned for index in topic.partitions))

    def _assign(self, members: list[str]) -> list[SyncGroupRequestAssignment]:
        """Assign partitions to members at random, so that they usually change their owner."""
        self.world.rng.shuffle(members)
        indexes = range(len(self.progress.processed))
        return [
            SyncGroupRequestAssignment(
                member_id=member,
                assignment=consumer_protocol.encode_assignment(
                    [
                        consumer_protocol.TopicPartitions(
                            topic=IN, partitions=[*indexes[at :: len(members)]]
                        )
                    ]
                ),
            )
            for at, member in enumerate(members)
        ]

    async def heartbeat(self) -> None:
        if self.world.rng.random() < CHANGES:
            self.choose_preferences()
            raise RefusedError(ApiKey.HEARTBEAT, ErrorCode.REBALANCE_IN_PROGRESS)  # To join again.
        if self.world.rng.random() < STAYS:
            request = HeartbeatRequest(
                group_id=self.group, generation_id=self.generation, member_id=self.member_id
            )
            await self.ask(ApiKey.HEARTBEAT, 3, request)
            return
        members = [MemberIdentity(member_id=self.member_id)]
        leaving = LeaveGroupRequest(group_id=self.group, members=members)
        await self.ask(ApiKey.LEAVE_GROUP, 4, leaving)
        raise RefusedError(ApiKey.LEAVE_GROUP, ErrorCode.UNKNOWN_MEMBER_ID)

    def on_refused(self, code: ErrorCode) -> None:
        if code is ErrorCode.UNKNOWN_MEMBER_ID:
            self.member_id = ""
        else:
            assert code in {ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.ILLEGAL_GENERATION}, code


class ConsumerProtocolMember(Member):
    version = 9
    assignors = tuple(ASSIGNORS)

    async def join(self) -> None:
        self.member_id = self.member_id or str(UUID(int=self.world.rng.getrandbits(128)))
        self.generation = 0
        await self._ask(frozenset())

    async def heartbeat(self) -> None:
        if self.world.rng.random() < CHANGES:
            self.choose_preferences()
        if self.world.rng.random() < STAYS:
            await self._ask(frozenset(self._offsets))
            return
        self.generation = -1
        await self._ask(frozenset())
        raise RefusedError(ApiKey.CONSUMER_GROUP_HEARTBEAT, ErrorCode.UNKNOWN_MEMBER_ID)

    async def _ask(self, owned: frozenset[int]) -> None:
        topic = self.world.controllers.image.topics.named(IN)
        assert topic is not None
        rows = [TopicPartitions(topic_id=topic.topic_id, partitions=sorted(owned))]
        request = ConsumerGroupHeartbeatRequest(
            group_id=self.group,
            member_id=self.member_id,
            member_epoch=self.generation,
            rebalance_timeout_ms=REBALANCE_MS,
            subscribed_topic_names=self.subscription,
            server_assignor=self.preferred_assignors[0],
            topic_partitions=rows if owned else [],
        )
        answer = await self.ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, request)
        self.generation = answer.member_epoch
        if answer.assignment is not None and self.generation > 0:
            given = answer.assignment.topic_partitions
            await self.have(frozenset(index for row in given for index in row.partitions))

    def on_refused(self, code: ErrorCode) -> None:
        assert code in {
            ErrorCode.UNKNOWN_MEMBER_ID,
            ErrorCode.FENCED_MEMBER_EPOCH,
            ErrorCode.STALE_MEMBER_EPOCH,
        }, code


def _but_for_the_id(answer: Any) -> Iterable[int]:
    """A new member is told its id with MEMBER_ID_REQUIRED and has to join again: that is not an
    error."""
    code = answer.error_code
    return () if code == ErrorCode.MEMBER_ID_REQUIRED else (code,)


def _of_fetched(answer: Any) -> Iterable[int]:
    (group,) = answer.groups
    return group.error_code, *(row.error_code for topic in group.topics for row in topic.partitions)


def _of_committed(answer: Any) -> Iterable[int]:
    return (row.error_code for topic in answer.topics for row in topic.partitions)
