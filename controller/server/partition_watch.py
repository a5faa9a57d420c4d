"""WatchPartitions: sends the partitions of one image, and then each change that the log makes.

    image at an offset ──▶ PRESENT events ──▶ log from there, replayed ──▶ CREATED, CHANGED, DELETED

A record has only the fields that change, so each watch replays the records about its topics on an
image of its own. All controllers make the same events in the same order from the same offset. So a
`Position` among them, which callers get as a token, is valid at any controller.

The work is divided into steps, and all watches together take steps for TURN_MS at a time.
"""

import asyncio
import heapq
import re
from collections.abc import AsyncGenerator, Iterator
from itertools import islice
from typing import NamedTuple
from uuid import UUID

from controller.active.decisions import DecisionLog
from controller.quorum.quorum import Quorum
from controller.server import responses
from controller.server.freshness import WAIT_MS_MAX, Freshness
from controller.server.watch import CONFIRM_INTERVAL_MS, READ_BYTES_MAX, MajorityCheck
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch, TopicId
from klamm.common.log.record_batch import iter_batches, walk_records
from klamm.common.log.records import Record
from klamm.common.metadata.codec import replay_record
from klamm.common.metadata.delta import MetadataDelta
from klamm.common.metadata.image import MetadataImage, TopicImage
from klamm.common.rpc.status import BadRequestError
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2

TOPICS_MAX = 1_000
TURN_MS = 5
EVENTS_MAX = 1_000
"""In one response. An event has about 70 bytes; with the longest texts, 900."""

SORTED_NAMES_MAX = 5_000
"""How many names of topics are sorted in one step."""

PROGRESS_MS = CONFIRM_INTERVAL_MS
"""A watch that has had no events for this time sends a response without any."""

_TOPIC_RECORDS = ("topic", "partition", "partition_change", "remove_topic")
_TOKEN = re.compile(r"(.*):(\d{1,18}):([\w.*-]*):(\d{1,9})", re.ASCII)
_IN_LOG = "*"


class Position(NamedTuple):
    """What a watch has sent."""

    offset: Offset
    """The end of the present state; after that, the next record. 0 before the state is chosen."""
    topic: str = _IN_LOG
    """The topic of the present state that is being sent; empty before the first one."""
    sent: int = 0
    """The number of events that were sent for that topic, or for that record."""

    @property
    def is_synced(self) -> bool:
        return self.topic == _IN_LOG

    def token(self, cluster_id: str) -> str:
        return f"{cluster_id}:{self.offset}:{self.topic}:{self.sent}"


_NEW = Position(Offset(0), "")

Step = tuple[Position, pb.PartitionEvent | None]
"""A little work: the position after it, and its event if it has one."""


class PartitionWatches:
    """Runs the watches of one controller."""

    def __init__(self, quorum: Quorum, metadata: DecisionLog, freshness: Freshness) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._freshness = freshness
        self._turn = asyncio.Lock()

    async def run(
        self, request: pb.WatchPartitionsRequest
    ) -> AsyncGenerator[tuple[Position, list[pb.PartitionEvent]], None]:
        """Yield events without end, and the position after them.

        Raises:
            BadRequestError: The request is invalid.
            CompactedError: The log no longer has the position of the token.
            UnreachableError: This controller is not part of a majority, or has not caught up.
        """
        position = _start(request, self._quorum.cluster_id)
        majority = MajorityCheck(self._quorum)
        await majority.run_if_due()
        loading = asyncio.create_task(self._image_at(position))
        try:
            while not (await asyncio.wait([loading], timeout=PROGRESS_MS / 1_000))[0]:
                yield position, []
        finally:
            loading.cancel()
        feed = _Feed(loading.result(), frozenset(request.topics), position)
        del loading  # It would keep the first image for as long as the watch runs.
        now_s = asyncio.get_running_loop().time
        due_s, steps = now_s(), feed.present()
        while True:
            before = position
            position, events, is_done = await self._take(steps, position)
            if events or position.is_synced != before.is_synced or now_s() >= due_s:
                yield position, events
                due_s = now_s() + PROGRESS_MS / 1_000
            await majority.run_if_due()
            if is_done:
                feed.share(self._metadata.image)
                wait_ms = max(1, round((due_s - now_s()) * 1_000))
                await self._quorum.wait_high_watermark(feed.end, wait_ms)
                if feed.end < self._quorum.high_watermark:
                    steps = feed.changes(self._quorum.read_committed(feed.end, READ_BYTES_MAX))

    async def _image_at(self, position: Position) -> MetadataImage:
        """An image with the topics as they were before the batch of `position`."""
        image = await self._freshness.image(pb.Consistency())
        if position == _NEW:
            return image
        if position.offset < image.provenance.offset and self._same_topics(position.offset, image):
            then = OffsetAndEpoch(image.provenance.epoch, position.offset)
            return MetadataDelta(image).apply(then)
        exact = pb.Consistency(
            level=pb.CONSISTENCY_LEVEL_EXACT, offset=position.offset, timeout_ms=WAIT_MS_MAX
        )
        try:
            return await self._freshness.image(exact)
        except BadRequestError:
            raise BadRequestError({"resume_token": "is beyond the end of the log"}) from None

    def _same_topics(self, since: Offset, image: MetadataImage) -> bool:
        """Whether a short look shows that no topic has changed. That is usual after a failover of
        the controllers, and saves the replay of a snapshot."""
        end, batches = since, self._quorum.read_committed(since, READ_BYTES_MAX)
        for header, batch in iter_batches(memoryview(batches)[:READ_BYTES_MAX]):
            if not header.is_control and any(
                _parsed(record).WhichOneof("record") in _TOPIC_RECORDS
                for record in walk_records(batch)
            ):
                return False
            end = header.next_offset
        return end >= image.provenance.offset

    async def _take(
        self, steps: Iterator[Step], position: Position
    ) -> tuple[Position, list[pb.PartitionEvent], bool]:
        """Take steps for one turn. Returns the position after them, their events, and whether no
        step is left."""
        now_s, events, is_done = asyncio.get_running_loop().time, [], False
        async with self._turn:
            end_s = now_s() + TURN_MS / 1_000
            for position, event in steps:  # noqa: B007
                if event is not None:
                    events.append(event)
                if len(events) >= EVENTS_MAX or now_s() >= end_s:
                    break
            else:
                is_done = True
            await asyncio.sleep(0)
        return position, events, is_done


class _Feed:
    """Makes the steps of one watch. Only the watched topics of its image are kept up to date."""

    def __init__(self, image: MetadataImage, names: frozenset[str], start: Position) -> None:
        self._image = image
        self._names = names
        self._start = start
        self.end = image.provenance.offset
        """The end of the batches that were replayed."""

    def share(self, latest: MetadataImage) -> None:
        """Use the controller's own image if it is as far, so that the watch needs no memory."""
        if latest.provenance.offset == self.end:
            self._image = latest

    def present(self) -> Iterator[Step]:
        """The rest of the present state."""
        if self._start.is_synced:
            return
        start = self._start._replace(offset=self.end)
        self._start = Position(self.end)
        names, runs = iter(self._names or self._image.topics.by_name), []
        while run := list(islice(names, SORTED_NAMES_MAX)):
            runs.append(sorted(name for name in run if name >= start.topic))
            yield start, None
        for name in heapq.merge(*runs):
            if (topic := self._image.topics.named(name)) is not None:
                for number in range(
                    start.sent if name == start.topic else 0, len(topic.partitions)
                ):
                    event = _event(pb.PARTITION_EVENT_TYPE_PRESENT, topic, number, self.end)
                    yield Position(self.end, name, number + 1), event
        yield self._start, None

    def changes(self, batches: bytes) -> Iterator[Step]:
        """Replay batches from `end` on. What is before the start of the watch makes no events."""
        for header, batch in iter_batches(batches):
            for record in () if header.is_control else walk_records(batch):
                if record.offset >= self.end:
                    yield from self._replay(record, Epoch(header.leader_epoch))
                    yield max(self._start, Position(Offset(record.offset + 1))), None
            self.end = header.next_offset
            yield max(self._start, Position(self.end)), None

    def _replay(self, record: Record, epoch: Epoch) -> Iterator[Step]:
        parsed = _parsed(record)
        kind = parsed.WhichOneof("record") or ""
        if kind not in _TOPIC_RECORDS:
            return
        topic_id = TopicId(UUID(bytes=getattr(parsed, kind).topic_id))
        before = self._image.topics.by_id.get(topic_id)
        name = parsed.topic.name if before is None else before.name
        if self._names and name not in self._names:
            return
        delta = MetadataDelta(self._image)
        replay_record(delta, record)
        self._image = delta.apply(OffsetAndEpoch(epoch, Offset(record.offset + 1)))
        topic = self._image.topics.by_id.get(topic_id, before)
        assert topic is not None, "a record was replayed for a topic that never existed"
        if kind == "remove_topic":
            type_, numbers = pb.PARTITION_EVENT_TYPE_DELETED, [*range(len(topic.partitions))]
        elif kind == "partition_change":
            type_ = pb.PARTITION_EVENT_TYPE_CHANGED
            numbers = [change.partition for change in parsed.partition_change.changes]
        else:
            type_ = pb.PARTITION_EVENT_TYPE_CREATED
            numbers = [new.partition for new in parsed.partition.partitions]
        for sent, number in enumerate(numbers, 1):
            if (position := Position(record.offset, sent=sent)) > self._start:
                yield position, _event(type_, topic, number, record.offset)


def _start(request: pb.WatchPartitionsRequest, cluster_id: str) -> Position:
    """Where a watch begins. Raises: BadRequestError: The request is invalid."""
    if len(request.topics) > TOPICS_MAX:
        raise BadRequestError({"topics": f"at most {TOPICS_MAX}, are {len(request.topics)}"})
    if "" in request.topics:
        raise BadRequestError({"topics": "a name is empty"})
    if not request.resume_token:
        return _NEW
    parts = _TOKEN.fullmatch(request.resume_token)
    if parts is None or parts[1] != cluster_id:
        raise BadRequestError({"resume_token": f"is not from a watch of cluster {cluster_id}"})
    return Position(Offset(int(parts[2])), parts[3], int(parts[4]))


def _parsed(record: Record) -> records_pb2.MetadataRecord:
    return records_pb2.MetadataRecord.FromString(record.value or b"")


def _event(
    type_: pb.PartitionEventType.ValueType, topic: TopicImage, number: int, offset: Offset
) -> pb.PartitionEvent:
    return pb.PartitionEvent(
        type=type_,
        topic=topic.name,
        topic_id=topic.topic_id.bytes,
        partition=responses.partition(topic.name, topic.partitions[number]),
        offset=offset,
    )
