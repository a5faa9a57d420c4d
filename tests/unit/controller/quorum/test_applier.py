"""The applier delivers committed records to the state machine, on leaders and followers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from controller.quorum.applier import Applier
from controller.raft.effects import Claim, Commit, Renounce
from klamm.common.errors import CommitUnknownError
from klamm.common.ids import Epoch, Offset
from klamm.common.log.record_batch import build_batch
from klamm.common.log.records import NewRecord
from tests.deadline import DEADLINE_S
from tests.unit.controller.quorum.nodes import Machine

BATCHES = [
    build_batch(
        [NewRecord(value=b"%d" % at)],
        base_offset=Offset(at),
        leader_epoch=Epoch(1),
        timestamp_ms=1,
        base_sequence=1,
    )
    for at in range(4)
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
