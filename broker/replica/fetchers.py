"""The fetchers of a broker: one for each leader that it fetches from."""

import asyncio
from collections.abc import Callable

from broker.replica.fetcher import Fetcher, FollowedPartition
from broker.replica.link import Connect
from broker.replica.throttles import FollowerThrottle
from klamm.common.clock import Clock
from klamm.common.ids import NO_NODE, NodeId, TopicIdPartition
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import Endpoint
from klamm.telemetry.logs import logger

_log = logger(__name__)


class Fetchers:
    """Creates, changes and stops fetchers. The methods that follow the metadata are synchronous;
    the fetchers' tasks belong to `run`."""

    def __init__(
        self,
        *,
        config: BrokerConfig,
        clock: Clock,
        broker_epoch: Callable[[], int],
        connect: Connect,
        throttle: FollowerThrottle,
    ) -> None:
        self._config = config
        self._clock = clock
        self._broker_epoch = broker_epoch
        self._connect = connect
        self._throttle = throttle
        self._leaders_by_partition: dict[TopicIdPartition, tuple[NodeId, FollowedPartition]] = {}
        self._fetchers: dict[NodeId, Fetcher] = {}
        self._without_listener: set[NodeId] = set()
        """Brokers that lacked the inter-broker listener when they were to be followed."""
        self._fetcher_tasks: dict[NodeId, asyncio.Task[None]] = {}
        self._task_group: asyncio.TaskGroup | None = None

    def __len__(self) -> int:
        return sum(map(len, self._fetchers.values()))

    async def run(self) -> None:
        """Run the fetchers until cancelled, including those for partitions that are already
        followed."""
        async with asyncio.TaskGroup() as tasks:
            self._task_group = tasks
            for leader in self._fetchers:
                self._start(leader)
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                self._task_group = None

    def count_unreachable(self) -> int:
        """Count the leaders of followed partitions from which nothing can be fetched."""
        count = sum(fetcher.is_unreachable for fetcher in self._fetchers.values())
        if self._without_listener:
            leaders = {leader for leader, _ in self._leaders_by_partition.values()}
            count += len(leaders & self._without_listener)
        return count

    def disconnected_since(self, since_ms: int) -> tuple[NodeId, ...]:
        """Leaders whose connection was closed at `since_ms` or later, and that have not answered
        since."""
        return tuple(
            leader
            for leader, fetcher in self._fetchers.items()
            if fetcher.disconnected_at_ms is not None and fetcher.disconnected_at_ms >= since_ms
        )

    def follow(self, partition: FollowedPartition, leader: NodeId, image: MetadataImage) -> None:
        """Fetch a partition from `leader`, or stop fetching it if that is NO_NODE or has no known
        address."""
        self.unfollow(partition)
        if leader == NO_NODE:
            return
        self._leaders_by_partition[_key(partition)] = (leader, partition)
        fetcher = self._fetchers.get(leader) or self._create_fetcher(leader, image)
        if fetcher is not None:
            fetcher.follow(partition)

    def unfollow(self, partition: FollowedPartition) -> None:
        leader, _ = self._leaders_by_partition.pop(_key(partition), (NO_NODE, None))
        fetcher = self._fetchers.get(leader)
        if fetcher is not None:
            fetcher.unfollow(partition)
            if not len(fetcher):
                self._stop(leader)

    def report_start(self, partition: FollowedPartition) -> None:
        """See `Fetcher.report_start`. Does nothing if the partition is not followed."""
        leader, _ = self._leaders_by_partition.get(_key(partition), (NO_NODE, None))
        if (fetcher := self._fetchers.get(leader)) is not None:
            fetcher.report_start(partition)

    def on_brokers(self, image: MetadataImage) -> None:
        """Handle a change of brokers, which may have given a leader a new address, or its first."""
        for leader, fetcher in list(self._fetchers.items()):
            endpoint = self._endpoint(leader, image)
            if endpoint is None or (endpoint.host, endpoint.port) != (fetcher.host, fetcher.port):
                self._stop(leader)
        partitions_without_fetcher: dict[NodeId, list[FollowedPartition]] = {}
        for leader, partition in self._leaders_by_partition.values():
            if leader not in self._fetchers:
                partitions_without_fetcher.setdefault(leader, []).append(partition)
        for leader, partitions in partitions_without_fetcher.items():
            new_fetcher = self._create_fetcher(leader, image)
            if new_fetcher is not None:
                for partition in partitions:
                    new_fetcher.follow(partition)

    def _create_fetcher(self, leader: NodeId, image: MetadataImage) -> Fetcher | None:
        endpoint = self._endpoint(leader, image)
        listener = self._config.inter_broker_listener_name
        if endpoint is None:
            if leader in image.brokers and leader not in self._without_listener:
                self._without_listener.add(leader)
                _log.warning(
                    "cannot reach a leader, because it does not advertise the listener named by "
                    "inter.broker.listener.name",
                    leader=leader,
                    listener=listener,
                )
            return None
        if leader in self._without_listener:
            self._without_listener.remove(leader)
            _log.info("a leader now advertises the listener", leader=leader, listener=listener)
        fetcher = self._fetchers[leader] = Fetcher(
            leader,
            endpoint.host,
            endpoint.port,
            broker_epoch=self._broker_epoch,
            connect=self._connect,
            config=self._config,
            clock=self._clock,
            throttle=self._throttle,
        )
        self._start(leader)
        return fetcher

    def _start(self, leader: NodeId) -> None:
        if self._task_group is not None and leader not in self._fetcher_tasks:
            self._fetcher_tasks[leader] = self._task_group.create_task(
                self._fetchers[leader].run(), name=f"fetch-from-{leader}"
            )

    def _stop(self, leader: NodeId) -> None:
        del self._fetchers[leader]
        task = self._fetcher_tasks.pop(leader, None)
        if task is not None:
            task.cancel()

    def _endpoint(self, leader: NodeId, image: MetadataImage) -> Endpoint | None:
        broker = image.brokers.get(leader)
        if broker is None:
            return None
        return broker.endpoint(self._config.inter_broker_listener_name)


def _key(partition: FollowedPartition) -> TopicIdPartition:
    return (partition.topic_id, partition.name.partition)
