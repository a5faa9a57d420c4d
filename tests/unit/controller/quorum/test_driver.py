"""The quorum's event loop with a fake disk and fake peers: order of effects, group commit, limits,
errors."""

import asyncio
import errno
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from uuid import UUID

import pytest

from controller.quorum import driver
from controller.quorum.driver import INBOX_MAX, STEPS_PER_YIELD, QuorumDriver
from controller.quorum.driver_interfaces import OnFlushed
from controller.raft.effects import (
    AppendChunk,
    AppendControl,
    AppendRecords,
    AppendVoters,
    Effects,
    SaveQuorumState,
    SendRequest,
)
from controller.raft.events import Event, Moment, StreamLost, TimePassed
from controller.raft.messages import FetchRequest, VoteRequest, VoteResponse
from controller.raft.state import Leader, RaftConfig, RaftState, SavedState, restore
from controller.raft.step import step
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.errors import (
    CommitUnknownError,
    NotControllerError,
    OverloadedError,
    StorageError,
    UnflushedError,
)
from klamm.common.frozen import replace
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.epochs import EpochChain
from klamm.storage.files import Buffer
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm.storage.snapshot import CorruptSnapshotError
from tests.clock import FakeClock
from tests.unit.controller.quorum.nodes import Machine

TWO = ReplicaKey(node_id=NodeId(2), directory_id=DirectoryId(UUID(int=2)))


class FakeStore:
    """A disk whose fsyncs end when the test says so."""

    def __init__(self) -> None:
        self.did: list[str] = []
        self.batches: list[bytes] = []
        self.ends: list[int] = []
        self.flushes: list[tuple[int, asyncio.Future[Offset]]] = []
        self.broken: Exception | None = None

    async def save(self, effect: SaveQuorumState) -> None:
        await asyncio.sleep(0)
        self.did.append(f"save {effect.epoch}")

    def append_records(self, effect: AppendRecords) -> None:
        assert isinstance(effect.records, tuple)
        self._append(effect.base_offset, effect.epoch, effect.records)

    def append_control(self, effect: AppendControl | AppendVoters) -> None:
        count = 1 if effect.voters is None else 2
        records = (NewRecord(value=b"", key=b"\x00\x00\x00\x02"),) * count
        self._append(effect.base_offset, effect.epoch, records, control=True)

    def append_fetched(self, data: Buffer) -> None:
        raise AssertionError("not a follower's test")

    async def truncate(self, to: Offset) -> None:
        raise AssertionError("not a follower's test")

    async def keep_bounds_updated(self) -> None:
        pass

    async def scrub(self) -> None:
        pass

    async def scrub_snapshots(self, found: Callable[[CorruptSnapshotError], None]) -> None:
        pass

    async def mark_recovered(self) -> None:
        raise AssertionError("not a follower's test")

    def read(self, start: Offset, max_bytes: int, up_to: Offset) -> bytes:
        return b"".join(
            batch
            for batch, end in zip(self.batches, self.ends, strict=True)
            if start < end <= up_to
        )

    def ends_batch(self, offset: Offset) -> bool:
        return offset in self.ends

    def flush(self, done: OnFlushed) -> None:
        loop = asyncio.get_running_loop()
        if self.broken is not None:
            loop.call_soon(done, self.broken)
            return
        future: asyncio.Future[Offset] = loop.create_future()
        self.flushes.append((self.ends[-1], future))
        self.did.append(f"flush {self.ends[-1]}")
        future.add_done_callback(lambda flushed: done(flushed.result()))

    def append_chunk(self, effect: AppendChunk) -> bool:
        raise AssertionError("not a follower's test")

    def abandon(self, snapshot_id: OffsetAndEpoch) -> None:
        raise AssertionError("not a follower's test")

    async def verify(self, snapshot_id: OffsetAndEpoch) -> VoterSet | None:
        raise AssertionError("not a follower's test")

    async def install(self, snapshot_id: OffsetAndEpoch) -> None:
        raise AssertionError("not a follower's test")

    def trim(self, to: OffsetAndEpoch) -> None:
        self.did.append(f"trim {to.offset}")

    def delete(self, snapshot_id: OffsetAndEpoch) -> None:
        self.did.append(f"delete {snapshot_id.offset}")

    def read_chunk(self, snapshot_id: OffsetAndEpoch, position: int, max_bytes: int) -> bytes:
        return b""

    def finish(self, number: int) -> None:
        end, future = self.flushes[number]
        future.set_result(Offset(end))

    def _append(
        self, base: Offset, epoch: Epoch, records: tuple[NewRecord, ...], control: bool = False
    ) -> None:
        batch = build_batch(
            records, base_offset=base, leader_epoch=epoch, timestamp_ms=0, control=control
        )
        self.batches.append(batch)
        self.ends.append(base + len(records))
        self.did.append(f"append {base}")


class FakePeers:
    def __init__(self) -> None:
        self.sent: list[SendRequest] = []

    def bind(self, post: Callable[[Event], None]) -> None:
        pass

    def use(self, voters: VoterSet) -> None:
        pass

    def send(self, effect: SendRequest) -> None:
        self.sent.append(effect)


class DrivenNode:
    def __init__(self, size: int) -> None:
        self.clock = FakeClock()
        self.store = FakeStore()
        self.peers = FakePeers()
        self.machine = Machine()
        voters = VoterSet(tuple(Voter(node_id=NodeId(number)) for number in range(1, size + 1)))
        config = RaftConfig(me=NodeId(1), directory_id=DirectoryId(UUID(int=1)), voters=voters)
        moment = Moment(now_ms=1_000, random=0.0)
        state = restore(config, SavedState(), EpochChain(), (), moment)
        self.driver = QuorumDriver(
            state,
            store=self.store,
            peers=self.peers,
            clock=self.clock,
            rng=random.Random(1),
        )

    async def until(self, condition: Callable[[], bool]) -> None:
        """Let other tasks run until `condition` holds."""
        for _ in range(200):
            if condition():
                return
            await asyncio.sleep(0)
        raise AssertionError("it does not come to that")


@asynccontextmanager
async def driven(size: int = 1) -> AsyncIterator[DrivenNode]:
    world = DrivenNode(size)
    task = asyncio.create_task(world.driver.run(world.machine))
    try:
        yield world
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@asynccontextmanager
async def leading() -> AsyncIterator[DrivenNode]:
    """The leader of a single-voter quorum, in epoch 1 with a log that ends at 2."""
    async with driven() as world:
        await world.until(lambda: len(world.store.flushes) == 1)
        assert world.store.did == ["save 1", "append 0", "flush 2"]
        world.store.finish(0)
        await world.until(lambda: world.machine.epoch == 1)
        yield world


def values(*texts: bytes) -> tuple[NewRecord, ...]:
    return tuple(NewRecord(value=text) for text in texts)


async def test_proposals_during_an_fsync_share_the_next_one() -> None:
    async with leading() as world:
        store = world.store
        propose = world.driver.calls.proposals.add
        assert await propose(Epoch(1), Offset(2), values(b"a")) == 3
        for base in (3, 4, 5):
            await propose(Epoch(1), Offset(base), values(b"x"))
        assert store.did[-5:] == ["append 2", "flush 3", "append 3", "append 4", "append 5"]
        store.finish(1)
        # Three appends need one fsync.
        await world.until(lambda: store.did[-1] == "flush 6")
        await world.until(lambda: world.driver.state.high_watermark == 3)
        waiting = asyncio.ensure_future(world.driver.applier.wait(Epoch(1), Offset(6), 5_000))
        await world.until(lambda: world.machine.values == [b"a"])
        assert not waiting.done()
        store.finish(2)
        await waiting
        assert world.machine.values == [b"a", b"x", b"x", b"x"], (
            "records must be delivered before the call returns"
        )


async def test_concurrent_proposals_share_a_batch() -> None:
    async with leading() as world:
        propose = world.driver.calls.proposals.add
        await asyncio.gather(*(propose(Epoch(1), Offset(at), values(b"a")) for at in (2, 3, 4)))
        assert world.store.did[-2:] == ["append 2", "flush 5"]


async def test_a_failed_fsync_ends_the_driver_and_leaves_the_outcome_unknown() -> None:
    world = DrivenNode(1)
    task = asyncio.create_task(world.driver.run(world.machine))
    await world.until(lambda: len(world.store.flushes) == 1)
    world.store.finish(0)
    await world.until(lambda: world.machine.epoch == 1)
    world.store.broken = StorageError("EIO")
    await world.driver.calls.proposals.add(Epoch(1), Offset(2), values(b"a"))
    with pytest.raises(CommitUnknownError):
        await world.driver.applier.wait(Epoch(1), Offset(3), 5_000)
    with pytest.raises(StorageError, match="EIO"):
        await task
    with pytest.raises(OverloadedError, match="shutting down"):
        await world.driver.calls.proposals.add(Epoch(1), Offset(3), values(b"b"))


async def test_an_fsync_without_a_free_file_descriptor_is_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Once, the node ended, as it does after a disk error."""
    monkeypatch.setattr("controller.quorum.disk.flusher.RETRY_S", 0.0)
    async with leading() as world:
        store = world.store
        store.broken = UnflushedError("the log", 0, OSError(errno.EMFILE, "too many"))
        await world.driver.calls.proposals.add(Epoch(1), Offset(2), values(b"a"))
        waiting = asyncio.ensure_future(world.driver.applier.wait(Epoch(1), Offset(3), 60_000))
        await asyncio.sleep(0)
        store.broken = None
        await world.until(lambda: store.did[-1] == "flush 3")
        store.finish(1)
        await waiting


async def test_the_end_of_the_driver_wakes_waiting_calls_once() -> None:
    """Once, they checked again and again, so that the process never ended."""
    async with leading() as world:
        changed = world.driver.changed
    assert changed.is_set()
    assert not world.driver.changed.is_set()


async def test_a_vote_is_saved_before_the_response() -> None:
    async with driven(size=3) as world:
        request = VoteRequest(epoch=Epoch(4), log_end=OffsetAndEpoch(Epoch(-1), Offset(0)))
        answer = await world.driver.calls.request(TWO, request)
        assert isinstance(answer, VoteResponse)
        assert answer.vote_granted
        assert world.store.did == ["save 4"]


async def test_a_due_timer_is_handled_before_queued_events() -> None:
    async with driven(size=3) as world:
        await world.until(lambda: not world.peers.sent)
        asked = [asyncio.ensure_future(world.driver.calls.read_index()) for _ in range(INBOX_MAX)]
        await asyncio.sleep(0)
        world.clock.now_ms += 10_000
        await world.until(lambda: bool(world.peers.sent))
        assert sum(task.done() for task in asked) < STEPS_PER_YIELD
        answers = await asyncio.gather(*asked, return_exceptions=True)
        assert all(isinstance(answer, NotControllerError) for answer in answers)


async def test_a_due_timer_is_handled_before_a_new_event(monkeypatch: pytest.MonkeyPatch) -> None:
    stepped: list[type[Event]] = []

    def told(state: RaftState, event: Event, moment: Moment) -> tuple[RaftState, Effects]:
        stepped.append(type(event))
        return step(state, event, moment)

    async with driven(size=3) as world:
        await asyncio.sleep(0)
        monkeypatch.setattr(driver, "step", told)
        world.clock.now_ms += 10_000
        world.driver.post(StreamLost(NodeId(2)))
        await world.until(lambda: len(stepped) > 1)
        assert stepped == [TimePassed, StreamLost]


async def test_a_full_queue_refuses_events() -> None:
    async with driven(size=3) as world:
        await asyncio.sleep(0)
        asked = [
            asyncio.ensure_future(world.driver.calls.read_index()) for _ in range(INBOX_MAX + 5)
        ]
        answers = await asyncio.gather(*asked, return_exceptions=True)
        refused = [answer for answer in answers if isinstance(answer, OverloadedError)]
        assert len(refused) == 5
        assert "1024" in str(refused[0])


async def test_requests_wait_while_an_earlier_one_waits_for_the_disk() -> None:
    async with driven(size=3) as world:
        end = OffsetAndEpoch(Epoch(-1), Offset(0))
        vote = VoteRequest(epoch=Epoch(4), log_end=end)
        asked = [vote, replace(vote, pre_vote=True)]
        answers = [
            asyncio.ensure_future(world.driver.calls.request(TWO, request)) for request in asked
        ]
        await world.until(lambda: world.driver.state.epoch == 4)
        assert not any(answer.done() for answer in answers)
        await asyncio.gather(*answers)
        assert world.store.did == ["save 4"]


async def test_a_cancelled_call_is_forgotten() -> None:
    async with leading() as world:
        waiting = asyncio.ensure_future(world.driver.calls.read_index())
        assert await waiting == 2
        request = FetchRequest(
            epoch=Epoch(1),
            log_end=OffsetAndEpoch(Epoch(1), Offset(2)),
            high_watermark=Offset(2),
            max_bytes=1,
            max_wait_ms=500,
        )
        parked = asyncio.ensure_future(world.driver.calls.request(TWO, request))

        def is_parked() -> bool:
            role = world.driver.state.role
            assert isinstance(role, Leader)
            return role.parked != ()

        await world.until(is_parked)
        parked.cancel()
        await world.until(lambda: not is_parked())
