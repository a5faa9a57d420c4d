"""Describes the quorum of controllers, and changes its voters."""

from collections.abc import Iterable
from typing import NamedTuple, Protocol
from uuid import UUID

from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import Request, Response
from klamm.protocol.messages.add_raft_voter import AddRaftVoterRequest, Listener
from klamm.protocol.messages.describe_cluster import DescribeClusterRequest
from klamm.protocol.messages.describe_quorum import (
    PartitionData,
    ReplicaState,
)
from klamm.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from klamm_tools.admin_client.kafka_client import DESCRIBE_QUORUM, check

TIMEOUT_MS = 30_000


class Client(Protocol):
    """`KafkaClient`, or `quorum_by_grpc.GrpcQuorumClient`."""

    async def any(self, request: Request[Response]) -> Response: ...


class Quorum(NamedTuple):
    cluster_id: str
    state: PartitionData
    listeners: dict[int, list[Listener]]
    """The controllers' listeners, by node id. Empty if the brokers do not know them."""

    @property
    def leader(self) -> ReplicaState:
        """The state of the active controller. `describe` has checked that it is a voter."""
        return next(
            voter for voter in self.state.current_voters if voter.replica_id == self.state.leader_id
        )


async def describe(client: Client) -> Quorum:
    """Describe the quorum. Raises the errors of `KafkaClient.any`, and ApiError if the quorum has
    no leader or the user may not see it."""
    cluster = await client.any(DescribeClusterRequest())
    check(cluster)
    response = await client.any(DESCRIBE_QUORUM)
    check(response)
    state = response.topics[0].partitions[0]
    check(state)
    if all(voter.replica_id != state.leader_id for voter in state.current_voters):
        raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, "The quorum has no leader. Try again.")
    listeners = {
        node.node_id: [
            Listener(name=listener.name, host=listener.host, port=listener.port)
            for listener in node.listeners
        ]
        for node in response.nodes
    }
    return Quorum(cluster.cluster_id, state, listeners)


async def add_voter(
    client: Client, node_id: int, directory_id: UUID, listeners: Iterable[Listener]
) -> None:
    """Make a controller a voter. Raises the errors of `KafkaClient.any`, and ApiError."""
    request = AddRaftVoterRequest(
        cluster_id=None,
        timeout_ms=TIMEOUT_MS,
        voter_id=node_id,
        voter_directory_id=directory_id,
        listeners=list(listeners),
    )
    check(await client.any(request))


async def remove_voter(client: Client, node_id: int, directory_id: UUID) -> None:
    """Demote a voter to an observer. Raises the errors of `KafkaClient.any`, and ApiError."""
    request = RemoveRaftVoterRequest(
        cluster_id=None, voter_id=node_id, voter_directory_id=directory_id
    )
    check(await client.any(request))
