"""ElectLeaders (key 43), which is forwarded to the active controller. Source: KIP-183, KIP-460."""

from itertools import groupby
from operator import itemgetter

from broker.api.changes import forward_change, request_id
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import ALTER, Api, Limit, Rule, on_cluster
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.request_limits import PARTITIONS_MAX
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from klamm.v1 import admin_pb2 as pb

_TYPES = {0: pb.ELECTION_TYPE_PREFERRED, 1: pb.ELECTION_TYPE_UNCLEAN}
"""Indexed by Kafka's numbers."""


async def handle(
    services: BrokerServices, context: RequestContext, request: ElectLeadersRequest
) -> ElectLeadersResponse:
    """Elect leaders, and wait until this broker's image includes them."""
    partitions = [
        (topic_partition.topic, number)
        for topic_partition in request.topic_partitions or ()
        for number in topic_partition.partitions
    ]
    controller_request = _request(
        request, [(topic, number) for topic, number in partitions if number >= 0]
    )
    controller_request.principal = context.principal
    controller_request.request_id = request_id(context)
    unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    results = [
        (topic, PartitionResult(partition_id=number, error_code=unknown))
        for topic, number in partitions
        if number < 0  # The controllers' partition numbers are unsigned.
    ]

    async def send(timeout_ms: int) -> pb.ElectLeadersResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.elect_leaders(controller_request, timeout_ms)

    if controller_request.all or controller_request.partitions:
        response = await forward_change(services, request.timeout_ms, send)
        results += ((result.topic, _result(result)) for result in response.results)
    results.sort(key=itemgetter(0))
    return ElectLeadersResponse(
        replica_election_results=[
            ReplicaElectionResult(
                topic=topic, partition_result=[result for _, result in topic_results]
            )
            for topic, topic_results in groupby(results, key=itemgetter(0))
        ]
    )


def _request(
    request: ElectLeadersRequest, partitions: list[tuple[str, int]]
) -> pb.ElectLeadersRequest:
    if request.election_type not in _TYPES:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"unknown election type {request.election_type}")
    return pb.ElectLeadersRequest(
        election_type=_TYPES[request.election_type],
        partitions=[
            pb.PartitionReference(topic=topic, partition=number) for topic, number in partitions
        ],
        all=request.topic_partitions is None,
    )


def _result(result: pb.ElectLeaderResult) -> PartitionResult:
    return PartitionResult(
        partition_id=result.partition,
        error_code=result.error_code,
        error_message=result.error_message or None,
    )


_LIMITS = (
    Limit(PARTITIONS_MAX, "partitions", ["topic_partitions.partitions"]),
    Limit(PARTITIONS_MAX, "topics", ["topic_partitions"]),
)

APIS = (Api(ApiKey.ELECT_LEADERS, handle, Rule(on_cluster(ALTER)), is_change=True, limits=_LIMITS),)
