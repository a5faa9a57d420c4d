"""The result of a decision: records to append, and the response."""

from collections.abc import Callable
from typing import Generic, NamedTuple, TypeVar

from klamm.metadata.records import MetadataRecord

Result = TypeVar("Result")

RandRange = Callable[[int], int]
"""A source of random numbers: `randrange(n)` is uniform in [0, n)."""

Charge = Callable[[int], None]
"""A function that charges n created or deleted partitions to the client's quota. It raises
`ApiError` if the client has exceeded it."""


def no_quota(_partitions: int) -> None:
    """A `Charge` for requests without a quota."""


class Decision(NamedTuple, Generic[Result]):
    """Records to write as one atomic batch, and the response to send once they are committed."""

    records: tuple[MetadataRecord, ...]
    results: Result
