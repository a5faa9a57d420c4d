"""The records and the response that a coordinator produces for a request.

    request ─▶ decide ─▶ CoordinatorResult ─▶ written ─▶ replayed ─▶ committed ─▶ response

As a rule, handling a request does not modify persistent state directly. `CoordinatedPartition`
first writes the records, and then updates the state by replaying them. Classic groups are an
exception: they change their members and generation in memory during a rebalance, and store them
afterwards.
"""

from collections.abc import Sequence
from typing import Any, Generic, NamedTuple, TypeVar

Response = TypeVar("Response", covariant=True)

RequestHandle = Any
"""An opaque handle for a request that is waiting for its response."""


DelayedResponses = Sequence[tuple[RequestHandle, object]]
"""Responses to requests that have waited."""


class CoordinatorResult(NamedTuple, Generic[Response]):
    """Records to write as one batch, and the response to send once they are committed."""

    records: Sequence[Any]
    response: Response
    delayed_responses: DelayedResponses = ()
    """Responses to other waiting requests, which do not depend on the records."""
