"""Detects topic names that differ only in '.' and '_', and so would collide in metric names.

An index finds such names without looking at all topics. It is immutable like the metadata image,
and updated with the same deltas.
"""

from klamm.common.persistent_map import Map
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.topic_names import collision_key

Collisions = Map[str, str]
"""Topic names by collision key. Only names that contain '.' or '_' are included."""


def update(collisions: Collisions, delta: MetadataDelta) -> Collisions:
    """Return the collision index updated for the topics that `delta` creates or deletes.

    The cost is proportional to the number of those topics.
    """
    before = delta.image.topics.by_id
    removed = [
        collision_key(topic.name)
        for topic_id, topic in delta.topics_removed.items()
        if topic_id in before and collisions.get(collision_key(topic.name)) == topic.name
    ]
    added = {
        collision_key(topic.name): topic.name
        for topic_id, topic in delta.topics_changed.items()
        if _may_collide(topic.name) and topic_id not in before
    }
    return collisions.update(added, removed) if added or removed else collisions


def _may_collide(name: str) -> bool:
    return "." in name or "_" in name
