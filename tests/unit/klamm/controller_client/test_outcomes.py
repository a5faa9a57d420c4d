"""What the client does after an attempt with an unknown outcome, and what it tells its caller."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from pydantic.alias_generators import to_snake

from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    ErrorCode,
    KlammError,
    OverloadedError,
    UnreachableError,
)
from klamm.controller_client.client import ControllerClient
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import controller_pb2 as control
from tests.clock import FakeClock
from tests.deadline import DEADLINE_MS
from tests.grpc_calls import calls_of
from tests.unit.klamm.controller_client.fakes import FakeController, three_controllers

LOST = CommitUnknownError("leadership was lost")
REFUSED = ApiError(ErrorCode.STALE_BROKER_EPOCH, "the broker has registered again")

CHANGES = [
    getattr(admin, method.input_type.name)()
    for method in calls_of("AdminService")
    if method.name != "TransferLeadership"
]
VALIDATIONS = [
    type(request)(**{field: True})
    for request in CHANGES
    for field in ("validate_only", "dry_run")
    if hasattr(request, field)
]
GUARDED = [
    admin.TransferLeadershipRequest(),
    control.AllocateProducerIdsRequest(),
    control.RegisterBrokerRequest(),
]


def name_of(request: object) -> str:
    return type(request).__name__.removesuffix("Request")


class Caller:
    """A client, and the active controller that it calls."""

    def __init__(self, leader: FakeController) -> None:
        self.leader = leader
        self.clock = FakeClock()
        self.client = ControllerClient([leader.address], self.clock)

    async def send(self, request: Any, *failures: KlammError) -> None:
        """Make one call, whose first attempts fail with these errors."""
        self.leader.failures = list(failures)
        await getattr(self.client, to_snake(name_of(request)))(request, DEADLINE_MS)

    def attempts(self, request: object) -> int:
        return self.leader.calls.count(name_of(request))

    def run_out_of_time_at(self, attempt: int, request: object) -> None:
        self.clock.monotonic_ms = lambda: DEADLINE_MS * (self.attempts(request) >= attempt)  # type: ignore[method-assign]


@pytest.fixture
async def caller() -> AsyncIterator[Caller]:
    async with three_controllers() as (quorum, controllers):
        quorum.elect(1)
        made = Caller(controllers[1])
        async with made.client:
            yield made


@pytest.mark.parametrize("change", CHANGES, ids=name_of)
async def test_an_administrators_change_is_retried_only_until_it_may_have_taken_effect(
    caller: Caller, change: object
) -> None:
    with pytest.raises(CommitUnknownError):
        await caller.send(change, OverloadedError("busy"), LOST)
    assert caller.attempts(change) == 2


@pytest.mark.parametrize("call", [*VALIDATIONS, *GUARDED], ids=name_of)
async def test_validations_and_guarded_calls_are_retried_after_an_unknown_outcome(
    caller: Caller, call: object
) -> None:
    await caller.send(call, LOST)
    assert caller.attempts(call) == 2


@pytest.mark.parametrize("call", GUARDED, ids=name_of)
@pytest.mark.parametrize("last", [REFUSED, UnreachableError("no leader"), OverloadedError("busy")])
async def test_a_later_definite_error_does_not_hide_an_unknown_outcome(
    caller: Caller, call: object, last: KlammError
) -> None:
    caller.run_out_of_time_at(2, call)
    with pytest.raises(CommitUnknownError, match="leadership was lost") as raised:
        await caller.send(call, LOST, last)
    assert str(last) in str(raised.value)


@pytest.mark.parametrize(("last", "expected"), [(REFUSED, ApiError), (LOST, UnreachableError)])
async def test_the_errors_of_a_validation_are_definite(
    caller: Caller, last: KlammError, expected: type[KlammError]
) -> None:
    validation = admin.CreateTopicsRequest(validate_only=True)
    caller.run_out_of_time_at(2, validation)
    with pytest.raises(expected):
        await caller.send(validation, LOST, last)
