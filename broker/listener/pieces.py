"""Splits a request with many elements into smaller ones, so that other clients are not delayed.

ListOffsets  topics[].partitions[]  ─▶ requests with up to PIECE_ELEMENTS_MAX partitions each
                                    ─▶ handled one at a time, serving other clients in between
                                    ─▶ one response: topics[].partitions[]
"""

from collections.abc import Iterator
from dataclasses import fields, replace
from typing import Any

from broker import collisions
from klamm.protocol.results import Results

PIECE_ELEMENTS_MAX = 1_000

PIECE_BYTES_MAX = 128_000
"""A request larger than this, other than Produce, counts as long even if it has few elements. It is
also the most characters of group ids and transactional ids in one piece, because finding a
coordinator takes time per character."""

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
