"""The groups of one partition of `__consumer_offsets`, while this broker leads it.

    request ─▶ the group decides ─▶ `execute`: write ─▶ replay ─▶ committed ─▶ response

Most records are *replayed*, or applied to the in-memory state, as soon as they are written. Offset
commits and transaction markers are replayed only after the high watermark passes them. OffsetFetch
can therefore respond immediately, and always returns offsets that the next coordinator would also
load. The delay is safe because a group's membership and assignments do not depend on these records.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar, get_args
from uuid import UUID

from broker.coordination.coordinated_partition import CoordinatedPartition, Entry, Work
from broker.coordination.memory import ENTRY_BYTES, PARTITION_BYTES
from broker.coordination.record_writer import WriteCallback, resolve, tombstone_batches
from broker.coordination.result import CoordinatorResult, RequestHandle, Response
from broker.groups import group_records
from broker.groups.classic import ClassicGroup
from broker.groups.consumer import ConsumerGroup
from broker.groups.conversion import to_classic, to_consumer
from broker.groups.group import GroupContext, GroupKey, GroupLimits, GroupRecord, GroupState
from broker.groups.group_records import CommittedOffset, OffsetKey
from broker.groups.offset_topics import check_not_older
from broker.groups.pending_offsets import PendingOffsets, TransactionalOffset, UncommittedChanges
from broker.groups.share import ShareGroup
from broker.groups.share_records import SHARE_PARTITION_STATE, partition_of
from broker.groups.topic_patterns import ALL_TOPICS_VISIBLE, VisibleTopics
from broker.replica.manager import ReplicaManager
from broker.replica.markers import read_marker
from broker.replica.partition import Partition
from broker.replica.producer_state import Marker, ProducerEpoch
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import LOG_START, Offset, PartitionKey
from klamm.common.time_slices import TimeSlices
from klamm.metadata.image import MetadataImage
from klamm.storage.record_batch import BatchHeader, read_records
from klamm.storage.records import NewRecord, Record
from klamm.telemetry.logs import logger

_log = logger(__name__)

TIMER_MS_MAX = 3_600_000
"""The longest timer that is set for a group. If its next deadline is further away, some other event
will set a timer in time."""

WRITE_RETRY_MS = 1_000
"""How long to wait before retrying a failed write that removes members."""

ERROR_RETRY_MS = 5_000
"""How long after an unexpected error a group's deadlines are checked again."""

AnyGroup = ClassicGroup | ConsumerGroup | ShareGroup
_GROUP_TYPES: tuple[type[AnyGroup], ...] = get_args(AnyGroup)
_KIND_OF_RECORD = {record_type: kind for kind in _GROUP_TYPES for record_type in kind.record_types}
_CONVERSIONS: Mapping[tuple[type, type], Callable[[Any, GroupContext], list[GroupRecord]]] = {
    (ClassicGroup, ConsumerGroup): to_consumer,
    (ConsumerGroup, ClassicGroup): to_classic,
}

GroupType = TypeVar("GroupType", bound=AnyGroup)


Change = group_records.Change | TransactionalOffset | Marker
"""A change that is in the log."""


def offsets_bytes(offsets: Iterable[CommittedOffset]) -> int:
    """The estimated memory of these offsets; see `CoordinatorMemory`."""
    return sum(PARTITION_BYTES + len(offset.metadata) for offset in offsets)


@dataclass(slots=True, kw_only=True, eq=False)
class GroupEntry(Entry):
    """A group with its committed offsets, and the timer for its next deadline."""

    group: AnyGroup
    offsets: dict[PartitionKey, CommittedOffset] = field(default_factory=dict)
    """Includes the offsets of deleted topics until their tombstones are committed; see
    `valid_offsets`."""
    timer: asyncio.TimerHandle | None = None
    due_ms: int = 0

    @property
    def size_bytes(self) -> int:
        """Estimated memory, see `CoordinatorMemory`."""
        offsets = offsets_bytes(self.offsets.values())
        return ENTRY_BYTES + len(self.group.group_id) + self.group.size_bytes + offsets

    def added_bytes(self, offsets: Mapping[PartitionKey, CommittedOffset]) -> int:
        """How much memory these offsets would add."""
        added = 0
        for key, offset in offsets.items():
            existing = self.offsets.get(key)
            existing_bytes = -PARTITION_BYTES if existing is None else len(existing.metadata)
            added += max(0, len(offset.metadata) - existing_bytes)
        return added


class GroupPartition(CoordinatedPartition[Change]):
    """The groups of one partition; see `CoordinatedPartition`."""

    def __init__(
        self,
        partition: Partition,
        replicas: ReplicaManager,
        clock: Clock,
        limits: Callable[[str], GroupLimits],
        timeout_ms: int,
    ) -> None:
        """`limits` returns a group's limits under its current configs. `timeout_ms` is as in
        `CoordinatedPartition`."""
        self.groups: dict[str, GroupEntry] = {}
        self.topic_ids: set[UUID] = set()
        """Includes each topic in which a group has offsets or delivery state, so that deleting any
        other topic needs no scan."""
        self.deleted_topics: dict[UUID, str] = {}
        """The topics whose offsets are about to be deleted."""
        self._pending = PendingOffsets()
        self._uncommitted = UncommittedChanges()
        self._metadata_offset = LOG_START
        """The latest metadata offset with which a committed offset was stored."""
        self._replicas = replicas
        self._limits = limits
        self._deleted_group_ids: set[str] = set()
        """The groups found to be deleted while the partition is loading. They may still have
        offsets."""
        super().__init__(partition, replicas.purgatory, clock, timeout_ms)

    def end(self) -> None:
        """Answer all waiting members with NOT_COORDINATOR, because another broker now leads the
        partition."""
        super().end()
        for entry in self.groups.values():
            _complete_waiting(entry.group.fail_waiting_requests(ErrorCode.NOT_COORDINATOR))
            if entry.timer is not None:
                entry.timer.cancel()

    # Groups.

    def entry(self, group_id: str, kind: type[AnyGroup] = ClassicGroup) -> GroupEntry:
        """Return the group, creating it with this kind if it does not exist."""
        entry = self.groups.get(group_id)
        if entry is None:
            entry = self.groups[group_id] = GroupEntry(group=kind(group_id))
        return entry

    def find(self, group_id: str, kind: type[GroupType]) -> GroupType:
        """The group with this id, which must be of the given kind.

        Raises:
            ApiError: GROUP_ID_NOT_FOUND: There is no such group, or it is of another kind.
        """
        entry = self.groups.get(group_id)
        if entry is not None and isinstance(entry.group, kind):
            return entry.group
        why = "not found" if entry is None else f"is not a {kind.kind} group"
        raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id} {why}.")

    def convert(self, entry: GroupEntry, kind: type[GroupType], context: GroupContext) -> GroupType:
        """Return the group, converting it to this kind if necessary.

        Raises:
            ApiError: GROUP_ID_NOT_FOUND if it cannot be converted, or any error from `write`.
        """
        conversion = _CONVERSIONS.get((type(entry.group), kind))
        if conversion is not None:
            self._write(entry, conversion(entry.group, context), context)
        return self.find(entry.group.group_id, kind)

    @property
    def time_context(self) -> GroupContext:
        """Return the current time, which is all that heartbeats and commits depend on."""
        return GroupContext(self._clock.monotonic_ms())

    def context(
        self, group_id: str, visible_topics: VisibleTopics = ALL_TOPICS_VISIBLE
    ) -> GroupContext:
        """Return the inputs for the group's decisions. `visible_topics` is the topics that the
        client may see."""
        clock = self._clock
        topics = self._replicas.image.topics
        return GroupContext(
            clock.monotonic_ms(), clock.wall_ms(), topics, self._limits(group_id), visible_topics
        )

    def execute(
        self,
        entry: GroupEntry,
        result: CoordinatorResult[Response | None],
        context: GroupContext,
        future: Awaitable[Response] | None = None,
    ) -> Response | Awaitable[Response]:
        """Carry out a group's decision. Returns the response once everything that it may depend on
        is committed, or `future` if the request has to wait for other members.

        Raises:
            ApiError: Any error from `write`. The awaitable raises those of `wait_until_committed`.
        """
        self.apply_result(entry, result, context)
        if result.response is not None:
            return self.respond(entry, result.response)
        assert future is not None, "a request without a response has a future"
        return future

    def apply_result(
        self, entry: GroupEntry, result: CoordinatorResult[Any], context: GroupContext
    ) -> None:
        """Write the records of a group's decision, and replay them.

        Raises:
            ApiError: See `write`.
        """
        if result.records or result.response is None:  # Otherwise, it is a mere heartbeat.
            _complete_waiting(result.delayed_responses)
            try:
                self._write(entry, result.records, context)
            except ApiError as error:
                self._on_written(entry, error.code)
                raise
            if entry.group.has_only_classic_members:
                with suppress(ApiError):  # The next event retries this.
                    self.convert(entry, ClassicGroup, context)
            self._on_written(entry, ErrorCode.NONE)
            if not self.is_committed(entry):
                self._writer.on_committed(entry.end_offset, partial(self._on_written, entry))

    def _write(
        self, entry: GroupEntry, changes: Sequence[GroupRecord], context: GroupContext
    ) -> None:
        group = entry.group
        self.write(entry, changes)
        if entry.group is not group:  # It was converted, and its members join again.
            _complete_waiting(group.fail_waiting_requests(ErrorCode.REBALANCE_IN_PROGRESS))
            entry.group.resume(context)

    def _on_written(self, entry: GroupEntry, code: ErrorCode) -> None:
        if code is not ErrorCode.NONE or self.is_committed(entry):
            _complete_waiting(entry.group.on_written(code, self.context(entry.group.group_id)))
        due_ms = entry.group.next_deadline_ms
        if entry.timer is None or due_ms < entry.due_ms:
            self._wake_at(entry, due_ms)

    def _wake_at(self, entry: GroupEntry, due_ms: int) -> None:
        if entry.timer is not None:
            entry.timer.cancel()
        entry.due_ms = due_ms
        entry.timer = None
        delay_ms = due_ms - self._clock.monotonic_ms()
        if delay_ms < TIMER_MS_MAX and not self._is_ended:
            entry.timer = self._loop.call_later(max(0, delay_ms) / 1_000, self._on_timer, entry)

    def _on_timer(self, entry: GroupEntry) -> None:
        entry.timer = None
        try:
            context = self.context(entry.group.group_id)
            self.apply_result(entry, entry.group.on_timer(context), context)
        except ApiError:
            self._wake_at(entry, self._clock.monotonic_ms() + WRITE_RETRY_MS)
        except Exception as error:
            self._isolate_group(error, "expire group members", entry)

    def _isolate_group(self, error: Exception, work: Work, entry: GroupEntry) -> None:
        """Isolate an error, and keep the group's timer running. If the cause lies in the members'
        metadata, the group recovers once their sessions have expired."""
        group_id = entry.group.group_id
        self.isolate(error, work, entry, group_id)
        if self.groups.get(group_id) is entry:
            self._wake_at(entry, self._clock.monotonic_ms() + ERROR_RETRY_MS)

    async def on_clock_advanced(self) -> None:
        """Do whatever is due after a test has advanced the clock, and wait until it is committed.

        Raises:
            ApiError: As `wait_until_committed`.
        """
        time_slices = TimeSlices()
        for entry in list(self.groups.values()):
            has_shrunk = True
            while has_shrunk:  # Many late members are removed in several batches.
                await time_slices.wait()
                if entry.timer is not None:
                    entry.timer.cancel()
                count = len(entry.group.members)
                self._on_timer(entry)
                has_shrunk = 0 < len(entry.group.members) < count
                await self.wait_until_committed(entry, None)

    # Reading offsets.

    def valid_offsets(
        self, group_id: str, image: MetadataImage, keys: Iterable[PartitionKey] | None = None
    ) -> dict[PartitionKey, CommittedOffset]:
        """The group's offsets for these topics and partitions, or all of them, except those whose
        topic is deleted in `image`."""
        self._replay_committed()
        entry = self.groups.get(group_id)
        offsets = {} if entry is None else entry.offsets
        return {
            key: offset
            for key in (offsets if keys is None else keys)
            if (offset := offsets.get(key)) and not offset.topic.is_deleted(image)
        }

    def unstable_partitions(self, group_id: str, image: MetadataImage) -> set[PartitionKey]:
        """Topics and partitions whose offsets an open transaction may change."""
        self._replay_committed()
        return {
            change.key[1:]
            for change in (
                *self._pending.for_group(group_id),
                *self._uncommitted.for_group(group_id),
            )
            if isinstance(change, TransactionalOffset) and not change.value.topic.is_deleted(image)
        }

    def pending_offsets(self, group_id: str) -> list[tuple[PartitionKey, CommittedOffset]]:
        """Return the offsets that are written but not yet in effect, because their transaction is
        open or their records are not committed."""
        self._writer.flush()
        self._replay_committed()
        changes = (*self._pending.for_group(group_id), *self._uncommitted.for_group(group_id))
        return [(change[0][1:], change[1]) for change in changes if change[1] is not None]

    def pending_bytes(self, group_id: str) -> int:
        """The estimated memory of the group's offsets in open transactions."""
        return offsets_bytes(offset.value for offset in self._pending.for_group(group_id))

    def topic_partitions(self, entry: GroupEntry) -> set[PartitionKey]:
        """Topics and partitions for which the group has an offset, or is about to have one."""
        return {key for key, _ in self._all_offsets(entry)}

    def _all_offsets(self, entry: GroupEntry) -> list[tuple[PartitionKey, CommittedOffset]]:
        return [*self.pending_offsets(entry.group.group_id), *entry.offsets.items()]

    # Deleted topics.

    def stale_partitions(self, entry: GroupEntry) -> set[PartitionKey]:
        """Return the partitions for which all of the group's offsets belong to deleted topics, so
        that a tombstone would remove nothing else."""
        image = self._replicas.image
        offsets = self._all_offsets(entry)
        needed = {key for key, offset in offsets if not offset.topic.is_deleted(image)}
        return {key for key, _ in offsets} - needed

    def check_topics(
        self,
        entry: GroupEntry,
        offsets: Mapping[PartitionKey, CommittedOffset],
        image: MetadataImage,
    ) -> None:
        """Check that new offsets for the topics in `image` would not replace a later topic's
        offsets.

        Raises:
            ApiError: COORDINATOR_LOAD_IN_PROGRESS.
        """
        # An earlier coordinator had newer metadata.
        if image.provenance.offset < self._metadata_offset:
            check_not_older(offsets, self._all_offsets(entry), image)

    # Changing offsets.

    def commit(
        self,
        group_id: str,
        offsets: Mapping[PartitionKey, CommittedOffset],
        on_result: WriteCallback,
    ) -> None:
        """Commit offsets, and call `on_result` with the error code. If the timeout expires first,
        `on_result` is called with COORDINATOR_NOT_AVAILABLE, and later again with the real code."""
        changes = [(OffsetKey(group_id, *key), value) for key, value in offsets.items()]
        self.topic_ids.update(value.topic.topic_id for value in offsets.values())

        def on_written(code: ErrorCode) -> None:
            self._replay_committed()
            on_result(code)

        records = [group_records.offset_record(*change) for change in changes]
        self._writer.write_soon(
            records, partial(self._uncommitted.add, group_id, changes), on_written
        )

    def delete(
        self, entry: GroupEntry, keys: Iterable[PartitionKey], *, keeps_group: bool = False
    ) -> None:
        """Delete offsets, including pending ones, and the group itself if nothing is left. The
        offsets stay until this is committed; see `wait_until_committed`.

        Raises:
            ApiError: As for `write`, except that a large deletion may have partly succeeded.
        """
        group = entry.group
        existing = self.topic_partitions(entry)
        to_delete = sorted(existing.intersection(keys))
        for batch_keys in tombstone_batches(to_delete, lambda key: group.group_id + key[0]):
            self._delete_offsets(entry, batch_keys)

        if group.state is GroupState.EMPTY and not keeps_group and len(to_delete) == len(existing):
            self._delete_group(entry)

    def write_tombstones(self, entry: GroupEntry, tombstones: Iterable[GroupRecord]) -> None:
        """Write and replay tombstones in small batches. A share group has one for each partition.

        Raises:
            ApiError: As for `write`, except that some of them may have been written.
        """
        for records in tombstone_batches(
            tombstones, lambda tombstone: tombstone[0].group_id + tombstone[0].member_id
        ):
            entry.end_offset = self._writer.append([*map(group_records.encode, records)])
            self.replay_written(records)

    def _delete_group(self, entry: GroupEntry) -> None:
        """Write an empty group's tombstones, and drop its entry once they are committed.

        The tombstones are replayed immediately. A request that arrives before they are committed
        must start from a new group, because that is what the next coordinator will load.
        """
        group = entry.group
        self.write_tombstones(entry, group.tombstones())
        end_offset = entry.end_offset

        def on_committed(code: ErrorCode) -> None:
            is_empty = entry.group.state is GroupState.EMPTY and not self.topic_partitions(entry)
            is_unused = is_empty and entry.end_offset == end_offset
            if code is ErrorCode.NONE and is_unused and self.groups.get(group.group_id) is entry:
                del self.groups[group.group_id]

        self._writer.on_committed(end_offset, on_committed)

    def _delete_offsets(self, entry: GroupEntry, keys: Sequence[PartitionKey]) -> None:
        group_id = entry.group.group_id
        changes = [(OffsetKey(group_id, *key), None) for key in keys]
        entry.end_offset = self._writer.append([*map(group_records.encode, changes)])
        self._uncommitted.add(group_id, changes, entry.end_offset)
        self._writer.on_committed(entry.end_offset, lambda _: self._replay_committed())

    def commit_in_transaction(
        self,
        group_id: str,
        producer: ProducerEpoch,
        offsets: Mapping[PartitionKey, CommittedOffset],
        verification_guard: Offset | None,
    ) -> "asyncio.Future[ErrorCode]":
        """Write offsets in a transaction. They become valid when it is committed, see
        `end_transaction`. Returns the outcome of writing them.

        Raises:
            ApiError: They were not written.
        """
        changes = [
            TransactionalOffset(OffsetKey(group_id, *key), value, producer.producer_id)
            for key, value in offsets.items()
        ]
        self.topic_ids.update(value.topic.topic_id for value in offsets.values())
        records = [group_records.offset_record(change.key, change.value) for change in changes]
        end_offset = self._writer.append(records, producer, verification_guard)
        self._uncommitted.add(group_id, changes, end_offset)
        return self._commit_future(end_offset)

    def end_transaction(self, marker: Marker) -> "asyncio.Future[ErrorCode]":
        """Write a transaction marker. Once it is committed, the offsets of the transaction become
        valid, or are dropped if it was aborted.

        Raises:
            ApiError: The marker was not written.
        """
        self._writer.flush()
        end_offset = self.partition.end_transaction(marker).end_offset
        self._uncommitted.add_marker(marker, end_offset)
        return self._commit_future(end_offset)

    def _commit_future(self, end_offset: Offset) -> "asyncio.Future[ErrorCode]":
        future: asyncio.Future[ErrorCode] = self._loop.create_future()

        def on_committed(code: ErrorCode) -> None:
            self._replay_committed()
            resolve(future, code)

        self._writer.on_committed(end_offset, on_committed)
        return future

    def _replay_committed(self) -> None:
        """Replay the changes below the high watermark.

        The outcome of a write cannot decide this, because its records may be committed even after
        an error. A follower's high watermark may refer to different records.
        """
        if self.is_leader:
            self.replay_written(self._uncommitted.pop_committed(self.partition.high_watermark))

    # The log.

    @staticmethod
    def read(record: Record) -> Change | None:
        return group_records.read(record.key, record.value, record.headers)

    @classmethod
    def read_transaction(cls, header: BatchHeader, batch: memoryview) -> Iterator[Change]:
        if header.is_control:
            marker = read_marker(header, batch)
            if marker is not None:
                yield marker
            return
        for change in cls.decode(read_records(batch)):
            if isinstance(change[0], OffsetKey) and isinstance(change[1], CommittedOffset):
                yield TransactionalOffset(change[0], change[1], header.producer_id)

    @staticmethod
    def encode(change: Change) -> NewRecord:
        assert not isinstance(change, (Marker, TransactionalOffset)), "written with a producer id"
        return group_records.encode(change)

    @staticmethod
    def no_op_record() -> NewRecord:
        return group_records.offset_record(OffsetKey("", "", 0), None)

    def begin_replay(self) -> None:
        self.groups.clear()
        self._pending = PendingOffsets()
        self._deleted_group_ids.clear()

    def replay(self, changes: Sequence[Change]) -> None:
        for change in changes:
            key: Any = change[0]
            value: Any = change[1]
            if type(change) is tuple and type(key) is OffsetKey:  # Nearly all are.
                self._pending.supersede(key)
                self._replay_offset(key, value)
            elif isinstance(change, Marker):
                self._replay_marker(change)
            elif isinstance(change, TransactionalOffset):
                self.entry(key.group_id)  # Exists even if the transaction is aborted.
                self._pending.add(*change)
                self._track_topic(value)
            else:
                self._replay_group(key, value)

    def _replay_group(self, key: GroupKey, value: Any) -> None:
        kind = _KIND_OF_RECORD[key.record_type]
        entry = self.entry(key.group_id, kind)
        if value is not None:
            self._deleted_group_ids.discard(key.group_id)
            if key.record_type == SHARE_PARTITION_STATE:
                self.topic_ids.add(partition_of(key.member_id)[0])
            # A running classic group keeps its members when it replays its own record, because they
            # hold its waiting requests. During a load, those members would come from an earlier
            # generation, which may have had other protocols and subscriptions.
            if type(entry.group) is not kind or (kind is ClassicGroup and not self.is_loaded):
                entry.group = kind(key.group_id)
        if type(entry.group) is kind:
            entry.group.replay(key, value)
        # The kinds may differ: a group counts as classic if only its offsets have been loaded, and
        # the records that this tombstone replaces were skipped or compacted away.
        if value is None and key.record_type == kind.record_types[0]:
            self._on_group_deleted(entry)

    def _on_group_deleted(self, entry: GroupEntry) -> None:
        group_id = entry.group.group_id
        if self.is_loaded:
            # The kind stays until the entry is dropped. A classic group would reject the members of
            # a share group that is recreated right away.
            entry.group = type(entry.group)(group_id)
        else:
            entry.group = ClassicGroup(group_id)
            self._deleted_group_ids.add(group_id)

    def _replay_offset(self, key: OffsetKey, value: CommittedOffset | None) -> None:
        if value is not None:
            self.entry(key.group_id).offsets[key.topic, key.partition] = value
            self._track_topic(value)
        elif key.group_id in self.groups:
            self.groups[key.group_id].offsets.pop((key.topic, key.partition), None)

    def _track_topic(self, offset: CommittedOffset) -> None:
        self._metadata_offset = max(self._metadata_offset, offset.topic.metadata_offset)
        if not self.is_loaded:
            self.topic_ids.add(offset.topic.topic_id)

    def _replay_marker(self, marker: Marker) -> None:
        if marker.is_commit:
            for offset, value in self._pending.commit(marker.producer_id).items():
                self._replay_offset(offset, value)
        else:
            self._pending.abort(marker.producer_id)

    async def on_loaded(self) -> int:
        time_slices = TimeSlices()
        for group_id, entry in list(self.groups.items()):
            await time_slices.wait()
            if group_id in self._deleted_group_ids and not self.topic_partitions(entry):
                del self.groups[group_id]
                continue
            try:
                context = self.context(group_id)
                entry.group.resume(context)
                self.apply_result(entry, CoordinatorResult((), None), context)
            except Exception as error:
                self._isolate_group(error, "resume a group", entry)
        return len(self.groups)


def _complete_waiting(responses: Iterable[tuple[RequestHandle, object]]) -> None:
    for future, response in responses:
        resolve(future, response)  # Unless the connection was closed.
