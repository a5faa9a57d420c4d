"""The cluster's metadata at one offset, as immutable values and persistent maps.

    MetadataImage
      provenance   the log offset and epoch at which the image ends
      brokers      NodeId → BrokerImage
      topics       by id → TopicImage → PartitionImage…; by name → id
      unchanged_since  topic name → offset
      configs      (type, name) → {key: value}
      quotas       entity → {key: limit}
      features     name → level
      next_producer_id
      acls         a set of ACLs
      scram        (user, mechanism) → credential
      cluster_uid
      assignment_counts

A changed copy shares most of its data with the original: see `klamm.common.persistent_map`.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from uuid import UUID

from klamm.common.ids import (
    LOG_START,
    DirectoryId,
    Epoch,
    NodeId,
    Offset,
    OffsetAndEpoch,
    TopicId,
)
from klamm.common.persistent_map import Map
from klamm.metadata.access import AccessControlEntry, ScramCredential, ScramUser
from klamm.metadata.features import Supported
from klamm.metadata.records import (
    AssignmentCount,
    Endpoint,
    QuotaEntity,
    ResourceType,
)
from klamm.metadata.records import PartitionImage as PartitionImage


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerImage:
    """A broker's current registration."""

    broker_id: NodeId
    broker_epoch: Offset
    """The offset of the broker's RegisterBrokerRecord, which the broker sends in its requests."""
    incarnation_id: UUID
    endpoints: tuple[Endpoint, ...]
    rack: str | None = None
    log_dirs: tuple[DirectoryId, ...] = ()
    fenced: bool = True
    in_controlled_shutdown: bool = False
    features: Supported = ()
    history_id: UUID
    """A random id that stays the same while the controllers remember this log directory.

    The broker deletes partitions that are missing from the metadata only if it has seen this id
    before.
    """

    @property
    def active(self) -> bool:
        """Whether the broker is eligible to lead partitions and to join ISRs."""
        return not self.fenced and not self.in_controlled_shutdown

    def endpoint(self, listener: str) -> Endpoint | None:
        return next((endpoint for endpoint in self.endpoints if endpoint.name == listener), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicImage:
    topic_id: TopicId
    name: str
    partitions: tuple[PartitionImage, ...] = ()
    """Indexed by partition number."""


@dataclass(frozen=True, slots=True)
class TopicsImage:
    by_id: Map[TopicId, TopicImage] = field(default_factory=Map)
    by_name: Map[str, TopicId] = field(default_factory=Map)

    def named(self, name: str) -> TopicImage | None:
        topic_id = self.by_name.get(name)
        return None if topic_id is None else self.by_id[topic_id]

    def partition(self, topic_id: TopicId, partition: int) -> PartitionImage | None:
        topic = self.by_id.get(topic_id)
        if topic is None or not 0 <= partition < len(topic.partitions):
            return None
        return topic.partitions[partition]

    def __iter__(self) -> Iterator[TopicImage]:
        """Iterate in name order, which is the same on every node. Takes O(n log n) time."""
        return (self.by_id[self.by_name[name]] for name in sorted(self.by_name))


_NOTHING_READ = OffsetAndEpoch(Epoch(0), LOG_START)

ConfigResource = tuple[ResourceType, str]


@dataclass(frozen=True, kw_only=True)
class MetadataImage:
    """The cluster's metadata at one log offset.

    The class has no slots, which makes copying cheaper (`klamm/common/frozen.py`). Every commit
    makes two copies.
    """

    provenance: OffsetAndEpoch = _NOTHING_READ
    """The exclusive end offset and the epoch of the log prefix that this image reflects."""
    brokers: Map[NodeId, BrokerImage] = field(default_factory=Map)
    topics: TopicsImage = field(default_factory=TopicsImage)
    unchanged_since: Map[str, Offset] = field(default_factory=Map)
    """For each topic, the offset just after its creation or last administrative change.

    This is kept outside `topics`, because brokers rescan `topics` whenever that object is replaced.
    """
    configs: Map[ConfigResource, Map[str, str]] = field(default_factory=Map)
    quotas: Map[QuotaEntity, Map[str, float]] = field(default_factory=Map)
    """The client quotas, by entity. An entity without any quotas has no entry."""
    features: Map[str, int] = field(default_factory=Map)
    next_producer_id: int = 0
    acls: Map[AccessControlEntry, None] = field(default_factory=Map)
    """The set of ACLs. Every change produces a new object, so `is` detects changes."""
    scram: Map[ScramUser, ScramCredential] = field(default_factory=Map)
    cluster_uid: UUID | None = None
    """The cluster's random uid, or None until the first leader has written it."""
    assignment_counts: tuple[AssignmentCount, ...] = ()
    """The replica assignment counts of recent controller leaderships, oldest first."""

    def config(self, resource_type: ResourceType, name: str) -> Map[str, str]:
        """Return the configs set on this resource, without defaults."""
        return self.configs.get((resource_type, name), EMPTY_CONFIG)


EMPTY_CONFIG: Map[str, str] = Map()

EMPTY = MetadataImage()
