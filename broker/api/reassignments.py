"""AlterPartitionReassignments (key 45) and ListPartitionReassignments (key 46).

Reassignments are read from this broker's image. Changes are sent to the active controller. Source:
KIP-455.
"""

from collections.abc import Iterable

from broker import collisions
from broker.api.changes import forward_change, request_id
from broker.api.context import BrokerServices, RequestContext, in_thread
from broker.api.declaration import ALTER, DESCRIBE, Api, Rule, on_cluster
from klamm.metadata.image import MetadataImage, PartitionImage, TopicImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from klamm.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from klamm.v1 import admin_pb2 as pb
from klamm.v1 import records_pb2


async def alter(
    services: BrokerServices, context: RequestContext, request: AlterPartitionReassignmentsRequest
) -> AlterPartitionReassignmentsResponse:
    """Change reassignments, and wait until this broker's image includes them."""
    controller_request = _request(request)
    controller_request.principal = context.principal
    controller_request.request_id = request_id(context)

    async def send(timeout_ms: int) -> pb.AlterPartitionReassignmentsResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.alter_partition_reassignments(
            controller_request, timeout_ms
        )

    response = await forward_change(services, request.timeout_ms, send)
    results = (
        ReassignablePartitionResponse(
            partition_index=result.partition,
            error_code=result.error_code,
            error_message=result.error_message or None,
        )
        for result in response.results
    )
    return AlterPartitionReassignmentsResponse(
        allow_replication_factor_change=request.allow_replication_factor_change,
        responses=[
            ReassignableTopicResponse(
                name=topic.name, partitions=[next(results) for _ in topic.partitions]
            )
            for topic in request.topics
        ],
    )


def _request(request: AlterPartitionReassignmentsRequest) -> pb.AlterPartitionReassignmentsRequest:
    controller_request = pb.AlterPartitionReassignmentsRequest(
        keep_replication_factor=not request.allow_replication_factor_change
    )
    for topic in request.topics:
        for partition in topic.partitions:
            reassignment = controller_request.partitions.add(
                topic=topic.name, partition=partition.partition_index
            )
            if partition.replicas is not None:
                reassignment.replicas.CopyFrom(
                    records_pb2.BrokerList(broker_ids=partition.replicas)
                )
    return controller_request


def list_all(
    image: MetadataImage, context: RequestContext, request: ListPartitionReassignmentsRequest
) -> ListPartitionReassignmentsResponse:
    """Return the ongoing reassignments of the requested partitions, or of all."""
    topics = image.topics
    reassignments: list[OngoingTopicReassignment] = []
    if request.topics is None:
        reassignments += (_ongoing(topic, topic.partitions) for topic in topics)
    for requested in request.topics or ():
        topic = topics.named(requested.name)
        if topic is not None:
            count = len(topic.partitions)
            numbers = (
                partition_index
                for partition_index in collisions.distinct(requested.partition_indexes)
                if 0 <= partition_index < count
            )
            reassignments.append(_ongoing(topic, (topic.partitions[number] for number in numbers)))
    return ListPartitionReassignmentsResponse(
        topics=[topic for topic in reassignments if topic.partitions]
    )


def _ongoing(topic: TopicImage, partitions: Iterable[PartitionImage]) -> OngoingTopicReassignment:
    return OngoingTopicReassignment(
        name=topic.name,
        partitions=[
            OngoingPartitionReassignment(
                partition_index=partition.partition,
                replicas=list(partition.replicas),
                adding_replicas=list(partition.adding_to_target),
                removing_replicas=list(partition.removing),
            )
            for partition in partitions
            if partition.is_reassigning
        ],
    )


APIS = (
    Api(
        ApiKey.ALTER_PARTITION_REASSIGNMENTS,
        alter,
        Rule(on_cluster(ALTER)),
        is_change=True,
        is_divisible=True,
    ),
    Api(
        ApiKey.LIST_PARTITION_REASSIGNMENTS,
        in_thread(list_all),
        Rule(on_cluster(DESCRIBE)),
        has_large_responses=True,
    ),
)
