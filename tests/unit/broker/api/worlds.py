"""A broker's replicas in a temporary directory. The test acts as the controller."""

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from uuid import UUID

from broker.api.context import ConnectionState, RequestContext
from broker.long_work import LongWork
from broker.moments import LONG_AGO, Moment
from broker.quotas.clients import ClientQuotas
from broker.replica.flushing import FlushedReplica, Flusher
from broker.replica.isr import IsrChange, IsrResponse
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.replica.roles import TopicsDelta
from klamm.common.errors import StorageError
from klamm.common.ids import NO_EPOCH, Epoch, NodeId, Offset, TopicId
from klamm.common.persistent_map import Map
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import (
    BrokerImage,
    MetadataImage,
    PartitionImage,
    TopicImage,
    TopicsImage,
)
from klamm.metadata.records import Endpoint, LogEnd, ResourceType
from klamm.protocol.api import ApiKey
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.clock import FakeClock

ME = NodeId(1)
TWO = NodeId(2)
THREE = NodeId(3)
TOPIC = "orders"
TOPIC_ID = TopicId(UUID(int=0xABC))
EPOCHS = {ME: Offset(11), TWO: Offset(12), THREE: Offset(13)}


class Proposals:
    """Records AlterPartition requests, for the test to answer."""

    def __init__(self) -> None:
        self.asked: list[tuple[IsrChange, Callable[[IsrResponse], None]]] = []

    def submit(
        self,
        topic_id: TopicId,
        partition: int,
        change: IsrChange,
        answered: Callable[[IsrResponse], None],
    ) -> None:
        self.asked.append((change, answered))


class Losses:
    """Records the reported losses."""

    def __init__(self) -> None:
        self.are_all_received = True
        self.reported: list[tuple[int, int | None, bool]] = []
        self.power_failures: dict[int, tuple[NodeId, ...]] = {}
        """By the number of the partition, as are the ends."""
        self.ends: dict[int, LogEnd] = {}

    def report(
        self,
        topic_id: TopicId,
        partition: int,
        leader_epoch: Epoch | None = None,
        *,
        perhaps: bool = False,
        power_failure: tuple[NodeId, ...] | None = None,
        last_epoch: Epoch = NO_EPOCH,
    ) -> None:
        self.reported.append((partition, leader_epoch, perhaps))
        if power_failure is not None:
            self.power_failures[partition] = power_failure

    def report_end(
        self, topic_id: TopicId, partition: int, leader_epoch: Epoch, end: LogEnd
    ) -> None:
        self.ends[partition] = end


@dataclass
class FakeSession:
    """A session that is whatever the test sets. By default, the broker is active and has a
    lease."""

    broker_epoch: Offset
    in_session: bool = True
    fenced: bool = False
    has_lease: bool = True
    confirmed_at: Moment = LONG_AGO
    lease_requests: int = 0
    times_ready: int = 0
    """How often the broker would have asked to be unfenced."""

    def use_lease(self) -> bool:
        self.lease_requests += 1
        return self.has_lease

    def mark_ready(self) -> None:
        self.times_ready += 1


class InstantFlusher(Flusher):
    """Flushes in the caller's thread, so that a test needs no event loop to commit a record."""

    def add(self, replica: FlushedReplica) -> None:
        try:
            replica.log.flush()
        except (OSError, StorageError) as error:
            replica.on_flush_failed(error)
        else:
            replica.on_flush_ended()


@dataclass
class Delta:
    topics_changed: dict[TopicId, TopicImage] = field(default_factory=dict)
    topics_removed: dict[TopicId, TopicImage] = field(default_factory=dict)
    brokers_changed: dict[NodeId, BrokerImage | None] = field(default_factory=dict)
    configs_changed: set[tuple[ResourceType, str]] = field(default_factory=set)


def partition_image(
    partition: int = 0,
    *,
    leader: NodeId = ME,
    leader_epoch: int = 1,
    partition_epoch: int = 1,
    replicas: tuple[NodeId, ...] = (ME, TWO, THREE),
    isr: tuple[NodeId, ...] | None = None,
) -> PartitionImage:
    return PartitionImage(
        partition=partition,
        replicas=replicas,
        isr=replicas if isr is None else isr,
        leader=leader,
        leader_epoch=Epoch(leader_epoch),
        partition_epoch=partition_epoch,
    )


def publish(manager: ReplicaManager, delta: TopicsDelta, image: MetadataImage) -> None:
    """Apply an image to the replicas, with all its steps."""
    for _ in manager.roles.publish_in_steps(delta, image):
        pass


class Replicas:
    """A ReplicaManager, and the metadata that it got.

    The cluster-wide `min.insync.replicas` is the one in `keys`, or else 1, so that a test can
    commit records without followers.
    """

    def __init__(self, directory: Path, boot_id: str = "", files: Any = None, **keys: str) -> None:
        self.directory = directory
        self.clock = FakeClock()
        self.proposals = Proposals()
        self.losses = Losses()
        self.config = BrokerConfig.for_tests(**keys)
        self.session = FakeSession(EPOCHS[ME])
        self.manager = ReplicaManager(
            config=self.config,
            files=files or SystemFiles(),
            directory=directory,
            clock=self.clock,
            alter_partition=self.proposals,
            losses=self.losses,
            session=self.session,
            boot_id=boot_id,
        )
        self.manager._context.flusher = InstantFlusher()
        stored = Map({"min.insync.replicas": keys.get("min_insync_replicas", "1")})
        self.image = MetadataImage(
            brokers=Map({epoch: broker(epoch) for epoch in EPOCHS}),
            configs=Map({(ResourceType.BROKER, ""): stored}),
        )

    def hold_flushes(self) -> None:
        """From now on, records stay in memory until the test calls `flush`."""
        self.manager._context.flusher = Mock(holding=nullcontext)

    def flush(self) -> None:
        for partition in self.manager:
            InstantFlusher().add(partition)

    def flush_in_threads(self) -> None:
        """From now on, flush as a real broker does."""
        self.manager._context.flusher = Flusher()

    def partition(self, index: int = 0, topic: str = TOPIC) -> Partition:
        """A partition of which the broker must have a replica."""
        found = self.manager.partition(topic, index)
        assert found is not None
        return found

    def publish(
        self,
        *partitions: PartitionImage,
        topic: str = TOPIC,
        topic_id: TopicId = TOPIC_ID,
        configs: dict[str, str] | None = None,
    ) -> None:
        """Set the partitions of a topic."""
        image = TopicImage(topic_id=topic_id, name=topic, partitions=partitions)
        by_name = self.image.topics.by_name
        removed = {}
        by_id = self.image.topics.by_id
        if topic in by_name and by_name[topic] != topic_id:
            removed = {by_name[topic]: by_id[by_name[topic]]}
            by_id = by_id.delete(by_name[topic])
        topics = TopicsImage(by_id.set(topic_id, image), by_name.set(topic, topic_id))
        self.image = replace(self.image, topics=topics)
        changed = set()
        if configs is not None:
            resource = (ResourceType.TOPIC, topic)
            changed = {resource}
            self.image = replace(self.image, configs=self.image.configs.set(resource, Map(configs)))
        delta = Delta({topic_id: image}, removed, dict(self.image.brokers), changed)
        publish(self.manager, delta, self.image)

    def remove(self, topic: str = TOPIC) -> None:
        topics = self.image.topics
        image = topics.by_id[topics.by_name[topic]]
        self.image = replace(
            self.image,
            topics=TopicsImage(topics.by_id.delete(image.topic_id), topics.by_name.delete(topic)),
        )
        publish(self.manager, Delta(topics_removed={image.topic_id: image}), self.image)

    @property
    def services(self) -> Any:
        return SimpleNamespace(
            replicas=self.manager,
            clock=self.clock,
            config=self.config,
            authorizer=None,
            quotas=ClientQuotas(),
            long_work=LongWork(),
        )


def broker(id_: NodeId) -> BrokerImage:
    endpoint = Endpoint(name="PLAINTEXT", host=f"broker-{id_}", port=9092)
    return BrokerImage(
        broker_id=id_,
        broker_epoch=Offset(EPOCHS[id_]),
        incarnation_id=UUID(int=id_),
        history_id=UUID(int=0),
        endpoints=(endpoint,),
        rack=f"rack-{id_}",
        fenced=False,
    )


def context(
    api_key: ApiKey, version: int, connection: ConnectionState | None = None
) -> RequestContext:
    """That of a new connection of Kafka's own client, unless one is given."""
    return RequestContext(
        api_key=api_key,
        api_version=version,
        client_id="test",
        principal="User:ANONYMOUS",
        listener="PLAINTEXT",
        client_host="127.0.0.1",
        connection=connection or ConnectionState(trusts_max_timestamp=True),
    )


def batch(
    *values: bytes,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    timestamp_ms: int = 1_700_000_000_000,
    **more: Any,
) -> memoryview:
    """A producer's batch in a writable buffer, as in a received frame."""
    return memoryview(
        bytearray(
            build_batch(
                [NewRecord(value=value) for value in values],
                base_offset=Offset(0),
                leader_epoch=Epoch(-1),
                timestamp_ms=timestamp_ms,
                producer_id=producer_id,
                producer_epoch=producer_epoch,
                base_sequence=base_sequence,
                **more,
            )
        )
    )


def topics_image(**partitions: int) -> TopicsImage:
    by_id = Map[TopicId, TopicImage]()
    ids = Map[str, TopicId]()
    for name, count in partitions.items():
        topic_id = TopicId(UUID(int=int.from_bytes(name.encode())))
        image = TopicImage(
            topic_id=topic_id, name=name, partitions=tuple(map(partition_image, range(count)))
        )
        by_id = by_id.set(topic_id, image)
        ids = ids.set(name, topic_id)
    return TopicsImage(by_id, ids)
