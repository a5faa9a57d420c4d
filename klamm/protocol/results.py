"""Matches each element of a request with its result and error code in the response.

ListOffsetsRequest   topics[].partitions[]  ◀── one result for each element
ListOffsetsResponse  topics[].partitions[]
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, RESPONSE, message_layout
from klamm.protocol.layout import FieldLayout, StructLayout
from klamm.protocol.source import Source


@dataclass(frozen=True, slots=True)
class Results:
    """An array of a request, and the array of the response with a result for each element."""

    elements: str
    """The name of the array in the request."""
    element: StructLayout | None
    """None: strings or numbers."""
    results: str
    result: StructLayout
    inner: "Results | None"
    """The same for an array in these elements: the partitions of topics."""


@cache
def results_of(api_key: int, api_version: int) -> Results | None:
    """None if the response has no results with an error code of their own."""
    if api_key == ApiKey.DESCRIBE_LOG_DIRS:
        return None  # It returns directories, not the topics of the request.
    request = message_layout(api_key, api_version, REQUEST)
    return _results_of(request, message_layout(api_key, api_version, RESPONSE))


def _results_of(request: StructLayout, response: StructLayout) -> Results | None:
    """Pairs the request's first array with the response's first array that has error codes."""
    elements = next((field for field in request.fields if field.is_array), None)
    results = next(
        (field for field in response.fields if field.is_array and _can_fail(field)), None
    )
    if elements is None or results is None or results.struct is None:
        return None
    inner = None if elements.struct is None else _results_of(elements.struct, results.struct)
    return Results(elements.name, elements.struct, results.name, results.struct, inner)


@cache
def error_finder(api_key: int, api_version: int) -> Callable[[Any], Sequence[int]]:
    """Return a function that lists the error codes other than NONE in a response of this version,
    both at the top level and in each result, such as a partition.

    It is generated like the writers, because a broker calls it for every response.
    """
    source = Source()
    source.line("codes = []")
    _find_errors(source, message_layout(api_key, api_version, RESPONSE), "response")
    source.line("return codes")
    finder: Callable[[Any], Sequence[int]] = source.compile(
        "find_errors", "response", f"errors of {ApiKey(api_key).title} {api_version}"
    )
    return finder


def _find_errors(source: Source, layout: StructLayout, variable: str) -> None:
    """Write the lines that add the error codes of the struct in `variable` to `codes`."""
    for field in filter(_can_fail, layout.fields):
        value = f"{variable}.{field.name}"
        if field.struct is None:
            with source.block(f"if {value}:"):
                source.line(f"codes.append({value})")
            continue
        assert field.is_array, f"{field.name} is the first single struct with an error code"
        result = source.name("result")
        with source.block(f"for {result} in {value} or ():"):
            _find_errors(source, field.struct, result)


def _can_fail(field: FieldLayout) -> bool:
    inner = () if field.struct is None else field.struct.fields
    return field.name.endswith("error_code") or any(map(_can_fail, inner))
