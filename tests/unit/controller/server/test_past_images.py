"""The metadata as it was at an earlier offset, from the log and from snapshots."""

import asyncio
from pathlib import Path

import pytest

from controller.quorum.control_records import encode_snapshot
from controller.raft.state import LocalSnapshot
from controller.server.past_images import CACHED_IMAGES_MAX, PastImages
from klamm.common.errors import UnreachableError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.rpc.status import CompactedError
from klamm.storage.files import SystemFiles
from klamm.storage.snapshot import SnapshotFiles
from tests.deadline import wait_until
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import batch_of, created, decision


class TrimmedQuorum(FakeQuorum):
    snapshot_files = SnapshotFiles(SystemFiles(), Path())


def names(image: MetadataImage) -> list[str]:
    return sorted(image.topics.by_name)


async def test_the_log_is_replayed_up_to_the_offset() -> None:
    quorum = FakeQuorum()
    quorum.commit(created(0, 0), created(1, 1, 2), created(3, 3))
    past = PastImages(quorum)
    seen = {offset: names(await past.at(Offset(offset))) for offset in (3, 0, 1, 2, 4)}
    assert seen == {
        0: [],
        1: ["t0"],
        2: ["t0"],  # Within a change.
        3: ["t0", "t1", "t2"],
        4: ["t0", "t1", "t2", "t3"],
    }


async def test_a_batch_with_several_decisions_is_cut_between_them() -> None:
    """Each caller gets the end of its own decision as `committed_offset`."""
    quorum = FakeQuorum()
    quorum.commit(created(0, 0), batch_of(1, decision(1, 2), decision(3), decision(4, 5)))
    past = PastImages(quorum)
    images = [await past.at(Offset(offset)) for offset in range(7)]
    assert [image.provenance.offset for image in images] == [0, 1, 1, 3, 4, 4, 6]
    assert [len(names(image)) for image in images] == [0, 1, 1, 3, 4, 4, 6]


async def test_the_newest_snapshot_before_the_offset_is_used(tmp_path: Path) -> None:
    quorum = FakeQuorum()
    quorum.commit(created(0, *range(300)))
    image = await PastImages(quorum).at(Offset(300))
    files = SnapshotFiles(SystemFiles(), tmp_path)
    part = files.create(image.provenance)
    for piece, _ in encode_snapshot(image, quorum.voters, last_timestamp_ms=1, timestamp_ms=1):
        part.append(piece)
    part.finish()

    after = TrimmedQuorum()
    after.commit(created(300, 300), created(301, 301))
    after.log_start_offset = Offset(300)
    after.snapshots = (LocalSnapshot(snapshot_id=image.provenance, size_bytes=1),)
    after.snapshot_files = files
    past = PastImages(after)
    assert names(await past.at(Offset(300))) == names(image)
    assert len(names(await past.at(Offset(301)))) == 301
    with pytest.raises(CompactedError, match="starts at offset 300"):
        await past.at(Offset(299))
    files.delete(image.provenance)
    with pytest.raises(UnreachableError, match="has no footer"):
        await past.at(Offset(302))


async def test_pages_of_one_list_replay_the_log_once(monkeypatch: pytest.MonkeyPatch) -> None:
    quorum = FakeQuorum()
    quorum.commit(created(0, 0), created(1, 1))
    past = PastImages(quorum)
    first, second = await asyncio.gather(past.at(Offset(1)), past.at(Offset(1)))
    assert first is second


async def test_kept_images_are_limited_in_number_and_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    quorum = FakeQuorum()
    quorum.log_start_offset = Offset(1_000)
    past = PastImages(quorum)
    for offset in range(CACHED_IMAGES_MAX + 1):
        past.keep(Offset(offset), EMPTY)
    assert await past.at(Offset(1)) is EMPTY
    with pytest.raises(CompactedError):
        await past.at(Offset(0))
    monkeypatch.setattr("controller.server.past_images.KEEP_S", 0)
    past.keep(Offset(1), EMPTY)
    await wait_until(lambda: Offset(1) not in past._cache)
    assert await past.at(Offset(2)) is EMPTY


@pytest.mark.parametrize(
    ("snapshot_offset", "is_damaged"), [(3, False), (1, True)], ids=["too new", "damaged"]
)
async def test_an_unusable_snapshot_is_skipped(snapshot_offset: int, is_damaged: bool) -> None:
    quorum = TrimmedQuorum()
    quorum.commit(created(0, 0), created(1, 1), created(2, 2))
    snapshot_id = OffsetAndEpoch(Epoch(1), Offset(snapshot_offset))
    quorum.snapshots = (LocalSnapshot(snapshot_id=snapshot_id, size_bytes=1),)
    quorum.damaged_snapshots = frozenset([snapshot_id] if is_damaged else [])
    assert names(await PastImages(quorum).at(Offset(2))) == ["t0", "t1"]
