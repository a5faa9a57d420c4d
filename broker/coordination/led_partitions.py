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

CACHED_KEYS_MAX = 1_024
"""How many keys have their partition number cached, since every request from a member needs it."""

CACHED_KEY_CHARACTERS_MAX = 256
"""Longer keys are not cached, or any client could fill the memory with them. The most recent one is
an exception, because a request may need it for each of its partitions."""


def partition_of(key: str, count: int) -> int:
    """Map a group id or transactional id to one of `count` partitions, using the absolute value of
    Java's `String.hashCode`."""
    compute = (
        _cached_for_short_keys if len(key) <= CACHED_KEY_CHARACTERS_MAX else _cached_for_last_key
    )
    return compute(key, count)


def _partition_of(key: str, count: int) -> int:
    hash_code = 0
    units = key.encode("utf-16-be", "surrogatepass")
    for high, low in zip(units[::2], units[1::2], strict=True):
        hash_code = (31 * hash_code + (high << 8) + low) & 0xFFFFFFFF
    signed = hash_code - (1 << 32) if hash_code >= 1 << 31 else hash_code
    return (0 if signed == -(1 << 31) else abs(signed)) % count


_cached_for_short_keys = lru_cache(maxsize=CACHED_KEYS_MAX)(_partition_of)
_cached_for_last_key = lru_cache(maxsize=1)(_partition_of)


def coordinator_of(key: str, topic: str, image: MetadataImage) -> NodeId:
    """Return the broker that coordinates `key`, or NO_NODE if there currently is none."""
    topic_image = image.topics.named(topic)
    if topic_image is None:
        return NO_NODE
    return topic_image.partitions[partition_of(key, len(topic_image.partitions))].leader


Coordinated = TypeVar("Coordinated", bound=CoordinatedPartition[Any])


class LedPartitions(Generic[Coordinated]):
    """The partitions of one topic that this broker leads."""

    def __init__(
        self, topic: str, replicas: ReplicaManager, create_state: Callable[[Partition], Coordinated]
    ) -> None:
        self._topic = topic
        self._replicas = replicas
        self._create_state = create_state
        self._by_index: dict[int, Coordinated] = {}

    def on_metadata_change(self, image: MetadataImage) -> None:
        """Start coordinating the partitions that this broker now leads, and stop coordinating those
        that it no longer leads."""
        topic = image.topics.named(self._topic)
        count = 0 if topic is None else len(topic.partitions)
        for index in {*self._by_index, *range(count)}:
            self._refresh(index)

    def _refresh(self, index: int) -> Coordinated | None:
        """Return the partition's state, or None if this broker does not lead it. The state is
        created or ended here if the leadership has changed."""
        existing = self._by_index.get(index)
        if existing is not None:
            if existing.is_leader:
                return existing
            del self._by_index[index]
            existing.end()
        partition = self._replicas.partition(self._topic, index)
        if partition is None or partition.leader is None or partition.offline_reason is not None:
            return None
        created = self._by_index[index] = self._create_state(partition)
        return created

    def for_key(self, key: str) -> Coordinated:
        """The partition that coordinates `key`.

        Raises:
            ApiError: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.
        """
        topic = self._replicas.image.topics.named(self._topic)
        if topic is None:
            raise ApiError(ErrorCode.NOT_COORDINATOR, f"{self._topic} does not exist yet")
        return self.for_index(partition_of(key, len(topic.partitions)))

    def for_index(self, index: int) -> Coordinated:
        """The partition with this number. Raises as `for_key`."""
        coordinated = self._refresh(index)
        if coordinated is None:
            why = f"another broker leads partition {index} of {self._topic}"
            raise ApiError(ErrorCode.NOT_COORDINATOR, why)
        if coordinated.partition.may_be_replaced:
            why = f"another broker may now lead partition {index} of {self._topic}"
            raise ApiError(ErrorCode.NOT_COORDINATOR, why)
        if not coordinated.is_loaded:
            why = f"partition {index} of {self._topic} is still loading"
            raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, why)
        return coordinated

    def __iter__(self) -> Iterator[Coordinated]:
        """All led partitions, loaded or not."""
        return iter(list(self._by_index.values()))

    def loaded(self) -> list[Coordinated]:
        """The partitions that are loaded."""
        return [
            partition
            for partition in self._by_index.values()
            if partition.is_loaded and partition.is_leader
        ]

    def close(self) -> None:
        """End all partitions, and answer their waiting requests."""
        for partition in self._by_index.values():
            partition.end()
        self._by_index.clear()
