"""When the active controller reports that a broker's metadata is stuck."""

import asyncio
from dataclasses import replace
from uuid import UUID

import pytest

from controller.active.metadata_progress import MetadataProgress
from klamm.common.ids import NodeId, Offset
from klamm.metadata.image import BrokerImage
from klamm.v1.quorum_pb2 import DescribeQuorumResponse
from tests.fuzz.whole_controller import WholeController
from tests.unit.controller.active.small_cluster import call, run
from tests.unit.controller.active.world import ActiveWorld

BROKER = BrokerImage(
    broker_id=NodeId(1),
    broker_epoch=Offset(5),
    incarnation_id=UUID(int=1),
    history_id=UUID(int=0),
    endpoints=(),
    fenced=False,
)

Heartbeat = tuple[int, int, int, int]
"""The time, the applied offset, the step count, and the controller's committed offset."""

STUCK = [(at_ms, 10, 0, 11) for at_ms in range(0, 3_001, 200)]
TEN_SECONDS = range(0, 10_000, 200)


def after(heartbeats: list[Heartbeat]) -> MetadataProgress:
    progress = MetadataProgress()
    for now_ms, applied_offset, step_count, committed_offset in heartbeats:
        progress.on_heartbeat(
            BROKER,
            applied_offset=Offset(applied_offset),
            step_count=step_count,
            committed_offset=Offset(committed_offset),
            now_ms=now_ms,
        )
    return progress


@pytest.mark.parametrize(
    "heartbeats",
    [
        pytest.param(STUCK, id="behind"),
        pytest.param([(at_ms, 99, 0, 11) for at_ms in TEN_SECONDS], id="the log was rolled back"),
        pytest.param([(at_ms, 10, 0, 11) for at_ms in (0, 2_000, 4_000)], id="Kafka's interval"),
    ],
)
def test_a_broker_without_progress_is_stuck(heartbeats: list[Heartbeat]) -> None:
    assert after(heartbeats).stuck({BROKER.broker_id: BROKER}) == (1,)


@pytest.mark.parametrize(
    "heartbeats",
    [
        pytest.param(STUCK[:-1], id="not for long enough"),
        pytest.param([*STUCK, (3_200, 11, 0, 20)], id="moves again"),
        pytest.param([(at_ms, 10, 0, 10) for at_ms in TEN_SECONDS], id="the log is idle"),
        pytest.param(
            [(0, 10, 0, 10), (2_000, 10, 0, 11), (4_000, 10, 0, 11)], id="the log was idle at first"
        ),
        pytest.param([(at_ms, at_ms, 0, 9 * at_ms + 1) for at_ms in TEN_SECONDS], id="slow"),
        pytest.param([(at_ms, 10, at_ms, 11) for at_ms in TEN_SECONDS], id="a large change"),
        pytest.param([(0, 10, 0, 11), (8_000, 10, 0, 27)], id="its event loop was blocked"),
    ],
)
def test_a_busy_or_idle_broker_is_not_stuck(heartbeats: list[Heartbeat]) -> None:
    assert after(heartbeats).stuck({BROKER.broker_id: BROKER}) == ()


@pytest.mark.parametrize(
    "broker",
    [replace(BROKER, fenced=True), replace(BROKER, broker_epoch=Offset(20))],
    ids=["fenced", "restarted"],
)
def test_a_stuck_broker_is_forgotten(broker: BrokerImage) -> None:
    assert after(STUCK).stuck({broker.broker_id: broker}) == ()


async def test_a_stuck_broker_is_not_fenced_and_starts_afresh_after_an_election() -> None:
    world = ActiveWorld()
    world.lead()
    epoch = await world.serving(1)
    for _ in range(10):
        world.clock.now_ms += 1_000
        await world.beat(1, epoch, epoch + 1)
    assert world.active.stuck_brokers() == (1,)
    assert not world.fenced(1)
    world.quorum.elect(2)
    assert world.active.stuck_brokers() == ()
    world.lead()
    await world.beat(1, epoch, epoch + 1)
    assert world.active.stuck_brokers() == ()


def test_describe_quorum_names_a_stuck_broker_but_not_one_in_a_large_change() -> None:
    async def use(controller: WholeController) -> None:
        for second in range(5):
            for broker_id, step_count in ((1, 0), (2, second)):
                epoch = controller.image.brokers[NodeId(broker_id)].broker_epoch
                await call(
                    controller,
                    "ControllerService/Session",
                    broker_id=broker_id,
                    broker_epoch=epoch,
                    applied_offset=epoch + 1,
                    metadata_step_count=step_count,
                )
            await asyncio.sleep(1)
        response = await call(controller, "QuorumService/DescribeQuorum")
        assert DescribeQuorumResponse.FromString(response).responder_stuck_broker_ids == [1]

    run(use)
