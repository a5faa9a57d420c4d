"""DescribeCluster (key 60), versions 0-2: the nodes of a cluster (KIP-700)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    FIRST_OWN_TAG,
    ZERO_UUID,
    Bool,
    Int8,
    Int16,
    Int32,
    String,
    Uuid,
    array,
    message,
    wire,
)


@message
class DescribeClusterRequest(Request["DescribeClusterResponse"]):
    api_key = ApiKey.DESCRIBE_CLUSTER

    include_cluster_authorized_operations: Bool = False
    endpoint_type: Int8 = wire("1+", default=1)
    include_fenced_brokers: Bool = wire("2+", default=False)
    include_cluster_uid: Bool = wire("0+", default=False, tag=FIRST_OWN_TAG)
    """Klamm's own: asks for `cluster_uid` in the response."""


@message
class DescribeClusterBroker:
    broker_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None
    is_fenced: Bool = wire("2+", default=False)


@message
class DescribeClusterResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    endpoint_type: Int8 = wire("1+", default=1)
    cluster_id: String = ""
    controller_id: Int32 = -1
    brokers: list[DescribeClusterBroker] = array()
    cluster_authorized_operations: Int32 = -2147483648
    cluster_uid: Uuid = wire("0+", default=ZERO_UUID, tag=FIRST_OWN_TAG)
    """Klamm's own: tells clusters with the same cluster id apart (decision 70)."""
