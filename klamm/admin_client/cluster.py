"""Describes a cluster, and unregisters its brokers.

All functions raise the errors of `KafkaClient.any`. ApiError also stands for a refusal, with the
broker's message.
"""

from klamm.admin_client.kafka_client import KafkaClient, check
from klamm.admin_client.quorum import Client
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.describe_cluster import (
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from klamm.common.protocol.messages.unregister_broker import UnregisterBrokerRequest


async def describe(client: Client, *, with_fenced: bool = False) -> DescribeClusterResponse:
    """The cluster's id, and its brokers that are not fenced, or all."""
    request = DescribeClusterRequest(include_fenced_brokers=with_fenced)
    answer: DescribeClusterResponse = await client.any(ApiKey.DESCRIBE_CLUSTER, request)
    check(answer)
    return answer


async def unregister_broker(client: KafkaClient, broker_id: int) -> None:
    """Remove a broker from the metadata."""
    check(await client.any(ApiKey.UNREGISTER_BROKER, UnregisterBrokerRequest(broker_id=broker_id)))
