"""A bug in planning a periodic decision delays only that task, and leaves the controller active."""

import asyncio

import pytest

from controller.active.background_tasks import PLANNING_RETRY_MS, PlanningError
from controller.plan import elect_leaders, partition_leaders
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.records import ResourceType
from klamm.v1.quorum_pb2 import DescribeQuorumResponse
from tests.fuzz.controller_requests import cluster
from tests.fuzz.whole_controller import CONFIG, WholeController
from tests.unit.controller.active.small_cluster import BALANCE_S, call, keep_alive, run
from tests.unit.controller.active.world import ActiveWorld

SESSION_S = CONFIG.broker_session_timeout_ms / 1_000
RETRY_S = PLANNING_RETRY_MS / 1_000
POISON = "retention.ms"
"""With the planted bug, no leader can be elected for a topic that sets this config."""


def plant_bug(monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    honest = partition_leaders.rules_of

    def rules_of(view: View, topic: str) -> partition_leaders.ElectionRules:
        if POISON in view.image.config(ResourceType.TOPIC, topic):
            raise error
        return honest(view, topic)

    monkeypatch.setattr(partition_leaders, "rules_of", rules_of)


async def set_poison(controller: WholeController, *, is_set: bool) -> None:
    alteration = {"key": POISON, "operation": 1 if is_set else 2, "value": "5"}
    resource = {"resource_type": 2, "resource_name": "orders", "alterations": [alteration]}
    await call(controller, "AdminService/IncrementalAlterConfigs", resources=[resource])
    assert (POISON in controller.image.config(ResourceType.TOPIC, "orders")) == is_set


async def failing_tasks(controller: WholeController) -> list[str]:
    """Return the failing tasks, after checking that gRPC and the metrics agree on them."""
    response = await call(controller, "QuorumService/DescribeQuorum")
    failing = list(DescribeQuorumResponse.FromString(response).responder_failing_tasks)
    lines = [line for line in controller.metrics() if line.startswith("controller_task_failing")]
    assert [line.split('"')[1] for line in lines if line.endswith(" 1.0")] == failing
    assert controller.is_ready
    return failing


def unfenced(controller: WholeController) -> list[int]:
    return sorted(
        broker.broker_id for broker in controller.image.brokers.values() if not broker.fenced
    )


@pytest.mark.parametrize("error", [ValueError("odd"), ApiError(ErrorCode.INVALID_CONFIG, "odd")])
def test_an_operator_can_repair_what_breaks_fencing(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    cluster()
    plant_bug(monkeypatch, error)

    async def use(controller: WholeController) -> None:
        await set_poison(controller, is_set=True)
        await asyncio.sleep(SESSION_S + 3 * RETRY_S)
        assert unfenced(controller) == [1, 2]
        assert await failing_tasks(controller) == ["FenceBroker"]
        await set_poison(controller, is_set=False)
        await asyncio.sleep(RETRY_S + 1)
        assert unfenced(controller) == []
        assert await failing_tasks(controller) == []

    # `run` raises the error that was logged, but only after `use` has succeeded.
    with pytest.raises(PlanningError, match="failed to plan Fence") as raised:
        run(use)
    assert raised.value.__cause__ is error


def test_a_task_stops_failing_when_it_has_nothing_to_do(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster()
    plant_bug(monkeypatch, ValueError("odd"))

    async def use(controller: WholeController) -> None:
        await set_poison(controller, is_set=True)
        await asyncio.sleep(SESSION_S + 1)
        assert await failing_tasks(controller) == ["FenceBroker"]
        await keep_alive(controller, 1)
        assert await failing_tasks(controller) == []
        assert unfenced(controller) == [1, 2]

    with pytest.raises(PlanningError):
        run(use)


@pytest.mark.slow
def test_a_failing_rebalance_does_not_delay_fencing(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts: list[float] = []

    def balance(*_: object) -> None:
        attempts.append(asyncio.get_running_loop().time())
        raise ZeroDivisionError

    monkeypatch.setattr(elect_leaders, "balance", balance)

    async def use(controller: WholeController) -> None:
        await keep_alive(controller, BALANCE_S + 1)
        assert await failing_tasks(controller) == ["ElectLeaders"]
        # The last heartbeats were sent one second ago.
        await asyncio.sleep(SESSION_S - 1.1)
        assert unfenced(controller) == [1, 2]
        await asyncio.sleep(0.2)
        assert unfenced(controller) == []
        assert await failing_tasks(controller) == ["ElectLeaders"]
        assert attempts[1] - attempts[0] == pytest.approx(RETRY_S, abs=0.1)

    with pytest.raises(PlanningError, match="failed to plan ElectLeaders"):
        run(use)


@pytest.mark.parametrize("error", [AssertionError("damaged"), MemoryError()])
def test_a_failed_assertion_or_a_lack_of_memory_stops_the_controller(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    cluster()
    plant_bug(monkeypatch, error)

    async def use(controller: WholeController) -> None:
        await set_poison(controller, is_set=True)
        await asyncio.sleep(SESSION_S + 1)

    with pytest.raises(type(error)) as raised:
        run(use)
    assert raised.value is error


def test_an_error_in_replay_stops_the_controller(monkeypatch: pytest.MonkeyPatch) -> None:
    def replay(*_: object) -> None:
        raise ValueError("cannot replay")

    async def use(controller: WholeController) -> None:
        monkeypatch.setattr(View, "replay", replay)
        await asyncio.sleep(SESSION_S + 1)
        controller.check()
        pytest.fail("the controller is still running")

    with pytest.raises(ValueError, match="cannot replay"):
        run(use)


async def test_simulators_do_not_retry_planning_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    """They call `ActiveController.run` without arguments, and ignore the log."""
    monkeypatch.setattr("controller.plan.failover.next_part", lambda *_: 1 / 0)
    world = ActiveWorld()
    world.lead()
    await world.serving(1)
    with pytest.raises(PlanningError, match="failed to plan ContinueFailover"):
        await world.active.run()
