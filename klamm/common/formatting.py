"""Helpers for wording messages, such as joining names into a list."""

from collections.abc import Sequence


def join_names(names: Sequence[str], *, at_most: int | None = None) -> str:
    """`a, b and c`, or `a, b and 4 more` if there are more than `at_most`; empty without names."""
    if at_most is not None and len(names) > at_most:
        names = [*names[:at_most], f"{len(names) - at_most} more"]
    if len(names) < 2:
        return "".join(names)
    return f"{', '.join(names[:-1])} and {names[-1]}"


def format_count(number: int, noun: str) -> str:
    """Return a number with its noun, such as `1 topic` or `2 topics`."""
    return f"{number} {noun}" if number == 1 else f"{number:,} {noun}s"
