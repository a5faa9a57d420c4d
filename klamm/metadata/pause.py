"""Which configs are paused after a restore or a quorum recovery, because they may delete records.

The restored metadata may lack a later change, such as `retention.ms=-1`. So `klamm.expiry.paused`
is set for all brokers, and until an administrator deletes it, the restored topics keep all records.
A key that is changed meanwhile is added to its resource's `klamm.confirmed.configs`, and applies at
once, so that a full disk can still be freed.

See docs/decisions/032-recovery-skips-ahead.md.
"""

from collections.abc import Iterable

from klamm.common.ids import EPOCH_JUMP, NodeId
from klamm.config.keys import LONG_MAX, list_members
from klamm.config.restore_keys import CONFIRMED_CONFIGS, EXPIRY_PAUSED
from klamm.config.topic_keys import BROKER_SYNONYMS
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from klamm.metadata.topic_names import INTERNAL_TOPICS

_POLICY = "cleanup.policy"

_PAUSED_BY = {
    "retention.ms": ("retention.ms", "-1"),
    "retention.bytes": ("retention.bytes", "-1"),
    _POLICY: ("min.compaction.lag.ms", str(LONG_MAX)),
}
"""For each topic key that can be paused, the key and value with which it deletes nothing."""

_BROKER_KEYS = {BROKER_SYNONYMS[key] for key in _PAUSED_BY}


def is_paused(image: MetadataImage) -> bool:
    return EXPIRY_PAUSED in image.config(ResourceType.BROKER, "")


def overrides(image: MetadataImage, topic: str, broker_id: NodeId) -> dict[str, str]:
    """The configs that take precedence over a topic's own on this broker; usually none."""
    if not is_paused(image) or not _is_restored(image, topic):
        return {}
    return dict(
        override
        for key, override in _PAUSED_BY.items()
        if not (key == _POLICY and topic in INTERNAL_TOPICS)
        and not _is_confirmed(image, topic, broker_id, key)
    )


def confirmed_after(
    image: MetadataImage, kind: ResourceType, name: str, altered_keys: Iterable[str]
) -> str | None:
    """A resource's `klamm.confirmed.configs` after a request has altered these keys, or None if it
    stays as it is."""
    if not is_paused(image):
        return None
    if kind is ResourceType.TOPIC and _is_restored(image, name):
        confirmed = _PAUSED_BY.keys() & altered_keys
    elif kind is ResourceType.BROKER:
        confirmed = _BROKER_KEYS.intersection(altered_keys)
    else:
        return None
    before = list_members(image.config(kind, name).get(CONFIRMED_CONFIGS, ""))
    return None if confirmed.issubset(before) else ",".join(sorted(confirmed.union(before)))


def _is_restored(image: MetadataImage, name: str) -> bool:
    """A restore raises all leader epochs, and those of a later topic start at 0."""
    topic = image.topics.named(name)
    return topic is not None and topic.partitions[0].leader_epoch >= EPOCH_JUMP


def _is_confirmed(image: MetadataImage, topic: str, broker_id: NodeId, key: str) -> bool:
    """Whether the value that takes precedence was chosen after the restore."""
    sources = (
        (image.config(ResourceType.TOPIC, topic), key),
        (image.config(ResourceType.BROKER, str(broker_id)), BROKER_SYNONYMS[key]),
        (image.config(ResourceType.BROKER, ""), BROKER_SYNONYMS[key]),
    )
    for config, name in sources:
        if name in list_members(config.get(CONFIRMED_CONFIGS, "")):
            return True
        if name in config:
            return False
    return False
