"""`klamm metadata restore` writes a backup or a snapshot to a new directory."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from uuid import UUID

import pytest

from controller.quorum.disk.installs import voters_of
from controller.quorum.disk.known_voters import no_peers
from controller.quorum.disk.startup_recovery import METADATA_LOG, RESTORING
from controller.quorum.disk.store import LogStore
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from controller.recovery.distrust import with_expiry_paused, without_leaders
from controller.recovery.restore import restore
from klamm.common.errors import StartError
from klamm.common.ids import (
    EPOCH_JUMP,
    EPOCH_MAX,
    DirectoryId,
    Epoch,
    NodeId,
    Offset,
    OffsetAndEpoch,
)
from klamm.directory import META_PROPERTIES
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.snapshot_batches import SnapshotReader
from klamm.storage.checkpoint import write_atomically
from klamm.storage.log import LogConfig
from klamm.storage.record_batch import iter_batches
from tests.clock import FakeClock
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.controller.recovery.directories import ID, NEW, OFFSET_JUMP, SOURCE, bumped, prepare
from tests.unit.klamm.metadata.files import backup_of
from tests.unit.klamm.metadata.histories import history

NEW_ID = OffsetAndEpoch(epoch=ID.epoch, offset=Offset(ID.offset + OFFSET_JUMP))


async def test_the_restored_state_is_the_same_with_one_voter() -> None:
    files, data = prepare()
    await restore(files, SOURCE, NEW, FakeClock())
    store = LogStore.open(files, NEW, FakeClock(), LogConfig(), has_peers=no_peers)
    loaded = store.load()
    assert (loaded.log.end_offset, loaded.log.last_epoch) == (40 + OFFSET_JUMP, 7)
    assert loaded.saved.epoch == 7 + EPOCH_JUMP
    assert voters_of(partial(store.snapshots.read, NEW_ID)).ids == (9,)
    restored = store.snapshots.read(NEW_ID, 0, store.snapshots.size(NEW_ID))
    store.close()
    backup = _image(data, ID)
    assert _image(restored, NEW_ID) == bumped(without_leaders(with_expiry_paused(backup)))
    assert backup.configs != EMPTY.configs
    for resource, config in backup.configs.items():
        assert config.items() <= _image(restored, NEW_ID).configs[resource].items()
    with pytest.raises(StartError, match="already"):
        await restore(files, SOURCE, NEW, FakeClock())


async def test_a_damaged_snapshot_is_refused_and_nothing_is_written() -> None:
    files, data = prepare()
    bad = bytearray(data)
    bad[len(data) // 2] ^= 1
    write_atomically(files, SOURCE, bytes(bad))
    with pytest.raises(
        StartError, match=r"checkpoint is not a valid snapshot.*at offset 2 has an invalid checksum"
    ):
        await restore(files, SOURCE, NEW, FakeClock())
    assert set(files.list(NEW)) == {META_PROPERTIES}


def _image(data: bytes, snapshot_id: OffsetAndEpoch) -> MetadataImage:
    reader = SnapshotReader(snapshot_id)
    for _, batch in iter_batches(data):
        reader.add_batch(batch)
    return reader.finish()


@pytest.mark.slow
async def test_a_crash_leaves_nothing_or_the_complete_state() -> None:
    """No node starts with a part of the state, and the command can be repeated."""
    finished = halves = 0
    for operation in range(1_000):
        files, _ = prepare()
        files.crash_at_operation = files.operations + operation
        try:
            await restore(files, SOURCE, NEW, FakeClock())
        except PowerCutError:
            files.crash(Random(operation))
        else:
            finished = operation
            break
        if files.exists(NEW / RESTORING):
            halves += 1
            with pytest.raises(StartError, match="did not finish"):
                LogStore.open(files, NEW, FakeClock(), LogConfig(), has_peers=no_peers)
        if files.exists(NEW / RESTORING) or not files.exists(NEW / METADATA_LOG):
            await restore(files, SOURCE, NEW, FakeClock())
        store = LogStore.open(files, NEW, FakeClock(), LogConfig(), has_peers=no_peers)
        assert store.load().log.end_offset == NEW_ID.offset, operation
        store.close()
    assert finished > 20
    assert halves > 10


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["append", "sync", "rename", "remove", "sync_directory"])
async def test_a_restore_can_be_repeated_after_a_disk_error(operation: str) -> None:
    """The error comes in the second attempt, which also has to delete the files of the first."""
    interrupted, _ = prepare()
    interrupted.fail("rename", path=".part")
    with pytest.raises(StartError, match="could not be restored"):
        await restore(interrupted, SOURCE, NEW, FakeClock())
    for after in count():
        files = interrupted.clone()
        files.fail(operation, after=after)
        with suppress(StartError):
            await restore(files, SOURCE, NEW, FakeClock())
        has_failed = not files._faults
        files.heal()
        files.crash(Random(after))
        if files.exists(NEW / RESTORING):
            assert has_failed
            await restore(files, SOURCE, NEW, FakeClock())
        store = LogStore.open(files, NEW, FakeClock(), LogConfig(), has_peers=no_peers)
        assert store.load().log.end_offset == NEW_ID.offset, after
        if not has_failed:
            break


BACKUP = Path("/backup/monday")
DISKS = {number: DirectoryId(UUID(int=number)) for number in (1, 2, 9)}


def a_backup() -> tuple[SimFiles, bytes]:
    """Like `prepare`, with a backup of three voters, one of which has the disk to which it is
    restored."""
    files, _ = prepare()
    voters = VoterSet(
        tuple(Voter(node_id=NodeId(node_id), directory_id=disk) for node_id, disk in DISKS.items()),
        (ReplicaKey(node_id=NodeId(5), directory_id=DirectoryId(UUID(int=5))),),
    )
    data = backup_of(history(Random(6), 40)[1], voters=voters)
    write_atomically(files, BACKUP, data)
    return files, data


async def test_the_old_voters_have_no_vote_in_the_restored_cluster() -> None:
    files, _ = a_backup()
    done = await restore(files, BACKUP, NEW, FakeClock())
    assert done.backup.image == history(Random(6), 40)[1]
    assert done.backup.origin is not None
    assert done.epoch == done.backup.end.epoch + EPOCH_JUMP
    store = LogStore.open(files, NEW, FakeClock(), LogConfig(), has_peers=no_peers)
    loaded = store.load()
    voters = voters_of(partial(store.snapshots.read, done.end))
    store.close()
    assert loaded.saved.epoch == done.epoch
    assert loaded.log.end_offset == done.end.offset == done.backup.end.offset + OFFSET_JUMP
    assert voters.ids == (9,)
    assert {replica.node_id for replica in voters.removed} == {1, 2, 5}
    assert voters.has_voter(ReplicaKey(node_id=NodeId(9), directory_id=DISKS[9]))


@pytest.mark.parametrize("seed", range(20))
async def test_a_damaged_backup_is_refused_and_nothing_is_written(seed: int) -> None:
    """See tests/unit/klamm/metadata/test_backup_file.py for each kind of damage."""
    random = Random(seed)
    files, data = a_backup()
    bad = bytearray(data)
    bad[random.randrange(len(bad))] ^= 1 << random.randrange(8)
    write_atomically(files, BACKUP, bytes(bad) if seed % 2 else data[: random.randrange(len(data))])
    with pytest.raises(StartError, match="/backup/monday cannot be restored: /backup/monday is no"):
        await restore(files, BACKUP, NEW, FakeClock())
    assert set(files.list(NEW)) == {META_PROPERTIES}


async def test_a_backup_with_the_last_possible_epoch_is_refused() -> None:
    files, _ = a_backup()
    last = OffsetAndEpoch(epoch=Epoch(EPOCH_MAX - EPOCH_JUMP + 1), offset=Offset(4))
    write_atomically(files, BACKUP, backup_of(replace(EMPTY, provenance=last)))
    with pytest.raises(StartError, match="no epoch is left above"):
        await restore(files, BACKUP, NEW, FakeClock())
