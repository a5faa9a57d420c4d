"""A broker's session with fake controllers, over real gRPC connections."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import TypeVar
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest

from broker.control.session import BrokerSession, Registration, SessionConfig
from klamm.common.errors import ApiError, ErrorCode, KlammError, StartError
from klamm.common.ids import NO_BROKER_EPOCH, DirectoryId, NodeId, Offset
from klamm.controller_client.client import ControllerClient
from klamm.metadata.codec import features_from_proto
from klamm.metadata.features import supported
from klamm.rpc import liveness
from tests.clock import FakeClock
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.klamm.controller_client.fakes import (
    FakeController,
    Leadership,
    three_controllers,
)

ME = NodeId(7)
T = TypeVar("T")
TIMES = SessionConfig(
    heartbeat_interval_ms=50, session_timeout_ms=DEADLINE_MS, registration_timeout_ms=DEADLINE_MS
)


class RegisteredBroker:
    def __init__(
        self, quorum: Leadership, controllers: dict[int, FakeController], times: SessionConfig
    ) -> None:
        self.clock = FakeClock()
        self.on_lease = Mock()
        self.metadata_step_count = 0
        self.quorum = quorum
        self.controllers = controllers
        self.standings: list[bool] = []
        self.client = ControllerClient(
            [controller.address for controller in controllers.values()], is_node=True
        )
        self.session = BrokerSession(
            self.client,
            times,
            self.clock,
            on_lease=self.on_lease,
            metadata_step_count=lambda: self.metadata_step_count,
            on_fenced_changed=self.standings.append,
        )
        self.task: asyncio.Task[None] | None = None

    async def with_time_passing(self, work: Awaitable[T], step_ms: int) -> T:
        """Run `work`, while the broker's clock advances."""
        task = asyncio.ensure_future(work)
        async with asyncio.timeout(DEADLINE_S):
            while not (await asyncio.wait([task], timeout=0.01))[0]:
                self.clock.now_ms += step_ms
        return task.result()

    async def serve(self) -> None:
        """Register, catch up and become ready, as a started broker."""
        await self.session.register(registration())
        self.task = asyncio.create_task(self.session.run())
        self.session.on_applied(Offset(self.session.broker_epoch + 1))
        self.session.mark_ready()
        await self.session.wait_unfenced()

    def registrations(self) -> int:
        return sum(
            controller.calls.count("RegisterBroker") for controller in self.controllers.values()
        )


def registration() -> Registration:
    return Registration(
        cluster_id="abc",
        broker_id=ME,
        incarnation_id=UUID(int=1),
        endpoints=(),
        rack=None,
        directory_id=DirectoryId(UUID(int=2)),
        previous_broker_epoch=NO_BROKER_EPOCH,
    )


@asynccontextmanager
async def started(times: SessionConfig = TIMES) -> AsyncIterator[RegisteredBroker]:
    async with three_controllers() as (quorum, controllers):
        quorum.elect(1)
        world = RegisteredBroker(quorum, controllers, times)
        try:
            yield world
        finally:
            if world.task is not None:
                world.task.cancel()
                await asyncio.gather(world.task, return_exceptions=True)
            await world.client.close()


async def test_a_broker_is_unfenced_when_it_has_applied_its_registration() -> None:
    async with started() as world:
        await world.session.register(registration())
        world.task = asyncio.create_task(world.session.run())
        heartbeats = world.controllers[1].heartbeats
        while len(heartbeats) < 2:
            await asyncio.sleep(0.001)
        assert all(heartbeat.want_fence for heartbeat in heartbeats)
        assert world.session.fenced
        world.session.mark_ready()
        world.session.on_applied(Offset(world.session.broker_epoch + 1))
        async with asyncio.timeout(DEADLINE_S):
            await world.session.wait_unfenced()
        assert world.standings == [False]


async def test_heartbeats_show_the_progress_of_a_large_metadata_change() -> None:
    async with started() as world:
        await world.serve()
        world.metadata_step_count = 300
        await wait_until(lambda: world.controllers[1].heartbeats[-1].metadata_step_count == 300)


async def test_the_registration_has_the_supported_features() -> None:
    async with started() as world:
        await world.session.register(registration())
        (request,) = world.controllers[1].registrations
        assert features_from_proto(request.features) == supported()


async def test_a_broken_stream_is_opened_again_with_the_same_epoch() -> None:
    async with started() as world:
        await world.serve()
        epoch = world.session.broker_epoch
        world.quorum.elect(2)
        while not world.controllers[2].heartbeats:
            await asyncio.sleep(0.001)
        assert world.controllers[2].heartbeats[0].broker_epoch == epoch
        assert world.registrations() == 1
        assert world.standings == [False], "the broker was fenced meanwhile"


async def test_the_session_continues_at_the_next_active_controller() -> None:
    async with started() as world:
        await world.serve()
        await world.controllers[1].server.stop(grace_ms=0)
        world.quorum.elect(3)
        await wait_until(lambda: world.controllers[3].heartbeats)
        assert world.registrations() == 1


async def test_the_session_leaves_a_paused_controller_when_another_is_active() -> None:
    async with started() as world:
        await world.serve()
        world.controllers[1].hang.clear()
        world.quorum.elect(2)
        world.client.controllers.learn_leader(NodeId(2), world.quorum.epoch)
        await wait_until(lambda: world.controllers[2].heartbeats)
        world.controllers[1].hang.set()


async def test_a_broker_keeps_its_stream_after_a_pause_of_its_process(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """When it resumes, all its timeouts are over before it reads what has arrived."""
    loop = asyncio.get_running_loop()
    time_s = loop.time
    paused_s = 0.0
    monkeypatch.setattr(loop, "time", lambda: time_s() + paused_s)
    async with started() as world:
        await world.serve()
        opened = AsyncMock(wraps=world.client.open_session)
        monkeypatch.setattr(world.client, "open_session", opened)
        heartbeats = world.controllers[1].heartbeats
        for _ in range(3):
            before = len(heartbeats)
            paused_s += 2 * DEADLINE_S
            await wait_until(lambda: len(heartbeats) >= before + 3)  # noqa: B023 - called at once
        opened.assert_not_called()


async def test_a_broker_with_an_unknown_epoch_registers_again() -> None:
    async with started() as world:
        await world.serve()
        before = world.session.broker_epoch
        world.session.on_unregistered(Offset(before - 1))
        world.quorum.broker_epochs.clear()
        await wait_until(lambda: world.session.fenced)
        world.session.on_missing_from_image()
        await wait_until(lambda: world.session.broker_epoch != before)
        first, second = world.controllers[1].registrations
        assert first.incarnation_id != second.incarnation_id
        world.session.on_applied(Offset(world.session.broker_epoch + 1))
        heartbeats = world.controllers[1].heartbeats
        await wait_until(lambda: heartbeats[-1].applied_offset > world.session.broker_epoch)
        assert heartbeats[-1].want_fence, "its replicas have not been checked again"
        world.session.mark_ready()
        await world.session.wait_unfenced()
        assert world.standings == [False, True, False]


@pytest.mark.parametrize("is_record_first", [True, False])
async def test_an_unregistered_broker_stays_out(
    is_record_first: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async with started() as world:
        await world.serve()
        world.quorum.broker_epochs.clear()
        if not is_record_first:
            await wait_until(lambda: world.session.fenced)
        world.session.on_unregistered(world.session.broker_epoch)
        world.session.on_missing_from_image()
        await wait_until(lambda: "will stay out of the cluster" in caplog.text)
        assert world.registrations() == 1
        assert world.session.fenced
        assert not await world.session.shut_down(DEADLINE_MS, DEADLINE_MS)


async def test_a_broker_stays_out_if_it_learns_of_its_removal_between_two_attempts(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with started() as world:
        await world.serve()
        epoch = world.session.broker_epoch

        async def fail_once(*_: object) -> None:
            monkeypatch.undo()
            world.session.on_unregistered(epoch)
            raise ApiError(ErrorCode.NOT_CONTROLLER, "there is an election")

        monkeypatch.setattr(world.session, "_register", fail_once)
        world.quorum.broker_epochs[ME] = epoch + 1
        await wait_until(lambda: "will stay out" in caplog.text or world.registrations() > 1)
        assert world.registrations() == 1


async def test_a_broker_knows_when_its_session_has_ended() -> None:
    async with (
        started(replace(TIMES, session_timeout_ms=400)) as world,
        asyncio.timeout(DEADLINE_S),
    ):
        began = world.session.in_session
        await world.serve()
        assert (began, world.session.in_session) == (False, True)
        for controller in world.controllers.values():
            controller.hang.clear()
        while world.session.in_session:
            world.clock.now_ms += 10
            await asyncio.sleep(0.001)
        for controller in world.controllers.values():
            controller.hang.set()
        while not world.session.in_session:
            await asyncio.sleep(0.001)


async def test_a_broker_asks_for_a_lease_when_it_needs_one_and_reports_getting_it() -> None:
    async with started() as world, asyncio.timeout(DEADLINE_S):
        await world.serve()
        active = world.controllers[1]
        assert not any(heartbeat.wants_lease for heartbeat in active.heartbeats)
        active.lease_offset = 1_000
        assert not world.session.use_lease()
        while sum(heartbeat.wants_lease for heartbeat in active.heartbeats) < 2:
            await asyncio.sleep(0.001)
        assert (world.session.use_lease(), world.on_lease.call_count) == (False, 0)
        world.session.on_applied(Offset(1_000))
        assert (world.session.use_lease(), world.on_lease.call_count) == (True, 1)


async def test_heartbeats_are_frequent_without_pings_too() -> None:
    """The controller may see the pings end later, and then fences a broker that is silent."""
    async with started(replace(TIMES, heartbeat_interval_ms=10 * DEADLINE_MS)) as world:
        await world.serve()
        heartbeats = world.controllers[1].heartbeats
        count = len(heartbeats) + 3
        await wait_until(lambda: len(heartbeats) >= count)


async def test_stopping_waits_for_the_controllers_permission() -> None:
    async with started() as world:
        await world.serve()
        stop = asyncio.create_task(world.session.shut_down(5_000, DEADLINE_MS))
        while not world.controllers[1].heartbeats[-1].want_shut_down:
            await asyncio.sleep(0.001)
        assert not stop.done()
        world.quorum.may_stop = True
        assert await stop


async def test_stopping_does_not_wait_for_unreachable_controllers() -> None:
    async with started() as world:
        await world.serve()
        for controller in world.controllers.values():
            await controller.server.stop(grace_ms=0)
        assert not await world.with_time_passing(world.session.shut_down(2**40, 200), 50)


@pytest.mark.parametrize(
    ("code", "said"),
    [
        (ErrorCode.INCONSISTENT_CLUSTER_ID, "the cluster is xyz"),
        (ErrorCode.INVALID_REGISTRATION, "the directory belongs to broker 2"),
    ],
)
async def test_a_permanent_refusal_ends_the_start_at_once(code: ErrorCode, said: str) -> None:
    async with started() as world:
        world.controllers[1].failures = [ApiError(code, said)]
        with pytest.raises(StartError, match=said):
            await world.session.register(registration())
        assert world.registrations() == 1


async def test_a_second_process_with_the_same_id_ends_after_some_time() -> None:
    async with started(replace(TIMES, session_timeout_ms=400)) as world:
        refusal: KlammError = ApiError(ErrorCode.DUPLICATE_BROKER_REGISTRATION, "it is alive")
        world.controllers[1].failures = [refusal] * 1_000
        with pytest.raises(StartError, match="another process is running as broker 7"):
            await world.with_time_passing(world.session.register(registration()), 100)
        assert world.clock.now_ms - FakeClock().now_ms >= liveness.REPLACED_MS


async def test_a_broker_waits_for_the_end_of_its_former_session() -> None:
    async with started() as world:
        refusal: KlammError = ApiError(ErrorCode.DUPLICATE_BROKER_REGISTRATION, "it is alive")
        world.controllers[1].failures = [refusal]
        await world.session.register(registration())
        assert world.registrations() == 2


async def test_the_wait_for_a_controller_does_not_count_against_a_duplicate() -> None:
    async with started(replace(TIMES, session_timeout_ms=400)) as world:
        refusal: KlammError = ApiError(ErrorCode.DUPLICATE_BROKER_REGISTRATION, "it is alive")
        world.controllers[1].failures = [refusal]
        registering = asyncio.create_task(world.session.register(registration()))
        await asyncio.sleep(0)
        world.clock.now_ms += 2 * liveness.REPLACED_MS
        await registering
        assert world.registrations() == 2


async def test_the_start_fails_without_controllers_after_some_time() -> None:
    async with started(replace(TIMES, registration_timeout_ms=50)) as world:
        world.quorum.leader = NodeId(-1)
        with pytest.raises(StartError, match="could not register within"):
            await world.with_time_passing(world.session.register(registration()), 50)
