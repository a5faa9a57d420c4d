"""The result of a coordinator's decision. Pure.

    request ─▶ decide ─▶ CoordinatorResult ─▶ written ─▶ replayed ─▶ committed ─▶ response

A decision changes nothing that is in records: only replaying them does, after they were written.
`CoordinatedPartition` does that.
"""

from collections.abc import Sequence
from typing import Any, Generic, NamedTuple, TypeVar

Response = TypeVar("Response", covariant=True)

Ticket = Any
"""Stands for a request that waits for its response."""


Answers = Sequence[tuple[Ticket, object]]
"""Responses to requests that have waited."""


class CoordinatorResult(NamedTuple, Generic[Response]):
    """Records to write as one batch, and the response to send once they are committed."""

    records: Sequence[Any]
    response: Response
    answers: Answers = ()
    """They do not depend on the records."""
