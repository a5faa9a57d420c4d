"""One broker that leads the only partition of `__consumer_offsets`, on a simulated disk."""

import asyncio
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from broker.advanced_clock import AdvancedClock
from broker.api.served import APIS
from broker.groups.coordinator import OFFSETS_TOPIC, GroupCoordinator
from broker.long_work import LongWork
from broker.replica.context import PartitionFetchParams
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.replica.producer_state import ProducerEpoch, last_marker_offset
from broker.transactions.marker_log import MarkerAppender
from broker.transactions.producer_connections import ProducerConnections
from broker.transactions.verification import VerificationResults
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch, TopicId, TopicPartition
from klamm.common.persistent_map import Map
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import MetadataImage, PartitionImage, TopicImage, TopicsImage
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from tests.clock import FakeClock
from tests.sim.disk import SimFiles
from tests.sim.offsets.model import Topic
from tests.sim.partition.node import DATA, SteppedLoop
from tests.unit.broker.api.asking import context_of
from tests.unit.broker.api.worlds import (
    ME,
    TWO,
    Delta,
    FakeSession,
    InstantFlusher,
    Losses,
    Proposals,
    broker,
    publish,
)

PARTITIONS = 2
"""Of each topic for which offsets are committed."""

OFFSETS_ID = TopicId(UUID(int=1_000_000))
ELSEWHERE = NodeId(9)

SETTINGS = {
    "cleanup.policy": "compact",
    "min.insync.replicas": "2",
    "segment.ms": "1",
    "min.cleanable.dirty.ratio": "0",
    "delete.retention.ms": "0",
}

SETTLE_S = 0.5
"""Simulated seconds within which the broker has done what it can do by itself."""


def id_of(topic: Topic) -> TopicId:
    return TopicId(UUID(int=topic.created_at))


def _image_of(topic: Topic) -> TopicImage:
    replicas = (ELSEWHERE,)
    partitions = tuple(
        PartitionImage(partition=index, replicas=replicas, isr=replicas, leader=ELSEWHERE)
        for index in range(PARTITIONS)
    )
    return TopicImage(topic_id=id_of(topic), name=topic.name, partitions=partitions)


class Broker:
    """Has what the handlers of offsets need of `BrokerServices`. It stands in for the transaction
    coordinator, which confirms each transaction. All methods but `close` need a running loop."""

    def __init__(
        self,
        loop: SteppedLoop,
        clock: FakeClock,
        topic: str = OFFSETS_TOPIC,
        settings: Mapping[str, str] = SETTINGS,
    ) -> None:
        """`topic` is the internal topic that it leads, and `settings` are that topic's configs."""
        self._topic = topic
        self._settings = settings
        self.clock = clock
        self.authorizer = None
        self.long_work = LongWork()
        self.config = BrokerConfig.for_tests(node_id=str(ME))
        files = SimFiles()
        files.make_directory(DATA)
        self.replicas = ReplicaManager(
            config=self.config,
            files=files,
            directory=DATA,
            clock=clock,
            alter_partition=Proposals(),
            losses=Losses(),
            session=FakeSession(broker(ME).broker_epoch),
        )
        self.replicas._context.flusher = InstantFlusher()
        self.groups = GroupCoordinator(self.config, self.replicas, AdvancedClock(clock))
        self.has_follower = True
        """Otherwise, too few replicas are in sync, and all writes are refused."""
        self._state = PartitionImage(partition=0, replicas=(ME, TWO), isr=(ME, TWO), leader=ME)
        loop.run(self.replicas.load())

    @property
    def image(self) -> MetadataImage:
        return self.replicas.image

    @property
    def transactions(self) -> SimpleNamespace:
        return SimpleNamespace(
            verification=self,
            connections=ProducerConnections(),
            markers=MarkerAppender(self.replicas, self.groups),
        )

    @property
    def partition(self) -> Partition:
        partition = self.replicas.partition(self._topic, 0)
        assert partition is not None, "the metadata were published"
        return partition

    async def verify(
        self,
        _: str,
        producer: ProducerEpoch,
        names: Iterable[TopicPartition],
        *,
        adds_partitions: bool,
    ) -> VerificationResults:
        return dict.fromkeys(
            names, last_marker_offset(self.partition.producers.table, producer.producer_id)
        )

    async def ask(self, key: ApiKey, version: int, request: object) -> Any:
        services: Any = self
        response = APIS[key].handle(services, context_of(key, version), request)
        return await response if isinstance(response, Awaitable) else response

    def publish(self, version: int, topics: Sequence[Topic], deleted: Sequence[Topic] = ()) -> None:
        """Give the broker this version of the metadata, which has `topics`."""
        self._publish_to_replicas(version, topics)
        changed = {OFFSETS_ID: self.image.topics.by_id[OFFSETS_ID]}
        removed = {id_of(topic): _image_of(topic) for topic in deleted}
        self.groups.publish(Delta(changed, removed, {}, set()), self.image)

    def begin_leader_epoch(self, version: int, topics: Sequence[Topic]) -> None:
        """Replace the coordinator by one that has yet to load the log, at the next `publish`."""
        self.groups.partitions.close()
        self.groups = GroupCoordinator(self.config, self.replicas, AdvancedClock(self.clock))
        self.has_follower = True
        self._state = self._state._replace(leader_epoch=Epoch(self._state.leader_epoch + 1))
        self._publish_to_replicas(version, topics)

    def _publish_to_replicas(self, version: int, topics: Sequence[Topic]) -> None:
        self._state = self._state._replace(
            isr=(ME, TWO) if self.has_follower else (ME,),
            partition_epoch=self._state.partition_epoch + 1,
        )
        offsets = TopicImage(topic_id=OFFSETS_ID, name=self._topic, partitions=(self._state,))
        by_id = {topic.topic_id: topic for topic in (offsets, *map(_image_of, topics))}
        by_name = {topic.name: topic.topic_id for topic in by_id.values()}
        brokers = {node_id: broker(node_id) for node_id in (ME, TWO)}
        image = MetadataImage(
            provenance=OffsetAndEpoch(Epoch(1), Offset(version)),
            brokers=Map(brokers),
            topics=TopicsImage(Map(by_id), Map(by_name)),
            configs=Map({(ResourceType.TOPIC, self._topic): Map(self._settings)}),
        )
        publish(self.replicas, Delta({OFFSETS_ID: offsets}, {}, {**brokers}, set()), image)

    def follow_to(self, offset: int) -> None:
        """The follower says that it has the records below this offset."""
        row = PartitionFetchParams(
            fetch_offset=Offset(offset),
            max_bytes=1,
            replica_id=TWO,
            replica_epoch=broker(TWO).broker_epoch,
        )
        self.partition.read(row, at_least_one_batch=False)

    async def settle(self) -> None:
        await asyncio.sleep(SETTLE_S)
