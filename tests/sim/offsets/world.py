"""The steps that can happen to the offsets of groups. After each one, all offsets are fetched.

A step that is not possible at present does nothing.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import wraps
from itertools import count, product
from typing import Any, Concatenate, ParamSpec

from broker.coordination.record_writer import COMMIT_WAIT_MS_MAX
from broker.groups.coordinator import MINUTE_MS, OFFSETS_TOPIC
from broker.groups.group_partition import GroupPartition
from broker.replica.producer_state import TRANSACTION_V2, Marker
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset, TopicPartition
from klamm.protocol.api import ApiKey
from klamm.storage.record_batch import iter_batches, read_records
from tests.clock import FakeClock
from tests.coordinator_errors import count_coordinator_errors
from tests.sim.offsets.broker import PARTITIONS, Broker
from tests.sim.offsets.model import NOTHING, UNSTABLE, Key, Model, Topic, Transaction, Write
from tests.sim.partition.node import SteppedLoop
from tests.unit.broker.api.asking import message

Parameters = ParamSpec("Parameters")

GROUPS = "g", "h"
TOPICS = "t", "u"
KEYS = [Key(*key) for key in product(GROUPS, TOPICS, range(PARTITIONS))]

TRANSACTION_VERSIONS = {1: TRANSACTION_V2, 2: TRANSACTION_V2, 3: 1}
"""By producer id."""


@dataclass(slots=True)
class _Producer:
    epoch: int = 0
    open: Transaction | None = None
    last_marker: Marker | None = None


def step(
    method: Callable[Concatenate["World", Parameters], Coroutine[Any, Any, None]],
) -> Callable[Concatenate["World", Parameters], None]:
    @wraps(method)
    def checked(world: "World", /, *args: Parameters.args, **more: Parameters.kwargs) -> None:
        world.loop.run(method(world, *args, **more))
        world.loop.run(world.check())

    return checked


class World:
    """A broker, its clients, the controllers and the clock. Call `close` at the end."""

    def __init__(self) -> None:
        self.loop = SteppedLoop()
        self.clock = FakeClock()
        self.broker = Broker(self.loop, self.clock)
        self.model = Model()
        self._topics = [Topic(name, version) for version, name in enumerate(TOPICS, 1)]
        self._version = len(TOPICS)
        """Of the controllers' metadata."""
        self._seen = self._version
        """Of the coordinator's metadata."""
        self._values = count(1)
        self._producers = {producer_id: _Producer() for producer_id in TRANSACTION_VERSIONS}
        self._requests: dict[asyncio.Task[ErrorCode], int | None] = {}
        """Those without a response, with the end offset of what they have appended."""
        self._errors_before = count_coordinator_errors()
        self.new_coordinator()

    def close(self) -> None:
        self.loop.discard()

    async def check(self) -> None:
        await self.broker.settle()
        assert count_coordinator_errors() == self._errors_before, "the coordinator has a bug"
        self.model.high_watermark = self.broker.partition.high_watermark
        for request in [request for request in self._requests if request.done()]:
            end = self._requests.pop(request)
            is_early = end is not None and end > self.model.high_watermark
            assert not (is_early and request.result() is ErrorCode.NONE), "acknowledged too early"
        for is_stable in (False, True):
            for key, found in (await self._fetch(is_stable)).items():
                allowed = self.model.allowed(key, is_stable=is_stable)
                assert found in allowed, f"{key} has {found}, not one of {allowed}"

    async def _fetch(self, is_stable: bool) -> dict[Key, int]:
        topics = [{"name": name, "partition_indexes": [*range(PARTITIONS)]} for name in TOPICS]
        groups = [{"group_id": group_id, "topics": topics} for group_id in GROUPS]
        request = message(ApiKey.OFFSET_FETCH, {"groups": groups, "require_stable": is_stable})
        response = await self.broker.ask(ApiKey.OFFSET_FETCH, 8, request)
        found = {
            Key(group.group_id, topic.name, row.partition_index): (
                UNSTABLE if row.error_code else row.committed_offset
            )
            for group in response.groups
            for topic in group.topics
            for row in topic.partitions
        }
        assert [*found] == KEYS, response
        return found

    async def _send(self, work: Coroutine[Any, Any, ErrorCode], *refusals: ErrorCode) -> int | None:
        """Send a request, without waiting for its response. Returns the end offset of what it has
        appended; None if nothing. Without records, it must have one of these outcomes."""
        log = self.broker.partition.log
        before = log.end_offset
        request = asyncio.create_task(work)
        await self.broker.settle()
        has_written = log.end_offset > before and not self._is_confirmation(before)
        end = self._requests[request] = log.end_offset if has_written else None
        if end is None and self.broker.has_follower:
            code = request.result() if request.done() else ErrorCode.NONE
            assert code in refusals, f"nothing was appended, with {code.name}"
        return end

    def _is_confirmation(self, offset: Offset) -> bool:
        """Whether the batch at this offset only confirms a refusal, and so changes nothing."""
        (header, batch), *_ = iter_batches(self.broker.partition.log.read(offset, 1))
        keys = [record.key for record in read_records(batch, header=header)]
        return keys == [GroupPartition.no_op_record().key]

    async def _code(self, key: ApiKey, version: int, fields: dict[str, Any]) -> ErrorCode:
        try:
            response = await self.broker.ask(key, version, message(key, fields))
        except ApiError as error:  # The listener would turn this into a response.
            return error.code
        if key is ApiKey.DELETE_GROUPS:
            return ErrorCode(response.results[0].error_code)
        top_code = getattr(response, "error_code", 0)
        return ErrorCode(top_code or response.topics[0].partitions[0].error_code)

    # Clients.

    @step
    async def commit(self, key: Key, producer_id: int | None = None) -> None:
        """Commit an offset; with a producer id, in its transaction."""
        await self._commit(key, producer_id)

    async def _commit(self, key: Key, producer_id: int | None) -> None:
        topic = self._known_topic(key.topic)
        if topic is None:
            return
        value = next(self._values)
        row = {"partition_index": key.partition, "committed_offset": value}
        fields: dict[str, Any] = {
            "group_id": key.group_id,
            "topics": [{"name": key.topic, "partitions": [row]}],
        }
        if producer_id is None:
            work = self._code(ApiKey.OFFSET_COMMIT, 8, fields)
        else:
            epoch = self._producers[producer_id].epoch
            fields |= {"producer_id": producer_id, "producer_epoch": epoch}
            work = self._code(ApiKey.TXN_OFFSET_COMMIT, 5, fields)
        refusals = [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS] if topic.deleted_at else []
        if (end := await self._send(work, *refusals)) is None:
            return
        for other in (self.model.valid(key), *self.model.changing(key)):
            if other is not None and other.topic is not None and not other.may_be_gone:
                assert other.topic.created_at <= topic.created_at, "a later topic loses its offset"
        write = Write(key=key, end=end, value=value, commit_ms=self.clock.wall_ms(), topic=topic)
        if producer_id is not None:
            producer = self._producers[producer_id]
            write.transaction = producer.open = producer.open or Transaction()
        self.model.writes.append(write)

    @step
    async def end_transaction(self, producer_id: int, is_commit: bool) -> None:
        producer = self._producers[producer_id]
        if producer.open is None:
            return
        version = TRANSACTION_VERSIONS[producer_id]
        epoch = producer.epoch + (version >= TRANSACTION_V2)
        marker = Marker(producer_id, epoch, is_commit, 0, version)
        if (end := await self._send(self._write_marker(marker))) is not None:
            producer.open.is_commit = is_commit
            producer.open.marker_end = end
            self._producers[producer_id] = _Producer(epoch, last_marker=marker)

    @step
    async def repeat_marker(self, producer_id: int) -> None:
        """It changes nothing. Before transaction version 2, it would end an open transaction."""
        producer = self._producers[producer_id]
        is_fenced = TRANSACTION_VERSIONS[producer_id] >= TRANSACTION_V2
        if producer.last_marker is not None and (is_fenced or producer.open is None):
            work = self._write_marker(producer.last_marker)
            await self._send(work, ErrorCode.NONE, ErrorCode.INVALID_PRODUCER_EPOCH)

    async def _write_marker(self, marker: Marker) -> ErrorCode:
        name = TopicPartition(OFFSETS_TOPIC, 0)
        outcomes = await self.broker.transactions.markers.append(marker, [name])
        return ErrorCode(outcomes[name])

    @step
    async def delete_offset(self, key: Key) -> None:
        if self._known_topic(key.topic) is not None:
            topics = [{"name": key.topic, "partitions": [{"partition_index": key.partition}]}]
            fields = {"group_id": key.group_id, "topics": topics}
            await self._delete(self._code(ApiKey.OFFSET_DELETE, 0, fields), [key])

    @step
    async def delete_group(self, group_id: str) -> None:
        work = self._code(ApiKey.DELETE_GROUPS, 2, {"groups_names": [group_id]})
        await self._delete(work, [key for key in KEYS if key.group_id == group_id])

    async def _delete(self, work: Coroutine[Any, Any, ErrorCode], keys: Sequence[Key]) -> None:
        is_needed = any(NOTHING not in self.model.allowed(key, is_stable=False) for key in keys)
        refusals = [] if is_needed else [ErrorCode.NONE, ErrorCode.GROUP_ID_NOT_FOUND]
        if (end := await self._send(work, *refusals)) is not None:
            self.model.writes += (Write(key=key, end=end) for key in keys)

    # The metadata.

    def _topics_in(self, version: int) -> list[Topic]:
        created = (topic for topic in self._topics if topic.created_at <= version)
        return [topic for topic in created if not topic.is_deleted_in(version)]

    def _known_topic(self, name: str) -> Topic | None:
        return next((topic for topic in self._topics_in(self._seen) if topic.name == name), None)

    def create_again(self, name: str) -> None:
        """The controllers delete a topic, and then create it. The broker does not know that yet."""
        (former,) = (topic for topic in self._topics_in(self._version) if topic.name == name)
        former.deleted_at = self._version + 1
        self._version += 2
        self._topics.append(Topic(name, self._version))

    @step
    async def hear(self, changes: int = 1_000, first: Key | None = None) -> None:
        """The broker gets at most this many changes of the metadata, at once. A commit for `first`
        comes after the image has them, and before the coordinator is told."""
        before = self._topics_in(self._seen)
        self._seen = min(self._seen + changes, self._version)
        topics = self._topics_in(self._seen)
        deleted = [topic for topic in before if topic not in topics]
        self.model.on_metadata(self._seen)
        self.broker.publish(self._seen, topics)
        if first is not None:
            await self._commit(first, None)
        self.broker.publish(self._seen, topics, deleted)

    # Replication and upkeep.

    @step
    async def replicate(self, writes: int = 1_000) -> None:
        """The follower gets at most this many of the writes that wait."""
        partition = self.broker.partition
        ends = {write.end for write in self.model.writes} | {*filter(None, self._requests.values())}
        waiting = sorted(end for end in ends if end > partition.high_watermark)
        if self.broker.has_follower:
            is_all = writes > len(waiting)
            self.broker.follow_to(partition.log.end_offset if is_all else waiting[writes - 1])

    @step
    async def set_follower(self, is_in_sync: bool) -> None:
        """Without the follower, writes are refused."""
        self.broker.has_follower = is_in_sync
        self.broker.publish(self._seen, self._topics_in(self._seen))

    @step
    async def time_out(self) -> None:
        """All requests that wait get an error. Their records may still be committed."""
        await asyncio.sleep(COMMIT_WAIT_MS_MAX / 1_000)

    @step
    async def expire(self, after_ms: int) -> None:
        self.clock.now_ms += after_ms
        oldest_ms = self.clock.wall_ms() - self.broker.config.offsets_retention_minutes * MINUTE_MS
        groups = self.broker.groups
        partition = groups.partitions.for_index(0)
        log = self.broker.partition.log
        # Each group's tombstones are committed by themselves, so each needs its own end offset.
        for group_id in GROUPS if self.broker.has_follower else ():
            if group_id in partition.groups:
                groups._expire(partition, partition.groups[group_id])
            for key in (key for key in KEYS if key.group_id == group_id):
                valid = self.model.valid(key)
                is_old = (
                    valid is not None and valid.value != NOTHING and valid.commit_ms <= oldest_ms
                )
                if is_old and not self.model.changing(key):
                    self.model.writes.append(Write(key=key, end=log.end_offset))

    @step
    async def compact(self) -> None:
        for _ in range(2):  # The second pass purges tombstones and markers.
            self.clock.now_ms += 10
            self.broker.partition.storage.roll_if_open_for(0)
            await self.broker.replicas._compaction.compact(self.broker.partition)

    # Coordinators.

    @step
    async def new_coordinator(self, lag: int = 0) -> None:
        """Its metadata lack `lag` changes."""
        await self._new_coordinator(max(len(TOPICS), self._version - lag))

    @step
    async def reload(self) -> None:
        """Another coordinator with the same metadata must return the same."""
        self.broker.has_follower = True
        self.broker.publish(self._seen, self._topics_in(self._seen))
        self.broker.follow_to(self.broker.partition.log.end_offset)
        await self.check()
        before = [await self._fetch(is_stable) for is_stable in (False, True)]
        await self._new_coordinator(self._seen)
        for is_stable, former in zip((False, True), before, strict=True):
            now = await self._fetch(is_stable)
            changed = [key for key in KEYS if now[key] != former[key]]
            assert not changed, f"a reload has changed {changed}"

    async def _new_coordinator(self, version: int) -> None:
        """The broker learns of its election together with the changes up to `version`."""
        broker = self.broker
        topics = self._topics_in(version)
        deleted = [topic for topic in self._topics_in(self._seen) if topic.is_deleted_in(version)]
        self._seen = version
        broker.begin_leader_epoch(version, topics)
        broker.follow_to(broker.partition.log.end_offset)
        broker.publish(version, topics, deleted)
        self.model.on_metadata(version)
        await asyncio.wait([partition.load_task for partition in broker.groups.partitions])
