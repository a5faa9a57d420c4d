"""A voter finds out from its disk whether other voters can replace what it has lost."""

from uuid import UUID

import pytest

from controller.quorum.control_records import build_control_batch
from controller.quorum.disk.bounds import Bounds
from controller.quorum.disk.known_voters import (
    has_peers_check,
    is_voter_check,
    latest_voters,
    no_peers,
)
from controller.quorum.disk.quorum_state import format_state
from controller.quorum.disk.startup_recovery import RecoveredDisk, open_disk
from controller.raft.effects import AppendVoters
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.errors import StartError
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.log import Log
from klamm.storage.snapshot import format_name
from tests.sim.disk import SimFiles
from tests.unit.controller.quorum.stores import (
    BOUNDS,
    CEILING,
    DIRECTORY,
    ROOT,
    SMALL,
    VOTE,
    VOTED,
    VOTERS,
    batch,
    put,
    segments,
)

ME = NodeId(1)
ALONE = VoterSet((Voter(node_id=ME),))
BOTH = VoterSet((Voter(node_id=ME), Voter(node_id=NodeId(2))))


def voters(offset: int, named: VoterSet) -> bytes:
    effect = AppendVoters(base_offset=Offset(offset), epoch=Epoch(7), voters=named)
    return build_control_batch(effect, timestamp_ms=1)


def disk(*named: VoterSet) -> SimFiles:
    """A log with several segments in which these voters were in force, for nine records each."""
    files = SimFiles()
    files.make_directory(DIRECTORY)
    log = Log.open(files, DIRECTORY, SMALL)
    for one_voters in named:
        log.append(voters(log.end_offset, one_voters))
        for _ in range(8):
            log.append(batch(log.end_offset))
    log.close()
    files.replace_content(VOTE, format_state(VOTED))
    bounds = Bounds(end_offset=log.end_offset, epoch=Epoch(7), epoch_ceiling=CEILING)
    files.replace_content(BOUNDS, bounds.encode())
    return files


def latest(files: SimFiles) -> VoterSet | None:
    return latest_voters(files, DIRECTORY)


def test_an_empty_disk_knows_no_voters() -> None:
    assert latest(SimFiles()) is None
    assert latest(disk()) is None


def test_the_last_voters_record_counts() -> None:
    assert latest(disk(ALONE, BOTH)) == BOTH
    assert latest(disk(BOTH, ALONE)) == ALONE


def test_the_voters_in_a_snapshot_replace_earlier_records() -> None:
    files = disk(ALONE)
    at_end = OffsetAndEpoch(epoch=Epoch(7), offset=Offset(9))
    put(files, at_end)
    assert latest(files) == VOTERS
    files.damage(DIRECTORY / format_name(at_end), 100, 4)
    assert latest(files) == ALONE, "a damaged record must not count"
    later = disk(ALONE, BOTH)
    put(later, at_end)
    assert latest(later) == BOTH


@pytest.mark.slow
def test_voters_are_found_in_spite_of_damage() -> None:
    """Any byte except those of the last record may be changed, also a length in the same
    segment."""
    whole = disk(ALONE, BOTH)
    before = whole.snapshot()
    last = voters(9, BOTH)
    for path in segments(whole):
        content = whole.content(path)
        own = content.find(last)
        for at in range(len(content)):
            files = whole.clone()
            files.damage(path, at, 128)
            inside = 0 <= own <= at < own + len(last)
            assert latest(files) in ((ALONE, BOTH) if inside else (BOTH,)), (path, at)
            assert {
                one_path: files.content(one_path) for one_path in before if one_path != path
            } == {other_path: data for other_path, data in before.items() if other_path != path}, (
                "another file was changed"
            )


def opened(files: SimFiles, *, configured: bool) -> RecoveredDisk:
    return open_disk(files, ROOT, SMALL, has_peers=has_peers_check(ME, configured=configured))


@pytest.mark.parametrize("configured", [False, True], ids=["alone by file", "many by file"])
def test_voters_in_the_log_count_more_than_configured_ones(configured: bool) -> None:
    damaged = disk(ALONE, BOTH)
    damaged.damage(segments(damaged)[1], 70, 1)
    assert opened(damaged, configured=configured).recovery_reason is not None
    alone = disk(BOTH, ALONE)
    alone.damage(segments(alone)[1], 70, 1)
    with pytest.raises(StartError, match="No other voter has it"):
        opened(alone, configured=configured)


def test_configured_voters_count_if_the_disk_names_none() -> None:
    files = disk()
    assert has_peers_check(ME, configured=True)(latest(files))
    assert not has_peers_check(ME, configured=False)(latest(files))
    assert not no_peers(BOTH)


MINE, OTHER = (DirectoryId(UUID(int=number)) for number in (1, 2))


def mine(directory_id: DirectoryId | None) -> VoterSet:
    return VoterSet((Voter(node_id=ME, directory_id=directory_id), Voter(node_id=NodeId(2))))


@pytest.mark.parametrize(
    ("known", "configured", "votes"),
    [
        (mine(MINE), VoterSet(()), True),
        (mine(None), VoterSet(()), True),
        (mine(OTHER), BOTH, False),
        (VoterSet((Voter(node_id=NodeId(2)),)), BOTH, False),
        (None, BOTH, True),
        (None, VoterSet(()), False),
    ],
    ids=["named", "by id only", "replaced", "removed", "configured", "neither"],
)
def test_whether_this_disk_votes_depends_on_the_log_first(
    known: VoterSet | None, configured: VoterSet, votes: bool
) -> None:
    assert is_voter_check(ReplicaKey(node_id=ME, directory_id=MINE), configured)(known) is votes
