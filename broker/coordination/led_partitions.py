"""Tracks which partitions of a coordinator's internal topic this broker leads.

    key ─▶ abs(hashCode) % partitions ─▶ the leader of that partition coordinates the key

A partition is loaded as soon as this broker becomes its leader, rather than on the first request,
which shortens clients' waits after a failover.
"""

import codecs
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, Generic, TypeVar

from broker.coordination.coordinated_partition import CoordinatedPartition
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata.image import MetadataImage

# Load the codec now, or Python would open its file during a client's first request.
codecs.lookup("utf-16-be")

KEYS_REMEMBERED_MAX = 1_024
"""How many keys have their partition number cached, since every request from a member needs it."""

REMEMBERED_CHARACTERS_MAX = 256
"""Longer keys are not cached, or any client could fill the memory with them. The most recent one is
an exception, because a request may need it for each of its partitions."""


def partition_of(key: str, count: int) -> int:
    """Map a group id or transactional id to one of `count` partitions, using the absolute value of
    Java's `String.hashCode`."""
    compute = _remembered if len(key) <= REMEMBERED_CHARACTERS_MAX else _last
    return compute(key, count)


def _partition_of(key: str, count: int) -> int:
    code = 0
    units = key.encode("utf-16-be", "surrogatepass")
    for high, low in zip(units[::2], units[1::2], strict=True):
        code = (31 * code + (high << 8) + low) & 0xFFFFFFFF
    signed = code - (1 << 32) if code >= 1 << 31 else code
    return (0 if signed == -(1 << 31) else abs(signed)) % count


_remembered = lru_cache(maxsize=KEYS_REMEMBERED_MAX)(_partition_of)
_last = lru_cache(maxsize=1)(_partition_of)


def coordinator_of(key: str, topic: str, image: MetadataImage) -> NodeId:
    """Return the broker that coordinates `key`, or NO_NODE if there currently is none."""
    found = image.topics.named(topic)
    if found is None:
        return NO_NODE
    return found.partitions[partition_of(key, len(found.partitions))].leader


Led = TypeVar("Led", bound=CoordinatedPartition[Any])


class LedPartitions(Generic[Led]):
    """The partitions of one topic that this broker leads."""

    def __init__(
        self, topic: str, replicas: ReplicaManager, make: Callable[[Partition], Led]
    ) -> None:
        self._topic = topic
        self._replicas = replicas
        self._make = make
        self._led: dict[int, Led] = {}

    def on_metadata_change(self, image: MetadataImage) -> None:
        """Start coordinating the partitions that this broker now leads, and stop coordinating those
        that it no longer leads."""
        topic = image.topics.named(self._topic)
        count = 0 if topic is None else len(topic.partitions)
        for index in {*self._led, *range(count)}:
            self._current(index)

    def _current(self, index: int) -> Led | None:
        """Return the partition's state, or None if this broker does not lead it. The state is
        created or ended here if the leadership has changed."""
        existing = self._led.get(index)
        if existing is not None:
            if existing.leads:
                return existing
            del self._led[index]
            existing.end()
        partition = self._replicas.partition(self._topic, index)
        if partition is None or partition.leader is None or partition.offline_reason is not None:
            return None
        created = self._led[index] = self._make(partition)
        return created

    def of(self, key: str) -> Led:
        """The partition that coordinates `key`.

        Raises:
            ApiError: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.
        """
        topic = self._replicas.image.topics.named(self._topic)
        if topic is None:
            raise ApiError(ErrorCode.NOT_COORDINATOR, f"{self._topic} does not exist yet")
        return self.at(partition_of(key, len(topic.partitions)))

    def at(self, index: int) -> Led:
        """The partition with this number. Raises as `of`."""
        found = self._current(index)
        if found is None:
            why = f"another broker leads partition {index} of {self._topic}"
            raise ApiError(ErrorCode.NOT_COORDINATOR, why)
        if found.partition.may_be_replaced:
            why = f"another broker may now lead partition {index} of {self._topic}"
            raise ApiError(ErrorCode.NOT_COORDINATOR, why)
        if not found.loaded:
            why = f"partition {index} of {self._topic} is still loading"
            raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, why)
        return found

    def __iter__(self) -> Iterator[Led]:
        """All led partitions, loaded or not."""
        return iter(list(self._led.values()))

    def loaded(self) -> list[Led]:
        """The partitions that are loaded."""
        return [
            partition for partition in self._led.values() if partition.loaded and partition.leads
        ]

    def close(self) -> None:
        """End all partitions, and answer their waiting requests."""
        for partition in self._led.values():
            partition.end()
        self._led.clear()
