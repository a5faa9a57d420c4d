"""Requests of brokers that race with a leader change, a restart, or an uncommitted decision."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock
from uuid import UUID

import pytest

from controller.active import port_probes
from controller.plan import brokers, failover
from controller.plan.topics import NewTopic
from klamm.common.errors import ErrorCode, NotControllerError, OverloadedError
from klamm.common.ids import DirectoryId, NodeId, Offset
from klamm.rpc.liveness import BROKER_SILENCE_MS, FIRST_CONTACT_MS, LEASE_COPY_MS, LEASE_MS
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.controller.active.world import CAUSE, ActiveWorld, refused, run_ready_tasks

BROKER = NodeId(1)
CAUGHT_UP = 99
"""An applied offset beyond all records of these tests."""


@pytest.fixture
async def world() -> ActiveWorld:
    made = ActiveWorld()
    made.lead()
    made.clock.now_ms += LEASE_MS + LEASE_COPY_MS  # The former leader's leases have expired.
    return made


async def test_a_former_leader_rejects_heartbeats(world: ActiveWorld) -> None:
    """Otherwise the broker would stay with it, and the new leader would fence the broker."""
    epoch = await world.serving(BROKER)
    world.quorum.elect(2)
    with pytest.raises(NotControllerError):
        await world.beat(BROKER, epoch, CAUGHT_UP)


async def test_a_heartbeat_ignores_a_decision_that_was_never_appended(world: ActiveWorld) -> None:
    epoch = await world.serving(BROKER)
    world.quorum.refuse_next = OverloadedError("the queue is full")
    with pytest.raises(OverloadedError):
        await world.active.unregister_broker(BROKER, CAUSE, DEADLINE_MS)
    assert not (await world.beat(BROKER, epoch, CAUGHT_UP)).is_fenced


async def test_a_queued_heartbeat_does_not_unfence_the_next_process(world: ActiveWorld) -> None:
    epoch = await world.register(BROKER)
    voter_change = asyncio.Future[Offset]()
    blocker = asyncio.create_task(
        world.active.metadata.append_between_decisions(lambda: voter_change, DEADLINE_MS)
    )
    await run_ready_tasks()
    restart = asyncio.create_task(world.register(BROKER, life=2))
    await run_ready_tasks()
    heartbeat = asyncio.create_task(world.beat(BROKER, epoch, CAUGHT_UP))
    await run_ready_tasks()
    voter_change.set_result(world.quorum.log_end.offset)
    await asyncio.gather(blocker, restart)
    assert await refused(heartbeat) is ErrorCode.STALE_BROKER_EPOCH
    assert world.fenced(BROKER)


async def test_a_broker_stays_fenced_until_its_pings_resume(world: ActiveWorld) -> None:
    epoch = await world.register(BROKER)
    with world.pinged(BROKER):
        pass
    assert (await world.beat(BROKER, epoch, CAUGHT_UP)).is_fenced
    with world.pinged(BROKER):
        assert not (await world.beat(BROKER, epoch, CAUGHT_UP)).is_fenced


async def test_a_closed_port_does_not_end_the_session_of_a_connected_broker(
    world: ActiveWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = AsyncMock(side_effect=["127.0.0.1", ConnectionRefusedError()])
    monkeypatch.setattr(port_probes, "_connect", connect)
    monkeypatch.setattr(port_probes, "PROBE_PAUSES_MS", ())
    epoch = await world.serving(BROKER, port=9092)
    with world.pinged(BROKER), world.active.session(BROKER, epoch):
        await wait_until(lambda: connect.await_count == 2)
        error = await refused(world.register(BROKER, life=2))
    assert error is ErrorCode.DUPLICATE_BROKER_REGISTRATION


@pytest.mark.parametrize("is_original_running", [True, False])
async def test_a_new_controller_waits_for_the_original_before_it_judges_a_copy(
    world: ActiveWorld, is_original_running: bool
) -> None:
    original = brokers.Registration(
        broker_id=BROKER,
        incarnation_id=UUID(int=1),
        endpoints=(),
        log_dirs=(DirectoryId(UUID(int=9)),),
    )
    epoch = await world.committed(world.active.register_broker("abc", original, DEADLINE_MS))
    await world.beat(BROKER, epoch, CAUGHT_UP)
    world.clock.now_ms += 2 * BROKER_SILENCE_MS
    world.lead()
    world.clock.now_ms += FIRST_CONTACT_MS - 1
    copy = replace(original, incarnation_id=UUID(int=2))
    registration = asyncio.create_task(world.active.register_broker("abc", copy, DEADLINE_MS))
    await run_ready_tasks()
    if is_original_running:
        await world.beat(BROKER, epoch, CAUGHT_UP)
    world.clock.now_ms += 1

    def is_answered() -> bool:
        world.quorum.commit()
        return registration.done()

    await wait_until(is_answered)
    if is_original_running:
        assert await refused(registration) is ErrorCode.DUPLICATE_BROKER_REGISTRATION
    else:
        assert await registration > epoch


async def test_a_registration_that_takes_several_decisions_returns_the_new_epoch(
    world: ActiveWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    await world.serving(BROKER)
    topic = NewTopic(name="a", num_partitions=3)
    await world.committed(world.active.create_topics((topic,), CAUSE, DEADLINE_MS))
    monkeypatch.setattr(failover, "CHANGES_MAX", 1)
    world.clock.now_ms += 60_000  # The session has expired.
    epoch = await world.register(BROKER, life=2)
    assert epoch == world.active.metadata.image.brokers[BROKER].broker_epoch


@pytest.mark.parametrize("meanwhile", ["an election", "a controlled shutdown"])
async def test_no_lease_is_granted_if_the_state_changes_while_the_leader_is_confirmed(
    world: ActiveWorld, monkeypatch: pytest.MonkeyPatch, meanwhile: str
) -> None:
    epoch = await world.serving(BROKER)

    async def read_index(_: int) -> Offset:
        if meanwhile == "an election":
            world.lead()
        else:
            await world.beat(BROKER, epoch, CAUGHT_UP, stop=True)
        return world.quorum.high_watermark

    monkeypatch.setattr(world.quorum, "read_index", read_index)
    assert (await world.beat(BROKER, epoch, CAUGHT_UP, lease=True)).lease_offset is None


async def test_the_lease_offset_includes_uncommitted_decisions(world: ActiveWorld) -> None:
    """One of them may take a partition away from the broker."""
    epoch = await world.serving(BROKER)
    world.quorum.index = world.quorum.high_watermark
    creation = asyncio.create_task(world.create("a"))
    await run_ready_tasks()
    response = await world.beat(BROKER, epoch, CAUGHT_UP, lease=True)
    world.quorum.commit()
    _, end = await creation
    assert response.lease_offset == end


@pytest.mark.parametrize("begun_by", ["this leader", "another leader"])
async def test_a_second_controlled_shutdown_waits_for_the_other_brokers_again(
    world: ActiveWorld, begun_by: str
) -> None:
    other_epoch = await world.serving(2)
    epoch = await world.serving(BROKER)
    await world.beat(BROKER, epoch, CAUGHT_UP, stop=True)
    await world.beat(2, other_epoch, world.quorum.high_watermark)
    assert (await world.beat(BROKER, epoch, CAUGHT_UP, stop=True)).should_shut_down

    epoch = await world.register(BROKER, life=2)
    await world.beat(BROKER, epoch, CAUGHT_UP)
    if begun_by == "another leader":  # This controller sees the records, but not the heartbeat.
        log = world.active.metadata
        decision = brokers.begin_shutdown(log.pending, log.image.brokers[BROKER])
        await world.committed(log.decide(lambda *_: decision, CAUSE, DEADLINE_MS))
        world.lead()
    assert not (await world.beat(BROKER, epoch, CAUGHT_UP, stop=True)).should_shut_down


async def test_unregistered_brokers_are_forgotten(world: ActiveWorld) -> None:
    for broker_id in map(NodeId, range(1, 6)):
        epoch = await world.serving(broker_id)
        with world.active.session(broker_id, epoch):
            await world.beat(broker_id, epoch, CAUGHT_UP, stop=True)
            await world.beat(broker_id, epoch, CAUGHT_UP, stop=True)
        assert world.active._detector._processes.keys() == {broker_id}
        assert world.active._progress._reports.keys() == {broker_id}
        assert world.active._shutdown_offsets.keys() == {broker_id}
        await world.committed(world.active.unregister_broker(broker_id, CAUSE, DEADLINE_MS))
