"""Raises an exception for the per-item error codes in a controller's response."""

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

from google.protobuf.message import Message

from klamm.common.errors import ErrorCode, KlammError

Response = TypeVar("Response", bound=Message)

ITEMS_IN_MESSAGE_MAX = 3
"""How many errors the message of a RefusedItemsError lists. A response may have 10,000."""

_RESULT_FIELDS = ("results", "users", "added")
_NAME_FIELDS = ("name", "resource_name", "user")


class ItemError(NamedTuple):
    """Why one item of a request was refused. Nothing of this item was changed."""

    position: int
    """The index of its result in the response."""
    item: str
    """The name of the topic, resource or user, or `topic-partition`. Items without a name, such as
    ACLs and quotas, are called "item 0", "item 1" and so on."""
    code: ErrorCode
    message: str

    def __str__(self) -> str:
        return f"{self.item}: {self.code.name}: {self.message}"


class RefusedItemsError(KlammError):
    """Some items of a request were refused, which `errors` lists. The others were accepted."""

    def __init__(self, errors: Sequence[ItemError], item_count: int) -> None:
        listed = "; ".join(map(str, errors[:ITEMS_IN_MESSAGE_MAX]))
        more = "; …" if len(errors) > ITEMS_IN_MESSAGE_MAX else ""
        super().__init__(f"{len(errors)} of {item_count} items were rejected: {listed}{more}")
        self.errors = tuple(errors)


def check_items(response: Response) -> Response:
    """Return `response` if every item in it succeeded.

    Raises:
        RefusedItemsError: At least one item has an error code.
    """
    results = [result for field in _RESULT_FIELDS for result in getattr(response, field, ())]
    errors = [
        ItemError(position, _name(result, position), _code(result.error_code), result.error_message)
        for position, result in enumerate(results)
        if result.error_code
    ]
    if errors:
        raise RefusedItemsError(errors, len(results))
    return response


def _name(result: Any, position: int) -> str:
    if hasattr(result, "partition"):
        return f"{result.topic}-{result.partition}"
    names = (getattr(result, field, "") for field in _NAME_FIELDS)
    return next(filter(None, names), f"item {position}")


def _code(number: int) -> ErrorCode:
    try:
        return ErrorCode(number)
    except ValueError:  # From a later version of Klamm.
        return ErrorCode.UNKNOWN_SERVER_ERROR
