"""Describes a cluster, changes its feature levels, and unregisters its brokers.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request.
"""

from collections.abc import Mapping

from klamm.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from klamm.protocol.messages.describe_cluster import (
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from klamm.protocol.messages.unregister_broker import UnregisterBrokerRequest
from klamm.protocol.messages.update_features import FeatureUpdateKey, UpdateFeaturesRequest
from klamm_tools.admin_client.kafka_client import KafkaClient, check
from klamm_tools.admin_client.quorum import Client


async def describe(client: Client, *, with_fenced: bool = False) -> DescribeClusterResponse:
    """Return the cluster's id and its brokers, including fenced ones only if `with_fenced`."""
    request = DescribeClusterRequest(include_fenced_brokers=with_fenced)
    response = await client.any(request)
    check(response)
    return response


async def unregister_broker(client: KafkaClient, broker_id: int) -> None:
    """Remove a broker from the metadata."""
    check(await client.any(UnregisterBrokerRequest(broker_id=broker_id)))


async def describe_features(client: Client) -> ApiVersionsResponse:
    """The feature levels that a node supports, and those that are finalized."""
    request = ApiVersionsRequest(client_software_name="klamm", client_software_version="1")
    response = await client.any(request)
    check(response)
    return response


async def update_features(
    client: Client, levels: Mapping[str, int], upgrade_type: int, *, validate_only: bool
) -> None:
    """Finalize these levels. `upgrade_type` is Kafka's number: 1 for an upgrade, 2 for a safe
    downgrade, 3 for an unsafe one."""
    updates = [
        FeatureUpdateKey(feature=name, max_version_level=level, upgrade_type=upgrade_type)
        for name, level in levels.items()
    ]
    request = UpdateFeaturesRequest(feature_updates=updates, validate_only=validate_only)
    response = await client.any(request)
    check(response)
    for result in response.results:
        check(result)
