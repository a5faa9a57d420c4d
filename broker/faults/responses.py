"""Builds the response to a request when a fault affects only part of it."""

from dataclasses import fields, is_dataclass
from typing import Any

from broker.listener.pieces import is_same_resource
from klamm.protocol.results import Results


def merge(results: Results, response: Any, other_response: Any) -> None:
    """Add the results of `other_response` to `response`, where each topic gets one entry."""
    entries = getattr(response, results.results)
    inner = results.inner
    for new_entry in getattr(other_response, results.results):
        matching_entries = [
            entry
            for entry in entries
            if inner and is_same_resource(entry, new_entry, inner.results)
        ]
        if inner and matching_entries:
            merge(inner, matching_entries[0], new_entry)
        else:
            entries.append(new_entry)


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
