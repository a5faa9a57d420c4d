"""Forwards metadata changes to the active controller, and waits until this broker applies them.

client ─▶ any broker ─▶ active controller ─▶ committed at offset N
             │ waits until it has applied N
client ◀─────┘
"""

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import Limit
from klamm.common.clock import SystemClock
from klamm.common.errors import (
    NOTHING_CHANGED,
    ApiError,
    CommitUnknownError,
    DefiniteError,
    ErrorCode,
    IndefiniteError,
    KlammError,
)
from klamm.common.ids import Offset
from klamm.common.request_limits import PARTITIONS_MAX, TIMEOUT_MS_MAX, TOPICS_MAX
from klamm.rpc.status import BadRequestError
from klamm.v1 import admin_pb2 as pb

NEW_PARTITIONS_LIMITS = (
    Limit(TOPICS_MAX, "topics", ["topics"]),
    Limit(
        PARTITIONS_MAX, "assigned partitions", ["topics.assignments"], ErrorCode.POLICY_VIOLATION
    ),
)
"""For CreateTopics and CreatePartitions."""

_clock = SystemClock()


class CommittedResponse(Protocol):
    """The field that all responses to changes have in common."""

    @property
    def committed_offset(self) -> int: ...


Response = TypeVar("Response", bound=CommittedResponse)


async def forward_change(
    services: BrokerServices, timeout_ms: int, send: Callable[[int], Awaitable[Response]]
) -> Response:
    """Make a change, and wait until this broker has applied it.

    If the controller's response is lost, the change is not resent, because it could undo what
    another client has done in between. The client is told that the outcome is unknown.

    Args:
        timeout_ms: The client's timeout for both steps.
        send: Sends the request to the active controller. Its argument is the timeout in ms.

    Raises:
        ApiError: The change was rejected, or timed out with an unknown outcome. The message says
            which.
    """
    timeout_ms = max(1, min(timeout_ms, TIMEOUT_MS_MAX))
    deadline_ms = _clock.monotonic_ms() + timeout_ms
    try:
        response = await send(timeout_ms)
        remaining_ms = max(1, deadline_ms - _clock.monotonic_ms())
        await services.metadata.wait_for(Offset(response.committed_offset), remaining_ms)
    except TimeoutError:
        # The controller may have refused some items of the request, or all of them.
        raise ApiError(
            ErrorCode.REQUEST_TIMED_OUT,
            "the change may have been applied: the active controller responded, but this broker "
            f"did not catch up with it within {timeout_ms} ms",
        ) from None
    except KlammError as error:
        raise _as_api_error(error) from error
    return response


def request_id(context: RequestContext) -> str:
    """Describe the client, for the controllers to record with their decision."""
    return f"{context.client_id or '-'} at {context.client_host}"[:1_024]


def mutation_charge(context: RequestContext, *, strict: bool) -> pb.MutationCharge:
    """Identify the quota that a partition change is charged to (KIP-599). `strict` means that the
    client understands THROTTLING_QUOTA_EXCEEDED, and retries by itself."""
    return pb.MutationCharge(client_id=context.client_id or "", strict=strict)


def _as_api_error(error: KlammError) -> ApiError:
    match error:
        case ApiError():
            return error
        case BadRequestError():
            return ApiError(ErrorCode.INVALID_REQUEST, str(error))
        case CommitUnknownError() | IndefiniteError():
            return ApiError(
                ErrorCode.REQUEST_TIMED_OUT, f"the change may have been applied: {error}"
            )
        case DefiniteError():
            # Use a retriable error, because another controller will be active soon.
            return ApiError(ErrorCode.REQUEST_TIMED_OUT, f"{NOTHING_CHANGED}: {error}")
    return ApiError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error))
