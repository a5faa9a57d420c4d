"""Tells a user who has no access to the controllers from a quorum that is briefly unavailable.

Whether the metadata is checked is decided once, at the start, so a failover at that moment must not
be mistaken for a lack of access.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from klamm.common.errors import (
    ApiError,
    ErrorCode,
    HandshakeError,
    IndefiniteError,
    KlammError,
    NotControllerError,
    OverloadedError,
    UnreachableError,
)

Result = TypeVar("Result")

RETRY_BACKOFF_S = 0.25

_FAILOVER_CODES = frozenset(
    {
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.KAFKA_STORAGE_ERROR,
    }
)


async def retry_through_failover(
    attempt: Callable[[], Awaitable[Result]],
    timeout_s: float,
    on_wait: Callable[[KlammError], None],
) -> Result:
    """Repeat `attempt` while it fails in a way that a failover could explain.

    Args:
        attempt: Must change nothing, and must have its own timeout.
        timeout_s: No further attempt is made once this time has passed.
        on_wait: Called once, with the first error that is retried.

    Raises:
        KlammError: The error of the last attempt.
    """
    deadline_s = time.monotonic() + timeout_s
    is_waiting = False
    while True:
        try:
            return await attempt()
        except KlammError as error:
            if not _is_temporary(error) or time.monotonic() >= deadline_s:
                raise
            if not is_waiting:
                on_wait(error)
            is_waiting = True
        await asyncio.sleep(RETRY_BACKOFF_S)


def _is_temporary(error: KlammError) -> bool:
    match error:
        case HandshakeError():
            return False
        case UnreachableError() | NotControllerError() | OverloadedError() | IndefiniteError():
            return True
        case ApiError():
            return error.code in _FAILOVER_CODES
    return False
