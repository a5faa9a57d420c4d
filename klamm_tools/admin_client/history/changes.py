"""Extracts the values that a metadata record sets."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING
from uuid import UUID

from klamm.metadata import records
from klamm.metadata.records import ResourceType
from klamm_tools.admin_client.history.entries import (
    AclPrincipal,
    Attribute,
    Broker,
    BrokerState,
    Cluster,
    ConfigResource,
    Field,
    LogEndOf,
    Partition,
    QuotaOwner,
    Subject,
    Topic,
    User,
    Value,
)

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import metadata_pb2
    from klamm.v1 import records_pb2 as pb

Update = tuple[Subject, Field, Value | None]
"""A field and its new value. The value None removes the field."""


def updates(record: "pb.MetadataRecord", topics: Mapping[bytes, str]) -> Iterator[Update]:
    """Yield the fields that a record sets or removes. `topics` maps topic ids to names."""
    from klamm.metadata.codec import from_proto

    match record.WhichOneof("record"):
        case "register_broker":
            yield Broker(record.register_broker.broker_id), Attribute.STATE, BrokerState.REGISTERED
        case "unregister_broker":
            broker = Broker(record.unregister_broker.broker_id)
            yield broker, Attribute.STATE, BrokerState.UNREGISTERED
        case "broker_registration_change":
            change = record.broker_registration_change
            if change.in_controlled_shutdown:
                yield Broker(change.broker_id), Attribute.STATE, BrokerState.CONTROLLED_SHUTDOWN
            if change.HasField("fenced"):
                state = BrokerState.FENCED if change.fenced else BrokerState.ACTIVE
                yield Broker(change.broker_id), Attribute.STATE, state
        case "partition":
            name = topics.get(record.partition.topic_id, "?")
            partitions = record.partition.partitions
            yield Topic(name), Attribute.PARTITION_COUNT, partitions[-1].partition + 1
            for partition in partitions:
                yield from _partition_values(name, partition, partition.leader)
        case "partition_change":
            yield from _changed_partitions(record.partition_change, topics)
        case "remove_topic":
            name = topics.get(record.remove_topic.topic_id, "?")
            yield Topic(name), Attribute.PARTITION_COUNT, None
        case "feature_level":
            yield Cluster.FEATURES, record.feature_level.name, record.feature_level.level
        case "cluster_uid":
            yield Cluster.IDENTITY, Attribute.UID, UUID(bytes=record.cluster_uid.cluster_uid)
        case "producer_ids":
            block = record.producer_ids
            yield Broker(block.broker_id), Attribute.NEXT_PRODUCER_ID, block.next_producer_id
        case "config" | "client_quota" | "access_control_entry" | "user_scram_credential":
            yield from _setting_updates(from_proto(record))


def topic_values(topic: "metadata_pb2.Topic") -> Iterator[Update]:
    """Yield every field of a described topic and of its partitions."""
    yield Topic(topic.name), Attribute.PARTITION_COUNT, len(topic.partitions)
    for key, value in topic.configs.items():
        yield Topic(topic.name), key, value
    for partition in topic.partitions:
        yield from _partition_values(topic.name, partition, partition.leader_id)


def _partition_values(
    topic: str, state: "pb.NewPartition | metadata_pb2.Partition", leader: int
) -> Iterator[Update]:
    partition = Partition(topic, state.partition)
    yield partition, Attribute.LEADER, leader
    yield partition, Attribute.ISR, tuple(state.isr)
    yield partition, Attribute.REPLICAS, tuple(state.replicas)


def _changed_partitions(
    record: "pb.PartitionChangeRecord", topics: Mapping[bytes, str]
) -> Iterator[Update]:
    from klamm.metadata.codec import log_end_from_proto

    for change in record.changes:
        partition = Partition(topics.get(record.topic_id, "?"), change.partition)
        if change.HasField("leader"):
            yield partition, Attribute.LEADER, change.leader
        if change.HasField("isr"):
            yield partition, Attribute.ISR, tuple(change.isr.broker_ids)
        if change.HasField("replicas"):
            yield partition, Attribute.REPLICAS, tuple(change.replicas.broker_ids)
        for end in change.recovery.log_ends:
            yield partition, LogEndOf(Broker(end.broker_id)), log_end_from_proto(end)


def _setting_updates(record: records.MetadataRecord) -> Iterator[Update]:
    """Yield the update for a config, quota, ACL or password, leaving out any secret."""
    from klamm.config.dynamic_keys import redacted

    match record:
        case records.ConfigRecord(ResourceType.TOPIC, name, key, value):
            yield Topic(name), key, value
        case records.ConfigRecord(ResourceType.BROKER, name, key, value):
            subject = Broker(int(name)) if name else Cluster.BROKER_DEFAULTS
            yield subject, key, None if value is None else redacted(key, value)
        case records.ConfigRecord(resource_type, name, key, value):
            yield ConfigResource(resource_type, name), key, value
        case records.ClientQuotaRecord(entity, key, quota):
            yield QuotaOwner(entity), key, quota
        case records.AccessControlEntryRecord(acl, is_removed):
            yield AclPrincipal(acl.principal), acl, None if is_removed else acl.permission
        case records.UserScramCredentialRecord((user, mechanism), credential):
            yield User(user), mechanism, None if credential is None else True
