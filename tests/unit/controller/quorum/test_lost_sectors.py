"""What a voter, and `klamm quorum recover`, do about sectors that were never written.

Records after the offset in quorum-bounds were not acknowledged, so the voter can still vote without
them. Before that offset, they are lost.
"""

from bisect import bisect_right
from dataclasses import replace
from itertools import accumulate

import pytest

from controller.quorum.disk.bounds import Bounds
from controller.quorum.disk.known_voters import HasPeers, no_peers
from controller.quorum.disk.quorum_state import format_state
from controller.quorum.disk.startup_recovery import RecoveredDisk, open_disk
from controller.quorum.disk.store import LogStore
from controller.recovery.inspection import Survivor, inspect
from klamm.common.clock import SystemClock
from klamm.common.errors import StartError
from klamm.common.ids import Epoch, Offset
from klamm.directory import META_PROPERTIES
from klamm.storage.checkpoint import read_whole
from klamm.storage.log import LogConfig
from klamm.storage.lost_sectors import SECTOR_BYTES
from tests.sim.disk import SimFiles
from tests.unit.controller.quorum.stores import (
    BOUNDS,
    CEILING,
    OTHERS,
    ROOT,
    VOTE,
    VOTED,
    batch,
    records,
    segments,
)
from tests.unit.controller.recovery.directories import node, path

COUNT = 40
WHOLE = b"".join(batch(number) for number in range(COUNT))
HOLE = 3
"""The lost sector."""
ENDS = list(accumulate(len(batch(number)) for number in range(COUNT)))
KEPT = bisect_right(ENDS, HOLE * SECTOR_BYTES)
"""The number of complete batches before it."""
LEFT = WHOLE[: ENDS[KEPT - 1]]


def opened(files: SimFiles, has_peers: HasPeers = OTHERS) -> RecoveredDisk:
    return open_disk(files, ROOT, LogConfig(), has_peers=has_peers)


def with_hole(known: int | None, hole: bytes = bytes(SECTOR_BYTES)) -> SimFiles:
    """A voter with this much durable data according to quorum-bounds, and another content in one
    sector."""
    files = SimFiles()
    first = opened(files)
    for number in range(COUNT):
        first.log.append(batch(number))
    first.log.close()
    (segment,) = segments(files)
    content = bytearray(files.content(segment) + bytes(5_000))
    content[HOLE * SECTOR_BYTES : (HOLE + 1) * SECTOR_BYTES] = hole
    files.replace_content(segment, bytes(content))
    files.replace_content(VOTE, format_state(VOTED))
    bounds = Bounds(end_offset=Offset(known or 0), epoch=Epoch(7), epoch_ceiling=CEILING)
    files.replace_content(BOUNDS, bounds.encode() if known is not None else b"of no use")
    return files


@pytest.mark.parametrize("known", [0, 1, KEPT])
@pytest.mark.parametrize("has_peers", [OTHERS, no_peers])
def test_lost_sectors_after_the_bounds_are_truncated(known: int, has_peers: HasPeers) -> None:
    """With a message, whether or not there are other voters. These records were not
    acknowledged."""
    files = with_hole(known)
    found = opened(files, has_peers)
    assert (found.recovery_reason, found.damaged) == (None, False)
    assert records(found.log) == LEFT
    (notice,) = found.notices
    assert "torn write" in notice
    assert "never written" in notice
    assert Bounds.decode(files.durable()[BOUNDS]).end_offset == KEPT
    assert files.durable()[segments(files)[0]] == records(found.log)


@pytest.mark.parametrize("known", [KEPT + 1, COUNT - 1, COUNT, None])
def test_lost_sectors_before_the_bounds_are_a_loss(known: int | None) -> None:
    """If quorum-bounds cannot be read, the records may or may not have been acknowledged."""
    found = opened(with_hole(known))
    assert found.recovery_reason is not None
    assert records(found.log) == LEFT
    with pytest.raises(StartError, match="No other voter has it"):
        opened(with_hole(known), no_peers)


def test_a_changed_sector_without_zeros_is_always_a_loss() -> None:
    found = opened(with_hole(0, hole=b"\xa5" * SECTOR_BYTES))
    assert found.recovery_reason is not None


def test_the_log_is_complete_after_it_was_fetched_again() -> None:
    """The next start reports nothing, even after a crash."""
    files = with_hole(KEPT)
    store = LogStore.open(files, ROOT, SystemClock(), LogConfig(), has_peers=OTHERS)
    for number in range(KEPT, COUNT):
        store.append_fetched(batch(number))
    files.kill()
    again = opened(files)
    assert (again.recovery_reason, again.notices) == (None, ())
    assert records(again.log) == WHOLE


async def survivor(files: SimFiles, known: int) -> Survivor:
    """The survivor of a lost majority, with a hole in the middle of its log."""
    whole = await node(files, 1, ((1, COUNT),))
    hole = next(one_batch for one_batch in whole.batches if one_batch.position > SECTOR_BYTES)
    file = files.open(hole.segment)
    data = bytearray(file.read_at(0, file.size))
    data[SECTOR_BYTES : 2 * SECTOR_BYTES] = bytes(SECTOR_BYTES)
    file.truncate(0)
    file.append(data)
    file.close()
    where = path(1)
    at = where / BOUNDS.name
    said = read_whole(files, at)
    assert said is not None
    assert (where / META_PROPERTIES) in files.snapshot()
    file = files.open(at)
    file.truncate(0)
    file.append(replace(Bounds.decode(said), end_offset=Offset(known)).encode())
    file.close()
    return inspect(files, where)


async def test_the_recovery_command_treats_lost_sectors_like_a_start() -> None:
    """Unacknowledged records make no difference between survivors."""
    found = await survivor(SimFiles(), 0)
    assert found.can_vote
    assert found.intact
    (notice,) = found.notices
    assert "torn write" in notice
    end = found.end_offset
    assert 1 < end < COUNT
    assert (await survivor(SimFiles(), end)).intact
    worse = await survivor(SimFiles(), end + 1)
    assert not worse.intact
    assert not worse.can_vote
