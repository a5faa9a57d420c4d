"""The records of the metadata log, named as in Kafka's schemas.

The effect of each record is defined in `klamm.common.metadata.delta`, and its encoding in
`klamm.common.metadata.codec`. Partition records contain many partitions of a topic, so that large
changes need few records.

Source: Kafka's metadata schemas (RegisterBrokerRecord.json and others), KIP-631.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple
from uuid import UUID

from klamm.common.ids import NO_EPOCH, NO_NODE, DirectoryId, Epoch, NodeId, Offset, TopicId
from klamm.common.metadata.access import AccessControlEntry, ScramCredential, ScramUser
from klamm.common.metadata.features import Supported


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """An advertised listener."""

    name: str
    """The listener's name, e.g. `PLAINTEXT`, `PLAINTEXT_HOST`."""
    host: str
    port: int
    security_protocol: str = "PLAINTEXT"


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterBrokerRecord:
    """Registers a new incarnation of a broker, which is fenced at first. Its broker epoch is this
    record's offset."""

    broker_id: NodeId
    incarnation_id: UUID
    endpoints: tuple[Endpoint, ...]
    rack: str | None = None
    log_dirs: tuple[DirectoryId, ...] = ()
    broker_epoch: Offset | None = None
    """Only set in snapshots, whose records have other offsets."""
    features: Supported = ()
    history_id: UUID
    """See `BrokerImage`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnregisterBrokerRecord:
    broker_id: NodeId
    broker_epoch: Offset


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerRegistrationChangeRecord:
    """Fences or unfences a broker, or begins its controlled shutdown. None: unchanged."""

    broker_id: NodeId
    broker_epoch: Offset
    fenced: bool | None = None
    in_controlled_shutdown: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicRecord:
    topic_id: TopicId
    name: str
    unchanged_since: Offset | None = None
    """Only set in snapshots, whose records have other offsets; see `MetadataImage`."""


@dataclass(frozen=True, slots=True)
class TopicsAlteredRecord:
    """Says that an administrator has changed these topics, with the records before this one."""

    names: tuple[str, ...]


class LogEnd(NamedTuple):
    """Where a replica's log ends while its partition has no leader."""

    replica: NodeId
    broker_epoch: Offset
    """That in which the broker has reported it. After a later start, the log may be shorter."""
    last_epoch: Epoch
    """The leader epoch of the last batch; NO_EPOCH if the log has none."""
    offset: Offset
    high_watermark: Offset
    """The highest one that the replica knows of. It is above `offset` if records were lost."""
    is_damaged: bool = False
    """The log has a damaged batch, has lost flushed records, or cannot be used."""


class UncleanRecovery(NamedTuple):
    """What is known of the logs of a partition without a leader (KIP-966)."""

    awaited: tuple[NodeId, ...] = ()
    """The replicas whose ends the election needs. Empty unless a complete one has lost power."""
    ends: tuple[LogEnd, ...] = ()
    unfit: tuple[NodeId, ...] = ()
    """Replicas that were complete or awaited, and are back with damage or with an older or another
    disk."""
    witness: NodeId = NO_NODE
    """The replica for which the recovery runs again: it has committed records that the leader
    lacked."""


NO_RECOVERY = UncleanRecovery()


class PartitionImage(NamedTuple):
    """The state of a partition: in the image, in a snapshot, and when it is created."""

    partition: int
    replicas: tuple[NodeId, ...]
    """The first one is the preferred leader."""
    isr: tuple[NodeId, ...]
    leader: NodeId
    """NO_NODE if there is no leader."""
    leader_epoch: Epoch = Epoch(0)
    partition_epoch: int = 0
    """Incremented by each change; AlterPartition compares it."""
    elr: tuple[NodeId, ...] = ()
    """Eligible leader replicas (KIP-966): not in the ISR, but with all committed records."""
    last_known_leader: NodeId = NO_NODE
    """The last leader, if there is none now."""
    unclean_epoch: Epoch = NO_EPOCH
    """The last leader epoch that began with an unclean election. Records that a replica has from
    earlier epochs may be missing in the leader's log, even if they were committed."""
    lost: tuple[NodeId, ...] = ()
    """Replicas that have lost committed records, and were not in sync since."""
    adding: tuple[NodeId, ...] = ()
    """Replicas that are being added by a reassignment (KIP-455)."""
    removing: tuple[NodeId, ...] = ()
    """Replicas that will be removed at the end of a reassignment. A replica in both lists was to be
    added, until the target changed."""
    recovery: UncleanRecovery = NO_RECOVERY
    """NO_RECOVERY while there is a leader."""
    recovery_epoch: Epoch = NO_EPOCH
    """The last leader epoch that began with an unclean recovery. A replica that has not followed
    since may have committed records that the leader lacks. NO_EPOCH again once a replica that was
    not complete is elected in another way."""

    @property
    def moves(self) -> bool:
        return bool(self.adding or self.removing)

    @property
    def awaits_unclean_election(self) -> bool:
        """Whether there is no leader, and it is already accepted that the next one lacks records:
        the broker of the only replica has got another log directory."""
        return self.leader == NO_NODE and self.unclean_epoch == self.leader_epoch

    @property
    def joining(self) -> tuple[NodeId, ...]:
        """Replicas that are being added and will stay."""
        return tuple(node_id for node_id in self.adding if node_id not in self.removing)

    @property
    def is_under_replicated(self) -> bool:
        """Whether fewer replicas are in sync than existed before a reassignment began."""
        return len(self.isr) < len(self.replicas) - len(self.adding)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionRecord:
    """New partitions of a topic, by number. Also used in snapshots."""

    topic_id: TopicId
    partitions: tuple[PartitionImage, ...]


class PartitionChange(NamedTuple):
    """Changes of a partition. None: unchanged.

    Each change increments the partition epoch. If `leader` is set, even to the same one, the leader
    epoch is incremented too. NO_NODE means that there is no leader.
    """

    partition: int
    isr: tuple[NodeId, ...] | None = None
    leader: NodeId | None = None
    replicas: tuple[NodeId, ...] | None = None
    elr: tuple[NodeId, ...] | None = None
    unclean: bool = False
    """The leader was elected uncleanly, and may lack committed records. Without a leader: see
    `PartitionImage.awaits_unclean_election`."""
    lost: tuple[NodeId, ...] | None = None
    adding: tuple[NodeId, ...] | None = None
    removing: tuple[NodeId, ...] | None = None
    recovery: UncleanRecovery | None = None
    """If the partition has a leader after the change, this only tells readers of the log why."""
    recovered: bool = False
    """The leader was elected by an unclean recovery."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionChangeRecord:
    topic_id: TopicId
    changes: tuple[PartitionChange, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveTopicRecord:
    """Removes a topic and its configs."""

    topic_id: TopicId


class ResourceType(IntEnum):
    """Kafka's config resource types."""

    TOPIC = 2
    BROKER = 4
    CLIENT_METRICS = 16
    GROUP = 32

    __hash__ = int.__hash__
    """Faster than Enum's own: configs are looked up by this type."""


class ConfigRecord(NamedTuple):
    """A config key of a resource. The resource with type BROKER and name "" is the cluster-wide
    default.

    A NamedTuple, since one request can change thousands of keys, and a dataclass would take twice
    as long.
    """

    resource_type: ResourceType
    resource_name: str
    key: str
    value: str | None
    """None deletes the key."""


class ProducerIdsRecord(NamedTuple):
    """Assigns the block of producer ids that ends before `next_producer_id` to a broker."""

    broker_id: NodeId
    broker_epoch: Offset
    next_producer_id: int


QuotaEntity = tuple[tuple[str, str], ...]
"""What a quota applies to, as pairs of type and name, sorted by type: `(("client-id", "c"),
("user", "u"))`."""


class ClientQuotaRecord(NamedTuple):
    """A quota of an entity (KIP-546)."""

    entity: QuotaEntity
    key: str
    """Kafka's name, such as `producer_byte_rate`."""
    value: float | None
    """None removes it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FeatureLevelRecord:
    name: str
    level: int
    """0 removes the feature."""


class AccessControlEntryRecord(NamedTuple):
    entry: AccessControlEntry
    removed: bool = False


class UserScramCredentialRecord(NamedTuple):
    user: ScramUser
    credential: ScramCredential | None
    """None removes it."""


@dataclass(frozen=True, slots=True)
class ClusterUidRecord:
    """Gives a new cluster its random uid; see `klamm.common.identity`."""

    cluster_uid: UUID


class AssignmentCount(NamedTuple):
    """How many decisions of one leadership of a controller have assigned replicas."""

    leadership_id: int
    """64 random bits."""
    decisions: int


@dataclass(frozen=True, slots=True)
class AssignmentCountsRecord:
    """Replaces all counts of assignments; see `assignment_counts`."""

    counts: tuple[AssignmentCount, ...]
    """From the earliest leadership to the latest."""


@dataclass(frozen=True, slots=True)
class NoOpRecord:
    """Has no effect. It only advances the high watermark."""


MetadataRecord = (
    RegisterBrokerRecord
    | UnregisterBrokerRecord
    | BrokerRegistrationChangeRecord
    | TopicRecord
    | TopicsAlteredRecord
    | PartitionRecord
    | PartitionChangeRecord
    | RemoveTopicRecord
    | ConfigRecord
    | ProducerIdsRecord
    | ClientQuotaRecord
    | FeatureLevelRecord
    | AccessControlEntryRecord
    | UserScramCredentialRecord
    | ClusterUidRecord
    | AssignmentCountsRecord
    | NoOpRecord
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """Who caused a decision. It is stored in the headers of the first record, so that the log is an
    audit trail."""

    principal: str
    """`User:ANONYMOUS`, `Broker:2`, `Controller:1`."""
    request: str
    """Name of the request, such as `CreateTopics`, `AlterPartition` or `FenceBroker`."""
    request_id: str = ""
    """From the caller; empty if it did not send one."""
