"""Splits a request into the part that a fault affects and the rest.

    Produce  topic_data[orders].partition_data[0, 1]         fault: topic orders, partition 0
        ─▶  affected  topic_data[orders].partition_data[0]   gets an error
        ─▶  the rest  topic_data[orders].partition_data[1]   is handled as usual
        ─▶  one response with both

Topics, partitions, groups and transactional ids are found by the field names in Kafka's schemas.
"""

from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass, replace
from functools import cache
from typing import Any

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, message_layout
from klamm.protocol.results import Results, results_of
from klamm.protocol.schema import ZERO_UUID

SELECTORS = ("topic", "partition", "group", "transactional_id")
"""The properties by which a fault selects requests, besides API, client id and broker."""

_FIELDS = {
    "topic": "topic",
    "topic_id": "topic",
    "topic_name": "topic",
    "index": "partition",
    "partition": "partition",
    "partition_index": "partition",
    "group_id": "group",
    "transactional_id": "transactional_id",
    "v3_and_below_transactional_id": "transactional_id",
}

SelectorValues = Mapping[str, Any]
"""Some of SELECTORS, with their values in a request. A topic may be identified by its id."""

Affects = Callable[[SelectorValues], bool]


def _selector(field: str, array: str) -> str | None:
    """The selector that `field` holds in an element of `array`, or None. An empty `field` means the
    element itself, and an empty `array` means the request."""
    if not field:
        return next((name for name in SELECTORS if array.startswith(name)), None)
    if field == "name":
        return "topic" if "topic" in array else None
    return _FIELDS.get(field)


@cache
def selectors(api: ApiKey) -> frozenset[str]:
    """The SELECTORS that requests of this API have, in some version."""
    found: set[str | None] = set()
    for version in (api.versions[0], api.versions[-1]):
        layout = message_layout(api, version, REQUEST)
        results = results_of(api, version)
        found |= {_selector(field.name, "") for field in layout.fields}
        while results is not None:
            names = [field.name for field in results.element.fields] if results.element else [""]
            found |= {_selector(name, results.elements) for name in names}
            results = results.inner
    return frozenset(name for name in found if name)


def split_request(results: Results | None, request: Any, affects: Affects) -> tuple[Any, Any]:
    """Divide a request into the part that `affects` selects, and the rest. None stands for an empty
    part. `results` describes the arrays of the request's API."""
    return _split(results, request, _selector_values(request, ""), affects)


def _split(
    results: Results | None, message: Any, values: SelectorValues, affects: Affects
) -> tuple[Any, Any]:
    elements = getattr(message, results.elements) if results else None
    if results is None or not elements:
        return (message, None) if affects(values) else (None, message)
    affected = []
    rest = []
    for element in elements:
        inner = {**values, **_selector_values(element, results.elements)}
        part, other = _split(results.inner, element, inner, affects)
        affected += [] if part is None else [part]
        rest += [] if other is None else [other]
    if not affected or not rest:
        return (message, None) if affected else (None, message)
    name = results.elements
    return replace(message, **{name: affected}), replace(message, **{name: rest})


def _selector_values(message: Any, array: str) -> SelectorValues:
    """The selectors' values in the fields of a request, or of an element of `array`."""
    if not is_dataclass(message):
        values = {"": message}
    else:
        values = {field.name: getattr(message, field.name) for field in fields(message)}
    found = {_selector(name, array): value for name, value in values.items() if _is_set(value)}
    return {name: value for name, value in found.items() if name}


def _is_set(value: object) -> bool:
    """Whether a field has a value. Fields that the request's version lacks are empty."""
    return value is not None and value not in ("", ZERO_UUID)
