"""Converts an image to snapshot records, and computes the difference between two images.

    image ──records──▶ …  replayed from an empty image ──▶ the same image
    old image, new image ──difference──▶ delta, for publishers after a snapshot was loaded

`records` is a generator, so that callers can run other tasks in between. Records are ordered by
names and ids, so that every node writes the same ones for the same image.

Source: KIP-631. Snapshots contain each partition's full state rather than change records.
"""

from collections.abc import Iterator

from klamm.common.ids import NO_NODE, Offset
from klamm.common.persistent_map import Map
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import (
    BrokerImage,
    MetadataImage,
    TopicImage,
)
from klamm.metadata.records import (
    AccessControlEntryRecord,
    AssignmentCountsRecord,
    BrokerRegistrationChangeRecord,
    ClientQuotaRecord,
    ClusterUidRecord,
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    TopicRecord,
    UserScramCredentialRecord,
)

PARTITIONS_MAX = 100
"""The most partitions in one record. Other tasks cannot run while a record is being encoded."""


def records(image: MetadataImage) -> Iterator[MetadataRecord]:
    """The records for everything in `image` except its provenance."""
    for name in sorted(image.features):
        yield FeatureLevelRecord(name=name, level=image.features[name])
    if image.cluster_uid is not None:
        yield ClusterUidRecord(image.cluster_uid)
    for broker_id in sorted(image.brokers):
        yield from _broker_records(image.brokers[broker_id])
    for name in sorted(image.topics.by_name):
        topic = image.topics.by_id[image.topics.by_name[name]]
        yield from _topic_records(topic, image.unchanged_since[name])
    if image.assignment_counts:
        yield AssignmentCountsRecord(image.assignment_counts)
    for resource in sorted(image.configs):
        config = image.configs[resource]
        for key in sorted(config):
            yield ConfigRecord(
                resource_type=resource[0], resource_name=resource[1], key=key, value=config[key]
            )
    for entity in sorted(image.quotas):
        quotas = image.quotas[entity]
        for key in sorted(quotas):
            yield ClientQuotaRecord(entity, key, quotas[key])
    for entry in sorted(image.acls):
        yield AccessControlEntryRecord(entry)
    for user in sorted(image.scram):
        yield UserScramCredentialRecord(user, image.scram[user])
    if image.next_producer_id:
        yield ProducerIdsRecord(
            broker_id=NO_NODE, broker_epoch=Offset(-1), next_producer_id=image.next_producer_id
        )


def difference(before: MetadataImage, after: MetadataImage) -> MetadataDelta:
    """The delta from `before` to `after`."""
    delta = MetadataDelta(before)
    for broker_id in before.brokers:
        if broker_id not in after.brokers:
            delta.brokers_changed[broker_id] = None
    for broker_id, broker in after.brokers.items():
        if before.brokers.get(broker_id) != broker:
            delta.brokers_changed[broker_id] = broker
    for topic_id, topic in before.topics.by_id.items():
        if topic_id not in after.topics.by_id:
            delta.topics_removed[topic_id] = topic
    for topic_id, topic in after.topics.by_id.items():
        if before.topics.by_id.get(topic_id) != topic:
            delta.topics_changed[topic_id] = topic
    for resource in before.configs:
        if resource not in after.configs:
            delta.configs_changed[resource] = Map()
    for resource, config in after.configs.items():
        if before.configs.get(resource) != config:
            delta.configs_changed[resource] = config
    for entity in before.quotas:
        if entity not in after.quotas:
            delta.quotas_changed[entity] = Map()
    for entity, quotas in after.quotas.items():
        if before.quotas.get(entity) != quotas:
            delta.quotas_changed[entity] = quotas
    for user, credential in before.scram.items():
        if after.scram.get(user) != credential:
            delta.users_deleted.add(user)
    delta.set_other_fields(after)
    return delta


def _broker_records(broker: BrokerImage) -> Iterator[MetadataRecord]:
    yield RegisterBrokerRecord(
        broker_id=broker.broker_id,
        incarnation_id=broker.incarnation_id,
        endpoints=broker.endpoints,
        rack=broker.rack,
        log_dirs=broker.log_dirs,
        broker_epoch=broker.broker_epoch,
        features=broker.features,
        history_id=broker.history_id,
    )
    if not broker.fenced or broker.in_controlled_shutdown:
        yield BrokerRegistrationChangeRecord(
            broker_id=broker.broker_id,
            broker_epoch=broker.broker_epoch,
            fenced=broker.fenced,
            in_controlled_shutdown=broker.in_controlled_shutdown,
        )


def _topic_records(topic: TopicImage, unchanged_since: Offset) -> Iterator[MetadataRecord]:
    yield TopicRecord(topic_id=topic.topic_id, name=topic.name, unchanged_since=unchanged_since)
    for first in range(0, len(topic.partitions), PARTITIONS_MAX):
        partitions = topic.partitions[first : first + PARTITIONS_MAX]
        yield PartitionRecord(topic_id=topic.topic_id, partitions=partitions)
