"""Groups in the consumer protocol (KIP-848): random histories with consumers of both protocols.

The consumers behave like real clients, and the coordinator moves to other brokers, which know only
the group's records. No partition may ever be read by two consumers.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any
from uuid import UUID

import pytest

from broker.coordination.result import CoordinatorResult
from broker.groups import group_records, topic_patterns
from broker.groups.consumer import STATIC_LEAVE_EPOCH, ConsumerGroup, to_id_partitions
from broker.groups.consumer_records import CURRENT
from broker.groups.group import Client, GroupContext, GroupKey, GroupLimits
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol import consumer_protocol
from klamm.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from klamm.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from klamm.protocol.messages.sync_group import SyncGroupRequest
from klamm.storage.records import NewRecord
from tests.unit.broker.api.worlds import topics_image

SESSION_MS = 10_000
REBALANCE_MS = 30_000
LIMITS = GroupLimits(session_timeout_ms=SESSION_MS, heartbeat_interval_ms=1_000)
CLIENT = Client("c", "/h")

EXPECTED = (
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.FENCED_MEMBER_EPOCH,
    ErrorCode.UNRELEASED_INSTANCE_ID,  # It left without telling the coordinator.
)

Owned = frozenset[tuple[UUID, int]]


@dataclass
class Consumer:
    member_id: str
    is_classic: bool = False
    instance_id: str | None = None
    epoch: int = 0
    owned: Owned = frozenset()
    """The partitions that the consumer reads now."""
    told: bool = False
    """Whether the coordinator knows `owned`."""
    state: str = "alive"
    silent_until_ms: int = 0
    heard_ms: int = 0
    """The time of the last request that has a response."""


class ConsumerHistory:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.topics = topics_image(a=4, b=3)
        self.group = ConsumerGroup("g")
        self.log: list[NewRecord] = []
        self.now_ms = 0
        self.consumers: list[Consumer] = []
        self.failing = 0.0

    @property
    def alive(self) -> list[Consumer]:
        return [consumer for consumer in self.consumers if consumer.state == "alive"]

    # ── What the coordinator does with the group ──

    @property
    def now(self) -> GroupContext:
        return GroupContext(now_ms=self.now_ms, topics=self.topics, limits=LIMITS)

    def write(self, decision: CoordinatorResult[Any]) -> bool:
        """Write the records of a decision, and replay them. Clients get their response after
        that."""
        if decision.records and self.random.random() < self.failing:
            self.group.on_written(ErrorCode.COORDINATOR_NOT_AVAILABLE, self.now)
            return False
        for record in decision.records:
            self.log.append(group_records.encode(record))
            self.group.replay(*record)
        return True

    def move(self) -> None:
        """Another broker becomes the coordinator."""
        self.group = ConsumerGroup("g")
        for record in self.log:
            change = group_records.read(record.key, record.value)
            assert change is not None
            key, value = change
            assert isinstance(key, GroupKey)
            self.group.replay(key, value)
        self.group.resume(self.now)

    # ── What clients do ──

    def speak(self, consumer: Consumer) -> None:
        if consumer.is_classic:
            self.classic(consumer)
            return
        begins = consumer.epoch == 0
        says_all = begins or not consumer.told
        request = ConsumerGroupHeartbeatRequest(
            group_id="g",
            member_id=consumer.member_id,
            member_epoch=consumer.epoch,
            instance_id=consumer.instance_id,
            rebalance_timeout_ms=REBALANCE_MS if says_all else -1,
            subscribed_topic_names=["a"] if says_all else None,
            subscribed_topic_regex="b.*" if says_all else None,
            topic_partitions=_wire(consumer.owned) if says_all else None,
        )
        try:
            decision = self.group.consumer_heartbeat(request, CLIENT, self.now)
        except ApiError as error:
            if error.code not in EXPECTED:
                raise
            consumer.epoch = 0
            consumer.owned = frozenset()
            consumer.told = False
            return
        if not self.write(decision) or self.random.random() < self.failing:
            consumer.told = False  # It got no response, so it sends all fields again.
            return
        answer = decision.response
        consumer.epoch = answer.member_epoch
        consumer.told = True
        consumer.heard_ms = self.now_ms
        if answer.assignment is not None:
            now = frozenset(
                (topic_partition.topic_id, number)
                for topic_partition in answer.assignment.topic_partitions
                for number in topic_partition.partitions
            )
            consumer.told = now == consumer.owned
            consumer.owned = now

    def classic(self, consumer: Consumer) -> None:
        """A consumer of the classic protocol gives up all partitions before it joins again."""
        if consumer.epoch:
            try:
                self.group.heartbeat(consumer.member_id, None, consumer.epoch, self.now)
                consumer.heard_ms = self.now_ms
                return
            except ApiError as error:
                if error.code is not ErrorCode.REBALANCE_IN_PROGRESS:
                    consumer.member_id = ""
        consumer.owned = frozenset()
        consumer.epoch = 0
        said = consumer_protocol.Subscription(topics=["a", "b"])
        protocol = JoinGroupRequestProtocol(
            name="range", metadata=consumer_protocol.encode_subscription(said)
        )
        request = JoinGroupRequest(
            group_id="g",
            member_id=consumer.member_id,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=REBALANCE_MS,
            protocol_type="consumer",
            protocols=[protocol],
        )
        new_id = f"classic-{self.random.randrange(1 << 40)}"
        try:
            joining = self.group.join(request, CLIENT, None, self.now, new_id=new_id, version=9)
        except ApiError:
            consumer.member_id = ""
            return
        if not self.write(joining):
            return
        joined = joining.response
        consumer.member_id = joined.member_id
        sync = SyncGroupRequest(
            group_id="g", member_id=joined.member_id, generation_id=joined.generation_id
        )
        try:
            synced = self.group.sync(sync, None, self.now).response
        except ApiError:
            return
        consumer.epoch = joined.generation_id
        consumer.heard_ms = self.now_ms
        consumer.owned = to_id_partitions(
            consumer_protocol.assignment(synced.assignment), self.topics
        )

    # ── Random events ──

    def happen(self) -> None:
        alive = self.alive
        match self.random.randrange(14):
            case 0 | 1 if len(alive) < 5:
                number = len(self.consumers)
                instance = f"i{number}" if self.random.random() < 0.3 else None
                is_classic = self.random.random() < 0.3
                name = "" if is_classic else f"m{number}"
                made = Consumer(name, is_classic, None if is_classic else instance)
                self.consumers.append(made)
            case 2 if alive:
                self.random.choice(alive).state = "dead"
            case 3 if alive:
                self.leave(self.random.choice(alive))
            case 4:
                self.topics = topics_image(
                    a=self.random.randint(4, 6), b=3, b2=self.random.randint(1, 2)
                )
            case 5:
                self.move()
            case 6 if alive:
                paused = self.random.choice(alive)
                paused.state = "paused"
                paused.silent_until_ms = self.now_ms + self.random.randrange(2 * SESSION_MS)
            case _:
                self.live(self.random.randrange(1, 3_000))

    def leave(self, consumer: Consumer) -> None:
        """Leave for good or, with an instance id, until a restart with another member id."""
        comes_back = consumer.instance_id is not None and self.random.random() < 0.7
        epoch = -2 if comes_back else -1
        owned = consumer.owned
        consumer.owned = frozenset()
        request = ConsumerGroupHeartbeatRequest(
            group_id="g",
            member_id=consumer.member_id,
            instance_id=consumer.instance_id,
            member_epoch=epoch,
        )
        try:
            if consumer.is_classic:
                self.write(self.group.leave(consumer.member_id, None, self.now))
            else:
                self.write(self.group.consumer_heartbeat(request, CLIENT, self.now))
        except ApiError:
            assert not owned or consumer.epoch, "a consumer has partitions, but is no member"
        if comes_back:
            consumer.member_id = f"{consumer.member_id}+"
            consumer.epoch = 0
            consumer.told = False
        else:
            consumer.state = "dead"

    def live(self, ms: int) -> None:
        self.now_ms += ms
        while self.group.next_deadline_ms <= self.now_ms:
            self.write(self.group.on_timer(self.now))
        for consumer in self.consumers:
            if consumer.state == "paused" and self.now_ms >= consumer.silent_until_ms:
                consumer.state = "alive"
            if self.now_ms - consumer.heard_ms >= SESSION_MS:
                # The consumer knows that others may have these partitions by now.
                consumer.owned = frozenset()
                consumer.told = False
        for consumer in self.random.sample(self.alive, len(self.alive)):
            self.speak(consumer)
            self.check()

    def check(self) -> None:
        read = [partition for consumer in self.alive for partition in consumer.owned]
        assert len(read) == len(set(read)), "a partition is read by two consumers"


def _wire(owned: Owned) -> list[TopicPartitions]:
    return [TopicPartitions(topic_id=topic, partitions=[number]) for topic, number in owned]


def run(seed: int) -> None:
    world = ConsumerHistory(seed)
    for step in range(150):
        world.failing = 0.2 if step % 2 else 0.0
        world.happen()
        world.check()
    world.failing = 0.0
    for consumer in world.consumers:
        consumer.state = "alive" if consumer.state == "paused" else consumer.state
    for _ in range(60):
        world.live(1_000)
    everything = {
        (topic.topic_id, number)
        for topic in world.topics.by_id.values()
        for number in range(len(topic.partitions))
        if topic.name != "b2" or not all(consumer.is_classic for consumer in world.alive)
    }
    read = {partition for consumer in world.alive for partition in consumer.owned}
    assert read == (everything if world.alive else set()), "not all partitions are read in the end"
    assert len(world.group.members) == len(world.alive)
    before = world.group
    world.move()
    for name in (
        "epoch",
        "assignment_epoch",
        "members",
        "targets",
        "current_assignments",
        "static_members",
    ):
        assert getattr(world.group, name) == getattr(before, name), name


def run_all(seeds: range) -> None:
    for seed in seeds:
        run(seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(at, marks=pytest.mark.long) for at in (30, 60))]
)
def test_no_partition_is_read_by_two_consumers_in_random_histories(first: int) -> None:
    run_all(range(first, first + 30))


def restart_static(world: ConsumerHistory, instance_id: str, member_id: str, assignor: str) -> None:
    """A static member joins, after its former process has left."""
    group = world.group
    if (former := group.static_members.get(instance_id)) is not None:
        leave = ConsumerGroupHeartbeatRequest(
            member_id=former, member_epoch=STATIC_LEAVE_EPOCH, instance_id=instance_id
        )
        world.write(group.consumer_heartbeat(leave, CLIENT, world.now))
    join = ConsumerGroupHeartbeatRequest(
        member_id=member_id,
        instance_id=instance_id,
        server_assignor=assignor,
        rebalance_timeout_ms=REBALANCE_MS,
        subscribed_topic_names=["a", "b"],
        topic_partitions=[],
    )
    world.write(group.consumer_heartbeat(join, CLIENT, world.now))


def numbers_of(world: ConsumerHistory, instance_id: str) -> list[int]:
    """The numbers of the partitions in a static member's target assignment, of all topics."""
    return sorted(
        number for _, number in world.group.targets[world.group.static_members[instance_id]]
    )


def test_an_assignor_takes_effect_when_most_members_ask_for_it() -> None:
    world = ConsumerHistory(0)
    world.topics = topics_image(a=2, b=2)
    restart_static(world, "u", "u1", "uniform")
    restart_static(world, "v", "v1", "uniform")
    epoch = world.group.epoch
    restart_static(world, "u", "u2", "range")
    restart_static(world, "v", "v2", "uniform")
    assert (world.group.epoch, numbers_of(world, "u")) == (epoch, [0, 1])
    restart_static(world, "v", "v3", "range")
    assert (numbers_of(world, "u"), numbers_of(world, "v")) == ([0, 0], [1, 1])


def test_static_members_keep_their_ranges_with_new_member_ids() -> None:
    world = ConsumerHistory(0)
    world.topics = topics_image(a=2)
    restart_static(world, "u", "1", "range")
    restart_static(world, "v", "2", "range")
    world.topics = topics_image(a=2, b=2)
    restart_static(world, "u", "3", "range")
    assert (numbers_of(world, "u"), numbers_of(world, "v")) == ([0, 0], [1, 1])


def _given_away_too_early(patch: pytest.MonkeyPatch) -> None:
    """A planted bug: partitions that a member has to give up are free at once."""
    replay = ConsumerGroup.replay

    def early(self: ConsumerGroup, key: GroupKey, value: Any) -> None:
        replay(self, key, value)
        for partition in value.revoking if value and key.record_type == CURRENT else ():
            self._owners.pop(partition, None)

    patch.setattr(ConsumerGroup, "replay", early)


def _gone_is_waited_for(patch: pytest.MonkeyPatch) -> None:
    """A planted bug: members without heartbeats stay in the group."""
    patch.setattr(ConsumerGroup, "on_timer", lambda self, now: CoordinatorResult((), None))
    patch.setattr(ConsumerGroup, "next_deadline_ms", 1 << 62)


def _owners_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    """A planted bug: the next coordinator does not know the owners of partitions."""
    resume = ConsumerGroup.resume

    def forgetful(self: ConsumerGroup, now: GroupContext) -> None:
        resume(self, now)
        self._owners.clear()

    patch.setattr(ConsumerGroup, "resume", forgetful)


def _told_before_it_is_stored(patch: pytest.MonkeyPatch) -> None:
    """A planted bug: a failed write counts as successful."""

    write = ConsumerHistory.write

    def always(self: ConsumerHistory, decision: CoordinatorResult[Any]) -> bool:
        write(self, decision)
        return True

    patch.setattr(ConsumerHistory, "write", always)


@pytest.mark.slow
@pytest.mark.parametrize(
    "plant",
    [_given_away_too_early, _gone_is_waited_for, _owners_are_forgotten, _told_before_it_is_stored],
)
def test_planted_bugs_are_found(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError):
        run_all(range(100))


def test_a_group_has_a_limited_number_of_expressions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each is compared with all topics: with thousands of both, that took many seconds."""
    monkeypatch.setattr(topic_patterns, "PATTERNS_MAX", 2)
    group = ConsumerGroup("g")

    def join(number: int, pattern: str) -> None:
        request = ConsumerGroupHeartbeatRequest(
            member_id=f"m{number}",
            rebalance_timeout_ms=1_000,
            subscribed_topic_regex=pattern,
            topic_partitions=[],
        )
        for record in group.consumer_heartbeat(request, Client("c", "h"), GroupContext(0)).records:
            group.replay(*record)

    for number, pattern in enumerate(["a.*", "b.*", "a.*"]):
        join(number, pattern)
    with pytest.raises(ApiError, match="2 other regular expressions"):
        join(3, "c.*")
    assert len(group.members) == 3
    with pytest.raises(ApiError, match="2 other regular expressions"):
        join(0, "c.*")  # Another member still uses its old expression.
    join(1, "c.*")
    assert group.members["m1"].subscribed_topic_regex == "c.*"


def test_expressions_match_only_new_topics_after_a_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    matched: list[set[str]] = []

    honest = topic_patterns.match_some

    def match_some(expression: Any, names: list[str], steps: int) -> tuple[list[str], int]:
        matched.append(set(names))
        return honest(expression, names, steps)

    def matches(topics: list[str], seen: topic_patterns.VisibleTopics) -> frozenset[str]:
        patterns.update({"a.*"}, topics)
        patterns.match_more()
        return patterns.matches(seen).get("a.*", frozenset())

    monkeypatch.setattr(topic_patterns, "match_some", match_some)
    patterns = topic_patterns.TopicPatterns()
    seen = topic_patterns.VisibleTopics(1, lambda name: name != "a-hidden")
    assert matches(["a1", "b1", "a-hidden"], seen) == {"a1"}
    assert matches(["a2", "b1", "a-hidden"], seen) == {"a2"}
    assert matched == [{"a1", "b1", "a-hidden"}, {"a2"}]
    seen = topic_patterns.VisibleTopics(2, lambda _: True)
    assert matches(["a2", "b1", "a-hidden"], seen) == {"a2", "a-hidden"}
