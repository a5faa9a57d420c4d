"""Random requests for classic, consumer and share groups, and for their offsets.

Members change their assignors and subscriptions, and groups are converted, deleted and recreated
as another kind. The clients read the coordinator's memory to find valid member ids and epochs.
"""

from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any
from unittest import mock

from broker.api import groups as groups_api
from broker.groups.assignors import ASSIGNORS, by_topic
from broker.groups.classic import ClassicGroup
from broker.groups.consumer import ConsumerGroup
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.groups.group import GroupState
from broker.groups.group_partition import AnyGroup, GroupEntry, GroupPartition
from broker.groups.share import ShareGroup
from broker.replica.producer_state import Marker
from klamm.common.ids import TopicPartition
from klamm.protocol import consumer_protocol
from klamm.protocol.api import ApiKey
from tests.sim.loading.group_state import Parts, offset_parts, stored_parts
from tests.sim.loading.world import State, Step, World
from tests.sim.offsets.broker import PARTITIONS
from tests.sim.offsets.model import Topic
from tests.unit.broker.api.asking import message

GROUP_IDS = ("g", "h")
CLASSIC_ASSIGNORS = ("range", "roundrobin")
PRODUCER_IDS = (1, 2)
WEEK_MS = 7 * 86_400_000

EXISTS = "exists"


class GroupsWorld(World):
    topic = OFFSETS_TOPIC

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._numbers = count(1)
        self._group_id = GROUP_IDS[0]
        """The group that the requests of this round are for."""
        self._last_written: dict[AnyGroup, Parts] = {}
        """What each group was like after its last write, or after it was loaded."""
        self._rejected: set[GroupEntry] = set()
        """The groups whose last write was rejected."""

    def run(self) -> None:
        with mock.patch.object(groups_api, "uuid4", self._numbers.__next__):
            super().run()

    @property
    def _partition(self) -> GroupPartition:
        return self.broker.groups.partitions.for_index(0)

    @property
    def _group(self) -> AnyGroup:
        entry = self._partition.groups.get(self._group_id)
        return ClassicGroup(self._group_id) if entry is None else entry.group

    async def load(self) -> None:
        self.broker.publish(self.metadata_version, self.topics)
        (partition,) = self.broker.groups.partitions
        await partition.load_task
        self._last_written = {
            entry.group: stored_parts(entry.group) for entry in partition.groups.values()
        }
        write = partition.write

        def write_and_remember(entry: GroupEntry, changes: Sequence[Any]) -> None:
            if changes:
                self._rejected.add(entry)
                write(entry, changes)
                self._rejected.remove(entry)
                self._last_written[entry.group] = stored_parts(entry.group)

        vars(partition)["write"] = write_and_remember

    async def end_round(self) -> None:
        """A group that has only classic members may still have to be converted."""
        await self.send(self._partition.on_clock_advanced())

    def state(self) -> State:
        state: dict[tuple[str, str], object] = {}
        for group_id, entry in self._partition.groups.items():
            parts = stored_parts(entry.group)
            if self._is_ahead_of_log(entry):
                parts = self._last_written.get(entry.group, {})
            parts = {**parts, **offset_parts(self._partition, entry), EXISTS: True}
            state |= {(group_id, name): value for name, value in parts.items()}
        return state

    def _is_ahead_of_log(self, entry: GroupEntry) -> bool:
        """A classic group changes in memory first, and is stored when a rebalance is complete."""
        is_rebalancing = entry.group.state in (GroupState.PREPARING, GroupState.COMPLETING)
        return isinstance(entry.group, ClassicGroup) and (is_rebalancing or entry in self._rejected)

    def differences(self, live: State, loaded: State) -> list[str]:
        """A group of which nothing is stored may vanish, but a deleted one must not return."""
        vanished = {key: True for key in live if key[1] == EXISTS}
        return super().differences(live, {**vanished, **loaded})

    def steps(self) -> Mapping[Step, int]:
        self._group_id = self.random.choice((*GROUP_IDS, GROUP_IDS[0]))
        classic = {self._join: 5, self._rebalance: 8, self._sync: 2}
        consumer = {self._consumer_heartbeat: 12}
        share = {self._share_heartbeat: 8, self._store_deliveries: 5, self._alter_share_offsets: 2}
        of_members = self.random.choice((classic, consumer, classic | consumer, share))
        return {
            **of_members,
            self._leave: 2,
            self._commit: 3,
            self._commit_in_transaction: 2,
            self._end_transaction: 2,
            self._delete_offset: 1,
            self._empty_and_delete: 2,
            self._recreate_topic: 1,
            self._wait: 2,
        }

    async def _ask(self, key: ApiKey, version: int, **fields: Any) -> None:
        request = message(key, {"group_id": self._group_id, **fields})
        await self.send(self.broker.ask(key, version, request))

    def _some_member(self) -> str:
        """Return a member's id, or an empty one."""
        return self.random.choice([*self._group.members, ""])

    def _instance_id(self, member_id: str) -> str | None:
        if not member_id:
            return self.random.choice((None, None, "one", "two"))
        return next(
            (name for name, id_ in self._group.static_members.items() if id_ == member_id), None
        )

    def _some_of(self, names: Sequence[str]) -> list[str]:
        return self.random.sample(names, self.random.randint(1, len(names)))

    def _some_topics(self) -> list[str]:
        return self._some_of([topic.name for topic in self.topics])

    # Members of the classic protocol.

    async def _join(self, member_id: str | None = None) -> None:
        if member_id is None:
            member_id = self.random.choice(("", self._some_member()))
        subscription = consumer_protocol.Subscription(topics=self._some_topics())
        metadata = consumer_protocol.encode_subscription(subscription)
        assignors = self._some_of(CLASSIC_ASSIGNORS)
        await self._ask(
            ApiKey.JOIN_GROUP,
            3,  # A new member needs only one request.
            member_id=member_id,
            group_instance_id=self._instance_id(member_id),
            session_timeout_ms=self.random.choice((30_000, 40_000)),
            rebalance_timeout_ms=self.random.choice((9_000, 20_000)),
            protocol_type=consumer_protocol.PROTOCOL_TYPE,
            protocols=[{"name": name, "metadata": metadata} for name in assignors],
        )

    async def _sync(self) -> None:
        group = self._group
        if not isinstance(group, ClassicGroup):
            return
        assignments = []
        for member_id in group.members:
            owned = consumer_protocol.TopicPartitions(
                topic=self._some_topics()[0], partitions=[self.random.randrange(PARTITIONS)]
            )
            assignment = consumer_protocol.encode_assignment([owned])
            assignments.append({"member_id": member_id, "assignment": assignment})
        await self._ask(
            ApiKey.SYNC_GROUP,
            3,
            member_id=group.leader or "",
            generation_id=group.generation,
            assignments=assignments,
        )

    async def _rebalance(self) -> None:
        for member_id in [*self._group.members] or [""]:
            await self._join(member_id)
        if self._group.state is GroupState.PREPARING:
            await self._advance(10_000)
        await self._sync()

    async def _leave(self, member_id: str | None = None) -> None:
        member_id = member_id or self._some_member()
        if isinstance(self._group, ShareGroup):
            await self._ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, member_id=member_id, member_epoch=-1)
        else:
            await self._ask(ApiKey.LEAVE_GROUP, 1, member_id=member_id)

    # Members of the consumer protocol.

    async def _consumer_heartbeat(self) -> None:
        group = self._group
        member_id = self._some_member()
        epoch = 0
        owned = []
        if member_id and isinstance(group, ConsumerGroup):
            current = group.current_assignments[member_id]
            epoch = self.random.choice((0, -1, -2, *[current.epoch] * 5))
            partitions = self.random.choice((current.assigned, current.assigned | current.revoking))
            owned = [
                {"topic_id": topic_id, "partitions": indexes}
                for topic_id, indexes in by_topic(partitions).items()
            ]
        await self._ask(
            ApiKey.CONSUMER_GROUP_HEARTBEAT,
            1,
            member_id=member_id or f"consumer-{next(self._numbers)}",
            member_epoch=epoch,
            instance_id=self._instance_id(member_id),
            rack_id=self.random.choice((None, "east", "west")),
            rebalance_timeout_ms=9_000,
            subscribed_topic_names=self._some_topics(),
            subscribed_topic_regex=self.random.choice((None, "", "", "t.*")),
            server_assignor=self.random.choice((None, *ASSIGNORS)),
            topic_partitions=owned if epoch else [],
        )

    # Share groups.

    async def _share_heartbeat(self) -> None:
        await self._ask(
            ApiKey.SHARE_GROUP_HEARTBEAT,
            1,
            member_id=self._some_member() or f"sharer-{next(self._numbers)}",
            rack_id=self.random.choice((None, "east")),
            subscribed_topic_names=self._some_topics(),
        )

    async def _store_deliveries(self) -> None:
        """Read or write the state of a partition, as its leader does."""
        group = self._group
        if not isinstance(group, ShareGroup) or not group.deliveries:
            return
        (topic_id, index), stored = self.random.choice(sorted(group.deliveries.items()))
        row: dict[str, Any] = {"partition": index, "leader_epoch": stored.leader_epoch + 1}
        key = self.random.choice((ApiKey.READ_SHARE_GROUP_STATE, ApiKey.WRITE_SHARE_GROUP_STATE))
        if key is ApiKey.WRITE_SHARE_GROUP_STATE:
            start = next(self._numbers)
            batch = {"first_offset": start, "last_offset": start + 2, "delivery_count": 1}
            row |= {"state_epoch": stored.state_epoch, "start_offset": start}
            row["state_batches"] = [batch] * self.random.randint(0, 1)
        await self._ask(key, 0, topics=[{"topic_id": topic_id, "partitions": [row]}])

    async def _alter_share_offsets(self) -> None:
        name = self._some_topics()[0]
        if self.random.random() < 0.5:
            topic = {"topic_name": name, "partitions": [{"start_offset": next(self._numbers)}]}
            await self._ask(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, topics=[topic])
        else:
            await self._ask(ApiKey.DELETE_SHARE_GROUP_OFFSETS, 0, topics=[{"topic_name": name}])

    # Offsets.

    def _some_offset(self, **fields: Any) -> list[dict[str, Any]]:
        row = {"partition_index": self.random.randrange(PARTITIONS), **fields}
        return [{"name": self._some_topics()[0], "partitions": [row]}]

    async def _commit(self) -> None:
        group = self._group
        member_id = next(iter(group.members), "")
        epoch = -1
        if member_id and isinstance(group, ClassicGroup):
            epoch = group.generation
        elif member_id and isinstance(group, ConsumerGroup):
            epoch = group.current_assignments[member_id].epoch
        number = next(self._numbers)
        fields: dict[str, Any] = {"committed_offset": number, "committed_metadata": f"at {number}"}
        has_retention_time = self.random.random() < 0.2  # Only versions without leader epochs do.
        if not has_retention_time:
            fields["committed_leader_epoch"] = number
        await self._ask(
            ApiKey.OFFSET_COMMIT,
            4 if has_retention_time else 9,
            member_id=member_id,
            generation_id_or_member_epoch=epoch,
            retention_time_ms=20_000 if has_retention_time else -1,
            topics=self._some_offset(**fields),
        )

    async def _commit_in_transaction(self) -> None:
        await self._ask(
            ApiKey.TXN_OFFSET_COMMIT,
            3,
            producer_id=self.random.choice(PRODUCER_IDS),
            producer_epoch=0,
            topics=self._some_offset(committed_offset=next(self._numbers)),
        )

    async def _end_transaction(self) -> None:
        is_commit = self.random.random() < 0.6
        marker = Marker(self.random.choice(PRODUCER_IDS), 0, is_commit, coordinator_epoch=0)
        partitions = [TopicPartition(OFFSETS_TOPIC, 0)]
        await self.send(self.broker.transactions.markers.append(marker, partitions))

    async def _delete_offset(self) -> None:
        await self._ask(ApiKey.OFFSET_DELETE, 0, topics=self._some_offset())

    # Deletions and time.

    async def _empty_and_delete(self) -> None:
        for member_id in [*self._group.members]:
            await self._leave(member_id)
        if self.random.random() < 0.7:
            request = message(ApiKey.DELETE_GROUPS, {"groups_names": [self._group_id]})
            await self.send(self.broker.ask(ApiKey.DELETE_GROUPS, 2, request))

    async def _recreate_topic(self) -> None:
        deleted = self.topics.pop(self.random.randrange(len(self.topics)))
        self.metadata_version += 1
        self.topics.append(Topic(deleted.name, self.metadata_version))
        self.broker.publish(self.metadata_version, self.topics, [deleted])
        await self.settle()

    async def _wait(self) -> None:
        """Let rebalances, sessions or offsets expire."""
        await self._advance(self.random.choice((1_000, 10_000, 35_000, 50_000, WEEK_MS)))

    async def _advance(self, by_ms: int) -> None:
        self.clock.now_ms += by_ms
        await self.send(self.broker.groups.expire_now())
