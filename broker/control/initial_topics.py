"""Creates the topics listed in `klamm.create.topics` before the broker serves clients.

    missing in the image ─▶ CreateTopics at the controller ─▶ in the image: serve
             ▲                       └─ too few brokers yet, or no controller ─┐
             └───────────────────────────── RETRY_S ───────────────────────────┘

This way, no client can auto-create one of these topics with the wrong partition count. Several
brokers may list the same topics. The first broker creates them, and the others find that they
already exist.
"""

import asyncio
from collections.abc import Sequence
from typing import Protocol

from klamm.common.errors import ErrorCode, KlammError, StartError
from klamm.common.ids import Offset
from klamm.config.initial_topics import KEY, MIN_BROKERS_KEY, InitialTopic
from klamm.metadata.image import MetadataImage
from klamm.telemetry.logs import logger
from klamm.v1 import admin_pb2 as pb

RETRY_S = 0.05
REQUEST_TIMEOUT_MS = 10_000

_log = logger(__name__)


class TopicCreator(Protocol):
    """The part of ControllerClient that is used here."""

    async def create_topics(
        self, request: pb.CreateTopicsRequest, timeout_ms: int = ...
    ) -> pb.CreateTopicsResponse: ...


class Metadata(Protocol):
    """The part of MetadataLoader that is used here."""

    image: MetadataImage

    async def wait_for(self, offset: Offset, timeout_ms: int) -> None: ...


async def create(
    topics: Sequence[InitialTopic],
    controllers: TopicCreator,
    metadata: Metadata,
    timeout_ms: int,
    *,
    min_brokers: int = 1,
) -> None:
    """Create those that do not exist, and return when all of them are in the image.

    They are created only once `min_brokers` brokers are unfenced, because a broker that joins later
    would not be the preferred leader of any partition.

    Raises:
        StartError: A topic is refused, or there are too few brokers after `timeout_ms`.
    """
    logged_reason = reason = ""
    try:
        async with asyncio.timeout(timeout_ms / 1_000):
            while missing_topics := [
                topic for topic in topics if topic.name not in metadata.image.topics.by_name
            ]:
                if reason:
                    await asyncio.sleep(RETRY_S)
                active_count = sum(broker.active for broker in metadata.image.brokers.values())
                if active_count < min_brokers:
                    reason = (
                        f"{MIN_BROKERS_KEY} is {min_brokers}, but the number of unfenced brokers "
                        f"is {active_count}"
                    )
                else:
                    reason = await _try_create(missing_topics, controllers, metadata)
                if reason and reason != logged_reason:
                    _log.info("waiting until the topics can be created", reason=reason)
                    logged_reason = reason
    except TimeoutError:
        raise StartError(f"{KEY}: not created within {timeout_ms:,} ms: {reason}.") from None


async def _try_create(
    topics: Sequence[InitialTopic], controllers: TopicCreator, metadata: Metadata
) -> str:
    """Make one attempt. Returns why another is needed, or an empty string."""
    request = pb.CreateTopicsRequest(
        topics=map(_to_new_topic, topics), timeout_ms=REQUEST_TIMEOUT_MS
    )
    try:
        response = await controllers.create_topics(request, REQUEST_TIMEOUT_MS)
        await metadata.wait_for(Offset(response.committed_offset), REQUEST_TIMEOUT_MS)
    except KlammError as error:
        return str(error)
    reason = ""
    for result in response.results:
        match ErrorCode(result.error_code):
            case ErrorCode.NONE | ErrorCode.TOPIC_ALREADY_EXISTS:
                pass
            case ErrorCode.INVALID_REPLICATION_FACTOR:  # More brokers may register soon.
                reason = f"{result.name}: {result.error_message}"
            case code:
                raise StartError(f"{KEY}: {result.name}: {result.error_message} ({code.name}).")
    return reason


def _to_new_topic(topic: InitialTopic) -> pb.NewTopic:
    policy = topic.cleanup_policy
    return pb.NewTopic(
        name=topic.name,
        num_partitions=topic.partitions,
        replication_factor=topic.replicas,
        configs={} if policy is None else {"cleanup.policy": policy},
    )
