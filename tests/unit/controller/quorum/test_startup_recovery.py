"""What a voter does at its start about damaged and missing files."""

import asyncio
import errno
import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from controller.quorum.disk.bounds import Bounds
from controller.quorum.disk.known_voters import HasPeers, no_peers
from controller.quorum.disk.quorum_state import format_state
from controller.quorum.disk.startup_recovery import (
    NEW_DISK,
    RecoveredDisk,
    mark_new_disk,
    open_disk,
)
from controller.raft.state import SavedState
from klamm.common.errors import StartError, StorageError
from klamm.common.ids import Epoch, Offset
from klamm.storage.checksummed_text import encode_json
from klamm.storage.log import Log
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.controller.quorum.stores import (
    BOUNDS,
    CEILING,
    DIRECTORY,
    OTHERS,
    ROOT,
    SMALL,
    VOTE,
    VOTED,
    batch,
    records,
    segments,
)

RECORDS = 10


def opened(files: SimFiles, *, has_peers: HasPeers = OTHERS) -> RecoveredDisk:
    return open_disk(files, ROOT, SMALL, has_peers=has_peers)


def append(log: Log, count: int = 1) -> None:
    for _ in range(count):
        log.append(batch(log.end_offset))


WHOLE = b"".join(batch(record) for record in range(RECORDS))


def disk(durable: int = RECORDS) -> SimFiles:
    """A voter that voted in epoch 7 and has RECORDS, of which the first `durable` were known to be
    durable."""
    files = SimFiles()
    first = opened(files)
    assert (first.saved, first.recovery_reason, first.notices) == (SavedState(), None, ())
    append(first.log, RECORDS)
    first.log.close()
    files.replace_content(VOTE, format_state(VOTED))
    bounds = Bounds(end_offset=Offset(durable), epoch=Epoch(7), epoch_ceiling=CEILING)
    files.replace_content(BOUNDS, bounds.encode())
    return files


def test_an_undamaged_disk_needs_no_recovery() -> None:
    files = disk()
    found = opened(files)
    assert (found.saved, found.recovery_reason, found.notices) == (VOTED, None, ())
    assert records(found.log) == WHOLE
    again = files.durable()[BOUNDS]
    assert Bounds.decode(again) == replace(found.bounds.bounds, end_offset=Offset(RECORDS))


@pytest.mark.slow
def test_a_changed_bit_in_any_file_is_noticed() -> None:
    """Either the right data is read, or the voter does not vote, or it does not start and says
    why."""
    files = disk()
    assert len(segments(files)) > 2
    paths = [VOTE, BOUNDS, *(DIRECTORY / name for name in files.list(DIRECTORY))]
    outcomes = dict.fromkeys(("believed", "recovering", "vote replaced"), 0)
    for path in set(paths):
        for at in range(len(files.content(path))):
            damaged = files.clone()
            damaged.damage(path, at, 1 << at % 8)
            found = opened(damaged)
            outcomes[judge(found)] += 1
            found.log.abandon()
    assert min(outcomes.values()) > 10, outcomes


def judge(found: RecoveredDisk) -> str:
    have = records(found.log)
    assert WHOLE.startswith(have)
    if found.saved != VOTED:
        assert found.saved == SavedState(epoch=Epoch(CEILING + 1))
        assert found.notices
        return "vote replaced"
    if found.recovery_reason is not None:
        assert any(found.recovery_reason in notice for notice in found.notices)
        return "recovering"
    assert have == WHOLE
    return "believed"


@pytest.mark.slow
@pytest.mark.parametrize("durable", [0, RECORDS // 2, RECORDS])
def test_an_incomplete_last_batch_is_truncated(durable: int) -> None:
    """It is a loss only if it was known to be durable."""
    files = disk(durable)
    last = segments(files)[-1]
    content = files.content(last)
    for cut in range(1, len(batch(RECORDS - 1)) + 1, 3):
        for behind in (b"", b"\xa5" * 7, content[:30], bytes(200)):
            torn = files.clone()
            torn.replace_content(last, content[:-cut] + behind)
            if torn.content(last).startswith(content):
                continue  # The batch ends with a zero, like what replaces its end.
            found = opened(torn)
            assert records(found.log) == WHOLE[: -len(batch(RECORDS - 1))]
            assert (found.recovery_reason is None) == (durable < RECORDS)
            left = torn_at(content, cut) + behind
            assert any("torn write" in notice for notice in found.notices) == bool(left)


def torn_at(content: bytes, cut: int) -> bytes:
    """The rest of the last batch."""
    return content[len(content) - len(batch(RECORDS - 1)) : -cut]


@pytest.mark.parametrize("durable", [0, RECORDS])
def test_damage_before_complete_batches_is_a_loss(durable: int) -> None:
    """It is truncated only after this was recorded, and the records are fetched again."""
    files = disk(durable)
    files.damage(segments(files)[1], 70, 1)
    found = opened(files)
    assert found.recovery_reason is not None
    assert "damaged" in found.recovery_reason
    assert WHOLE.startswith(records(found.log))
    assert any("will be fetched again" in notice for notice in found.notices)
    # This remains so after restarts, until the voter has recovered.
    kept = records(found.log)
    found.log.close()
    again = opened(files)
    assert again.recovery_reason == found.recovery_reason
    assert records(again.log) == kept


async def test_the_end_of_a_recovery_is_recorded() -> None:
    files = disk()
    files.damage(segments(files)[1], 70, 1)
    found = opened(files)
    append(found.log, RECORDS - found.log.end_offset)
    found.bounds.on_reached(found.log.flush(), Epoch(7))
    await found.bounds.mark_recovered()
    found.log.close()
    again = opened(files)
    assert (again.recovery_reason, again.notices) == (None, ())
    assert records(again.log) == WHOLE


@pytest.mark.slow
@pytest.mark.parametrize("cut_off", ["middle", "short", "empty"])
def test_after_a_crash_during_the_repair_the_loss_is_still_known(cut_off: str) -> None:
    """At any operation."""
    files = disk()
    last = segments(files)[-1]
    if cut_off == "middle":
        files.damage(segments(files)[0], 70, 1)
    elif cut_off == "short":
        files.replace_content(last, files.content(last)[: -len(batch(9))])
    else:
        for path in segments(files):
            files.remove(path)
    operation = 0
    while True:
        crashed = files.clone()
        crashed.crash_at_operation = operation
        try:
            opened(crashed)
        except PowerCutError:
            crashed.crash(Random(operation))
            found = opened(crashed)
            assert found.recovery_reason is not None
            assert WHOLE.startswith(records(found.log))
            assert found.saved == VOTED
        else:
            break
        operation += 1
    assert operation > 10


def test_a_missing_log_is_not_taken_for_a_new_one() -> None:
    """The directory of the log was removed by hand, with the vote."""
    files = disk()
    for name in files.list(DIRECTORY):
        files.remove(DIRECTORY / name)
    found = opened(files)
    assert found.recovery_reason is not None
    assert "ends at offset 0, but was durable up to 10" in found.recovery_reason
    assert found.saved == SavedState(epoch=Epoch(CEILING + 1))


LOST_VOTES: dict[str, Callable[[SimFiles], None]] = {
    "gone": lambda files: files.remove(VOTE),
    "garbage": lambda files: files.replace_content(VOTE, b"\x00" * 80),
    "empty": lambda files: files.replace_content(VOTE, b""),
    "a stale copy": lambda files: files.replace_content(VOTE, format_state(SavedState())),
}


@pytest.mark.parametrize("how", LOST_VOTES)
def test_after_the_loss_of_its_vote_a_voter_continues_in_a_new_epoch(how: str) -> None:
    files = disk()
    LOST_VOTES[how](files)
    seen = [CEILING]
    for _ in range(3):
        found = opened(files)
        assert found.recovery_reason is None
        assert found.saved.voted_for is None
        assert found.saved.epoch > max(seen)
        assert any("never voted" in notice for notice in found.notices)
        assert found.bounds.bounds.epoch_ceiling > found.saved.epoch
        seen.append(found.saved.epoch)
        found.log.close()
        assert opened(files).saved == found.saved
        LOST_VOTES[how](files)


@pytest.mark.parametrize("path", [VOTE, BOUNDS])
def test_files_of_a_later_format_prevent_the_start_and_are_not_changed(path: Path) -> None:
    """They may have a meaning that this version cannot know."""
    files = disk()
    fields = json.loads(files.durable()[path])
    fields.update(data_version=fields["data_version"] + 1)
    del fields["crc32c"]
    later = encode_json(fields)
    files.replace_content(path, later)
    with pytest.raises(StartError, match=f"{path.name} was written by a newer version"):
        opened(files)
    assert files.durable()[path] == later


def test_unknown_fields_are_ignored() -> None:
    """A later version may have written them, before a downgrade."""
    files = disk()
    for path in (VOTE, BOUNDS):
        fields = json.loads(files.durable()[path])
        del fields["crc32c"]
        files.replace_content(path, encode_json({**fields, "later": {"much": [1]}}))
    found = opened(files)
    assert (found.saved, found.notices, found.recovery_reason) == (VOTED, (), None)


def test_after_a_crash_a_replaced_vote_is_still_safe() -> None:
    """No epoch is entered before the ceiling above it is durable."""
    files = disk()
    files.remove(VOTE)
    for operation in range(200):
        crashed = files.clone()
        crashed.crash_at_operation = operation
        try:
            opened(crashed)
            break
        except PowerCutError:
            crashed.crash(Random(operation))
        content = crashed.durable()
        bounds = Bounds.decode(content[BOUNDS])
        found = opened(crashed)
        assert found.saved.voted_for is None
        assert found.saved.epoch > CEILING
        assert bounds.epoch_ceiling >= CEILING
    else:
        pytest.fail("it never ended")
    assert operation > 10


def test_a_voter_does_not_start_if_it_cannot_know_a_safe_epoch() -> None:
    files = disk()
    files.remove(VOTE)
    files.remove(BOUNDS)
    with pytest.raises(StartError, match="may have forgotten a vote"):
        opened(files)


def test_an_observer_does_not_start_without_its_vote_file() -> None:
    """In an epoch of its own it would follow no leader, and no other node needs its log."""
    files = disk()
    files.remove(VOTE)
    before = files.durable()
    with pytest.raises(
        StartError, match=f"not a voter.*empty {ROOT}, and it will fetch everything again"
    ):
        open_disk(files, ROOT, SMALL, has_peers=OTHERS, is_voter=lambda _: False)
    assert files.durable() == before


def test_a_directory_of_a_version_without_quorum_bounds() -> None:
    files = disk()
    files.remove(BOUNDS)
    found = opened(files)
    assert (found.saved, found.recovery_reason, found.notices) == (VOTED, None, ())
    assert Bounds.decode(files.durable()[BOUNDS]) == Bounds(
        end_offset=Offset(RECORDS), epoch=Epoch(7), epoch_ceiling=CEILING
    )


@pytest.mark.slow
def test_a_new_disk_counts_as_wiped_until_the_quorum_knows_better() -> None:
    """They look the same; see tests/unit/controller/raft/test_first_start.py. This is recorded
    first, so that it holds after a crash at any operation."""
    for operation in range(200):
        files = SimFiles()
        files.crash_at_operation = operation
        try:
            mark_new_disk(files, ROOT)
            files.crash_at_operation = files.operations + operation
            opened(files)
        except PowerCutError:
            files.crash(Random(operation))
            if not files.exists(BOUNDS):
                assert not files.exists(DIRECTORY), "something was written before the error"
                continue
        files.crash_at_operation = None
        found = opened(files)
        assert (found.recovery_reason, found.saved) == (NEW_DISK, SavedState())
        assert not found.damaged
        if operation == 199:
            break
    asyncio.run(found.bounds.mark_recovered())
    found.log.close()
    assert opened(files).recovery_reason is None


def test_a_damaged_single_voter_does_not_start() -> None:
    files = disk()
    short = files.clone()
    short.remove(segments(short)[-1])
    files.damage(segments(files)[0], 70, 1)
    for damaged in (files, short):
        before = damaged.snapshot()
        with pytest.raises(StartError, match="No other voter has it"):
            opened(damaged, has_peers=no_peers)
        assert {path: damaged.content(path) for path in before if path.suffix == ".log"} == {
            path: data for path, data in before.items() if path.suffix == ".log"
        }


@pytest.mark.parametrize("seed", range(20))
def test_after_a_failed_fsync_the_end_is_written_again(seed: int) -> None:
    """The next process reads the records from the page cache, and a power cut must not lose
    them."""
    files = disk()
    found = opened(files)
    append(found.log, 3)
    files.fail("sync", errno.EIO, path=".log")
    with pytest.raises(StorageError):
        found.log.flush()
    with pytest.raises(StorageError):
        found.log.flush()
    found.log.abandon()
    files.kill()
    assert files.has_dropped_pages
    read = records(opened(files).log)
    assert len(read) > len(WHOLE)
    files.crash(Random(seed))
    assert records(opened(files).log) == read


def test_a_vote_whose_directory_was_not_synced_is_written_again() -> None:
    """The rename may be lost, so the next process makes it durable first."""
    files = disk()
    later = replace(VOTED, epoch=Epoch(8))
    beside = VOTE.with_name("quorum-state.tmp")
    file = files.open(beside)
    file.append(format_state(later))
    file.sync()
    files.rename(beside, VOTE)
    files.kill()
    assert opened(files).saved == later
    for seed in range(10):
        crashed = files.clone()
        crashed.crash(Random(seed))
        assert opened(crashed).saved == later
    assert files.durable()[VOTE] == format_state(later)


@pytest.mark.parametrize("path", [VOTE, BOUNDS])
@pytest.mark.parametrize("operation", ["open", "read", "append", "sync", "rename"])
def test_a_disk_error_prevents_the_start_and_loses_nothing(path: Path, operation: str) -> None:
    files = disk()
    files.fail(operation, errno.EIO, path=path.name)
    with pytest.raises(StartError, match="cannot be opened"):
        opened(files)
    found = opened(files)
    assert (found.saved, found.recovery_reason) == (VOTED, None)
    assert records(found.log) == WHOLE
