"""DescribeCluster (key 60): the brokers of this cluster. Source: KIP-700, KIP-919."""

from broker.api.authorization import cluster_operations
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import Api, Rule
from broker.api.metadata_entries import controller_of
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)

BROKERS = 1
CONTROLLERS = 2
"""Kafka's endpoint types."""


def handle(
    services: BrokerServices, context: RequestContext, request: DescribeClusterRequest
) -> DescribeClusterResponse:
    """Return the brokers of the image. Controllers have no Kafka listeners, so none are
    returned."""
    if request.endpoint_type == CONTROLLERS:
        return DescribeClusterResponse(
            error_code=ErrorCode.MISMATCHED_ENDPOINT_TYPE,
            error_message=(
                "controllers have no Kafka listener in this cluster; request the broker endpoints "
                "instead"
            ),
        )
    if request.endpoint_type != BROKERS:
        return DescribeClusterResponse(
            error_code=ErrorCode.UNSUPPORTED_ENDPOINT_TYPE,
            error_message=f"unknown endpoint type {request.endpoint_type}; brokers have type 1",
        )
    image = services.image
    brokers = []
    for _, broker in sorted(image.brokers.items()):
        endpoint = broker.endpoint(context.listener)
        if endpoint is not None and (request.include_fenced_brokers or not broker.fenced):
            brokers.append(
                DescribeClusterBroker(
                    broker_id=broker.broker_id,
                    host=endpoint.host,
                    port=endpoint.port,
                    rack=broker.rack,
                    is_fenced=broker.fenced,
                )
            )
    response = DescribeClusterResponse(
        endpoint_type=BROKERS,
        cluster_id=services.cluster_id,
        controller_id=controller_of(image, services.node_id, context.listener),
        brokers=brokers,
    )
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = cluster_operations(services, context)
    if request.include_cluster_uid and image.cluster_uid is not None:
        response.cluster_uid = image.cluster_uid
    return response


APIS = (Api(ApiKey.DESCRIBE_CLUSTER, handle, Rule()),)
