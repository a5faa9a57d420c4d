"""Converts metadata records to and from protobuf, with their cause in the record headers.

A record that this version cannot read raises an error that includes its offset. Skipping it would
leave the node with a different state from its peers.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import assert_never
from uuid import UUID

from google.protobuf.message import DecodeError

from klamm.common.data_format import FORMAT_KEY, UNNUMBERED, ClusterFormatError
from klamm.common.errors import UnknownRecordError
from klamm.common.ids import NO_EPOCH, NO_NODE, DirectoryId, Epoch, NodeId, Offset, TopicId
from klamm.metadata import access_codec
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.features import (
    METADATA_VERSION,
    Supported,
    SupportedFeature,
    supported,
    why_unsupported,
)
from klamm.metadata.records import (
    NO_RECOVERY,
    AccessControlEntryRecord,
    AssignmentCount,
    AssignmentCountsRecord,
    BrokerRegistrationChangeRecord,
    Cause,
    ClientQuotaRecord,
    ClusterUidRecord,
    ConfigRecord,
    Endpoint,
    FeatureLevelRecord,
    LogEnd,
    MetadataRecord,
    NoOpRecord,
    PartitionChange,
    PartitionChangeRecord,
    PartitionImage,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    ResourceType,
    TopicRecord,
    TopicsAlteredRecord,
    UncleanRecovery,
    UnregisterBrokerRecord,
    UserScramCredentialRecord,
)
from klamm.storage.record_batch import read_records
from klamm.storage.records import ControlType, Header, NewRecord, Record, control_type
from klamm.v1 import records_pb2 as pb

PRINCIPAL_HEADER = "principal"
REQUEST_HEADER = "request"
REQUEST_ID_HEADER = "request-id"

LOG_CONTROL_TYPES = frozenset({ControlType.LEADER_CHANGE, ControlType.VOTERS})
SNAPSHOT_CONTROL_TYPES = frozenset(
    {ControlType.SNAPSHOT_HEADER, ControlType.VOTERS, ControlType.SNAPSHOT_FOOTER}
)

_RESOURCE_TYPES: dict[int, ResourceType] = {
    int(resource_type): resource_type for resource_type in ResourceType
}


def encode(records: tuple[MetadataRecord, ...], cause: Cause) -> tuple[NewRecord, ...]:
    """Encode the records of a decision. The first one gets the cause in its headers."""
    if not records:
        return ()
    headers = _headers_of(cause.principal, cause.request)
    if cause.request_id:
        headers = (*headers, (REQUEST_ID_HEADER, cause.request_id.encode()))
    first = NewRecord(_serialize(records[0]), None, headers)
    if len(records) == 1:
        return (first,)
    return (first, *(NewRecord(_serialize(record)) for record in records[1:]))


def _headers_of(principal: str, request: str) -> tuple[Header, ...]:
    return (PRINCIPAL_HEADER, principal.encode()), (REQUEST_HEADER, request.encode())


def _serialize(record: MetadataRecord) -> bytes:
    return to_proto(record).SerializeToString(deterministic=True)


def cause_of(record: Record) -> Cause | None:
    """The cause of a decision, if this is its first record."""
    headers = {name: (value or b"").decode(errors="replace") for name, value in record.headers}
    if PRINCIPAL_HEADER not in headers:
        return None
    return Cause(
        principal=headers[PRINCIPAL_HEADER],
        request=headers.get(REQUEST_HEADER, ""),
        request_id=headers.get(REQUEST_ID_HEADER, ""),
    )


def decode(record: Record) -> MetadataRecord:
    """
    Raises:
        UnknownRecordError: The record is damaged, or of a later version.
    """
    try:
        return from_proto(pb.MetadataRecord.FromString(record.value or b""))
    except (DecodeError, ValueError) as error:
        raise UnknownRecordError(
            f"the metadata record at offset {record.offset} cannot be read: {error}"
        ) from error


def replay_record(delta: MetadataDelta, record: Record) -> None:
    """Decode a record and replay it into `delta`.

    Raises:
        UnknownRecordError: It cannot be decoded, contradicts the records before it, or shows a
            feature level or a data format that this version does not support.
    """
    try:
        decoded = decode(record)
        delta.replay(decoded, record.offset)
    except (KeyError, IndexError, AssertionError) as error:
        raise UnknownRecordError(
            f"the metadata record at offset {record.offset} contradicts earlier records: "
            f"{type(error).__name__} {error}"
        ) from error
    if isinstance(decoded, FeatureLevelRecord) and decoded.level > 0:
        _check_feature(delta, decoded, record.offset)


def _check_feature(delta: MetadataDelta, record: FeatureLevelRecord, offset: Offset) -> None:
    why = why_unsupported(supported(), record.name, record.level)
    if why is not None:
        raise UnknownRecordError(
            f"the metadata log finalizes {record.name} {record.level} at offset {offset}, but "
            f"this version {why}: run the version that wrote it"
        )
    # Logs and snapshots name their format before their metadata.version.
    if record.name == METADATA_VERSION and not delta.has_feature(FORMAT_KEY):
        raise ClusterFormatError(UNNUMBERED)


def check_controls(batch: memoryview, known: frozenset[ControlType]) -> None:
    """Check that this version knows every control record in a batch. Ignoring one could mean
    following different rules from the other nodes.

    Raises:
        UnknownRecordError: A control record is unknown.
        CorruptBatchError: The batch is damaged.
    """
    for record in read_records(batch, limit=len(batch)):  # Control batches are not compressed.
        kind = control_type(record.key)
        if kind not in known:
            raise UnknownRecordError(
                f"the control record at offset {record.offset} has type {kind}, which this "
                "version does not recognize: run a newer version"
            )


def to_proto(record: MetadataRecord) -> pb.MetadataRecord:
    match record:
        case ConfigRecord():  # First, since one request can have thousands.
            return pb.MetadataRecord(config=_config(record))
        case ProducerIdsRecord():  # Second, since it is written most often.
            return _producer_ids(record)
        case RegisterBrokerRecord():
            return pb.MetadataRecord(register_broker=_register_broker(record))
        case UnregisterBrokerRecord():
            return pb.MetadataRecord(
                unregister_broker=pb.UnregisterBrokerRecord(
                    broker_id=record.broker_id, broker_epoch=record.broker_epoch
                )
            )
        case BrokerRegistrationChangeRecord():
            return pb.MetadataRecord(
                broker_registration_change=pb.BrokerRegistrationChangeRecord(
                    broker_id=record.broker_id,
                    broker_epoch=record.broker_epoch,
                    fenced=record.fenced,
                    in_controlled_shutdown=record.in_controlled_shutdown,
                )
            )
        case TopicRecord():
            return pb.MetadataRecord(topic=_topic(record))
        case TopicsAlteredRecord():
            return pb.MetadataRecord(topics_altered=pb.TopicsAlteredRecord(names=record.names))
        case PartitionRecord():
            return _partitions(record)
        case PartitionChangeRecord():
            return _changes(record)
        case RemoveTopicRecord():
            return pb.MetadataRecord(
                remove_topic=pb.RemoveTopicRecord(topic_id=record.topic_id.bytes)
            )
        case _:
            return _small_to_proto(record)


def _small_to_proto(
    record: FeatureLevelRecord
    | ClientQuotaRecord
    | AccessControlEntryRecord
    | UserScramCredentialRecord
    | ClusterUidRecord
    | AssignmentCountsRecord
    | NoOpRecord,
) -> pb.MetadataRecord:
    match record:
        case ClientQuotaRecord():
            return _client_quota(record)
        case FeatureLevelRecord():
            return pb.MetadataRecord(
                feature_level=pb.FeatureLevelRecord(name=record.name, level=record.level)
            )
        case AccessControlEntryRecord():
            return access_codec.entry_to_proto(record)
        case UserScramCredentialRecord():
            return access_codec.credential_to_proto(record)
        case ClusterUidRecord():
            return pb.MetadataRecord(
                cluster_uid=pb.ClusterUidRecord(cluster_uid=record.cluster_uid.bytes)
            )
        case AssignmentCountsRecord():
            return pb.MetadataRecord(assignment_counts=_assignment_counts(record))
        case NoOpRecord():
            return pb.MetadataRecord(no_op=pb.NoOpRecord())
        case _:
            assert_never(record)


def from_proto(message: pb.MetadataRecord) -> MetadataRecord:
    """
    Raises:
        ValueError: This version does not know the record, or a field is invalid.
    """
    match message.WhichOneof("record"):
        case "producer_ids":
            return _read_producer_ids(message.producer_ids)
        case "config":
            return _read_config(message.config)
        case "register_broker":
            return _read_register_broker(message.register_broker)
        case "unregister_broker":
            return UnregisterBrokerRecord(
                broker_id=NodeId(message.unregister_broker.broker_id),
                broker_epoch=Offset(message.unregister_broker.broker_epoch),
            )
        case "broker_registration_change":
            return _read_registration_change(message.broker_registration_change)
        case "topic":
            return _read_topic(message.topic)
        case "topics_altered":
            return TopicsAlteredRecord(tuple(message.topics_altered.names[:]))
        case "partition":
            return _read_partitions(message.partition)
        case "partition_change":
            return _read_changes(message.partition_change)
        case "remove_topic":
            return RemoveTopicRecord(topic_id=_topic_id(message.remove_topic.topic_id))
        case "client_quota":
            return _read_client_quota(message.client_quota)
        case "feature_level":
            return FeatureLevelRecord(
                name=message.feature_level.name, level=message.feature_level.level
            )
        case "access_control_entry":
            return access_codec.read_entry(message.access_control_entry)
        case "user_scram_credential":
            return access_codec.read_credential(message.user_scram_credential)
        case "cluster_uid":
            return ClusterUidRecord(UUID(bytes=message.cluster_uid.cluster_uid))
        case "assignment_counts":
            return _read_assignment_counts(message.assignment_counts)
        case "no_op":
            return NoOpRecord()
        case _:
            raise ValueError("this version does not recognize the record type")


def endpoint_to_proto(endpoint: Endpoint) -> pb.Endpoint:
    return pb.Endpoint(
        name=endpoint.name,
        host=endpoint.host,
        port=endpoint.port,
        security_protocol=endpoint.security_protocol,
    )


def endpoint_from_proto(message: pb.Endpoint) -> Endpoint:
    return Endpoint(
        name=message.name,
        host=message.host,
        port=message.port,
        security_protocol=message.security_protocol,
    )


def features_to_proto(features: Supported) -> list[pb.SupportedFeature]:
    return [
        pb.SupportedFeature(name=name, min_level=low, max_level=high)
        for name, low, high in features
    ]


def features_from_proto(messages: Iterable[pb.SupportedFeature]) -> Supported:
    return tuple(
        SupportedFeature(message.name, message.min_level, message.max_level) for message in messages
    )


def _register_broker(record: RegisterBrokerRecord) -> pb.RegisterBrokerRecord:
    return pb.RegisterBrokerRecord(
        broker_id=record.broker_id,
        incarnation_id=record.incarnation_id.bytes,
        endpoints=[endpoint_to_proto(endpoint) for endpoint in record.endpoints],
        rack=record.rack,
        log_dirs=[log_dir.bytes for log_dir in record.log_dirs],
        broker_epoch=record.broker_epoch,
        features=features_to_proto(record.features),
        history_id=record.history_id.bytes,
    )


def _read_register_broker(message: pb.RegisterBrokerRecord) -> RegisterBrokerRecord:
    return RegisterBrokerRecord(
        broker_id=NodeId(message.broker_id),
        incarnation_id=UUID(bytes=message.incarnation_id),
        endpoints=tuple(endpoint_from_proto(endpoint) for endpoint in message.endpoints),
        rack=message.rack if message.HasField("rack") else None,
        log_dirs=tuple(DirectoryId(UUID(bytes=log_dir)) for log_dir in message.log_dirs),
        broker_epoch=Offset(message.broker_epoch) if message.HasField("broker_epoch") else None,
        features=features_from_proto(message.features),
        history_id=UUID(bytes=message.history_id),
    )


def _read_registration_change(
    message: pb.BrokerRegistrationChangeRecord,
) -> BrokerRegistrationChangeRecord:
    shutdown = message.in_controlled_shutdown
    return BrokerRegistrationChangeRecord(
        broker_id=NodeId(message.broker_id),
        broker_epoch=Offset(message.broker_epoch),
        fenced=message.fenced if message.HasField("fenced") else None,
        in_controlled_shutdown=shutdown if message.HasField("in_controlled_shutdown") else None,
    )


def _topic(record: TopicRecord) -> pb.TopicRecord:
    return pb.TopicRecord(
        topic_id=record.topic_id.bytes, name=record.name, unchanged_since=record.unchanged_since
    )


def _read_topic(message: pb.TopicRecord) -> TopicRecord:
    is_of_snapshot = message.HasField("unchanged_since")
    return TopicRecord(
        topic_id=_topic_id(message.topic_id),
        name=message.name,
        unchanged_since=Offset(message.unchanged_since) if is_of_snapshot else None,
    )


def _partitions(record: PartitionRecord) -> pb.MetadataRecord:
    """Fills the message in place, which is twice as fast as copying other messages into it."""
    message = pb.MetadataRecord()
    message.partition.topic_id = record.topic_id.bytes
    add = message.partition.partitions.add
    for partition in record.partitions:
        add(
            partition=partition.partition,
            replicas=partition.replicas,
            isr=partition.isr,
            leader=partition.leader,
            leader_epoch=partition.leader_epoch,
            partition_epoch=partition.partition_epoch,
            eligible_leader_replicas=partition.elr or None,
            last_known_leader=_unless(partition.last_known_leader, NO_NODE),
            unclean_leader_epoch=_unless(partition.unclean_epoch, NO_EPOCH),
            lost_replicas=partition.lost or None,
            adding_replicas=partition.adding or None,
            removing_replicas=partition.removing or None,
            recovery=None if partition.recovery == NO_RECOVERY else _recovery(partition.recovery),
            recovery_leader_epoch=_unless(partition.recovery_epoch, NO_EPOCH),
        )
    return message


def _unless(value: int, absent: int) -> int | None:
    return None if value == absent else value


def _read_partitions(message: pb.PartitionRecord) -> PartitionRecord:
    partitions = tuple(map(_read_partition, message.partitions))
    return PartitionRecord(topic_id=_topic_id(message.topic_id), partitions=partitions)


def _read_partition(message: pb.NewPartition) -> PartitionImage:
    replicas = _nodes(message.replicas)
    isr = _nodes(message.isr)
    has = message.HasField
    return PartitionImage._make(
        (
            message.partition,
            replicas,
            replicas if isr == replicas else isr,  # One tuple for both saves a fifth of the memory.
            message.leader,
            message.leader_epoch,
            message.partition_epoch,
            _nodes(message.eligible_leader_replicas),
            message.last_known_leader if has("last_known_leader") else NO_NODE,
            message.unclean_leader_epoch if has("unclean_leader_epoch") else NO_EPOCH,
            _nodes(message.lost_replicas),
            _nodes(message.adding_replicas),
            _nodes(message.removing_replicas),
            _read_recovery(message.recovery) if has("recovery") else NO_RECOVERY,
            message.recovery_leader_epoch if has("recovery_leader_epoch") else NO_EPOCH,
        )
    )


def _recovery(recovery: UncleanRecovery) -> pb.UncleanRecovery:
    return pb.UncleanRecovery(
        awaited_replicas=recovery.awaited,
        log_ends=map(log_end_to_proto, recovery.ends),
        unfit_replicas=recovery.unfit,
        witness=_unless(recovery.witness, NO_NODE),
    )


def _read_recovery(message: pb.UncleanRecovery) -> UncleanRecovery:
    return UncleanRecovery(
        awaited=_nodes(message.awaited_replicas),
        ends=tuple(map(log_end_from_proto, message.log_ends)),
        unfit=_nodes(message.unfit_replicas),
        witness=NodeId(message.witness) if message.HasField("witness") else NO_NODE,
    )


def log_end_to_proto(end: LogEnd) -> pb.LogEnd:
    return pb.LogEnd(
        broker_id=end.replica,
        broker_epoch=end.broker_epoch,
        last_leader_epoch=end.last_epoch,
        end_offset=end.offset,
        high_watermark=end.high_watermark,
        damaged=end.is_damaged,
    )


def log_end_from_proto(message: pb.LogEnd) -> LogEnd:
    return LogEnd(
        replica=NodeId(message.broker_id),
        broker_epoch=Offset(message.broker_epoch),
        last_epoch=Epoch(message.last_leader_epoch),
        offset=Offset(message.end_offset),
        high_watermark=Offset(message.high_watermark),
        is_damaged=message.damaged,
    )


def _changes(record: PartitionChangeRecord) -> pb.MetadataRecord:
    message = pb.MetadataRecord()
    message.partition_change.topic_id = record.topic_id.bytes
    add = message.partition_change.changes.add
    for change in record.changes:
        add(
            partition=change.partition,
            isr=_broker_list(change.isr),
            leader=change.leader,
            replicas=_broker_list(change.replicas),
            eligible_leader_replicas=_broker_list(change.elr),
            unclean=change.unclean,
            lost_replicas=_broker_list(change.lost),
            adding_replicas=_broker_list(change.adding),
            removing_replicas=_broker_list(change.removing),
            recovery=None if change.recovery is None else _recovery(change.recovery),
            recovered=change.recovered,
        )
    return message


def _broker_list(ids: tuple[NodeId, ...] | None) -> pb.BrokerList | None:
    return None if ids is None else pb.BrokerList(broker_ids=ids)


def _read_changes(message: pb.PartitionChangeRecord) -> PartitionChangeRecord:
    changes = tuple(map(_read_change, message.changes))
    return PartitionChangeRecord(topic_id=_topic_id(message.topic_id), changes=changes)


def _read_change(message: pb.PartitionChange) -> PartitionChange:
    has = message.HasField
    return PartitionChange(
        message.partition,
        _nodes(message.isr.broker_ids) if has("isr") else None,
        NodeId(message.leader) if has("leader") else None,
        _nodes(message.replicas.broker_ids) if has("replicas") else None,
        _nodes(message.eligible_leader_replicas.broker_ids)
        if has("eligible_leader_replicas")
        else None,
        message.unclean,
        _nodes(message.lost_replicas.broker_ids) if has("lost_replicas") else None,
        _nodes(message.adding_replicas.broker_ids) if has("adding_replicas") else None,
        _nodes(message.removing_replicas.broker_ids) if has("removing_replicas") else None,
        _read_recovery(message.recovery) if has("recovery") else None,
        message.recovered,
    )


def _config(record: ConfigRecord) -> pb.ConfigRecord:
    kind, name, key, value = record
    message = pb.ConfigRecord(resource_name=name, key=key, value=value)
    message.resource_type = pb.ConfigResourceType.ValueType(kind)
    return message


def _read_config(message: pb.ConfigRecord) -> ConfigRecord:
    kind = message.resource_type
    value = message.value
    return ConfigRecord(
        _RESOURCE_TYPES.get(kind) or ResourceType(kind),
        message.resource_name,
        message.key,
        value if value or message.HasField("value") else None,
    )


def _client_quota(record: ClientQuotaRecord) -> pb.MetadataRecord:
    parts = [pb.QuotaEntityPart(type=kind, name=name) for kind, name in record.entity]
    return pb.MetadataRecord(
        client_quota=pb.ClientQuotaRecord(entity=parts, key=record.key, value=record.value)
    )


def _read_client_quota(message: pb.ClientQuotaRecord) -> ClientQuotaRecord:
    if message.HasField("value") and not 0 < message.value < inf:
        raise ValueError(f"invalid quota: {message.value}")
    return ClientQuotaRecord(
        tuple((part.type, part.name) for part in message.entity),
        message.key,
        message.value if message.HasField("value") else None,
    )


def _producer_ids(record: ProducerIdsRecord) -> pb.MetadataRecord:
    """Fill the message in place, which is twice as fast as copying another message into it."""
    message = pb.MetadataRecord()
    ids = message.producer_ids
    ids.SetInParent()
    ids.broker_id, ids.broker_epoch, ids.next_producer_id = record
    return message


def _read_producer_ids(message: pb.ProducerIdsRecord) -> ProducerIdsRecord:
    return ProducerIdsRecord(
        NodeId(message.broker_id), Offset(message.broker_epoch), message.next_producer_id
    )


def _assignment_counts(record: AssignmentCountsRecord) -> pb.AssignmentCountsRecord:
    return pb.AssignmentCountsRecord(
        counts=[
            pb.AssignmentCount(leadership_id=count.leadership_id, decisions=count.decisions)
            for count in record.counts
        ]
    )


def _read_assignment_counts(message: pb.AssignmentCountsRecord) -> AssignmentCountsRecord:
    return AssignmentCountsRecord(
        tuple(AssignmentCount(count.leadership_id, count.decisions) for count in message.counts)
    )


def _topic_id(data: bytes) -> TopicId:
    return TopicId(UUID(bytes=data))


def _nodes(ids: Sequence[int]) -> tuple[NodeId, ...]:
    # Protobuf copies a slice in one call, which is twice as fast as iterating.
    return tuple(ids[:]) if ids else ()  # type: ignore[arg-type]
