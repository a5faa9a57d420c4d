"""Finds the latest leader epoch of a partition that any reachable node knows of.

An acknowledged write does not prove that the broker is still the leader. A broker that is isolated
while it is the only in-sync replica keeps acknowledging writes, even after an unclean election has
replaced it. Its log looks complete, but will be truncated as soon as it reconnects.
"""

import asyncio
from collections.abc import Awaitable
from contextlib import closing

from klamm.common.errors import KlammError
from klamm.common.ids import NO_EPOCH, TopicPartition
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.kafka_client import by_partition
from klamm_tools.verify import quorum_probe
from klamm_tools.verify.topic import Topic

TIMEOUT_S = 3.0
"""A node that takes longer is left out, because the user may have left it frozen or cut off."""


async def latest_leader_epoch(
    topic: Topic, partition: int, controllers: ControllerApi | None
) -> int:
    """Ask every broker and the quorum. Returns NO_EPOCH if none of them responds."""
    queries = [
        _epoch_from_broker(server, topic, partition) for server in topic.brokers.servers.split(",")
    ]
    if controllers is not None:
        queries.append(_epoch_from_quorum(controllers, topic, partition))
    return max(await asyncio.gather(*map(_epoch_or_unknown, queries)))


async def _epoch_from_broker(server: str, topic: Topic, partition: int) -> int:
    with closing(topic.client([server], TIMEOUT_S)) as client:
        metadata = await client.metadata([topic.name])
    described = by_partition(metadata.topics).get(TopicPartition(topic.name, partition))
    return NO_EPOCH if described is None else int(described.leader_epoch)


async def _epoch_from_quorum(controllers: ControllerApi, topic: Topic, partition: int) -> int:
    response = await quorum_probe.read(controllers, topic.name, round(TIMEOUT_S * 1_000))
    epochs = {
        described.partition: described.leader_epoch
        for described_topic in response.topics
        for described in described_topic.partitions
    }
    return epochs.get(partition, NO_EPOCH)


async def _epoch_or_unknown(query: Awaitable[int]) -> int:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await query
    except (KlammError, TimeoutError):
        return NO_EPOCH
