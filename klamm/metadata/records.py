"""The records of the metadata log, named as in Kafka's schemas.

The effect of each record is defined in `klamm.metadata.delta`, and its encoding in
`klamm.metadata.codec`. Partition records contain many partitions of a topic, so that large
changes need few records.

Source: Kafka's metadata schemas (RegisterBrokerRecord.json and others), KIP-631.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple
from uuid import UUID

from klamm.common.ids import NO_EPOCH, NO_NODE, DirectoryId, Epoch, NodeId, Offset, TopicId
from klamm.metadata.access import AccessControlEntry, ScramCredential, ScramUser
from klamm.metadata.features import Supported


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
    """Registers a new, initially fenced, broker incarnation. Its offset is the broker epoch."""

    broker_id: NodeId
    incarnation_id: UUID
    endpoints: tuple[Endpoint, ...]
    rack: str | None = None
    log_dirs: tuple[DirectoryId, ...] = ()
    broker_epoch: Offset | None = None
    """The broker epoch. Set only in snapshots, where records lose their original offsets."""
    features: Supported = ()
    history_id: UUID
    """See `BrokerImage.history_id`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnregisterBrokerRecord:
    broker_id: NodeId
    broker_epoch: Offset


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerRegistrationChangeRecord:
    """Fences or unfences a broker, or starts its controlled shutdown. None means unchanged."""

    broker_id: NodeId
    broker_epoch: Offset
    fenced: bool | None = None
    in_controlled_shutdown: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicRecord:
    topic_id: TopicId
    name: str
    unchanged_since: Offset | None = None
    """See `MetadataImage.unchanged_since`. Set only in snapshots, which lose record offsets."""


@dataclass(frozen=True, slots=True)
class TopicsAlteredRecord:
    """Marks these topics as changed by an administrator in the preceding records."""

    names: tuple[str, ...]


class LogEnd(NamedTuple):
    """Where a replica's log ends while its partition has no leader."""

    replica: NodeId
    broker_epoch: Offset
    """The broker's epoch when it made this report. If it has restarted since, its log may be
    shorter."""
    last_epoch: Epoch
    """The leader epoch of the last batch, even if that batch was deleted; NO_EPOCH if unknown."""
    offset: Offset
    high_watermark: Offset
    """The highest high watermark that the replica knows. It exceeds `offset` after a loss."""
    is_damaged: bool = False
    """Whether the log has a damaged batch, has lost flushed records, or is unusable."""


class UncleanRecovery(NamedTuple):
    """What the controller knows about the replicas' logs of a leaderless partition (KIP-966)."""

    awaited: tuple[NodeId, ...] = ()
    """The replicas whose log ends the election must wait for.

    This is empty unless a replica that had every committed record has lost power.
    """
    ends: tuple[LogEnd, ...] = ()
    unfit: tuple[NodeId, ...] = ()
    """Complete or awaited replicas that returned damaged, or with an older or different disk."""
    witness: NodeId = NO_NODE
    """The replica that reopened the recovery by having committed records that the leader lacked."""


NO_RECOVERY = UncleanRecovery()


class PartitionImage(NamedTuple):
    """The state of one partition, as stored in the image and in a PartitionRecord."""

    partition: int
    replicas: tuple[NodeId, ...]
    """The assigned replicas, starting with the preferred leader."""
    isr: tuple[NodeId, ...]
    leader: NodeId
    """The leader's broker id, or NO_NODE if there is no leader."""
    leader_epoch: Epoch = Epoch(0)
    partition_epoch: int = 0
    """A counter of all changes, which lets AlterPartition reject stale proposals."""
    elr: tuple[NodeId, ...] = ()
    """Eligible leader replicas (KIP-966): not in the ISR, but with all committed records."""
    last_known_leader: NodeId = NO_NODE
    """The previous leader, while the partition has no leader."""
    unclean_epoch: Epoch = NO_EPOCH
    """The last leader epoch that began with an unclean election.

    The leader's log may be missing records from earlier epochs, even committed ones.
    """
    lost: tuple[NodeId, ...] = ()
    """The replicas that lost committed records and have not rejoined the ISR since."""
    adding: tuple[NodeId, ...] = ()
    """Replicas that are being added by a reassignment (KIP-455)."""
    removing: tuple[NodeId, ...] = ()
    """The replicas that will be removed when the reassignment completes.

    A replica is in both `adding` and `removing` if the target changed while it was being added.
    """
    recovery: UncleanRecovery = NO_RECOVERY
    """The state of an unclean recovery, or NO_RECOVERY while there is a leader."""
    recovery_epoch: Epoch = NO_EPOCH
    """The last leader epoch that began with an unclean recovery.

    A replica that has not fetched since then may have committed records that the leader lacks. This
    is reset to NO_EPOCH when a replica outside the ISR and ELR is elected by other means.
    """

    @property
    def is_reassigning(self) -> bool:
        return bool(self.adding or self.removing)

    @property
    def awaits_unclean_election(self) -> bool:
        """Whether the partition is leaderless and its next election is already marked unclean.

        This happens when the broker with the only replica comes back with a different log
        directory.
        """
        return self.leader == NO_NODE and self.unclean_epoch == self.leader_epoch

    @property
    def adding_to_target(self) -> tuple[NodeId, ...]:
        """Replicas that are being added and will stay."""
        return tuple(node_id for node_id in self.adding if node_id not in self.removing)

    @property
    def is_under_replicated(self) -> bool:
        """Whether the ISR is smaller than the replica set, not counting replicas being added."""
        return len(self.isr) < len(self.replicas) - len(self.adding)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionRecord:
    """Adds partitions to a topic, in partition order. Snapshots also use this record."""

    topic_id: TopicId
    partitions: tuple[PartitionImage, ...]


class PartitionChange(NamedTuple):
    """A change to one partition. A field that is None stays unchanged.

    Each change increments the partition epoch. If `leader` is set, even to the same one, the leader
    epoch is incremented too. NO_NODE means that there is no leader.
    """

    partition: int
    isr: tuple[NodeId, ...] | None = None
    leader: NodeId | None = None
    replicas: tuple[NodeId, ...] | None = None
    elr: tuple[NodeId, ...] | None = None
    unclean: bool = False
    """Whether the new leader was elected uncleanly, and so may lack committed records.

    If the change sets no leader, see `PartitionImage.awaits_unclean_election`.
    """
    lost: tuple[NodeId, ...] | None = None
    adding: tuple[NodeId, ...] | None = None
    removing: tuple[NodeId, ...] | None = None
    recovery: UncleanRecovery | None = None
    """The new recovery state. If the change elects a leader, it only documents the reason."""
    recovered: bool = False
    """Whether the leader was elected by an unclean recovery."""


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
    """A faster hash than Enum's default, because every config lookup hashes a resource type."""


class ConfigRecord(NamedTuple):
    """Sets or deletes one config key. The BROKER resource named "" is the cluster-wide default.

    One request can change thousands of keys, so this is a NamedTuple, which is twice as fast to
    create as a dataclass.
    """

    resource_type: ResourceType
    resource_name: str
    key: str
    value: str | None
    """The new value, or None to delete the key."""


class ProducerIdsRecord(NamedTuple):
    """Assigns the block of producer ids that ends before `next_producer_id` to a broker."""

    broker_id: NodeId
    broker_epoch: Offset
    next_producer_id: int


QuotaEntity = tuple[tuple[str, str], ...]
"""Whom a quota applies to, as sorted (type, name) pairs: `(("client-id", "c"), ("user", "u"))`."""


class ClientQuotaRecord(NamedTuple):
    """Sets or removes one quota of a user, client id or IP address (KIP-546)."""

    entity: QuotaEntity
    key: str
    """The quota's name in Kafka, such as `producer_byte_rate`."""
    value: float | None
    """The new limit, or None to remove the quota."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FeatureLevelRecord:
    name: str
    level: int
    """The finalized level, or 0 to remove the feature."""


class AccessControlEntryRecord(NamedTuple):
    entry: AccessControlEntry
    removed: bool = False


class UserScramCredentialRecord(NamedTuple):
    user: ScramUser
    credential: ScramCredential | None
    """The new credential, or None to remove it."""


@dataclass(frozen=True, slots=True)
class ClusterUidRecord:
    """Gives a new cluster its random uid; see `klamm.common.identity`."""

    cluster_uid: UUID


class AssignmentCount(NamedTuple):
    """How many times a controller assigned replicas during one term as the leader."""

    leadership_id: int
    """A random 64-bit id for that term."""
    decisions: int


@dataclass(frozen=True, slots=True)
class AssignmentCountsRecord:
    """Replaces all assignment counts (see the `assignment_counts` module)."""

    counts: tuple[AssignmentCount, ...]
    """The counts for recent leaderships, oldest first."""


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
    """Who requested a change. It is stored in the first record's headers as an audit trail."""

    principal: str
    """The requester, such as `User:ANONYMOUS`, `Broker:2` or `Controller:1`."""
    request: str
    """Name of the request, such as `CreateTopics`, `AlterPartition` or `FenceBroker`."""
    request_id: str = ""
    """The caller's request id, or empty if it sent none."""
