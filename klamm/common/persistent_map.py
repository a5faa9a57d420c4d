"""An immutable mapping whose modified copies are cheap, because they share most entries.

Entries are grouped into buckets by the hashes of their keys. A change copies only the list of
buckets and the affected buckets. For n entries, the list and each bucket have about √n items.
"""

from collections.abc import Collection, ItemsView, Iterable, Iterator, Mapping, ValuesView
from itertools import chain
from typing import TYPE_CHECKING, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Map(Mapping[K, V]):
    """Like a dict, but `set`, `delete` and `update` return a changed copy."""

    __slots__ = ("_buckets", "_size")

    def __init__(self, entries: Mapping[K, V] | Iterable[tuple[K, V]] = ()) -> None:
        merged = dict(entries)
        count = 1
        while len(merged) > 2 * count * count:
            count *= 2
        self._size = len(merged)
        self._buckets: list[dict[K, V]] = [merged]
        if count > 1:
            self._buckets = [{} for _ in range(count)]
            for key, value in merged.items():
                self._buckets[hash(key) % count][key] = value

    def __getitem__(self, key: K) -> V:
        return self._buckets[hash(key) % len(self._buckets)][key]

    if not TYPE_CHECKING:  # It has the types of `Mapping.get`, which is slow for a missing key.

        def get(self, key, default=None):
            return self._buckets[hash(key) % len(self._buckets)].get(key, default)

    def __contains__(self, key: object) -> bool:
        return key in self._buckets[hash(key) % len(self._buckets)]

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._buckets)

    def __len__(self) -> int:
        return self._size

    def items(self) -> ItemsView[K, V]:
        return _Items(self)

    def values(self) -> ValuesView[V]:
        return _Values(self)

    def __hash__(self) -> int:
        return hash(frozenset(self.items()))

    def __repr__(self) -> str:
        return f"Map({dict(self)})"

    def set(self, key: K, value: V) -> "Map[K, V]":
        return self.update({key: value})

    def delete(self, key: K) -> "Map[K, V]":
        """A map without this key.

        Raises:
            KeyError: It is missing.
        """
        return self.update({}, (key,))

    def update(self, changes: Mapping[K, V], deleted: Collection[K] = ()) -> "Map[K, V]":
        """Delete entries, then add or replace others.

        Raises:
            KeyError: An entry to delete is missing.
        """
        before = self._buckets
        count = len(self._buckets)
        buckets = before.copy()
        changed_indexes = {hash(key) % count for key in chain(changes, deleted)}
        for index in changed_indexes:
            buckets[index] = buckets[index].copy()
        for key in deleted:
            del buckets[hash(key) % count][key]
        for key, value in changes.items():
            buckets[hash(key) % count][key] = value
        result: Map[K, V] = Map()
        result._buckets = buckets
        result._size = self._size + sum(
            len(buckets[index]) - len(before[index]) for index in changed_indexes
        )
        return result if result._size <= 8 * count * count else Map(result)


class _Items(ItemsView[K, V]):
    """Without a lookup for each entry."""

    _mapping: Map[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return chain.from_iterable(bucket.items() for bucket in self._mapping._buckets)  # noqa: SLF001


class _Values(ValuesView[V]):
    _mapping: Map[object, V]

    def __iter__(self) -> Iterator[V]:
        return chain.from_iterable(bucket.values() for bucket in self._mapping._buckets)  # noqa: SLF001
