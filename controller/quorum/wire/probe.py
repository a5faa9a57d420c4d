"""Checks which controller responds at an endpoint, and which features it supports.

This is done before an endpoint is written to the log. A wrong endpoint there would isolate the
voter, and cause an election if it is the leader.
"""

import grpc.aio

from controller.quorum.state_machine import Peer
from controller.quorum.wire.peers import Connect
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.config.listeners import format_address
from klamm.metadata.codec import features_from_proto
from klamm.metadata.features import Supported
from klamm.metadata.records import Endpoint
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import quorum_pb2_grpc as pb_grpc

PROBE_MS = 5_000
"""The maximum time to wait for a probe's response."""


async def check_endpoint(
    connect: Connect, *, cluster_id: str, voter: NodeId, endpoint: Endpoint, timeout_ms: int
) -> None:
    """Check that the controller at `endpoint` is `voter` and belongs to this cluster.

    Raises:
        ApiError: REQUEST_TIMED_OUT if no controller responds, INCONSISTENT_CLUSTER_ID if it belongs
            to a different cluster, or INVALID_REQUEST if it has a different node id.
    """
    address = format_address(endpoint.host, endpoint.port)
    response = await _describe_quorum(connect, address, timeout_ms)
    _check_response(response, cluster_id, voter, address)


async def supported_by(
    connect: Connect, *, cluster_id: str, peer: Peer, timeout_ms: int
) -> Supported:
    """Ask a voter which features it supports.

    Raises:
        ApiError: See `check_endpoint`.
    """
    response = await _describe_quorum(connect, peer.address, timeout_ms)
    _check_response(response, cluster_id, peer.node_id, peer.address)
    return features_from_proto(response.responder_features)


async def has_metadata(connect: Connect, *, cluster_id: str, address: str, timeout_ms: int) -> bool:
    """Whether a controller of this cluster responds at `host:port`, and its log is not empty."""
    try:
        response = await _describe_quorum(connect, address, timeout_ms)
    except ApiError:
        return False
    return response.cluster_id == cluster_id and response.responder_log_end_offset > 0


async def _describe_quorum(
    connect: Connect, address: str, timeout_ms: int
) -> pb.DescribeQuorumResponse:
    timeout_ms = max(1, min(PROBE_MS, timeout_ms))
    channel = connect(address)
    try:
        stub: pb_grpc.QuorumServiceAsyncStub = pb_grpc.QuorumServiceStub(channel)
        request = pb.DescribeQuorumRequest()
        return await stub.DescribeQuorum(request, timeout=timeout_ms / 1_000)
    except grpc.aio.AioRpcError as error:
        raise ApiError(
            ErrorCode.REQUEST_TIMED_OUT,
            f"no controller responded at {address} ({error.code().name}, within {timeout_ms} ms)",
        ) from error
    finally:
        await channel.close()


def _check_response(
    response: pb.DescribeQuorumResponse, cluster_id: str, voter: NodeId, address: str
) -> None:
    if response.cluster_id != cluster_id:
        raise ApiError(
            ErrorCode.INCONSISTENT_CLUSTER_ID,
            f"{address} belongs to a controller of another cluster, {response.cluster_id!r}",
        )
    if response.responder_id != voter:
        raise ApiError(
            ErrorCode.INVALID_REQUEST,
            f"{address} belongs to controller {response.responder_id}, not to {voter}",
        )
