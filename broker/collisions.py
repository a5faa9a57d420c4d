"""Keeps clients from choosing keys that collide in a dict or a set.

Python salts the hashes of strings and bytes, but not those of numbers and UUIDs. With keys that
collide, the work for a request grows with the square of their count: a megabyte of topic ids took a
broker minutes. Source: Crosby and Wallach, "Denial of Service via Algorithmic Complexity Attacks".
"""

from collections.abc import Iterable
from typing import TypeVar
from uuid import UUID

UNSALTED_END = 1_024
"""UUIDs below this number keep their hash. They are constants, such as the zero id, which may be in
a set before `salt_uuids` is called."""

Key = TypeVar("Key", int, str)


def salt_uuids() -> None:
    """Give all UUIDs of this process hashes that clients cannot know. Call it at the start.

    The class itself is changed, because ids from requests and from the metadata are keys of the
    same tables, in nearly all handlers. See docs/decisions/069-brokers-salt-uuid-hashes.md."""
    UUID.__hash__ = _salted_hash  # type: ignore[method-assign, assignment]


def _salted_hash(value: UUID) -> int:
    number = value.int
    return number if number < UNSALTED_END else hash(number.to_bytes(16))


def distinct(keys: Iterable[Key]) -> list[Key]:
    """The numbers or strings of a request without repetitions, in their order."""
    return list({str(key): key for key in keys}.values())
