"""The metadata log and the controllers' real decisions. Metadata are only lost by `restore`."""

from collections.abc import Callable, Mapping
from uuid import UUID

from controller.active.id_allocator import ProducerIdAllocator
from controller.plan import (
    brokers,
    create_partitions,
    elect_leaders,
    failover,
    isr,
    losses,
    partition_leaders,
    reassignment,
    topics,
)
from controller.plan.brokers import Registration
from controller.plan.create_partitions import MorePartitions
from controller.plan.losses import LostReplica, ReportedEnd
from controller.plan.reassignment import Reassignment
from controller.plan.view import View
from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.metadata import snapshot
from klamm.metadata.features import METADATA_VERSION, METADATA_VERSION_MAX
from klamm.metadata.image import BrokerImage, MetadataImage
from klamm.metadata.records import (
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionRecord,
    RemoveTopicRecord,
    ResourceType,
    TopicRecord,
)

PORT = 9092


def host(broker_id: NodeId) -> str:
    return f"broker-{broker_id}"


def rack(broker_id: NodeId) -> str:
    """Each broker has its own."""
    return f"rack-{broker_id}"


class LeaseHeldError(Exception):
    """A decision was not written, since a leader may still have a lease. Make it again later."""


class SimulatedControllers:
    def __init__(self, ids: tuple[NodeId, ...]) -> None:
        self.history: list[tuple[Offset, tuple[MetadataRecord, ...]]] = []
        """The metadata log: each decision's records, with the offset of the first."""
        self.end_leases: Callable[[list[BrokerImage]], int] = lambda _: 0
        """As that of `MetadataStateMachine`."""
        self.silent_brokers: Callable[[], set[NodeId]] = set
        """As `FailureDetector.silent` on the active controller."""
        self.on_written: Callable[[], None] = lambda: None
        self._ids = ids
        self._view = View()
        self._failover = failover.Progress()
        self._topics = 0
        self._write(FeatureLevelRecord(name=FORMAT_KEY, level=FORMAT))
        self._write(FeatureLevelRecord(name=METADATA_VERSION, level=METADATA_VERSION_MAX))
        self._write(ConfigRecord(ResourceType.BROKER, "", "min.insync.replicas", "1"))

    @property
    def image(self) -> MetadataImage:
        return self._view.image

    @property
    def end(self) -> Offset:
        return self.image.provenance.offset

    def create_topic(
        self, name: str, partitions: int, configs: Mapping[str, str], on: tuple[NodeId, ...] = ()
    ) -> None:
        """Create a topic with a replica on each of these brokers; by default on all."""
        self._topics += 1
        topic_id = TopicId(UUID(int=self._topics))
        ids = on or self._ids
        active = partition_leaders.active_brokers(self._view)
        rows = []
        for index in range(partitions):
            replicas = tuple(ids[(index + number) % len(ids)] for number in range(len(ids)))
            rows.append(topics.new_partition(active, index, replicas))
        self._write(
            TopicRecord(topic_id=topic_id, name=name),
            *(ConfigRecord(ResourceType.TOPIC, name, key, value) for key, value in configs.items()),
            PartitionRecord(topic_id=topic_id, partitions=tuple(rows)),
        )

    def add_partition(self, topic: str, replicas: tuple[NodeId, ...]) -> None:
        """Give a topic one more partition. The decision may refuse it."""
        found = self.image.topics.named(topic)
        assert found is not None, topic
        asked = MorePartitions(
            name=topic, num_partitions=len(found.partitions) + 1, assignments=(replicas,)
        )
        self._write(*create_partitions.create(self._view, (asked,), lambda _: 0).records)

    def configure(
        self, resource: ResourceType, name: str, configs: Mapping[str, str | None]
    ) -> None:
        self._write(*(ConfigRecord(resource, name, key, value) for key, value in configs.items()))

    def delete_topic(self, name: str) -> None:
        found = self.image.topics.named(name)
        assert found is not None, name
        self._write(RemoveTopicRecord(topic_id=found.topic_id))

    def register(self, asked: Registration, previous: brokers.ProcessState) -> Offset:
        """Register a broker. It is fenced at first.

        Raises:
            ApiError, LeaseHeldError.
        """
        decision = brokers.register(self._view, asked, self.end, previous)
        self._write(*decision.records)
        if decision.results is None:
            raise LeaseHeldError  # It is not decided yet; the broker retries in the same way.
        return decision.results

    def check_epoch(self, broker: NodeId, broker_epoch: Offset) -> BrokerImage:
        """The broker's registration, which must have this epoch.

        Raises:
            ApiError: That is not the broker's registration.
        """
        return brokers.check_epoch(self._view, broker, broker_epoch)

    def new_producer_id(self, allocator: ProducerIdAllocator, broker: NodeId) -> int:
        """Allocate a block, and return its first id."""
        decision = allocator.allocate(self._view, broker, self.image.brokers[broker].broker_epoch)
        self._write(*decision.records)
        return decision.results.first_producer_id

    def begin_shutdown(self, broker: NodeId) -> None:
        self._write(*brokers.begin_shutdown(self._view, self.image.brokers[broker]).records)

    def is_in_an_isr(self, broker: NodeId) -> bool:
        return failover.is_in_an_isr(self._view, broker)

    def unregister(self, broker: NodeId) -> None:
        self._write(*brokers.unregister(self._view, broker).records)

    def restore(self, image: MetadataImage) -> None:
        """Replace the log by a snapshot of `image`."""
        records = tuple(snapshot.records(image))
        self.history = [(Offset(image.provenance.offset - len(records)), records)]
        self._view = View().replay(records, image.provenance)

    def fence(self, *lost: NodeId) -> None:
        self._write(*brokers.fence(self._view, lost).records)

    def continue_failover(self) -> None:
        """Write the rest of a failover, one part at a time. See `failovers.small_parts`."""
        records, progress = failover.next_part(self._view, self._failover)
        self._write(*records)
        self._failover = progress

    def unfence(self, broker: NodeId) -> None:
        self._write(*brokers.unfence(self._view, self.image.brokers[broker]).records)

    def report(
        self,
        broker: NodeId,
        uptime: Offset,
        lost: tuple[LostReplica, ...],
        ends: tuple[ReportedEnd, ...],
    ) -> None:
        """Handle a broker's report of lost records.

        Raises:
            ApiError, LeaseHeldError.
        """
        self._write(*losses.report(self._view, broker, uptime, lost, ends).records)

    def move_leader(self, topic: str, partition: int, to: NodeId) -> None:
        """Elect a certain replica, if it is in the ISR."""
        found = self.image.topics.named(topic)
        assert found is not None, topic
        row = found.partitions[partition]
        active = self.image.brokers[to].active
        if to in row.isr and active and to != row.leader:
            changes = partition_leaders.Changes(self._view)
            changes.add(found.topic_id, row, partition_leaders.Update(row.isr), to.__eq__)
            self._write(*changes.records())

    def elect_unclean(self, topic_id: TopicId, partition: int) -> None:
        """Ask for an unclean election, as a person does. The decision may refuse it."""
        asked = ((self.image.topics.by_id[topic_id].name, partition),)
        self._write(
            *elect_leaders.elect(self._view, elect_leaders.ElectionType.UNCLEAN, asked).records
        )

    def move(self, topic: str, partition: int, to: tuple[NodeId, ...] | None) -> None:
        """Reassign a partition to other brokers; None cancels that. The decision may refuse it."""
        asked = Reassignment(topic, partition, to)
        self._write(*reassignment.alter(self._view, [asked]).records)

    def alter_partition(
        self, sender: NodeId, uptime: Offset, changes: tuple[isr.IsrChange, ...]
    ) -> tuple[isr.IsrResult, ...]:
        """Handle a leader's proposals.

        Raises:
            ApiError, LeaseHeldError.
        """
        decision = isr.alter(self._view, sender, uptime, changes, self.silent_brokers())
        self._write(*decision.records)
        return decision.results

    def elections_outside_isr(self, topic: str, index: int) -> list[Epoch]:
        """The leader epochs of a partition whose leader was not in the ISR before."""
        view = View()
        epochs = []
        for first, records in self.history:
            before = view.image.topics.named(topic)
            end = OffsetAndEpoch(Epoch(1), Offset(first + len(records)))
            view = view.replay(records, end)
            after = view.image.topics.named(topic)
            if before is not None and after is not None:
                row = after.partitions[index]
                if row.leader >= 0 and row.leader not in before.partitions[index].isr:
                    epochs.append(row.leader_epoch)
        return epochs

    def _write(self, *records: MetadataRecord) -> None:
        if self.end_leases(self._view.deposed_leaders(records)):
            raise LeaseHeldError
        if records:
            self.history.append((self.end, records))
            end = OffsetAndEpoch(Epoch(1), Offset(self.end + len(records)))
            self._view = self._view.replay(records, end)
            self.on_written()
