"""Converts metadata images to messages of klamm.v1.

Sorted names and counts take time in proportion to all partitions, so they are cached for the latest
version of the topics.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from klamm.common.config.topic import KAFKA_DEFAULTS, TopicConfig
from klamm.common.config.topic_keys import TOPIC_KEYS
from klamm.common.ids import NO_NODE, NodeId
from klamm.common.metadata.codec import features_to_proto
from klamm.common.metadata.features import supported
from klamm.common.metadata.image import (
    BrokerImage,
    MetadataImage,
    PartitionImage,
    TopicImage,
    TopicsImage,
)
from klamm.common.metadata.records import Endpoint, ResourceType
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2

RESPONSE_BYTES_MAX = 3 * 1024 * 1024
"""The size above which responses are divided or shortened: gRPC clients accept 4 MiB by default."""


@dataclass(slots=True)
class TopicCounts:
    """Sorted names and counts of one version of the topics."""

    names: list[str] = field(default_factory=list)
    """All names of topics, sorted."""
    partitions: int = 0
    offline: int = 0
    """The number of partitions without a leader."""
    under_replicated: int = 0
    leaders: Counter[NodeId] = field(default_factory=Counter)
    """The number of partitions that each broker leads."""
    replicas: Counter[NodeId] = field(default_factory=Counter)
    """The number of replicas on each broker."""

    def page(self, after: str, size: int, prefix: str = "") -> tuple[list[str], str]:
        """Return at most `size` names after `after` that begin with `prefix`. The second result is
        the `after` of the next page; empty if this is the last one."""
        start = bisect_left(self.names, prefix)
        if after:
            start = max(start, bisect_right(self.names, after))
        found = [name for name in self.names[start : start + size + 1] if name.startswith(prefix)]
        if len(found) > size:
            return found[:size], found[size - 1]
        return found, ""


class TopicCountsCache:
    """Keeps the counts of the latest version of the topics."""

    def __init__(self) -> None:
        self._of = TopicsImage()
        self._counts = TopicCounts()

    def count(self, topics: TopicsImage) -> TopicCounts:
        if topics is not self._of:
            self._counts = _count(topics)
            self._of = topics
        return self._counts


def _count(topics: TopicsImage) -> TopicCounts:
    counts = TopicCounts(names=sorted(topics.by_name))
    for topic in topics.by_id.values():
        counts.partitions += len(topic.partitions)
        for partition in topic.partitions:
            counts.replicas.update(partition.replicas)
            if partition.leader == NO_NODE:
                counts.offline += 1
            else:
                counts.leaders[partition.leader] += 1
            counts.under_replicated += partition.is_under_replicated
    return counts


def broker(image: BrokerImage, counts: TopicCounts) -> pb.Broker:
    answer = pb.Broker(
        broker_id=image.broker_id,
        broker_epoch=image.broker_epoch,
        state=_state(image),
        endpoints=[endpoint(listener) for listener in image.endpoints],
        leader_count=counts.leaders[image.broker_id],
        replica_count=counts.replicas[image.broker_id],
        features=features_to_proto(image.features),
    )
    if image.rack is not None:
        answer.rack = image.rack
    return answer


def endpoint(image: Endpoint) -> records_pb2.Endpoint:
    return records_pb2.Endpoint(
        name=image.name,
        host=image.host,
        port=image.port,
        security_protocol=image.security_protocol,
    )


def topic_listing(image: TopicImage) -> pb.TopicListing:
    """A topic without its partitions. As in Kafka's tools, the replication factor does not include
    replicas that a reassignment is adding."""
    first = image.partitions[0] if image.partitions else None
    return pb.TopicListing(
        topic_id=image.topic_id.bytes,
        name=image.name,
        partition_count=len(image.partitions),
        replication_factor=len(first.replicas) - len(first.adding) if first else 0,
    )


def topic(image: MetadataImage, of: TopicImage) -> pb.Topic:
    return pb.Topic(
        topic_id=of.topic_id.bytes,
        name=of.name,
        partitions=[partition(of.name, each) for each in of.partitions],
        configs=dict(image.config(ResourceType.TOPIC, of.name)),
    )


def effective_configs(own: Mapping[str, str], defaults: TopicConfig) -> list[pb.EffectiveConfig]:
    """The values of all topic configs.

    Args:
        own: The configs that are set for the topic.
        defaults: The defaults of the nodes.
    """
    effective = TopicConfig.effective(own, defaults)
    found = []
    for name in sorted(TOPIC_KEYS):
        value = effective.text_of(name)
        if value is None:
            continue
        source = pb.CONFIG_SOURCE_DEFAULT
        if name in own:
            source = pb.CONFIG_SOURCE_TOPIC
        elif value != KAFKA_DEFAULTS.text_of(name):
            source = pb.CONFIG_SOURCE_NODE
        found.append(pb.EffectiveConfig(name=name, value=value, source=source))
    return found


def partition(topic_name: str, of: PartitionImage) -> pb.Partition:
    return pb.Partition(
        partition=of.partition,
        leader_id=of.leader,
        leader_epoch=of.leader_epoch,
        partition_epoch=of.partition_epoch,
        replicas=of.replicas,
        isr=of.isr,
        eligible_leader_replicas=of.elr,
        offline_reason=offline_reason(topic_name, of),
        adding_replicas=of.joining,
        removing_replicas=of.removing,
    )


def offline_reason(topic_name: str, of: PartitionImage) -> str:
    """Explain why a partition has no leader, and what to do. Empty if it has one."""
    if of.leader != NO_NODE:
        return ""
    if complete := (*of.isr, *of.elr):
        names = " or ".join(str(node_id) for node_id in complete)
        return f"only broker {names} has all committed records, and it is not active: start it"
    if of.last_known_leader not in (NO_NODE, *of.lost):
        return f"broker {of.last_known_leader} was the last leader, and is not active: start it"
    names = " and ".join(str(node_id) for node_id in of.lost) or "all"
    return (
        f"no replica has all committed records: broker {names} lost some, because its disk was "
        "replaced or damaged. `kafka-leader-election --bootstrap-server … --election-type unclean "
        f"--topic {topic_name} --partition {of.partition}` elects another replica; the records "
        "that it lacks are lost"
    )


def features(image: MetadataImage) -> list[pb.Feature]:
    """All features with a level in force, and those that this version supports."""
    known = {feature.name: feature for feature in supported()}
    rows = []
    for name in sorted({*known, *image.features}):
        row = pb.Feature(name=name, finalized_level=image.features.get(name, 0))
        if (own := known.get(name)) is not None:
            row.min_level, row.max_level = own.min_level, own.max_level
        rows.append(row)
    return rows


def _state(image: BrokerImage) -> pb.BrokerState.ValueType:
    if image.fenced:
        return pb.BROKER_STATE_FENCED
    if image.in_controlled_shutdown:
        return pb.BROKER_STATE_CONTROLLED_SHUTDOWN
    return pb.BROKER_STATE_ACTIVE
