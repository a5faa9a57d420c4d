"""WatchPartitions on random histories: its events, and that any token continues them exactly."""

import random
from collections.abc import Sequence
from contextlib import aclosing

import pytest

from controller.server import partition_watch, responses
from controller.server.freshness import Freshness
from controller.server.partition_watch import PartitionWatches
from klamm.common.clock import SystemClock
from klamm.common.errors import KlammError
from klamm.common.ids import Epoch, Offset
from klamm.common.log.record_batch import build_batch
from klamm.common.metadata.codec import encode
from klamm.common.metadata.image import EMPTY, MetadataImage
from klamm.common.metadata.records import Cause
from klamm.v1 import metadata_pb2 as pb
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata
from tests.unit.klamm.common.metadata.histories import history

Partitions = dict[tuple[bytes, int], tuple[str, pb.Partition]]


class Controller:
    """A controller whose log is a random history."""

    def __init__(self, seed: int) -> None:
        self.quorum, self.data, self._rng = FakeQuorum(), FakeMetadata(), random.Random(seed)
        self.images = [EMPTY]
        """The image after each record."""
        freshness = Freshness(self.quorum, self.data, SystemClock())
        self.watches = PartitionWatches(self.quorum, self.data, freshness)

    def commit(self, batches: int) -> None:
        for _ in range(batches):
            base, records = self.images[-1].provenance.offset, []
            for _ in range(self._rng.randint(1, 4)):
                added, image = history(self._rng, 1, self.images[-1])
                records += added
                self.images.append(image)
            encoded = encode(tuple(records), Cause(principal="", request=""))
            self.quorum.commit(
                build_batch(encoded, base_offset=base, leader_epoch=Epoch(1), timestamp_ms=1)
            )
        self.quorum.index = self.quorum.high_watermark
        self.data.set_image(self.images[-1])

    async def watch(
        self, topics: Sequence[str] = (), token: str = "", later_batches: int = 0
    ) -> list[tuple[str, list[pb.PartitionEvent]]]:
        """The token and the events of each response, up to the end of the log. Meanwhile,
        `later_batches` are committed."""
        found = []
        request = pb.WatchPartitionsRequest(topics=topics, resume_token=token)
        async with aclosing(self.watches.run(request)) as pieces:
            async for position, events in pieces:
                found.append((position.token("abc"), events))
                if position.offset:  # The present state has been chosen.
                    self.commit(later_batches)
                    later_batches = 0
                if position.is_synced and position.offset == self.quorum.high_watermark:
                    break
        return found


def events_of(sent: list[tuple[str, list[pb.PartitionEvent]]]) -> list[pb.PartitionEvent]:
    return [event for _, events in sent for event in events]


def partitions_of(image: MetadataImage, topics: Sequence[str]) -> Partitions:
    return {
        (topic.topic_id.bytes, partition.partition): (
            topic.name,
            responses.partition(topic.name, partition),
        )
        for topic in image.topics
        if not topics or topic.name in topics
        for partition in topic.partitions
    }


@pytest.mark.parametrize("seed", range(4))
async def test_a_watch_has_each_state_once_and_continues_after_any_response(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partition_watch, "TURN_MS", 0)  # A response for each step.
    monkeypatch.setattr(partition_watch, "PROGRESS_MS", 0)
    monkeypatch.setattr(partition_watch, "SORTED_NAMES_MAX", 2)
    controller = Controller(seed)
    controller.commit(30)
    first = controller.data.image
    topics = [topic.name for topic in first.topics][::2] if seed % 2 else []
    sent = await controller.watch(topics, later_batches=30)
    events = events_of(sent)

    view: Partitions = {}
    left = events.copy()
    for image in controller.images[first.provenance.offset :]:
        while left and (
            left[0].type == pb.PARTITION_EVENT_TYPE_PRESENT
            or left[0].offset < image.provenance.offset
        ):
            event = left.pop(0)
            key = (event.topic_id, event.partition.partition)
            is_new = event.type in (
                pb.PARTITION_EVENT_TYPE_PRESENT,
                pb.PARTITION_EVENT_TYPE_CREATED,
            )
            assert is_new == (key not in view)
            assert event.type != pb.PARTITION_EVENT_TYPE_CHANGED or view[key][1] != event.partition
            view[key] = (event.topic, event.partition)
            if event.type == pb.PARTITION_EVENT_TYPE_DELETED:
                del view[key]
        assert view == partitions_of(image, topics)
    assert events
    assert not left

    monkeypatch.setattr(partition_watch, "TURN_MS", 5)
    with_events = [index for index, (_, received) in enumerate(sent) if received]
    for index in random.Random(seed).choices(with_events, k=5):
        for cut in (index, random.Random(index).randrange(index, len(sent))):
            rest = await controller.watch(topics, sent[cut][0])
            assert events_of(rest) == events_of(sent[cut + 1 :]), sent[cut][0]


@pytest.mark.parametrize(
    ("topics", "token", "change", "message"),
    [
        (["a"] * 1_001, "", {}, "topics: at most 1000"),
        ([""], "", {}, "topics: a name is empty"),
        ([], "12", {}, "resume_token: is not from a watch of cluster abc"),
        ([], "other:1:*:0", {}, "resume_token: is not from a watch of cluster abc"),
        ([], "abc:999:*:0", {}, "resume_token: is beyond the end of the log"),
        ([], "abc:1:*:0", {"log_start_offset": Offset(2)}, "the log begins at offset 2"),
        ([], "", {"index": None}, "no leader answers"),
    ],
)
async def test_a_watch_is_refused(
    topics: list[str], token: str, change: dict[str, object], message: str
) -> None:
    controller = Controller(0)
    controller.commit(5)
    vars(controller.quorum).update(change)
    with pytest.raises(KlammError, match=message):
        await controller.watch(topics, token)
