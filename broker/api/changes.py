"""Sends changes of metadata to the active controller, and waits until this broker's image includes
them.

client ─▶ any broker ─▶ active controller ─▶ committed at offset N
             │ waits until its own image includes N
client ◀─────┘
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, TypeVar

from tenacity import AsyncRetrying, retry_if_exception, wait_random_exponential

from broker.api.context import BrokerServices, RequestContext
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
from klamm.common.metadata.image import MetadataImage
from klamm.common.protocol.messages.create_partitions import CreatePartitionsTopic
from klamm.common.protocol.messages.create_topics import CreatableTopic
from klamm.common.request_limits import PARTITIONS_MAX, TIMEOUT_MS_MAX
from klamm.common.rpc.status import BadRequestError
from klamm.v1 import admin_pb2 as pb

RETRY_PAUSE_S = (0.005, 0.1)
"""Shortest and longest pause before a call whose response was lost is repeated."""

_clock = SystemClock()


class Committed(Protocol):
    """All responses to changes have this field."""

    @property
    def committed_offset(self) -> int: ...


Response = TypeVar("Response", bound=Committed)


async def change(
    services: BrokerServices,
    timeout_ms: int,
    call: Callable[[int], Awaitable[Response]],
    correct: Callable[[Response, MetadataImage, MetadataImage], None] | None = None,
) -> Response:
    """Make a change, and wait until this broker's image includes it.

    Args:
        timeout_ms: The client's timeout for both steps.
        call: Sends the request to the active controller. Its argument is the remaining time in ms.
        correct: Allows repeated calls if a response was lost, for instance because the active
            controller was killed. If the first call has taken effect, the second may fail, for
            instance with TOPIC_ALREADY_EXISTS. `correct(response, image_before, image_now)`
            replaces such errors by the results of the first call.

    Raises:
        ApiError: The change was refused, or may not have happened in time. The message says which.
    """
    timeout_ms = max(1, min(timeout_ms, TIMEOUT_MS_MAX))
    deadline_ms = _clock.monotonic_ms() + timeout_ms

    def left_ms() -> int:
        return max(1, deadline_ms - _clock.monotonic_ms())

    async def attempt() -> Response:
        return await call(left_ms())

    before = services.metadata.image
    again = AsyncRetrying(
        retry=retry_if_exception(
            lambda error: bool(correct) and isinstance(error, IndefiniteError)
        ),
        wait=wait_random_exponential(multiplier=RETRY_PAUSE_S[0], max=RETRY_PAUSE_S[1]),
        stop=lambda _: left_ms() <= RETRY_PAUSE_S[1] * 1_000,
        reraise=True,
    )
    try:
        response: Response = await again(attempt)
        await services.metadata.wait_for(Offset(response.committed_offset), left_ms())
        if correct is not None and again.statistics["attempt_number"] > 1:
            correct(response, before, services.metadata.image)
    except TimeoutError:
        raise ApiError(
            ErrorCode.REQUEST_TIMED_OUT,
            f"the change was made, but this broker has not applied it after {timeout_ms} ms",
        ) from None
    except KlammError as error:
        raise _as_api_error(error) from error
    return response


def check_count(
    count: int, limit: int, what: str, code: ErrorCode = ErrorCode.INVALID_REQUEST
) -> None:
    """Check the number of items in a request.

    Raises:
        ApiError: `count` exceeds the controllers' limit for one request.
    """
    if count > limit:
        raise ApiError(code, f"{count} {what}, but at most {limit} are allowed")


def check_assignments(
    topics: Sequence[CreatableTopic] | Sequence[CreatePartitionsTopic],
) -> None:
    """Raises: ApiError: POLICY_VIOLATION: Replicas are assigned to too many partitions."""
    count = sum(len(topic.assignments or ()) for topic in topics)
    check_count(count, PARTITIONS_MAX, "assigned partitions", ErrorCode.POLICY_VIOLATION)


def request_id(context: RequestContext) -> str:
    """Describes the client in the controllers' log of decisions."""
    return f"{context.client_id or '-'} at {context.client_host}"[:1_024]


def charge(context: RequestContext, *, strict: bool) -> pb.MutationCharge:
    """The quota that a change of partitions counts for (KIP-599). `strict`: the client supports the
    error THROTTLING_QUOTA_EXCEEDED, and retries by itself."""
    return pb.MutationCharge(client_id=context.client_id or "", strict=strict)


def _as_api_error(error: KlammError) -> ApiError:
    match error:
        case ApiError():
            return error
        case BadRequestError():
            return ApiError(ErrorCode.INVALID_REQUEST, str(error))
        case CommitUnknownError() | IndefiniteError():
            return ApiError(ErrorCode.REQUEST_TIMED_OUT, f"the change may have happened: {error}")
        case DefiniteError():
            # An error that clients retry after: another controller will be active soon.
            return ApiError(ErrorCode.REQUEST_TIMED_OUT, f"{NOTHING_CHANGED}: {error}")
    return ApiError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error))
