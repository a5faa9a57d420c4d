"""The log of one survivor begins a new quorum, completely or not at all."""

from contextlib import suppress
from dataclasses import replace
from itertools import count
from random import Random

import pytest

from controller.quorum.disk.bounds import QUORUM_BOUNDS, Bounds, read_bounds
from controller.quorum.disk.known_voters import no_peers
from controller.quorum.disk.startup_recovery import METADATA_LOG
from controller.quorum.disk.store import LogStore
from controller.raft.effects import AppendVoters
from controller.raft.voters import ReplicaKey
from controller.recovery.compare import common_end, compare
from controller.recovery.inspection import inspect, records_from
from controller.recovery.new_quorum import begin_new_quorum
from klamm.common.errors import StartError
from klamm.common.ids import EPOCH_JUMP, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.checkpoint import write_atomically
from klamm.storage.log import LogConfig
from klamm.storage.segment import log_path
from klamm.storage.snapshot import format_name
from tests.clock import FakeClock
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.controller.recovery.directories import (
    OFFSET_JUMP,
    SNAPSHOT,
    VOTERS,
    node,
    path,
)


async def test_the_best_log_is_chosen_and_the_divergence_of_others_is_shown() -> None:
    files = SimFiles()
    one = await node(files, 1, ((1, 3), (2, 9)))
    two = await node(files, 2, ((1, 4), (3, 1)))
    compared = compare((one, two), None)
    assert compared.chosen is two, "a later epoch must count more than a longer log"
    assert (one.end_offset, two.end_offset) == (13, 6)
    assert common_end(two, one) == 4
    assert compared.common_ends == {1: 4}
    assert len(records_from(files, one, Offset(4), 100)) == 9
    assert compared.new_epoch == 3 + EPOCH_JUMP
    assert compared.has_majority, "with two of three voters, no recovery is needed"


async def test_directories_of_different_clusters_are_refused() -> None:
    files = SimFiles()
    one = await node(files, 1, ((1, 3),))
    two = await node(files, 2, ((2, 3),))
    other = await node(files, 3, ((2, 3),), cluster="another")
    with pytest.raises(StartError, match="belong to different clusters: a-cluster, another"):
        compare((one, other), None)
    with pytest.raises(StartError, match="Two directories belong to the same node"):
        compare((one, one), None)
    with pytest.raises(
        StartError, match=r"node 1 ends at offset 4 in epoch 1, and the log of node 2 at 4 in"
    ):
        compare((one, two), 1)
    with pytest.raises(StartError, match="None of the directories belongs to node 7"):
        compare((one, two), 7)


async def test_a_log_that_begins_at_a_snapshot_can_be_chosen() -> None:
    files = SimFiles()
    one = await node(files, 1, ((1, 39), (2, 3)))
    two = await node(files, 2, ((2, 5),), snapshot=SNAPSHOT)
    older = await node(files, 3, ((1, 20),))
    assert (two.start, two.end_offset, two.voters) == (40, 45, VOTERS)
    compared = compare((one, two, older), None)
    assert compared.chosen is two
    assert compared.common_ends == {1: 43, 3: 21}
    assert compare((older, replace(one, path=one.path)), None).common_ends == {3: 21}
    alone = compare((two,), None)
    assert not alone.has_majority
    await begin_new_quorum(files, alone, FakeClock(), "somebody")
    store = LogStore.open(files, path(2), FakeClock(), LogConfig(), has_peers=no_peers)
    loaded = store.load()
    store.close()
    end = OffsetAndEpoch(epoch=Epoch(2), offset=Offset(45 + OFFSET_JUMP))
    assert (loaded.log.start_offset, loaded.log.end_offset) == (end.offset, end.offset)
    assert loaded.voters[-1][1] == alone.new_voters
    assert [snapshot.snapshot_id for snapshot in loaded.snapshots] == [end]


async def test_a_snapshot_without_a_log_counts_as_one_that_ends_there() -> None:
    files = SimFiles()
    one = await node(files, 1, ((1, 30),))
    two = await node(files, 2, ((1, 0),), snapshot=SNAPSHOT)
    assert (two.start, two.end_offset, two.last_epoch) == (40, 40, 1)
    compared = compare((one, two), None)
    assert compared.chosen is two
    assert compared.common_ends == {1: 31}


async def test_damaged_records_are_reported_and_do_not_count() -> None:
    files = SimFiles()
    before = await node(files, 1, ((1, 5),))
    batch = before.batches[3]
    file = files.open(batch.segment)
    data = bytearray(file.read_at(0, file.size))
    data[batch.position + batch.size_bytes - 1] ^= 1
    file.truncate(0)
    file.append(bytes(data))
    file.close()
    after = inspect(files, path(1))
    assert after.end_offset == 3
    assert not after.can_vote
    assert not after.intact
    assert any(f"byte {batch.position}" in notice for notice in after.notices)
    compared = compare((after,), None)
    with pytest.raises(StartError):
        await begin_new_quorum(files, compared, FakeClock(), "somebody")


@pytest.mark.parametrize("at", ["length", "body"])
@pytest.mark.parametrize("which", [2, -1])
async def test_an_incomplete_end_is_recognised_as_at_a_start(which: int, at: str) -> None:
    """Otherwise, a log could be chosen with which no node can start."""
    files = SimFiles()
    before = await node(files, 1, ((1, 5),))
    batch = before.batches[which]
    file = files.open(batch.segment)
    data = bytearray(file.read_at(0, file.size))
    file.close()
    data[batch.position + (9 if at == "length" else batch.size_bytes - 1)] ^= 0x40
    files.replace_content(batch.segment, bytes(data))
    bounds = read_bounds(files, path(1))
    assert bounds is not None
    lower = replace(bounds, end_offset=Offset(5)).encode()  # The last record was incomplete.
    write_atomically(files, path(1) / QUORUM_BOUNDS, lower)
    after = inspect(files, path(1))
    assert after.end_offset == batch.base_offset
    assert after.intact is after.can_vote is (which == -1)
    said = "torn write" if which == -1 else "ignored everything after the damage"
    assert any(said in notice for notice in after.notices)
    if which == -1:
        await begin_new_quorum(files, compare((after,), None), FakeClock(), "somebody")
        return
    with pytest.raises(StartError):
        await begin_new_quorum(files, compare((after,), None), FakeClock(), "somebody")


async def test_a_log_shorter_than_its_bounds_counts_as_damaged() -> None:
    files = SimFiles()
    before = await node(files, 1, ((1, 5),))
    last = before.batches[-1]
    file = files.open(last.segment)
    file.truncate(last.position)
    file.close()
    after = inspect(files, path(1))
    assert not after.intact
    assert any("ends at 5, but was durable up to 6" in notice for notice in after.notices)


async def test_an_undamaged_log_is_chosen_before_a_longer_damaged_one() -> None:
    """No node can start with the damaged one."""
    files = SimFiles()
    short = await node(files, 1, ((1, 5),))
    await node(files, 2, ((2, 5),), snapshot=SNAPSHOT)
    snapshot = path(2) / METADATA_LOG / format_name(SNAPSHOT)
    files.replace_content(snapshot, bytes(100))
    damaged = inspect(files, path(2))
    assert (damaged.start, damaged.end_offset) == (40, 45)
    assert any(
        "there is no intact snapshot of the state before it" in notice for notice in damaged.notices
    )
    assert compare((short, damaged), None).chosen is short
    with pytest.raises(StartError, match="log of node 2 is damaged; node 1's is intact"):
        compare((short, damaged), 2)
    compared = compare((damaged,), None)
    assert compared.chosen is damaged
    with pytest.raises(StartError):
        await begin_new_quorum(files, compared, FakeClock(), "somebody")
    assert files.exists(snapshot), "the snapshot must not be moved, because no other voter has it"
    assert not inspect(files, path(2)).intact


@pytest.mark.slow
async def test_a_crash_leaves_the_old_or_the_new_quorum() -> None:
    operation = 0
    olds = 0
    news = 0
    while True:
        files = SimFiles()
        compared = compare((await node(files, 3, ((1, 4), (2, 2))),), None)
        assert not compared.has_majority
        files.crash_at_operation = files.operations + operation
        try:
            await begin_new_quorum(files, compared, FakeClock(), "somebody")
            ended = True
        except PowerCutError:
            ended = False
        files.crash(Random(operation))
        store = LogStore.open(files, path(3), FakeClock(), LogConfig(), has_peers=no_peers)
        loaded = store.load()
        store.close()
        if loaded.log.end_offset == 7:
            assert loaded.voters[-1][1] == VOTERS
            olds += 1
        else:
            assert loaded.log.start_offset == loaded.log.end_offset == 7 + OFFSET_JUMP
            assert loaded.voters[-1][1] == compared.new_voters
            assert loaded.saved.epoch == compared.new_epoch == 2 + EPOCH_JUMP
            news += 1
        if ended:
            break
        operation += 1
    assert olds > 3
    assert news > 0
    assert compared.new_voters.ids == (3,)
    gone = {replica.node_id: replica for replica in compared.new_voters.removed}
    assert gone[NodeId(1)] == ReplicaKey(
        node_id=NodeId(1), directory_id=VOTERS.voters[0].directory_id
    )
    assert set(gone) == {1, 2}


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["append", "sync", "rename", "sync_directory"])
async def test_a_recovery_can_be_repeated_after_a_disk_error(operation: str) -> None:
    for after in count():
        files = SimFiles()
        compared = compare((await node(files, 3, ((1, 4), (2, 2))),), None)
        files.fail(operation, after=after)
        with suppress(StartError):
            await begin_new_quorum(files, compared, FakeClock(), "somebody")
        has_failed = not files._faults
        files.heal()
        files.crash(Random(after))
        survivor = inspect(files, path(3))
        assert survivor.intact, after
        if survivor.end_offset == 7:
            assert has_failed
            await begin_new_quorum(files, compare((survivor,), None), FakeClock(), "somebody")
        loaded = LogStore.open(files, path(3), FakeClock(), LogConfig(), has_peers=no_peers).load()
        assert loaded.log.start_offset == 7 + OFFSET_JUMP, after
        assert loaded.voters[-1][1] == compared.new_voters, after
        if not has_failed:
            break


@pytest.mark.parametrize(
    "bounds",
    [Bounds(recovery_reason="the disk is new").encode(), b"damaged"],
    ids=["it did not vote", "damaged bounds"],
)
async def test_a_survivor_without_a_vote_is_no_part_of_a_majority_but_can_be_chosen(
    bounds: bytes,
) -> None:
    """It gets its vote back: as the only voter, it could never fetch what it may lack."""
    files = SimFiles()
    other = await node(files, 1, ((1, 3),))
    assert compare((other, await node(files, 2, ((1, 5),))), None).has_majority
    write_atomically(files, path(2) / QUORUM_BOUNDS, bounds)
    compared = compare((other, inspect(files, path(2))), None)
    assert (compared.chosen.path, compared.has_majority) == (path(2), False)
    await begin_new_quorum(files, compared, FakeClock(), "somebody")
    loaded = LogStore.open(files, path(2), FakeClock(), LogConfig(), has_peers=no_peers).load()
    assert (loaded.recovery_reason, loaded.log.start_offset) == (None, 6 + OFFSET_JUMP)


async def test_records_behind_a_missing_segment_do_not_count() -> None:
    files = SimFiles()
    last = (await node(files, 1, ((1, 5),))).batches[-2:]
    data = files.content(last[0].segment)
    files.replace_content(last[0].segment, data[: last[0].position])
    files.replace_content(log_path(last[0].segment.parent, Offset(5)), data[last[1].position :])
    after = inspect(files, path(1))
    assert (after.end_offset, after.intact) == (4, False)


async def test_a_log_that_has_grown_since_the_comparison_is_not_replaced() -> None:
    """The operator has agreed to another one."""
    files = SimFiles()
    compared = compare((await node(files, 1, ((1, 5),)),), None)
    store = LogStore.open(files, path(1), FakeClock(), LogConfig(), has_peers=no_peers)
    store.append_control(AppendVoters(base_offset=Offset(6), epoch=Epoch(1), voters=VOTERS))
    store.close()
    with pytest.raises(StartError, match="now ends at 7"):
        await begin_new_quorum(files, compared, FakeClock(), "somebody")
    assert inspect(files, path(1)).end_offset == 7
