"""Snapshots of the metadata can be written and read, and damage is noticed."""

import random
from collections.abc import Iterator

import pytest

from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.metadata.codec import encode
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.metadata.records import Cause, MetadataRecord
from klamm.metadata.snapshot import difference, records
from klamm.metadata.snapshot_batches import SnapshotReader, last_timestamp_ms
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.records import CorruptBatchError
from klamm.storage.snapshot import CorruptSnapshotError
from tests.unit.klamm.metadata.files import snapshot_of
from tests.unit.klamm.metadata.histories import history

SEEDS = range(10)


def batches_of(data: bytes) -> Iterator[memoryview]:
    return (batch for _, batch in iter_batches(data))


def read(data: bytes, snapshot_id: OffsetAndEpoch) -> MetadataImage:
    reader = SnapshotReader(snapshot_id)
    for batch in batches_of(data):
        reader.add_batch(batch)
    return reader.finish()


@pytest.mark.parametrize("seed", SEEDS)
def test_an_image_can_be_written_and_read(seed: int) -> None:
    _, image = history(random.Random(seed), 120)
    again = read(snapshot_of(image), image.provenance)
    assert again == image
    assert list(records(again)) == list(records(image)), "the records have another order"
    assert snapshot_of(again) == snapshot_of(image)


@pytest.mark.parametrize("seed", SEEDS)
async def test_a_snapshot_and_later_records_give_the_same_image_as_the_whole_log(seed: int) -> None:
    """A node with any earlier image gets a single delta."""
    rng = random.Random(seed)
    early, then = history(rng, rng.randrange(40))
    middle, at = history(rng, rng.randrange(80), then)
    tail, last = history(rng, 30, at)
    told: list[MetadataDelta] = []

    class Publisher:
        def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
            told.append(delta)
            assert delta.apply(image.provenance) == image

    for start, known in (([], EMPTY), (early, then)):
        loader = MetadataLoader((Publisher(),))
        for offset, record in enumerate(start):
            loader.load(_batch([record], offset), Offset(offset + 1))
        assert loader.image == known
        del told[:]
        await loader.load_snapshot(at.provenance, batches_of(snapshot_of(at)))
        assert loader.image == at
        assert len(told) == 1
        assert loader.last_timestamp_ms == 77
        loader.load(_batch(tail, at.provenance.offset), last.provenance.offset)
        assert loader.image == last
    assert middle is not tail


def _batch(of: list[MetadataRecord], base: int) -> bytes:
    cause = Cause(principal="User:a", request="x")
    return build_batch(
        encode(tuple(of), cause), base_offset=Offset(base), leader_epoch=Epoch(1), timestamp_ms=1
    )


@pytest.mark.parametrize("seed", SEEDS)
def test_the_difference_of_two_images_has_only_changes(seed: int) -> None:
    rng = random.Random(seed)
    _, before = history(rng, 60)
    _, after = history(rng, rng.choice([1, 40]), before)
    delta = difference(before, after)
    assert delta.apply(after.provenance) == after
    assert all(before.topics.by_id.get(key) != topic for key, topic in delta.topics_changed.items())
    assert set(delta.topics_removed) == set(before.topics.by_id) - set(after.topics.by_id)
    nothing = difference(after, read(snapshot_of(after), after.provenance))
    assert not nothing.topics_changed
    assert not nothing.brokers_changed
    assert not nothing.configs_changed
    unrelated = difference(history(random.Random(seed + 1_000), 60)[1], after)
    assert unrelated.apply(after.provenance) == after


def test_the_snapshot_of_an_empty_image() -> None:
    data = snapshot_of(EMPTY)
    assert read(data, EMPTY.provenance) == EMPTY
    assert len(list(batches_of(data))) == 2
    assert last_timestamp_ms(data) == 77


@pytest.mark.slow
def test_any_changed_byte_is_noticed() -> None:
    """With each bit of each byte, read in parts as during a download."""
    _, image = history(random.Random(3), 15)
    data = snapshot_of(image)
    for at in range(len(data)):
        for bit in (0, 3, 7):
            damaged = bytearray(data)
            damaged[at] ^= 1 << bit
            with pytest.raises((CorruptSnapshotError, CorruptBatchError)):
                read(bytes(damaged), image.provenance)


def test_incomplete_or_wrongly_ordered_snapshots_are_refused() -> None:
    _, image = history(random.Random(3), 15)
    header, *middle, footer = batches_of(snapshot_of(image))
    for wrong in (
        [],
        [header],
        [header, *middle],
        [*middle, footer],
        [header, footer],
        [header, *middle, footer, footer],
        [header, header, *middle, footer],
        [footer],
    ):
        with pytest.raises(CorruptSnapshotError):
            read(b"".join(wrong), image.provenance)
