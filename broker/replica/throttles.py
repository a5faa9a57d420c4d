"""Applies replication quotas (KIP-73) to fetches between brokers.

A throttled follower that is behind requests a small portion of data when its quota allows, and zero
bytes otherwise. A throttled leader whose quota is used up returns no records for the partition
until the quota recovers. `broker/quotas/replication.py` does the accounting.

Throttled partitions share a fetch session with all other partitions, and only their own records are
held back. A replica that is in the ISR or about to join it is never throttled, because writes wait
for it. Unlike in Kafka, its traffic does not count against the quota either, so the full rate is
available to the replicas that are catching up.
"""

import asyncio
from array import array
from bisect import bisect_left
from dataclasses import replace

from broker.quotas.replication import ReplicationQuota
from broker.replica.context import PartitionFetchParams, PartitionFetchResult
from broker.replica.partition import Partition
from klamm.common.clock import Clock
from klamm.common.ids import NodeId, TopicPartition
from klamm.config import throttles
from klamm.config.keys import INT_MAX
from klamm.config.throttles import Side, ThrottledReplicas
from klamm.metadata import image as images
from klamm.metadata.records import ResourceType
from klamm.telemetry import metrics

SHORT_LIST_CHARACTERS_MAX = 128
"""A list of throttled replicas up to this length is parsed as soon as a fetch needs it. The longest
lists take milliseconds each, and one fetch may need a thousand, so those are parsed later, one in
each iteration of the event loop."""


class _OwnPartitions:
    """The partitions for which a topic's list of throttled replicas names this broker."""

    def __init__(self, text: str, me: NodeId) -> None:
        self.text = text
        replicas = ThrottledReplicas.parse(text)
        self._is_all = replicas.is_all
        own_indexes = (
            index for index, broker in replicas.pairs if broker == me and index <= INT_MAX
        )
        self._indexes = array("i", sorted(own_indexes))
        """Sorted. A set would take ten times as much memory as the text."""

    def __contains__(self, index: int) -> bool:
        position = bisect_left(self._indexes, index)
        return self._is_all or index in self._indexes[position : position + 1]


class Throttle:
    """A broker's leader-side or follower-side quota, and the partitions to which it applies."""

    def __init__(self, side: Side, me: NodeId, clock: Clock) -> None:
        self.quota = ReplicationQuota()
        self.change_count = 0
        """Counts the changes of configs that may have throttled or released a partition."""
        self.image = images.EMPTY
        """The latest image, which the manager sets."""
        self._side = side
        self._me = me
        self._clock = clock
        self._parsed: dict[str, _OwnPartitions] = {}
        """The parsed lists, by topic."""
        self._unparsed: dict[str, None] = {}
        """The topics whose long lists are waiting to be parsed."""
        self._bytes_metric = metrics.BROKER_THROTTLED_BYTES.labels(side.value)

    def on_configs_changed(self) -> None:
        """Read the rate and the lists from `image` again."""
        broker_configs = (
            self.image.config(ResourceType.BROKER, name) for name in (str(self._me), "")
        )
        rate = throttles.rate_of(self._side, *broker_configs)
        if rate is not None or self.quota.rate is not None:
            self.change_count += 1
        self.quota.set_rate(rate, self._clock.monotonic_ms())
        self._parsed = {
            topic: own_partitions
            for topic, own_partitions in self._parsed.items()
            if rate is not None
            and own_partitions.text
            and own_partitions.text == self._throttled_replicas_text(topic)
        }

    def applies_to(self, name: TopicPartition) -> bool:
        """Whether there is a rate, and the topic lists this broker's replica.

        Until a long list has been parsed, it counts as listing every replica. That can only delay a
        replica that is out of sync.
        """
        if self.quota.rate is None:
            return False
        own_partitions = self._parsed.get(name.topic)
        if own_partitions is None:
            text = self._throttled_replicas_text(name.topic)
            if len(text) > SHORT_LIST_CHARACTERS_MAX:
                if not self._unparsed:
                    asyncio.get_running_loop().call_soon(self._parse_next)
                self._unparsed[name.topic] = None
                return True
            own_partitions = self._parsed[name.topic] = _OwnPartitions(text, self._me)
        return name.partition in own_partitions

    def _throttled_replicas_text(self, topic: str) -> str:
        return self.image.config(ResourceType.TOPIC, topic).get(self._side.replicas_key, "")

    def _parse_next(self) -> None:
        topic = next(iter(self._unparsed))
        del self._unparsed[topic]
        self._parsed[topic] = _OwnPartitions(self._throttled_replicas_text(topic), self._me)
        if self._unparsed:
            asyncio.get_running_loop().call_soon(self._parse_next)
        else:
            self.change_count += 1

    def record_bytes(self, size_bytes: int) -> None:
        """Add throttled bytes to the metric."""
        self._bytes_metric.inc(size_bytes)


class FollowerThrottle(Throttle):
    """Shared by all fetchers of a broker."""

    def __init__(self, me: NodeId, clock: Clock) -> None:
        super().__init__(Side.FOLLOWER, me, clock)


class LeaderThrottle(Throttle):
    """Shared by the fetches of all followers."""

    def __init__(self, me: NodeId, clock: Clock) -> None:
        super().__init__(Side.LEADER, me, clock)
        self._waiting: dict[tuple[Partition, NodeId], None] = {}
        """The followers whose records are held back, in the order of their turns."""
        self._timer: asyncio.TimerHandle | None = None

    def on_configs_changed(self) -> None:
        super().on_configs_changed()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._waiting:
            self._wake_next()

    def read(
        self, partition: Partition, params: PartitionFetchParams, at_least_one_batch: bool
    ) -> PartitionFetchResult:
        """As `Partition.read`, for a follower that may be throttled by either side.

        If records are held back, the result says that there are no more: the fetch session then
        does not read the partition again until it is woken.
        """
        if not (params.is_throttled or self.applies_to(partition.name)):
            return partition.read(params, at_least_one_batch)
        # Apply its fetch offset first, which may show that it has caught up.
        empty_result = partition.read(replace(params, max_bytes=0), at_least_one_batch=False)
        if empty_result.reached_end or empty_result.diverging is not None:
            return empty_result
        params = replace(params, acknowledges=False)
        if partition.waits_for(params.replica_id):
            result = partition.read(params, at_least_one_batch)
            return replace(result, is_urgent=result.is_urgent or empty_result.is_urgent)
        if params.is_throttled:
            return replace(empty_result, reached_end=True)
        now_ms = self._clock.monotonic_ms()
        if self.quota.wait_ms(now_ms) > 0:
            self._waiting[partition, params.replica_id] = None
            self._start_timer()
            return replace(empty_result, reached_end=True)
        self._waiting.pop((partition, params.replica_id), None)
        params.max_bytes = self.quota.portion_bytes(params.max_bytes, now_ms)
        result = partition.read(params, at_least_one_batch)
        self.quota.spend(len(result.records), now_ms)
        self.record_bytes(len(result.records))
        # They are paid for, so they must not be discarded for being fewer than `min.bytes`.
        return replace(result, is_urgent=len(result.records) > 0 or empty_result.is_urgent)

    def _start_timer(self) -> None:
        if self._timer is None and self._waiting:
            # A follower that was woken may be gone. Then the next one's turn is a moment later.
            wait_ms = max(1, self.quota.wait_ms(self._clock.monotonic_ms()))
            self._timer = asyncio.get_running_loop().call_later(wait_ms / 1_000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self._waiting and self.quota.wait_ms(self._clock.monotonic_ms()) == 0:
            self._wake_next()
        self._start_timer()

    def _wake_next(self) -> None:
        partition, replica_id = next(iter(self._waiting))
        del self._waiting[partition, replica_id]
        partition.readable_bytes.on_released()
        for watcher in tuple(partition.watchers):
            if watcher.replica_id == replica_id:
                watcher.wake(partition)
