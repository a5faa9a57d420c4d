"""Which configs are paused after a restore or a quorum recovery, because they may delete records.

The restored metadata may lack a later change, such as `retention.ms=-1`. So `klamm.expiry.paused`
is set for all brokers, and until an administrator deletes it, the restored topics keep all records.
A key that is set on a topic meanwhile is added to its `klamm.confirmed.configs`, and applies at
once, so that a full disk can still be freed. A broker's default does not, because it would also
apply to a topic whose own value the restore has lost.

See docs/decisions/032-recovery-skips-ahead.md.
"""

from collections.abc import Mapping

from klamm.common.ids import EPOCH_JUMP
from klamm.config.keys import LONG_MAX, list_members
from klamm.config.restore_keys import CONFIRMED_CONFIGS, EXPIRY_PAUSED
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


def is_paused(image: MetadataImage) -> bool:
    return EXPIRY_PAUSED in image.config(ResourceType.BROKER, "")


def overrides(image: MetadataImage, topic: str) -> dict[str, str]:
    """The configs that take precedence over a topic's own; usually none."""
    if not is_paused(image) or not _is_restored(image, topic):
        return {}
    confirmed = _confirmed(image, topic)
    return dict(
        override
        for key, override in _PAUSED_BY.items()
        if key not in confirmed and not (key == _POLICY and topic in INTERNAL_TOPICS)
    )


def confirmation(
    image: MetadataImage, topic: str, altered: Mapping[str, str | None]
) -> dict[str, str | None]:
    """The change of a topic's `klamm.confirmed.configs`, if any, when a request sets or deletes
    these keys. A deleted key is not confirmed, because the default may be outdated too."""
    if not is_paused(image) or not _is_restored(image, topic):
        return {}
    before = _confirmed(image, topic)
    after = before - altered.keys() | {key for key in _PAUSED_BY if altered.get(key) is not None}
    return {} if after == before else {CONFIRMED_CONFIGS: ",".join(sorted(after)) or None}


def _is_restored(image: MetadataImage, name: str) -> bool:
    """A restore raises all leader epochs, and those of a later topic start at 0."""
    topic = image.topics.named(name)
    return topic is not None and topic.partitions[0].leader_epoch >= EPOCH_JUMP


def _confirmed(image: MetadataImage, topic: str) -> set[str]:
    return set(list_members(image.config(ResourceType.TOPIC, topic).get(CONFIRMED_CONFIGS, "")))
