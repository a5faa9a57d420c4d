"""Reports of lost replicas are sent together, and repeated until a controller has responded."""

import asyncio
from collections.abc import AsyncIterator
from uuid import UUID

import pytest

from broker.control.losses import LossReports
from controller.server import requests
from klamm.common.errors import UnreachableError
from klamm.common.ids import Epoch, NodeId, Offset, TopicId
from klamm.metadata.records import LogEnd
from klamm.v1 import controller_pb2 as pb
from tests.deadline import DEADLINE_S

TOPIC = TopicId(UUID(int=1))


class SilentControllers:
    """Controllers that do not respond at first, and the broker's epoch."""

    broker_epoch = Offset(5)

    def __init__(self) -> None:
        self.failures = 2
        self.requests: list[pb.ReportLostReplicasRequest] = []
        self.settled = asyncio.Event()
        self.reports = LossReports(self, NodeId(1), self, self.settled.set)

    async def report_lost_replicas(
        self, request: pb.ReportLostReplicasRequest, timeout_ms: int = 0
    ) -> pb.ReportLostReplicasResponse:
        if self.failures:
            self.failures -= 1
            raise UnreachableError("nobody leads")
        assert not self.reports.are_all_received
        self.requests.append(request)
        return pb.ReportLostReplicasResponse()


@pytest.fixture
async def world() -> AsyncIterator[SilentControllers]:
    world = SilentControllers()
    task = asyncio.create_task(world.reports.run())
    yield world
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_losses_are_reported_when_a_controller_responds(world: SilentControllers) -> None:
    def is_settled() -> bool:
        return world.reports.are_all_received

    assert is_settled()
    for _ in range(2):
        world.reports.report(TOPIC, 3)
        world.reports.report(TOPIC, 4, Epoch(7))
        world.reports.report(TOPIC, 5, perhaps=True)
    assert not is_settled()
    async with asyncio.timeout(DEADLINE_S):
        await world.settled.wait()
    assert is_settled()
    (request,) = world.requests
    assert (request.broker_id, request.broker_epoch) == (1, 5)
    rows = [
        (
            replica.partition,
            replica.leader_epoch if replica.HasField("leader_epoch") else None,
            replica.perhaps,
        )
        for replica in request.replicas
    ]
    assert rows == [(3, None, False), (4, 7, False), (5, None, True)]


async def test_a_power_failure_and_an_end_arrive_together(world: SilentControllers) -> None:
    end = LogEnd(NodeId(1), Offset(5), Epoch(-1), Offset(0), Offset(9), is_damaged=True)
    world.reports.report(TOPIC, 3, power_failure=(NodeId(1), NodeId(2)))
    world.reports.report(TOPIC, 4, Epoch(7), last_epoch=Epoch(0))
    world.reports.report_end(TOPIC, 3, Epoch(2), end)
    async with asyncio.timeout(DEADLINE_S):
        await world.settled.wait()
    (request,) = world.requests
    assert requests.lost_replicas(request) == (
        (TOPIC, 3, None, False, (1, 2), -1),
        (TOPIC, 4, 7, False, None, 0),
    )
    assert requests.log_ends(request) == ((TOPIC, 3, 2, end),)


@pytest.mark.slow
def test_an_end_that_is_under_way_holds_up_no_checkpoint() -> None:
    reports = SilentControllers().reports
    end = LogEnd(NodeId(1), Offset(5), Epoch(0), Offset(9), Offset(9))
    reports.report_end(TOPIC, 3, Epoch(2), end)
    assert reports.are_all_received
