"""Changes outdated metadata so that brokers destroy nothing by acting on it."""

from dataclasses import replace

from klamm.common.ids import NO_NODE
from klamm.common.persistent_map import Map
from klamm.config.restore_keys import CONFIRMED_CONFIGS, EXPIRY_PAUSED
from klamm.metadata.image import MetadataImage, PartitionImage
from klamm.metadata.records import ResourceType, UncleanRecovery


def with_expiry_paused(image: MetadataImage) -> MetadataImage:
    """Pause the configs that delete records; see `klamm.metadata.pause`. What was confirmed during
    an earlier pause may be outdated too."""
    configs = image.configs
    for resource, config in image.configs.items():
        if CONFIRMED_CONFIGS in config:
            rest = config.delete(CONFIRMED_CONFIGS)
            configs = configs.set(resource, rest) if rest else configs.delete(resource)
    defaults = ResourceType.BROKER, ""
    paused = configs.get(defaults, Map[str, str]()).set(EXPIRY_PAUSED, "true")
    return replace(image, configs=configs.set(defaults, paused))


def without_leaders(image: MetadataImage) -> MetadataImage:
    """Make each partition wait for its replicas' log ends, as after a blackout. A backup's leader
    may have fallen behind since, and would give out offsets that are in use."""
    topics = {
        topic_id: replace(topic, partitions=tuple(map(_awaiting_log_ends, topic.partitions)))
        for topic_id, topic in image.topics.by_id.items()
    }
    return replace(image, topics=replace(image.topics, by_id=Map(topics)))


def _awaiting_log_ends(partition: PartitionImage) -> PartitionImage:
    if len(partition.replicas) == 1:
        return partition
    last_leader = partition.last_known_leader if partition.leader == NO_NODE else partition.leader
    return partition._replace(
        leader=NO_NODE,
        isr=(),
        elr=(),
        last_known_leader=last_leader,
        recovery=UncleanRecovery(awaited=tuple(sorted(partition.replicas))),
    )
