"""The applier delivers committed records to the state machine, on leaders and followers."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from controller.quorum.applier import Applier
from controller.raft.effects import Claim, Commit, LoadSnapshot, Renounce
from klamm import node
from klamm.common.errors import CommitUnknownError, StorageError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.deadline import DEADLINE_S
from tests.unit.controller.quorum.nodes import Machine
from tests.unit.controller.quorum.stores import at, data_of

BATCHES = [
    build_batch(
        [NewRecord(value=b"%d" % offset)],
        base_offset=Offset(offset),
        leader_epoch=Epoch(1),
        timestamp_ms=1,
        base_sequence=1,
    )
    for offset in range(4)
]


def read(start: Offset, max_bytes: int, up_to: Offset) -> bytes:
    return b"".join(BATCHES[start:up_to])


@asynccontextmanager
async def applying() -> AsyncIterator[tuple[Applier, Machine]]:
    applier = Applier(read, lambda *_: b"", Offset(0))
    machine = Machine()
    task = asyncio.create_task(applier.run(machine))
    try:
        yield applier, machine
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_committed_records_are_delivered_on_all_nodes() -> None:
    async with applying() as (applier, machine):
        applier.add(Commit(Offset(2)))
        await machine.until(lambda: machine.end == 2)
        assert (machine.values, machine.turns) == ([b"0", b"1"], [])


async def test_a_few_records_are_delivered_at_once_and_many_in_the_background(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with applying() as (applier, machine):
        await asyncio.sleep(0)
        applier.add(Commit(Offset(1)))
        applier.deliver_pending()
        assert machine.values == [b"0"]
        pieces = iter(BATCHES[1:])
        monkeypatch.setattr(applier, "_read", lambda *_: next(pieces))
        applier.add(Commit(Offset(4)))
        applier.deliver_pending()
        assert machine.values == [b"0", b"1"], "only a part must be delivered at once"
        applier.add(Claim(Epoch(2), Offset(4)))
        applier.deliver_pending()
        assert machine.epoch is None, "leadership was claimed before the records were delivered"
        await machine.until(lambda: machine.epoch == 2)
        assert machine.values == [b"0", b"1", b"2", b"3"]


async def test_waiting_commits_are_combined(monkeypatch: pytest.MonkeyPatch) -> None:
    """There are a thousand commits in a second, and loading a snapshot may take long."""
    async with applying() as (applier, machine):
        await asyncio.sleep(0)
        pieces = iter(BATCHES)
        monkeypatch.setattr(applier, "_read", lambda *_: next(pieces))
        applier.add(Commit(Offset(2)))
        applier.deliver_pending()
        assert machine.end == 1, "only a part must be delivered at once"
        for end in (2, 2, 3, 3, 4, 4):
            applier.add(Commit(Offset(end)))
        assert len(applier._pending) == 2
        await machine.until(lambda: machine.end == 4)
        assert machine.values == [b"0", b"1", b"2", b"3"]


async def test_leadership_is_claimed_after_all_records_were_delivered_once() -> None:
    """`Machine` checks the order."""
    async with applying() as (applier, machine):
        for effect in (Commit(Offset(1)), Commit(Offset(3)), Claim(Epoch(2), Offset(3))):
            applier.add(effect)
        applier.deliver_pending()
        await machine.until(lambda: machine.epoch == 2)
        assert machine.values == [b"0", b"1", b"2"]
        wait = asyncio.create_task(applier.wait(Epoch(2), Offset(4), 5_000))
        applier.add(Renounce(Epoch(2)))
        applier.add(Commit(Offset(4)))
        applier.deliver_pending()
        await machine.until(lambda: machine.end == 4)
        assert machine.turns == ["claim 2", "renounce 2"]
        with pytest.raises(CommitUnknownError):
            await wait


async def test_a_call_that_waits_for_an_offset_returns_when_that_was_applied() -> None:
    async with applying() as (applier, machine), asyncio.timeout(DEADLINE_S):
        await asyncio.sleep(0)
        for effect in (Commit(Offset(1)), Claim(Epoch(2), Offset(1))):
            applier.add(effect)
        applier.deliver_pending()
        three = asyncio.create_task(applier.wait(Epoch(2), Offset(3), 60_000))
        two = asyncio.create_task(applier.wait(Epoch(2), Offset(2), 60_000))
        await asyncio.sleep(0)
        applier.add(Commit(Offset(2)))
        applier.deliver_pending()
        await two
        await asyncio.sleep(0)
        assert not three.done()
        applier.add(Commit(Offset(3)))
        applier.deliver_pending()
        await three
        await applier.wait(Epoch(2), Offset(3), 60_000)  # No further event wakes it.
        assert machine.end == 3


async def test_a_wait_for_a_commit_times_out_with_an_unknown_outcome() -> None:
    async with applying() as (applier, _), asyncio.timeout(DEADLINE_S):
        await asyncio.sleep(0)
        for effect in (Commit(Offset(1)), Claim(Epoch(2), Offset(1))):
            applier.add(effect)
        applier.deliver_pending()
        with pytest.raises(CommitUnknownError, match="within 1 ms; it may still be"):
            await applier.wait(Epoch(2), Offset(2), 1)


# ── snapshots ────────────────────────────────────────────────────────────────────────────────


def applier_of(snapshots: dict[OffsetAndEpoch, bytes]) -> Applier:
    def read_chunk(snapshot_id: OffsetAndEpoch, position: int, max_bytes: int) -> bytes:
        return snapshots.get(snapshot_id, b"")[position : position + max_bytes]

    return Applier(read, read_chunk, Offset(0))


@pytest.mark.parametrize("turns", range(5))
async def test_a_snapshot_that_is_replaced_while_it_is_loaded_leaves_no_trace(
    turns: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The installation of the second one deletes the first one. Batches exceed a piece here."""
    monkeypatch.setattr("controller.quorum.applier.APPLY_BYTES", 70)
    snapshots = {at(1): data_of(at(1))}
    applier = applier_of(snapshots)
    machine = Machine()
    applier.add(LoadSnapshot(at(1)))
    applier.add(Commit(Offset(2)))
    running = asyncio.create_task(applier.run(machine))
    for _ in range(turns):
        await asyncio.sleep(0)
    snapshots.clear()
    snapshots[at(3)] = data_of(at(3))
    applier.add(LoadSnapshot(at(3)))
    applier.add(Commit(Offset(4)))
    applier.deliver_pending()
    await machine.until(lambda: machine.end == 4)
    assert machine.values == [b"value 0", b"value 1", b"value 2", b"3"]
    await node.cancel_and_wait([running])


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda data: b"", id="missing"),
        pytest.param(lambda data: data[:-1], id="cut short"),
        pytest.param(lambda data: data.replace(b"value 1", b"value 7"), id="damaged"),
    ],
)
async def test_a_snapshot_that_was_damaged_after_its_check_stops_the_node(
    change: Callable[[bytes], bytes],
) -> None:
    applier = applier_of({at(3): change(data_of(at(3)))})
    machine = Machine()
    applier.add(LoadSnapshot(at(3)))
    with pytest.raises(StorageError, match="at byte"):
        await asyncio.wait_for(applier.run(machine), DEADLINE_S)
    assert (machine.values, applier.applied) == ([], 0)
