"""Applies metadata records to an image. Only this module defines the effect of each record.

    MetadataDelta(image) ── replay(record, offset) … ──▶ apply(provenance) ──▶ the next image

The original image is never modified. The controller has already validated each record against the
same state, so a record is never rejected here. A KeyError, IndexError or AssertionError therefore
means a damaged log or a bug: the loader reports the offset, and the process stops. Source: KIP-631.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import TypeVar, assert_never

from klamm.common.frozen import replace as copied
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.common.persistent_map import Map
from klamm.metadata.access import ScramUser
from klamm.metadata.image import (
    BrokerImage,
    ConfigResource,
    MetadataImage,
    PartitionImage,
    TopicImage,
    TopicsImage,
)
from klamm.metadata.records import (
    NO_RECOVERY,
    AccessControlEntryRecord,
    AssignmentCountsRecord,
    BrokerRegistrationChangeRecord,
    ClientQuotaRecord,
    ClusterUidRecord,
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    NoOpRecord,
    PartitionChange,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    QuotaEntity,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    ResourceType,
    TopicRecord,
    TopicsAlteredRecord,
    UnregisterBrokerRecord,
    UserScramCredentialRecord,
)

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class MetadataDelta:
    """The accumulated changes to an image, in record order. Publishers read them as well."""

    def __init__(self, image: MetadataImage) -> None:
        self.image = image
        """The image before the changes."""
        self.topics_changed: dict[TopicId, TopicImage] = {}
        """New and changed topics, with their new state."""
        self.topics_removed: dict[TopicId, TopicImage] = {}
        """Removed topics, with their last state."""
        self.brokers_changed: dict[NodeId, BrokerImage | None] = {}
        """New and changed brokers. The value is None if the broker was unregistered."""
        self.unregistered: list[UnregisterBrokerRecord] = []
        """The UnregisterBrokerRecords that were replayed.

        This is empty for a snapshot. A broker that is missing from a snapshot was not necessarily
        unregistered, because the snapshot may come from a backup.
        """
        self.configs_changed: dict[ConfigResource, Map[str, str]] = {}
        """The complete new configs of each resource that changed."""
        self.quotas_changed: dict[QuotaEntity, Map[str, float]] = {}
        """The complete new quotas of each entity that changed."""
        self.users_deleted: set[ScramUser] = set()
        """The SCRAM passwords that were deleted, even if they were set again. A snapshot cannot
        tell that from a change, so it also lists the changed ones."""
        self._names: dict[str, TopicId] = {}
        self._unchanged_since = image.unchanged_since
        self._altered: dict[str, Offset | None] = {}
        """The changes to `_unchanged_since`; None if the topic was removed."""
        self._features: Map[str, int] = image.features
        self._acls = image.acls
        self._scram = image.scram
        self._next_producer_id = image.next_producer_id
        self._cluster_uid = image.cluster_uid
        self._assignment_counts = image.assignment_counts

    def replay(self, record: MetadataRecord, offset: Offset) -> None:
        """Apply a record, which is at `offset` in the log."""
        match record:
            case ConfigRecord():  # First, since one request can have thousands.
                self._configure(record)
            case ProducerIdsRecord():  # Second, since it is written most often.
                assert record.next_producer_id > self._next_producer_id, (
                    "the next producer id must increase"
                )
                self._next_producer_id = record.next_producer_id
            case PartitionChangeRecord():
                self._change_partitions(record)
            case RegisterBrokerRecord():
                self._register(record, offset)
            case UnregisterBrokerRecord():
                self._broker(record.broker_id, record.broker_epoch)
                self.brokers_changed[record.broker_id] = None
                self.unregistered.append(record)
            case BrokerRegistrationChangeRecord():
                self._change_registration(record)
            case TopicRecord():
                self._add_topic(record, offset)
            case TopicsAlteredRecord():
                self._altered.update(dict.fromkeys(record.names, Offset(offset + 1)))
            case PartitionRecord():
                self._add_partitions(record)
            case RemoveTopicRecord():
                self._remove_topic(record)
            case ClientQuotaRecord():
                self._set_quota(record)
            case FeatureLevelRecord():
                self._set_feature(record)
            case AccessControlEntryRecord():
                self._set_acl(record)
            case UserScramCredentialRecord():
                self._set_scram(record)
            case ClusterUidRecord():
                self._cluster_uid = record.cluster_uid
            case AssignmentCountsRecord():
                self._assignment_counts = record.counts
            case NoOpRecord():
                pass
            case _:
                assert_never(record)

    def has_feature(self, name: str) -> bool:
        """Whether the feature is finalized, after the records so far."""
        return name in self._features

    def set_other_fields(self, image: MetadataImage) -> None:
        """Copy from `image` the fields whose changes are not tracked in a public dict."""
        self._unchanged_since = image.unchanged_since
        self._features = image.features
        self._acls = image.acls
        self._scram = image.scram
        self._next_producer_id = image.next_producer_id
        self._cluster_uid = image.cluster_uid
        self._assignment_counts = image.assignment_counts

    def apply(self, provenance: OffsetAndEpoch) -> MetadataImage:
        """Return the new image, which ends at `provenance`, in time proportional to the changes."""
        image = copied(
            self.image,
            provenance=provenance,
            unchanged_since=_merged(self._unchanged_since, self._altered),
            features=self._features,
            acls=self._acls,
            scram=self._scram,
            next_producer_id=self._next_producer_id,
            cluster_uid=self._cluster_uid,
            assignment_counts=self._assignment_counts,
        )
        if self._maps_unchanged:
            return image
        return copied(
            image,
            brokers=_merged(self.image.brokers, self.brokers_changed),
            topics=self._apply_topics(),
            configs=_merged(self.image.configs, self.configs_changed),
            quotas=_merged(self.image.quotas, self.quotas_changed),
        )

    @property
    def _maps_unchanged(self) -> bool:
        """Whether brokers, topics, configs and quotas are unchanged."""
        topics = self.topics_changed or self.topics_removed
        configs = self.configs_changed or self.quotas_changed
        return not (topics or self.brokers_changed or configs)

    # ── brokers ──────────────────────────────────────────────────────────────────────────────

    def _register(self, record: RegisterBrokerRecord, offset: Offset) -> None:
        self.brokers_changed[record.broker_id] = BrokerImage(
            broker_id=record.broker_id,
            broker_epoch=offset if record.broker_epoch is None else record.broker_epoch,
            incarnation_id=record.incarnation_id,
            endpoints=record.endpoints,
            rack=record.rack,
            log_dirs=record.log_dirs,
            features=record.features,
            history_id=record.history_id,
        )

    def _change_registration(self, record: BrokerRegistrationChangeRecord) -> None:
        broker = self._broker(record.broker_id, record.broker_epoch)
        if record.fenced is not None:
            broker = replace(broker, fenced=record.fenced)
        if record.in_controlled_shutdown is not None:
            broker = replace(broker, in_controlled_shutdown=record.in_controlled_shutdown)
        self.brokers_changed[record.broker_id] = broker

    def _broker(self, broker_id: NodeId, broker_epoch: Offset) -> BrokerImage:
        if broker_id in self.brokers_changed:
            broker = self.brokers_changed[broker_id]
        else:
            broker = self.image.brokers.get(broker_id)
        assert broker is not None, f"broker {broker_id} is not registered"
        assert broker.broker_epoch == broker_epoch, (
            f"broker {broker_id} is in epoch {broker.broker_epoch}, not {broker_epoch}"
        )
        return broker

    # ── topics ───────────────────────────────────────────────────────────────────────────────

    def _add_topic(self, record: TopicRecord, offset: Offset) -> None:
        assert self._topic_id_of(record.name) is None, f"topic {record.name} exists already"
        assert not self._is_known(record.topic_id), f"topic id {record.topic_id} exists already"
        self.topics_changed[record.topic_id] = TopicImage(
            topic_id=record.topic_id, name=record.name
        )
        self._names[record.name] = record.topic_id
        self._altered[record.name] = record.unchanged_since or Offset(offset + 1)

    def _add_partitions(self, record: PartitionRecord) -> None:
        topic = self._topic(record.topic_id)
        for number, new in enumerate(record.partitions, len(topic.partitions)):
            assert new.partition == number, "partitions must be numbered consecutively"
        self._set_partitions(topic, topic.partitions + record.partitions)

    def _change_partitions(self, record: PartitionChangeRecord) -> None:
        topic = self._topic(record.topic_id)
        partitions = list(topic.partitions)
        for change in record.changes:
            assert change.partition >= 0, f"invalid partition {change.partition}"
            partitions[change.partition] = apply_change(partitions[change.partition], change)
        self._set_partitions(topic, tuple(partitions))

    def _set_partitions(self, topic: TopicImage, partitions: tuple[PartitionImage, ...]) -> None:
        self.topics_changed[topic.topic_id] = TopicImage(
            topic_id=topic.topic_id, name=topic.name, partitions=partitions
        )

    def _remove_topic(self, record: RemoveTopicRecord) -> None:
        topic = self._topic(record.topic_id)
        self.topics_changed.pop(record.topic_id, None)
        self._names.pop(topic.name, None)
        self._altered[topic.name] = None
        self.topics_removed[record.topic_id] = topic
        resource = (ResourceType.TOPIC, topic.name)
        if self._config(resource):
            self.configs_changed[resource] = Map()

    def _topic(self, topic_id: TopicId) -> TopicImage:
        assert topic_id not in self.topics_removed, f"topic {topic_id} is removed"
        changed = self.topics_changed.get(topic_id)
        return self.image.topics.by_id[topic_id] if changed is None else changed

    def _is_known(self, topic_id: TopicId) -> bool:
        """Whether the id is in use, or belonged to a removed topic."""
        changed = topic_id in self.topics_changed or topic_id in self.topics_removed
        return changed or topic_id in self.image.topics.by_id

    def _topic_id_of(self, name: str) -> TopicId | None:
        if name in self._names:
            return self._names[name]
        topic_id = self.image.topics.by_name.get(name)
        return None if topic_id in self.topics_removed else topic_id

    def _apply_topics(self) -> TopicsImage:
        if not self.topics_changed and not self.topics_removed:
            return self.image.topics
        before = self.image.topics
        removed_ids = [topic_id for topic_id in self.topics_removed if topic_id in before.by_id]
        by_id = before.by_id.update(self.topics_changed, removed_ids)
        by_name = before.by_name
        if removed_ids or len(by_id) > len(by_name):
            names = {topic.name: topic_id for topic_id, topic in self.topics_changed.items()}
            by_name = by_name.update(
                names, [self.topics_removed[each].name for each in removed_ids]
            )
        return TopicsImage(by_id, by_name)

    # ── configs and the rest ─────────────────────────────────────────────────────────────────

    def _configure(self, record: ConfigRecord) -> None:
        kind, name, key, value = record
        resource = (kind, name)
        config = self._config(resource)
        if value is not None:
            config = config.set(key, value)
        elif key in config:
            config = config.delete(key)
        self.configs_changed[resource] = config

    def _config(self, resource: ConfigResource) -> Map[str, str]:
        changed = self.configs_changed.get(resource)
        return self.image.config(*resource) if changed is None else changed

    def _set_quota(self, record: ClientQuotaRecord) -> None:
        entity, key, value = record
        quotas = self.quotas_changed.get(entity)
        if quotas is None:
            quotas = self.image.quotas.get(entity, Map())
        if value is not None:
            quotas = quotas.set(key, value)
        elif key in quotas:
            quotas = quotas.delete(key)
        self.quotas_changed[entity] = quotas

    def _set_feature(self, record: FeatureLevelRecord) -> None:
        if record.level:
            self._features = self._features.set(record.name, record.level)
        elif record.name in self._features:
            self._features = self._features.delete(record.name)

    def _set_acl(self, record: AccessControlEntryRecord) -> None:
        entry = record.entry
        if record.removed is (entry in self._acls):
            acls = self._acls
            self._acls = acls.delete(entry) if record.removed else acls.set(entry, None)

    def _set_scram(self, record: UserScramCredentialRecord) -> None:
        user, credential = record
        if credential is not None:
            self._scram = self._scram.set(user, credential)
        elif user in self._scram:
            self._scram = self._scram.delete(user)
            self.users_deleted.add(user)


def _merged(before: Map[_Key, _Value], changed: Mapping[_Key, _Value | None]) -> Map[_Key, _Value]:
    """Return `before` updated with `changed`, where None or an empty value removes the key."""
    if not changed:
        return before
    kept = {key: value for key, value in changed.items() if value}
    return before.update(kept, [key for key in changed if key not in kept and key in before])


def apply_change(partition: PartitionImage, change: PartitionChange) -> PartitionImage:
    """Return a partition with `change` applied and its partition epoch incremented.

    The leader epoch is also incremented if `change` sets a leader, even if it is the same leader.
    """
    leader = partition.leader
    leader_epoch = partition.leader_epoch
    last_known_leader = NO_NODE
    if change.leader is not None:
        leader = change.leader
        leader_epoch = Epoch(leader_epoch + 1)
    recovery = NO_RECOVERY
    recovery_epoch = partition.recovery_epoch
    if change.recovered:
        recovery_epoch = leader_epoch
    elif leader != NO_NODE and leader not in partition.isr and leader not in partition.elr:
        recovery_epoch = NO_EPOCH
    if leader == NO_NODE:
        last_known_leader = (
            partition.last_known_leader if partition.leader == NO_NODE else partition.leader
        )
        recovery = partition.recovery if change.recovery is None else change.recovery
    return PartitionImage(  # Keyword arguments would take twice as long.
        partition.partition,
        partition.replicas if change.replicas is None else change.replicas,
        partition.isr if change.isr is None else change.isr,
        leader,
        leader_epoch,
        partition.partition_epoch + 1,
        partition.elr if change.elr is None else change.elr,
        last_known_leader,
        leader_epoch if change.unclean else partition.unclean_epoch,
        partition.lost if change.lost is None else change.lost,
        partition.adding if change.adding is None else change.adding,
        partition.removing if change.removing is None else change.removing,
        recovery,
        recovery_epoch,
    )


def replay(
    image: MetadataImage, records: tuple[MetadataRecord, ...], end: OffsetAndEpoch
) -> MetadataImage:
    """Return the image that results from applying `records`, which end at `end`."""
    delta = MetadataDelta(image)
    for index, record in enumerate(records):
        delta.replay(record, Offset(end.offset - len(records) + index))
    return delta.apply(end)
