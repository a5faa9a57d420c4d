"""Creates topics on demand.

A regular topic is created when a client requests its metadata and `auto.create.topics.enable` is
set. An internal topic is created when a client first needs a coordinator.

    Metadata(orders) ─▶ not in the image ─▶ UNKNOWN_TOPIC_OR_PARTITION at once; the client retries
                                └─▶ CreateTopics at the controller

As in Kafka, if the creation fails, the reason appears only in the broker's log.
"""

import asyncio
from functools import partial

from broker.api.changes import mutation_charge
from broker.api.context import BrokerServices, RequestContext
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.common.errors import ErrorCode, KlammError
from klamm.common.ids import Offset
from klamm.config.broker import BrokerConfig
from klamm.config.dynamic_keys import MIN_INSYNC
from klamm.metadata.image import MetadataImage
from klamm.metadata.replication import (
    SAFE_REPLICATION_FACTOR,
    default_min_insync,
    replication_factor,
)
from klamm.protocol.api import ApiKey
from klamm.security.principals import ANONYMOUS
from klamm.telemetry.logs import RateLimitedLogger, logger
from klamm.v1 import admin_pb2 as pb

_failures = RateLimitedLogger(logger(__name__))

CREATIONS_MAX = 100
"""The maximum number of topics being created at a time. Clients retry for any others."""

CREATE_TIMEOUT_MS = 10_000

RESPONSE_WAIT_MS = 500
"""How long a client waits for an internal topic. Short, because clients retry by themselves."""


def create_in_background(
    services: BrokerServices, names: list[str], context: RequestContext | None
) -> None:
    """Create topics in the background, except those that are being created already.

    Args:
        context: The client whose quota is charged for the creation, or None for no quota.
    """
    creations = services.creations
    for name in names:
        if name not in creations and len(creations) < CREATIONS_MAX:
            task = asyncio.create_task(_create(services, name, context), name=f"create {name}")
            creations[name] = task
            task.add_done_callback(partial(_on_creation_done, creations, name))


async def ensure_internal_topic(services: BrokerServices, name: str) -> None:
    """Create an internal topic if it is missing, and wait a short time for it."""
    if services.image.topics.named(name) is None:
        create_in_background(services, [name], None)
        if creation := services.creations.get(name):
            await asyncio.wait([creation], timeout=RESPONSE_WAIT_MS / 1_000)


def _on_creation_done(creations: dict[str, "asyncio.Task[None]"], name: str, _: object) -> None:
    del creations[name]


def _new_topic(config: BrokerConfig, image: MetadataImage, name: str) -> pb.NewTopic:
    if name == TRANSACTIONS_TOPIC:
        return _new_transactions_topic(config, image)
    if name != OFFSETS_TOPIC:
        return pb.NewTopic(
            name=name,
            num_partitions=config.num_partitions,
            replication_factor=replication_factor(config.default_replication_factor, image),
        )
    return pb.NewTopic(
        name=name,
        num_partitions=config.offsets_topic_num_partitions,
        replication_factor=replication_factor(config.offsets_topic_replication_factor, image),
        configs={
            "cleanup.policy": "compact",
            "compression.type": "producer",
            "segment.bytes": str(config.offsets_topic_segment_bytes),
        },
    )


def _new_transactions_topic(config: BrokerConfig, image: MetadataImage) -> pb.NewTopic:
    factor = replication_factor(config.transaction_state_log_replication_factor, image)
    configs = {
        "cleanup.policy": "compact",
        "compression.type": "uncompressed",
        "segment.bytes": str(config.transaction_state_log_segment_bytes),
        "unclean.leader.election.enable": "false",
    }
    if config.transaction_state_log_min_isr is not None:
        configs[MIN_INSYNC] = str(config.transaction_state_log_min_isr)
    elif factor >= SAFE_REPLICATION_FACTOR:
        # As in Kafka, a cluster-wide minimum of 1 does not apply to transactions.
        configs[MIN_INSYNC] = str(default_min_insync(factor))
    return pb.NewTopic(
        name=TRANSACTIONS_TOPIC,
        num_partitions=config.transaction_state_log_num_partitions,
        replication_factor=factor,
        configs=configs,
    )


async def _create(services: BrokerServices, name: str, context: RequestContext | None) -> None:
    config = services.config
    request = pb.CreateTopicsRequest(
        topics=[_new_topic(config, services.image, name)],
        timeout_ms=CREATE_TIMEOUT_MS,
        principal=ANONYMOUS,
        request_id=f"auto-create by broker {config.node_id}, {ApiKey.METADATA.name}",
    )
    if context is not None:
        request.principal = context.principal
        request.charge.CopyFrom(mutation_charge(context, strict=True))
    try:
        response = await services.controllers.create_topics(request, CREATE_TIMEOUT_MS)
        (result,) = response.results
        if result.error_code == pb.ERROR_CODE_NONE:
            committed_offset = Offset(response.committed_offset)
            await services.metadata.wait_for(committed_offset, CREATE_TIMEOUT_MS)
    except (KlammError, TimeoutError) as error:
        _failures.warning("failed to create topic", topic=name, reason=error)
        return
    code = ErrorCode(result.error_code)
    if code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
        _failures.warning(
            "failed to create topic", topic=name, error=code.name, reason=result.error_message
        )
