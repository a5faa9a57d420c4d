"""Makes consumers leave a broker that may have lost their partitions without knowing it.

Such a broker gets no new records, so a consumer would receive empty responses until it refreshes
its metadata, which takes five minutes by default. Closing the connection makes it ask another
broker now. The consumer first gets all committed records, and no error, because the same situation
arises when the controllers and one follower are down, and then no other broker can serve it.
"""

from collections.abc import Iterable
from itertools import islice
from uuid import UUID

from broker.replica.manager import ReplicaManager
from klamm.common.ids import TopicId

PARTITIONS_CHECKED_MAX = 100
"""A broker that is cut off loses all its replicated partitions, so checking some is enough."""


def may_have_lost_leadership(
    replicas: ReplicaManager, partitions: Iterable[tuple[UUID | str, int]]
) -> bool:
    """Whether this broker leads one of these partitions, but may have been replaced.

    Args:
        replicas: This broker's replicas.
        partitions: The id or name of a topic, and a partition number.
    """
    for topic, index in islice(partitions, PARTITIONS_CHECKED_MAX):
        topics = replicas.image.topics
        image = topics.named(topic) if isinstance(topic, str) else topics.by_id.get(TopicId(topic))
        replica = None if image is None else replicas.partition(image.name, index)
        if replica is not None and replica.leader is not None and replica.may_be_replaced:
            return True
    return False
