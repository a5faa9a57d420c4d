"""Which errors during the setup are waited out, and which disable the metadata check."""

import asyncio

import pytest

from klamm.common.errors import (
    ApiError,
    ErrorCode,
    HandshakeError,
    KlammError,
    NoMajorityError,
    NotControllerError,
    UnreachableError,
    WrongClusterError,
)
from klamm.controller_client.item_errors import ItemError, RefusedItemsError
from klamm_tools.verify.access import retry_through_failover


def connect(errors: list[KlammError], timeout_s: float = 3_600) -> list[KlammError]:
    """Fail with each of `errors` in turn, and then succeed. Returns the announced errors."""
    announced: list[KlammError] = []
    remaining = list(errors)

    async def attempt() -> None:
        if remaining:
            raise remaining.pop(0)

    asyncio.run(retry_through_failover(attempt, timeout_s, announced.append))
    return announced


def test_a_failover_is_waited_out_and_announced_once() -> None:
    errors: list[KlammError] = [
        UnreachableError("The active controller cannot be reached."),
        NoMajorityError("no majority"),
        NotControllerError(),
        ApiError(ErrorCode.REQUEST_TIMED_OUT, "no leader"),
    ]
    assert connect(errors) == errors[:1]


@pytest.mark.parametrize(
    "error",
    [
        ApiError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "denied"),
        RefusedItemsError([ItemError(0, "t", ErrorCode.TOPIC_AUTHORIZATION_FAILED, "denied")], 1),
        HandshakeError("no certificate"),
        WrongClusterError("another cluster"),
    ],
)
def test_a_lack_of_access_is_not_retried(error: KlammError) -> None:
    with pytest.raises(type(error)):
        connect([error])


def test_the_wait_ends_with_the_timeout() -> None:
    with pytest.raises(UnreachableError):
        connect([UnreachableError("down")] * 2, timeout_s=0.1)
