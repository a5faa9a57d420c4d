"""Manages the partitions that share groups read from this broker, and the members' sessions."""

from collections.abc import Awaitable, Callable, Iterable, Iterator

from broker.advanced_clock import AdvancedClock
from broker.groups.coordinator import GroupCoordinator
from broker.peers import Connect, Peers, tcp_connector
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.shares.configs import ShareConfigs, share_configs
from broker.shares.dead_letters import DeadLetters
from broker.shares.deliveries import FINISHED_STATES, DeliveryLimits, OffsetRun
from broker.shares.sessions import MemberKey, ShareSession, ShareSessions
from broker.shares.share_partition import SharePartition, SharePartitionServices
from broker.shares.stored_state import ShareStateClient, runs_of
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset, TopicId, TopicIdPartition, TopicPartition
from klamm.common.time_slices import TimeSlices
from klamm.config.broker import BrokerConfig
from klamm.faults.recorded import SharedRecords
from klamm.metadata.records import ResourceType

FindOffset = Callable[[Partition, int, bool], Awaitable[Offset | None]]
"""Looks up a timestamp in a log of this broker; see `list_offsets.offset_for_consumer`."""


class SharePartitions:
    """All share partitions of one broker."""

    def __init__(
        self,
        config: BrokerConfig,
        replicas: ReplicaManager,
        groups: GroupCoordinator,
        clock: AdvancedClock,
        find_offset: FindOffset,
        connect: Connect | None = None,
    ) -> None:
        """`connect` opens connections to brokers; by default over TCP."""
        self.sessions = ShareSessions()
        self._config = config
        self._replicas = replicas
        self._groups = groups
        self._clock = clock
        self._find_offset = find_offset
        # A peer handles one request at a time. Acknowledgements must not wait behind dead letters,
        # or behind loading the state of many partitions.
        self._peers = [
            Peers(config, lambda: replicas.image, connect or tcp_connector(config, purpose))
            for purpose in ("share-loads", "shares", "dead-letters")
        ]
        read_peers, write_peers, letter_peers = self._peers
        self._partitions: dict[tuple[str, TopicIdPartition], SharePartition] = {}
        self._configs: dict[str | None, ShareConfigs] = {}
        """Cached by group id. All groups without their own configs share the key None."""
        self._configs_source: object = None
        """The image's configs that `_configs` was computed from."""
        dead_letters = DeadLetters(config, replicas, clock, letter_peers, self.configs)
        self._storage = ShareStateClient(replicas, read_peers, write_peers)
        self._services = SharePartitionServices(
            storage=self._storage,
            clock=clock,
            limits=self.limits,
            first_offset=self._first_offset,
            write_dead_letters=dead_letters.write,
            has_readers=lambda group_id, partition: self.sessions.has_readers(
                group_id, _key_of(partition)
            ),
            timeout_ms=config.offsets_commit_timeout_ms,
            on_end=self._on_end,
        )

    def configs(self, group_id: str) -> ShareConfigs:
        """The present configs of a group."""
        image = self._replicas.image
        if image.configs is not self._configs_source:
            self._configs.clear()
            self._configs_source = image.configs
        overrides = image.config(ResourceType.GROUP, group_id)
        key = group_id if overrides else None
        if key not in self._configs:
            self._configs[key] = share_configs(overrides, self._config)
        return self._configs[key]

    def limits(self, group_id: str) -> DeliveryLimits:
        return self.configs(group_id).limits

    def get_or_create(self, group_id: str, key: TopicIdPartition) -> SharePartition:
        """The group's share partition, which is loaded if necessary.

        Raises:
            ApiError: This broker does not lead the partition, or it does not exist.
        """
        existing = self._partitions.get((group_id, key))
        if existing is not None:
            existing.check_leader()
            if existing.error is None:
                return existing
        topic_id, index = key
        topic = self._replicas.image.topics.by_id.get(TopicId(topic_id))
        if topic is None:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, "unknown topic id")
        partition = self._replicas.partition(topic.name, index)
        if partition is None or partition.topic_id != topic_id:
            raise self._replicas.missing_partition_error(TopicPartition(topic.name, index))
        partition.require_leader()
        created = self._partitions[group_id, key] = SharePartition(
            group_id, partition, self._services
        )
        return created

    def begin_session(
        self, member: MemberKey, client_id: str, keys: Iterable[TopicIdPartition]
    ) -> ShareSession:
        """Begin a session. The member keeps what it has acquired in a session that is still open.

        Raises:
            ApiError: As `ShareSessions.begin`.
        """
        previous_keys = self.sessions.partitions_of(member)
        sessions_max = self._config.group_share_max_share_sessions
        session = self.sessions.begin(member, client_id, keys, sessions_max)
        for key in previous_keys:
            if key not in session.partitions:
                self.remove_from_session(session, key)
        return session

    def end_session(self, member: MemberKey) -> None:
        """End a member's session, and release its records to other members."""
        group_id, member_id = member
        ended = self.sessions.end(member)
        for key in () if ended is None else ended.partitions:
            partition = self._partitions.get((group_id, key))
            if partition is not None:
                partition.release(member_id)
                partition.end_if_idle()

    def end_sessions_of(self, connection: object) -> None:
        """End the sessions that began on a connection, which has closed."""
        for member in self.sessions.members_on(connection):
            self.end_session(member)

    def remove_from_session(self, session: ShareSession, key: TopicIdPartition) -> None:
        """Remove a partition from a session. The member can still acknowledge what it has
        acquired."""
        session.partitions.pop(key, None)
        partition = self._partitions.get((session.member[0], key))
        if partition is not None:
            partition.end_if_idle()

    def _on_end(self, ended: SharePartition) -> None:
        key = ended.group_id, _key_of(ended.partition)
        if self._partitions.get(key) is ended:
            del self._partitions[key]

    def unfinished(self, group_id: str) -> Iterator[SharedRecords]:
        """Yield what this broker knows, as partition leader or group coordinator, about records
        that the group has received but not finished."""
        for (partition_group_id, _), partition in self._partitions.items():
            if partition_group_id == group_id:
                yield from self._unfinished_records(
                    group_id, partition.partition.name, partition.runs
                )
        topics = self._replicas.image.topics.by_id
        for (topic_id, index), value in self._groups.deliveries(group_id).items():
            if (topic := topics.get(TopicId(topic_id))) is not None:
                name = TopicPartition(topic.name, index)
                runs = runs_of(value.state_batches)
                yield from self._unfinished_records(group_id, name, runs, is_stored=True)

    def _unfinished_records(
        self,
        group_id: str,
        name: TopicPartition,
        runs: Iterable[OffsetRun],
        *,
        is_stored: bool = False,
    ) -> Iterator[SharedRecords]:
        for run in runs:
            if run.state not in FINISHED_STATES:
                yield SharedRecords(
                    topic=name.topic,
                    partition=name.partition,
                    first=run.first,
                    last=run.last,
                    state=run.state.name.lower(),
                    deliveries=run.delivery_count,
                    client_id=self.sessions.client_id((group_id, run.member_id)),
                    is_stored=is_stored,
                )

    async def expire(self) -> None:
        """Release the records whose locks have expired, after a test has advanced the clock."""
        time_slices = TimeSlices()
        for partition in list(self._partitions.values()):
            await time_slices.wait()
            partition.expire()

    async def _first_offset(self, group_id: str, partition: Partition) -> Offset:
        """Where the group begins to read: see `share.auto.offset.reset`."""
        configs = self.configs(group_id)
        timestamp = configs.reset_timestamp(self._clock.expiry_ms())
        is_read_committed = configs.is_read_committed
        # Take this before the lookup, which may miss records that are committed while it runs.
        end = partition.last_stable_offset if is_read_committed else partition.high_watermark
        offset = await self._find_offset(partition, timestamp, is_read_committed)
        return end if offset is None else offset

    def close(self) -> None:
        for partition in list(self._partitions.values()):
            why = "the broker is shutting down"
            partition.end(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, why))
        self._storage.close()
        for peers in self._peers:
            peers.close()


def _key_of(partition: Partition) -> TopicIdPartition:
    return partition.topic_id, partition.name.partition
