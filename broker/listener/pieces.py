"""Splits a request with many elements into smaller ones, so that other clients are not delayed.

ListOffsets  topics[].partitions[]  ─▶ requests with up to PIECE_ELEMENTS_MAX partitions each
                                    ─▶ handled one at a time, serving other clients in between
                                    ─▶ one response: topics[].partitions[]
"""

from collections.abc import Callable, Hashable, Iterator
from dataclasses import fields, is_dataclass, replace
from typing import Any

from broker import collisions
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.request_limits import CLIENT_RESOURCES_MAX
from klamm.protocol.results import Results

PIECE_ELEMENTS_MAX = 1_000

PIECE_BYTES_MAX = 128_000
"""A request larger than this, other than Produce, counts as long even if it has few elements. It is
also the most characters of group ids and transactional ids in one piece, because finding a
coordinator takes time per character."""

PIECE_DETAILS_MAX = 5_000
"""Configs, assignments and the like in one piece of `split_by_resource`. With them, a piece stays
below the 10,000 records that the controller writes at once."""

_KEY_FIELDS = ("group_id", "name", "topic_name", "topic_id")
"""The fields that say which group or topic an element is about."""


# Any: the class of a message depends on the API.
def split_request(results: Results, request: Any, one_by_one: bool = False) -> Iterator[Any]:
    """Split a request into at least one piece.

    Args:
        one_by_one: Put no two elements of the outermost array into the same piece.
    """
    elements = getattr(request, results.elements)
    distinct_elements = {_identity(element): element for element in elements or ()}
    if not distinct_elements:
        yield request
        return
    parts = (
        ([element] for element in distinct_elements.values())
        if one_by_one
        else [[*distinct_elements.values()]]
    )
    for part in parts:
        yield from _split_message(replace(request, **{results.elements: part}), results)


def split_by_resource(
    results: Results, request: Any, resource_of: Callable[[Any], Hashable]
) -> list[Any]:
    """Split a request into at least one piece. All elements about the same resource get into one
    piece, where the controller sees that they conflict.

    Raises:
        ApiError: There are more than CLIENT_RESOURCES_MAX elements.
    """
    elements = getattr(request, results.elements) or ()
    if len(elements) > CLIENT_RESOURCES_MAX:
        label = results.elements.replace("_", " ")
        why = f"at most {CLIENT_RESOURCES_MAX} {label} are allowed, got {len(elements)}"
        raise ApiError(ErrorCode.INVALID_REQUEST, why)
    if len(elements) <= PIECE_ELEMENTS_MAX and _details(elements) <= PIECE_DETAILS_MAX:
        return [request]
    by_resource: dict[Hashable, list[Any]] = {}
    for element in elements:
        by_resource.setdefault(resource_of(element), []).append(element)
    parts: list[list[Any]] = [[]]
    details = 0
    for related in by_resource.values():
        more = _details(related)
        has_room = len(parts[-1]) + len(related) <= PIECE_ELEMENTS_MAX
        if parts[-1] and not (has_room and details + more <= PIECE_DETAILS_MAX):
            parts.append([])
            details = 0
        parts[-1] += related
        details += more
    return [replace(request, **{results.elements: part}) for part in parts]


def _details(elements: Any) -> int:
    """The length of the arrays in these elements."""
    values = (
        getattr(element, field.name)
        for element in elements
        if is_dataclass(element)
        for field in fields(element)
    )
    return sum(len(value) for value in values if isinstance(value, list))


def without_repetitions(results: Results, message: Any) -> Any:
    """Remove repeated elements from a request. Its innermost array must contain numbers or
    strings."""
    elements = getattr(message, results.elements)
    inner = results.inner
    if not elements:
        return message
    if inner is None:
        return replace(message, **{results.elements: collisions.distinct(elements)})
    merged: dict[tuple[object, ...], Any] = {}
    for element in elements:
        name = tuple(getattr(element, field, None) for field in _KEY_FIELDS)
        inner_elements = getattr(element, inner.elements)
        merged_elements = getattr(merged[name], inner.elements) if name in merged else None
        if (
            merged_elements is None or inner_elements is None
        ):  # Null requests everything, and the later element wins.
            merged[name] = element
        else:
            merged_elements.extend(inner_elements)
    distinct_elements = [without_repetitions(inner, element) for element in merged.values()]
    return replace(message, **{results.elements: distinct_elements})


def join_results(results: Results, response: Any, next_response: Any) -> None:
    """Add the results of the next piece to `response`."""
    entries = getattr(response, results.results)
    new_entries = getattr(next_response, results.results)
    inner = results.inner
    if (
        inner
        and entries
        and new_entries
        and is_same_resource(entries[-1], new_entries[0], inner.results)
    ):
        join_results(inner, entries[-1], new_entries.pop(0))
    entries.extend(new_entries)
    if throttle_ms := getattr(next_response, "throttle_time_ms", 0):
        response.throttle_time_ms = max(response.throttle_time_ms, throttle_ms)


def _identity(element: Any) -> object:
    """Return the key by which repeated elements are merged. A repeated group gets a single result,
    so it must not appear in several pieces. Repeated topics can have different partitions."""
    return element if isinstance(element, str) else getattr(element, "group_id", id(element))


def _split_message(message: Any, results: Results) -> Iterator[Any]:
    """Copies of a message, each with a part of its elements."""
    elements = getattr(message, results.elements)
    part: list[Any] = []
    size = 0
    for element in elements or ():
        for piece in _split_message(element, results.inner) if results.inner else (element,):
            weight = _weight(piece) + _element_count(piece, results.inner)
            if part and size + weight > PIECE_ELEMENTS_MAX:
                yield replace(message, **{results.elements: part})
                part = []
                size = 0
            part.append(piece)
            size += weight
    yield replace(message, **{results.elements: part or elements})


def _weight(element: Any) -> int:
    """Return how many elements this one counts as, which is more than one if its key is long."""
    key = _identity(element)
    characters = len(key) if isinstance(key, str) else 0
    return 1 + characters * PIECE_ELEMENTS_MAX // PIECE_BYTES_MAX


def _element_count(message: Any, results: Results | None) -> int:
    """The number of elements in a message."""
    if results is None:
        return 0
    elements = getattr(message, results.elements) or ()
    inner = results.inner
    return len(elements) + (
        sum(_element_count(element, inner) for element in elements) if inner else 0
    )


def is_same_resource(first: Any, second: Any, ignored_field: str) -> bool:
    """Whether both results belong to the same topic or group, which was split across pieces."""
    names = (field.name for field in fields(first) if field.name != ignored_field)
    return all(getattr(first, name) == getattr(second, name) for name in names)
