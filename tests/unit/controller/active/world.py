"""An active controller with a fake quorum and a fake clock."""

import asyncio
import random
from collections.abc import Awaitable, Coroutine
from contextlib import AbstractContextManager
from typing import Any, TypeVar

import pytest

from controller.active.controller import ActiveController, HeartbeatResult
from controller.plan.brokers import Registration
from controller.plan.topics import CreateResult, NewTopic
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.common.time_slices import ITERATIONS_OF_OTHERS
from klamm.config.controller import ControllerConfig
from klamm.metadata.records import Cause, Endpoint
from tests.clock import FakeClock
from tests.deadline import DEADLINE_MS
from tests.unit.controller.fake_quorum import FakeQuorum, incarnation

CAUSE = Cause(principal="User:a", request="CreateTopics")
T = TypeVar("T")


class ActiveWorld:
    """An active controller with its quorum and clock."""

    def __init__(self, seed: int = 1) -> None:
        self.quorum = FakeQuorum()
        self.clock = FakeClock()
        config = ControllerConfig.for_tests()
        self.active = ActiveController(self.quorum, config, self.clock, random.Random(seed))
        self.quorum.machine = self.active.metadata

    def lead(self) -> None:
        self.quorum.elect()

    def pinged(self, broker: int) -> AbstractContextManager[None]:
        return self.active.responding_to_pings(self.active.metadata.image.brokers[NodeId(broker)])

    async def committed(self, call: Coroutine[Any, Any, T]) -> T:
        """Run a call, and commit the records that it proposes."""
        task = asyncio.ensure_future(call)
        for _ in range(20):
            await run_ready_tasks()
            if task.done():
                break
            self.quorum.commit()
        return await task

    def create(self, name: str) -> Coroutine[Any, Any, tuple[tuple[CreateResult, ...], Offset]]:
        return self.active.create_topics((NewTopic(name=name),), CAUSE, DEADLINE_MS)

    async def register(self, broker: int, life: int = 1, port: int = 0) -> Offset:
        endpoint = Endpoint(name="A", host="127.0.0.1", port=port, security_protocol="PLAINTEXT")
        asked = Registration(
            broker_id=NodeId(broker),
            incarnation_id=incarnation(10 * broker + life),
            endpoints=(endpoint,) if port else (),
        )
        return await self.committed(self.active.register_broker("abc", asked, DEADLINE_MS))

    async def beat(
        self, broker: int, epoch: Offset, applied: int, *, stop: bool = False, lease: bool = False
    ) -> HeartbeatResult:
        return await self.committed(
            self.active.heartbeat(
                NodeId(broker),
                epoch,
                Offset(applied),
                want_fence=False,
                want_shut_down=stop,
                wants_lease=lease,
                timeout_ms=1_000,
            )
        )

    async def serving(self, broker: int, port: int = 0) -> Offset:
        """Register and unfence a broker. Returns its epoch."""
        epoch = await self.register(broker, port=port)
        standing = await self.beat(broker, epoch, epoch + 1)
        assert not standing.is_fenced
        return epoch

    def fenced(self, broker: int) -> bool:
        return self.active.metadata.image.brokers[NodeId(broker)].fenced


async def run_ready_tasks() -> None:
    """Let other tasks run until they wait, even if the machine is so slow that some decisions use
    up their turns."""
    for _ in range(10 + 5 * ITERATIONS_OF_OTHERS):
        await asyncio.sleep(0)


async def refused(call: Awaitable[object]) -> ErrorCode:
    with pytest.raises(ApiError) as raised:
        await call
    return raised.value.code
