"""Fills the caches of a node during the warm-up, so that a later rise in memory is a leak.

The load creates a topic and a group every four seconds. At that pace, the largest cache would grow
for four and a half hours. So each broker fills these caches when it starts, with made-up entries of
the same size, which the real ones then displace.
"""

from collections.abc import Callable
from typing import Any, NamedTuple
from unittest import mock
from uuid import uuid4

from broker.coordination import led_partitions
from broker.groups import group_records
from broker.replica import producer_state_manager
from klamm.protocol import reader

SAVE_INTERVAL_BATCHES = 4
"""A replica normally saves its producer state every 512 batches, so a quiet one would take hours to
reach its limit of saved versions. These cannot be made up, because a truncation restores them."""

_FIRST_NUMBER = 1_000_000
"""Made-up names and offsets start here, to differ from those of the load."""


class Cache(NamedTuple):
    """A function with an `lru_cache`, and the arguments for its n-th made-up entry."""

    function: Any
    arguments: Callable[[int], tuple[object, ...]]


def _offset_headers(number: int) -> tuple[object, ...]:
    return (group_records._headers.__wrapped__(uuid4().int, number),)


FILLED = (
    Cache(reader.uuid_of, lambda _: (uuid4().bytes,)),
    Cache(led_partitions._cached_for_short_keys, lambda number: (f"passing-{number}", 3)),
    Cache(group_records._headers, lambda number: (uuid4().int, number)),
    Cache(group_records._decode_topic_identity, _offset_headers),
)
"""The caches to which the load keeps adding entries. All of them are in the broker."""


def fill() -> None:
    """Fill each cache of `FILLED`."""
    for cache in FILLED:
        # A dictionary that keeps replacing its entries settles at a larger size than one that was
        # only filled, so go around several times.
        for number in range(4 * cache.function.cache_info().maxsize):
            cache.function(*cache.arguments(_FIRST_NUMBER + number))


def warm_up_broker() -> None:
    """Prepare this process, which is about to run a broker."""
    fill()
    mock.patch.object(
        producer_state_manager, "SAVE_INTERVAL_BATCHES", SAVE_INTERVAL_BATCHES
    ).start()
