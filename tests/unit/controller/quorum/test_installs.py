"""Snapshots on a voter's disk, and what is left of them after a crash.

log        epoch 7, one record in each batch, offsets 0 to 9, several segments
snapshot   has a value for each record before its end
"""

import asyncio
import errno
from contextlib import suppress
from dataclasses import replace
from itertools import count
from random import Random

import pytest

from controller.quorum.disk.bounds import QUORUM_BOUNDS, Bounds, read_bounds
from controller.quorum.disk.known_voters import no_peers
from controller.quorum.disk.store import LoadedState, LogStore
from controller.raft.effects import AppendChunk, AppendControl
from controller.raft.voters import VoterSet
from klamm.common.errors import StartError, StorageError
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.epochs import EpochChain
from klamm.storage.snapshot import CorruptSnapshotError, SnapshotFiles, format_name, parse_name
from tests.deadline import DEADLINE_S
from tests.sim.disk import OPERATIONS, PowerCutError, SimFiles
from tests.unit.controller.quorum.flushes import flushed
from tests.unit.controller.quorum.stores import (
    DIRECTORY,
    ROOT,
    VOTERS,
    at,
    batch,
    data_of,
    disk,
    opened,
    put,
)


def load(files: SimFiles) -> LoadedState:
    store = opened(files)
    loaded = store.load()
    store.close()
    return loaded


def names(files: SimFiles) -> list[str]:
    return [name for name in files.list(DIRECTORY) if "checkpoint" in name and "leader" not in name]


def held(loaded: LoadedState) -> list[OffsetAndEpoch]:
    return [snapshot.snapshot_id for snapshot in loaded.snapshots]


async def download(store: LogStore, snapshot_id: OffsetAndEpoch, chunk: int = 100) -> None:
    data = data_of(snapshot_id)
    for position in range(0, len(data), chunk):
        part = data[position : position + chunk]
        store.append_chunk(AppendChunk(snapshot_id=snapshot_id, position=position, data=part))
    assert await store.verify(snapshot_id) == VOTERS


# ── installing ───────────────────────────────────────────────────────────────────────────────

NEWER = at(25, 8)
WITHIN = at(6, 8)
"""Beyond the log; and below the end of a log of other records than the leader's."""


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_id", [NEWER, WITHIN], ids=["beyond the end", "within"])
@pytest.mark.parametrize("older", [False, True], ids=["first", "second"])
async def test_a_crash_during_an_install_leaves_the_old_or_the_new_state(
    snapshot_id: OffsetAndEpoch, older: bool
) -> None:
    """The power fails at any operation, and any unsynced data may be lost."""
    before = disk()
    if older:
        put(before, at(3))
    old = load(before)
    outcomes = set()
    for operation in range(1_000):
        files = before.clone()
        store = opened(files)
        start = files.operations
        files.crash_at_operation = start + operation
        try:
            await download(store, snapshot_id)
            await store.install(snapshot_id)
        except PowerCutError:
            pass
        else:
            break
        files.crash(Random(operation))
        found = load(files)
        assert found.recovery_reason is None, found.recovery_reason
        if found.log.start == snapshot_id:
            outcomes.add("new")
            assert found.log == EpochChain().begin_at(snapshot_id)
            assert held(found) == [snapshot_id]
            assert found.voters == ((snapshot_id.offset - 1, VOTERS),)
        else:
            outcomes.add("old")
            assert (found.log, held(found)) == (old.log, held(old))
        assert load(files) == found, "the second start finds something else"
        assert not [name for name in names(files) if name.endswith((".part", ".deleted"))]
    assert outcomes == {"old", "new"}
    files.crash_at_operation = None
    store.close()
    found = load(files)
    assert (found.log.start, held(found)) == (snapshot_id, [snapshot_id])


@pytest.mark.slow
@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("operation", [name for name in OPERATIONS if name != "rewrite"])
async def test_a_disk_error_during_an_install_leaves_the_old_or_the_new_state(
    operation: str, code: int
) -> None:
    """The node stops, and is started again. What it finds then must survive a power failure."""
    before = disk()
    put(before, at(3))
    old = load(before)
    for after in count():
        files = before.clone()
        store = opened(files)
        files.fail(operation, code, after=after)
        with suppress(StorageError):
            store.append_chunk(AppendChunk(snapshot_id=WITHIN, position=0, data=data_of(WITHIN)))
            if await store.verify(WITHIN) is not None:
                await store.install(WITHIN)
        with suppress(StorageError):
            store.close()
        has_failed = not files._faults
        files.heal()
        files.kill()
        found = opened(files).load()
        assert found.recovery_reason is None, (after, found.recovery_reason)
        new = (EpochChain().begin_at(WITHIN), [WITHIN])
        assert (found.log, held(found)) in (new, (old.log, held(old))), after
        assert found.saved == old.saved, after
        files.crash(Random(after))
        assert load(files) == found, after
        if not has_failed:
            assert held(found) == [WITHIN]
            break


async def test_the_log_continues_after_an_installed_snapshot() -> None:
    """After a restart, the epoch before the first record is still known."""
    files = disk()
    store = opened(files)
    await download(store, NEWER)
    await store.install(NEWER)
    store.append_fetched(batch(25, 8))
    assert await flushed(store) == 26
    assert store.read(Offset(25), 1_000, Offset(26)) == batch(25, 8)
    files.crash(Random(1))
    found = load(files)
    assert found.log == EpochChain().begin_at(NEWER).append(Epoch(8), 1)
    assert found.log.holds(NEWER)


async def test_the_loss_of_an_installed_snapshot_is_noticed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """quorum-bounds shows that the voter had records, even if it has lost everything else."""
    monkeypatch.setattr("controller.quorum.disk.bounds.BOUNDS_EVERY_MS", 0)
    files = SimFiles()
    store = opened(files)
    await download(store, NEWER)
    await store.install(NEWER)
    keeping = asyncio.create_task(store.keep_bounds_updated())
    async with asyncio.timeout(DEADLINE_S):
        while (known := read_bounds(files, ROOT)) is None or known.end_offset < NEWER.offset:
            await asyncio.sleep(0.001)
    keeping.cancel()
    assert known.end_offset == NEWER.offset


async def test_a_damaged_or_incomplete_snapshot_is_not_installed() -> None:
    """With each bit of a small snapshot changed, and each shorter file."""
    snapshot_id = at(2)
    data = data_of(snapshot_id)
    store = opened(disk())

    async def verdict(damaged: bytes) -> object:
        store.append_chunk(AppendChunk(snapshot_id=snapshot_id, position=0, data=damaged))
        return await store.verify(snapshot_id)

    assert await verdict(data) == VOTERS
    for position in range(len(data)):
        damaged = bytearray(data)
        damaged[position] ^= 1 << position % 8
        # Kafka's checksum does not cover the base offset and the epoch. Other checks cover them.
        assert await verdict(bytes(damaged)) is None, position
    for size in range(len(data)):  # Also at the position where the footer would begin.
        assert await verdict(data[:size]) is None, size
    assert await verdict(data + data) is None


async def test_a_full_disk_ends_only_the_download() -> None:
    """The log continues, and the download begins again when there is space."""
    files = disk()
    store = opened(files)
    chunk = AppendChunk(snapshot_id=NEWER, position=0, data=data_of(NEWER))
    files.capacity = sum(map(len, files.snapshot().values())) + 100
    assert not store.append_chunk(chunk)
    assert not store.append_chunk(replace(chunk, position=100)), (
        "a chunk after the download was abandoned must be refused"
    )
    assert await store.verify(NEWER) is None
    assert names(files) == []
    files.capacity = None
    store.append_fetched(batch(10))
    assert await flushed(store) == 11
    await download(store, NEWER)
    await store.install(NEWER)
    assert load(files).log.start == NEWER


async def test_an_abandoned_download_is_no_error_of_the_disk() -> None:
    files = disk()
    store = opened(files)
    data = data_of(NEWER)
    store.append_chunk(AppendChunk(snapshot_id=NEWER, position=0, data=data))
    verifying = asyncio.create_task(store.verify(NEWER))
    store.abandon(NEWER)
    assert await verifying is None
    assert await store.verify(NEWER) is None
    store.abandon(NEWER)
    assert names(files) == []
    # The first chunk of a new download replaces the old file.
    for _ in range(2):
        await download(store, NEWER)
    await store.install(NEWER)
    assert names(files) == [format_name(NEWER)]


# ── starting ─────────────────────────────────────────────────────────────────────────────────


def test_a_start_deletes_unused_files() -> None:
    """Incomplete and deleted snapshots, and those before the log's start."""
    files = disk()
    put(files, at(3))
    for name in (format_name(at(8)) + ".part", format_name(at(2)) + ".deleted"):
        files.replace_content(DIRECTORY / name, b"left over")
    store = opened(files)
    store.trim(at(3))
    store.close()
    put(files, at(1))
    assert held(load(files)) == [at(3)]
    assert names(files) == [format_name(at(3))]


@pytest.mark.parametrize("left", [0, 5])
def test_a_snapshot_that_ends_after_the_log_replaces_it(left: int) -> None:
    """Older snapshots are deleted. Also after a crash that took the unsynced end of the log."""
    files = disk(left)
    put(files, at(3), NEWER)
    found = load(files)
    assert (found.log, held(found)) == (EpochChain().begin_at(NEWER), [NEWER])
    assert names(files) == [format_name(NEWER)]
    assert found.voters == ((24, VOTERS),)


def test_a_snapshot_that_ends_within_the_log_does_not_change_it() -> None:
    """Kafka's testDoesntTruncateFully."""
    files = disk()
    whole = load(files).log
    put(files, at(3), at(10))
    found = load(files)
    assert (found.log, held(found)) == (whole, [at(3), at(10)])


def test_a_snapshot_replaces_a_log_with_other_records() -> None:
    """The snapshot has committed records, so the end of the log was never committed."""
    files = disk()
    put(files, WITHIN)
    assert load(files).log == EpochChain().begin_at(WITHIN)


def without_base(what: str) -> SimFiles:
    """A log that begins at offset 8 or a little before, without a sound snapshot."""
    files = disk()
    put(files, at(8))
    store = opened(files)
    store.trim(at(8))
    store.close()
    path = DIRECTORY / format_name(at(8))
    match what:
        case "deleted":
            files.rename(path, path.with_name(path.name + ".deleted"))
        case "damaged":
            files.damage(path, 100, 4)
        case _:
            files.remove(path)
    if what == "below":
        put(files, at(1))
    files.sync_directory(DIRECTORY)
    return files


WITHOUT_BASE = pytest.mark.parametrize("what", ["none", "below", "deleted", "damaged"])


@WITHOUT_BASE
def test_a_single_voter_does_not_start_without_the_beginning_of_its_log(what: str) -> None:
    """Nothing is moved (KAFKA-14240)."""
    files = without_base(what)
    before = names(files)
    with pytest.raises(StartError, match=r"starts at offset .* no intact snapshot.*No other voter"):
        opened(files, no_peers)
    assert names(files) == before, "nothing may be moved before the voter distrusts itself"
    assert "restore" in told_alone(files)


def told_alone(files: SimFiles) -> str:
    with pytest.raises(StartError) as refused:
        opened(files, no_peers)
    return str(refused.value)


@WITHOUT_BASE
def test_a_damaged_first_snapshot_is_set_aside_if_there_are_other_voters(what: str) -> None:
    """The voter reports this, and fetches another snapshot before it votes again."""
    files = without_base(what)
    store = opened(files)
    found = store.load()
    assert "no intact snapshot" in (found.recovery_reason or "")
    assert store.damaged
    assert [notice for notice in store.notices if "will not vote until it has fetched" in notice]
    start = EpochChain() if what != "below" else EpochChain().begin_at(at(1))
    assert found.log == start
    assert held(found) == ([at(1)] if what == "below" else [])
    kept = {"below": [format_name(at(1))], "damaged": [format_name(at(8)) + ".damaged"]}
    assert names(files) == kept.get(what, [])
    store.close()
    again = load(files)
    assert (again.recovery_reason, again.log) == (found.recovery_reason, found.log), (
        "the voter must distrust itself until it has recovered"
    )


@pytest.mark.slow
@WITHOUT_BASE
def test_the_loss_is_recorded_before_any_file_is_moved(what: str) -> None:
    """So after a crash at any operation, the voter does not look undamaged or new."""
    before = without_base(what)
    for operation in range(200):
        files = before.clone()
        files.crash_at_operation = files.operations + operation
        try:
            opened(files)
        except PowerCutError:
            files.crash(Random(operation))
            assert "no intact snapshot" in (load(files).recovery_reason or ""), operation
        else:
            break
    assert operation > 10


def test_a_damaged_snapshot_is_set_aside_if_the_log_does_not_need_it() -> None:
    files = disk()
    put(files, at(3), at(6))
    files.damage(DIRECTORY / format_name(at(6)), 200, 1)
    store = opened(files)
    assert [notice for notice in store.notices if format_name(at(6)) in notice]
    assert held(store.load()) == [at(3)]


def test_the_voters_come_from_the_snapshot_and_later_records() -> None:
    """Earlier records are not read for this."""
    files = disk()
    put(files, at(6))
    fewer = VoterSet(VOTERS.voters[:2])
    store = opened(files)
    change = AppendControl(
        base_offset=Offset(10),
        epoch=Epoch(8),
        leader=NodeId(1),
        voter_ids=VOTERS.ids,
        granting_voters=VOTERS.ids,
        voters=fewer,
    )
    store.append_control(change)
    store.close()
    assert load(files).voters == ((5, VOTERS), (11, fewer))


# ── cleaning ─────────────────────────────────────────────────────────────────────────────────


def test_only_complete_segments_before_a_snapshot_are_deleted() -> None:
    """Kafka's testSegmentsLessThanLatestSnapshot."""
    files = disk()
    bases = [int(name[:20]) for name in files.list(DIRECTORY) if name.endswith(".log")]
    put(files, *(at(number) for number in range(1, 11)))
    for end in range(1, 11):
        copy = files.clone()
        store = opened(copy)
        store.trim(at(end))
        left = [int(name[:20]) for name in copy.list(DIRECTORY) if name.endswith(".log")]
        assert left == [base for base in bases if base >= max(b for b in bases if b <= end)]
        assert store.snapshots.list() == tuple(at(number) for number in range(end, 11))
        store.append_fetched(batch(10))
        assert store.read(Offset(end), 10_000, Offset(11)).endswith(batch(10)) or end < bases[-1]
        store.close()
        found = load(copy)
        assert found.log.end == at(11)
        assert found.log.start_offset in (0, end)
        assert found.log.start_offset == 0 or left[0] > 0


@pytest.mark.parametrize("end", [4, 9])
def test_a_trim_leaves_a_log_that_begins_at_a_snapshot(end: int) -> None:
    """At whatever operation the power fails."""
    before = disk()
    put(before, at(2), at(4), at(9))
    for operation in range(200):
        files = before.clone()
        store = opened(files)
        files.crash_at_operation = files.operations + operation
        try:
            store.trim(at(end))
        except PowerCutError:
            pass
        else:
            break
        files.crash(Random(operation))
        found = load(files)
        assert found.log.end == at(10)
        assert found.log.start_offset == 0 or found.log.start in held(found)
    assert operation > 3


def test_bounds_are_lowered_before_a_snapshot_replaces_a_longer_log() -> None:
    """Otherwise, the voter would believe that it has lost records, and would not vote."""
    files = disk()
    bounds = Bounds(end_offset=Offset(10), epoch=Epoch(9), epoch_ceiling=Epoch(1_000))
    files.replace_content(ROOT / QUORUM_BOUNDS, bounds.encode())

    async def install() -> None:
        store = opened(files)
        await download(store, WITHIN)
        await store.install(WITHIN)

    asyncio.run(install())
    files.crash(Random(3))
    assert load(files).recovery_reason is None
    lost = disk()
    lost.replace_content(ROOT / QUORUM_BOUNDS, replace(bounds, end_offset=Offset(30)).encode())
    put(lost, NEWER)
    assert "ends at offset 25, but was durable up to 30" in (load(lost).recovery_reason or "")


# ── files ────────────────────────────────────────────────────────────────────────────────────


def test_snapshot_files_have_kafkas_names() -> None:
    assert format_name(at(4711)) == "00000000000000004711-0000000007.checkpoint"
    assert parse_name(format_name(at(4711))) == at(4711)
    for name in ("1-1.checkpoint", format_name(at(1)) + ".part", "leader-epoch-checkpoint"):
        assert parse_name(name) is None


def test_reading_a_missing_snapshot_does_not_create_it() -> None:
    files = disk(0)
    put(files, at(9))
    snapshots = SnapshotFiles(files, DIRECTORY)
    data = data_of(at(9))
    read = b""
    while chunk := snapshots.read(at(9), len(read), 33):
        read += chunk
    assert read == data
    assert snapshots.size(at(9)) == len(data)
    assert (snapshots.read(at(8), 0, 9), snapshots.size(at(8))) == (b"", 0)
    with pytest.raises(CorruptSnapshotError, match="does not exist"):
        snapshots.verify(at(8))
    snapshots.delete(at(8))
    assert snapshots.list() == (at(9),)


def test_an_incomplete_download_is_continued() -> None:
    files = disk(0)
    snapshots = SnapshotFiles(files, DIRECTORY)
    assert snapshots.resume(at(5)) is None
    part = snapshots.create(at(5))
    part.append(data_of(at(5))[:100])
    again = snapshots.resume(at(5))
    assert again is not None
    assert again.position == 100
    again.append(data_of(at(5))[100:])
    assert snapshots.list() == ()
    again.finish()
    snapshots.verify(at(5))
    assert snapshots.list() == (at(5),)
