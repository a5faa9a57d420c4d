"""Decisions that are based on an earlier one whose append is refused."""

import asyncio
import random
from collections.abc import Awaitable, Coroutine, Sequence
from typing import Any

import pytest

from controller.active.controller import ActiveController
from controller.plan.brokers import Registration
from controller.plan.topics import CreateResult, NewTopic
from controller.quorum.state_machine import LogMovedError
from klamm.common.errors import ErrorCode, NotControllerError, OverloadedError
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.config.controller import ControllerConfig
from klamm.metadata.records import Cause
from klamm.storage.records import NewRecord
from tests.clock import FakeClock
from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.unit.controller.active.world import run_ready_tasks
from tests.unit.controller.fake_quorum import ME, FakeQuorum, incarnation

CAUSE = Cause(principal="User:a", request="CreateTopics")


class LateQuorum(FakeQuorum):
    """Refuses a proposal when the test says so. In reality, a proposal may wait in the queue of the
    core."""

    def __init__(self) -> None:
        super().__init__()
        self.inbox: list[asyncio.Future[Offset]] = []

    def propose(  # type: ignore[override]  # the interface asks for no coroutine
        self,
        epoch: Epoch,
        base_offset: Offset,
        records: Sequence[NewRecord],
        commit_ms: int | None = None,
    ) -> Awaitable[Offset]:
        if self.leader == ME and base_offset != self.log_end.offset:
            self.inbox.append(asyncio.get_running_loop().create_future())
            return self.inbox[-1]
        return super().propose(epoch, base_offset, records, commit_ms)

    def refuse(self) -> None:
        for answer in self.inbox:
            self.refused_proposals += 1
            if not answer.done():
                answer.set_exception(LogMovedError(self.log_end.offset))
        self.inbox.clear()


class LateController:
    def __init__(self) -> None:
        self.quorum = LateQuorum()
        self.clock = FakeClock()
        config = ControllerConfig.for_tests()
        self.active = ActiveController(self.quorum, config, self.clock, random.Random(1))
        self.quorum.machine = self.active.metadata
        self.quorum.elect()

    def create(self, name: str) -> Coroutine[Any, Any, tuple[tuple[CreateResult, ...], Offset]]:
        return self.active.create_topics((NewTopic(name=name),), CAUSE, DEADLINE_MS)

    async def with_broker(self) -> Offset:
        """Register and unfence broker 1. Returns its epoch."""
        asked = Registration(broker_id=NodeId(1), incarnation_id=incarnation(1), endpoints=())
        task = asyncio.ensure_future(self.active.register_broker("abc", asked, DEADLINE_MS))
        await self.committed(task)
        epoch = await task
        beat = self.active.heartbeat(
            NodeId(1),
            epoch,
            Offset(epoch + 1),
            want_fence=False,
            want_shut_down=False,
            timeout_ms=1_000,
        )
        await self.committed(asyncio.ensure_future(beat))
        return epoch

    async def committed(self, task: "asyncio.Task[Any]") -> None:
        for _ in range(20):
            await run_ready_tasks()
            if task.done():
                return
            self.quorum.commit()


@pytest.mark.parametrize("decided", ["before the refusal", "right after it"])
async def test_a_decision_is_not_based_on_a_refused_one_whose_caller_has_left(decided: str) -> None:
    """The log ends where the refused records would have ended, because the leader has appended a
    record of its own."""
    world = LateController()
    await world.with_broker()
    world.quorum.append_control_record()
    first = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    assert world.quorum.inbox, "the proposal is not in the queue"
    first.cancel()
    await run_ready_tasks()
    second = asyncio.ensure_future(world.create("a"))
    if decided == "before the refusal":
        await run_ready_tasks()
    world.quorum.refuse()
    await world.committed(second)
    results, _ = await second
    assert results[0].error is ErrorCode.NONE, (
        "the response depends on a topic that was never appended"
    )
    assert world.active.metadata.image.topics.named("a") is not None


async def test_a_decision_made_just_after_a_refusal_uses_the_new_end_of_the_log() -> None:
    world = LateController()
    await world.with_broker()
    world.quorum.append_control_record()
    first = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    # This decision begins before the first call is notified of the refusal.
    second = asyncio.ensure_future(world.create("b"))
    world.quorum.refuse()
    await run_ready_tasks()
    made_for = [base for base, _ in world.quorum.proposals]
    assert world.quorum.log_end.offset not in made_for, (
        "a decision was made before the end of the log was known"
    )
    for task in (first, second):
        await world.committed(task)
        assert (await task)[0][0].error is ErrorCode.NONE


@pytest.mark.parametrize("meanwhile", ["forgotten", "back", "as it was"])
async def test_sessions_are_checked_again_if_fencing_was_refused(meanwhile: str) -> None:
    """The decision to fence the broker was refused because the log had moved."""
    world = LateController()
    epoch = await world.with_broker()
    world.quorum.append_control_record()
    world.clock.now_ms += 9_001
    upkeep = asyncio.ensure_future(world.active.run())
    async with asyncio.timeout(DEADLINE_S):
        while not world.quorum.inbox:
            await asyncio.sleep(0.001)
    if meanwhile == "back":
        back = world.active.heartbeat(
            NodeId(1), epoch, epoch, want_fence=False, want_shut_down=False, timeout_ms=1_000
        )
        assert not (await back).is_fenced
    if meanwhile == "forgotten":
        forget = asyncio.ensure_future(
            world.active.unregister_broker(NodeId(1), CAUSE, DEADLINE_MS)
        )
    world.quorum.refuse()
    for _ in range(5):
        await run_ready_tasks()
        world.quorum.commit()
    await run_ready_tasks()
    assert not upkeep.done(), "the periodic tasks have ended"
    upkeep.cancel()
    broker = world.active.metadata.image.brokers.get(NodeId(1))
    if meanwhile == "forgotten":
        assert forget.done()
        assert broker is None
    else:
        assert broker is not None
        assert broker.fenced == (meanwhile == "as it was")


async def test_a_decision_whose_time_has_run_out_while_it_waited_writes_nothing() -> None:
    world = LateController()
    await world.with_broker()
    end = world.quorum.log_end.offset
    appended: asyncio.Future[Offset] = asyncio.get_running_loop().create_future()
    other = asyncio.ensure_future(
        world.active.metadata.append_between_decisions(lambda: appended, DEADLINE_MS)
    )
    late = asyncio.ensure_future(world.create("a"))
    await run_ready_tasks()
    world.clock.now_ms += DEADLINE_MS + 1
    appended.set_result(end)
    await other
    await world.committed(late)
    assert world.quorum.log_end.offset == end
    with pytest.raises(OverloadedError):
        await late


@pytest.mark.parametrize("committed", ["before the refusal", "after it"])
async def test_a_refused_decision_takes_effect_only_when_it_is_repeated(committed: str) -> None:
    """A control record takes the offset of the decision's only record."""
    world = LateController()
    await world.with_broker()
    world.clock.now_ms += 1_000  # The former leader's leases have expired.
    world.quorum.append_control_record()
    removal = asyncio.create_task(world.active.unregister_broker(NodeId(1), CAUSE, DEADLINE_MS))
    await run_ready_tasks()
    if committed == "before the refusal":
        world.quorum.commit()
    assert NodeId(1) in world.active.metadata.image.brokers
    world.quorum.refuse()
    await world.committed(removal)
    assert await removal == world.quorum.high_watermark
    assert NodeId(1) not in world.active.metadata.image.brokers


async def test_an_error_is_not_based_on_a_refused_decision() -> None:
    world = LateController()
    await world.with_broker()
    world.clock.now_ms += 1_000  # The former leader's leases have expired.
    world.quorum.append_control_record()
    first = asyncio.create_task(world.active.unregister_broker(NodeId(1), CAUSE, DEADLINE_MS))
    second = asyncio.create_task(world.active.unregister_broker(NodeId(1), CAUSE, DEADLINE_MS))
    await run_ready_tasks()
    first.cancel()
    world.quorum.refuse()
    await world.committed(second)
    await second
    assert NodeId(1) not in world.active.metadata.image.brokers


async def test_a_refused_decision_is_not_mistaken_for_the_next_one_at_its_offsets() -> None:
    world = LateController()
    await world.with_broker()
    world.quorum.refuse_next = OverloadedError("the queue is full")
    with pytest.raises(OverloadedError):
        await world.create("a")
    await world.committed(asyncio.create_task(world.create("b")))
    assert list(world.active.metadata.image.topics.by_name) == ["b"]


async def test_a_leader_that_resigns_while_it_recovers_from_a_refusal_stays_a_standby() -> None:
    world = LateController()
    await world.with_broker()
    world.quorum.append_control_record()
    creation = asyncio.create_task(world.create("a"))
    await run_ready_tasks()
    world.quorum.refuse()
    await run_ready_tasks()
    world.quorum.commit()
    world.quorum.leader = NO_NODE
    world.active.metadata.on_renounce(world.quorum.epoch)
    with pytest.raises(NotControllerError):
        await creation
    assert not world.active.metadata.active
