"""CreatePartitions (key 37), which is forwarded to the active controller. Source: KIP-195."""

from broker.api.changes import NEW_PARTITIONS_LIMITS, forward_change, mutation_charge, request_id
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import ALTER, Api, Rule, on_topic
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopicResult,
)
from klamm.v1 import admin_pb2 as pb

STRICT_VERSION = 3
"""From this version on, clients support THROTTLING_QUOTA_EXCEEDED (KIP-599)."""


async def handle(
    services: BrokerServices, context: RequestContext, request: CreatePartitionsRequest
) -> CreatePartitionsResponse:
    """Add partitions, and wait until this broker's image includes them."""
    controller_request = pb.CreatePartitionsRequest(
        topics=[
            pb.MorePartitions(
                name=topic.name,
                num_partitions=topic.count,
                assignments=[
                    pb.ReplicaAssignment(broker_ids=assignment.broker_ids)
                    for assignment in topic.assignments or ()
                ],
            )
            for topic in request.topics
        ],
        validate_only=request.validate_only,
        principal=context.principal,
        request_id=request_id(context),
        charge=mutation_charge(context, strict=context.api_version >= STRICT_VERSION),
    )

    async def send(timeout_ms: int) -> pb.CreatePartitionsResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.create_partitions(controller_request, timeout_ms)

    response = await forward_change(services, request.timeout_ms, send)
    return CreatePartitionsResponse(
        throttle_time_ms=response.throttle_time_ms,
        results=[
            CreatePartitionsTopicResult(
                name=result.name,
                error_code=result.error_code,
                error_message=result.error_message or None,
            )
            for result in response.results
        ],
    )


APIS = (
    Api(
        ApiKey.CREATE_PARTITIONS,
        handle,
        Rule(element_checks={"topics": on_topic(ALTER)}),
        is_change=True,
        resource_of=lambda topic: topic.name,
        limits=NEW_PARTITIONS_LIMITS,
    ),
)
