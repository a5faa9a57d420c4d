"""Keeps clients from choosing keys that collide in a dict or a set.

Python salts the hashes of strings and bytes, but not the hashes of numbers and UUIDs. Colliding
keys make a request take quadratic time: one megabyte of crafted topic ids once blocked a broker for
minutes. Source: Crosby and Wallach, "Denial of Service via Algorithmic Complexity Attacks".
"""

from collections.abc import Iterable
from typing import TypeVar
from uuid import UUID

UNSALTED_END = 1_024
"""UUIDs below this value keep their normal hash.

They are constants, such as the zero id, that may already be in a set when `salt_uuids` is called.
"""

Key = TypeVar("Key", int, str)


def salt_uuids() -> None:
    """Make UUID hashes unpredictable throughout this process. Call this once at startup.

    This patches the UUID class itself, because nearly every handler uses ids from requests and ids
    from the metadata as keys of the same dicts. See docs/decisions/069-brokers-salt-uuid-hashes.md.
    """
    UUID.__hash__ = _salted_hash  # type: ignore[method-assign, assignment]


def _salted_hash(value: UUID) -> int:
    number = value.int
    return number if number < UNSALTED_END else hash(number.to_bytes(16))


def distinct(keys: Iterable[Key]) -> list[Key]:
    """Remove duplicates from client-supplied keys, keeping their order and avoiding collisions."""
    return list({str(key): key for key in keys}.values())
