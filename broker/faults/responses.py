"""Builds the response to a request when a fault affects only part of it."""

from dataclasses import fields, is_dataclass
from typing import Any

from broker.listener.pieces import is_same
from klamm.protocol.results import Results


def merge(results: Results, response: Any, more: Any) -> None:
    """Add the results of `more` to `response`, where each topic gets one entry."""
    entries = getattr(response, results.results)
    inner = results.inner
    for new in getattr(more, results.results):
        same = [entry for entry in entries if inner and is_same(entry, new, inner.results)]
        if inner and same:
            merge(inner, same[0], new)
        else:
            entries.append(new)


def keep_innermost_errors(results: Results | None, response: Any) -> None:
    """Keep error codes only at the innermost level, clearing them in the response itself and in
    every entry that has nested entries."""
    entries = getattr(response, results.results) if results else ()
    if results and entries:
        if hasattr(response, "error_code"):
            response.error_code = 0
        for entry in entries:
            keep_innermost_errors(results.inner, entry)


def has_error(response: Any) -> bool:
    """Whether there is an error code anywhere in a response."""
    if isinstance(response, list):
        return any(map(has_error, response))
    if not is_dataclass(response):
        return False
    values = {field.name: getattr(response, field.name) for field in fields(response)}
    return any(
        (name.endswith("error_code") and value != 0) or has_error(value)
        for name, value in values.items()
    )
