"""Converts between Kafka's quorum messages and the controllers' gRPC messages.

Brokers and `kafka-metadata-quorum --bootstrap-controller` use these conversions.
"""

from collections.abc import Iterable
from uuid import UUID

from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.topic_names import METADATA_TOPIC
from klamm.protocol.messages.add_raft_voter import AddRaftVoterRequest
from klamm.protocol.messages.describe_quorum import (
    DescribeQuorumResponse,
    Listener,
    Node,
    PartitionData,
    ReplicaState,
    TopicData,
)
from klamm.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from klamm.protocol.schema import ZERO_UUID
from klamm.v1 import quorum_pb2
from klamm.v1.admin_pb2 import ChangeVotersRequest
from klamm.v1.records_pb2 import Endpoint, Voter


def add_request(request: AddRaftVoterRequest) -> ChangeVotersRequest:
    """The change that AddRaftVoter asks for, without a timeout.

    Raises:
        ApiError: The request has no listener.
    """
    if not request.listeners:
        raise ApiError(ErrorCode.INVALID_REQUEST, "No endpoints for the new voter")
    listener = request.listeners[0]
    voter = Voter(
        voter_id=request.voter_id,
        directory_id=request.voter_directory_id.bytes,
        endpoint=Endpoint(name=listener.name, host=listener.host, port=listener.port),
    )
    # As in Kafka, a controller that was removed can be added again.
    return ChangeVotersRequest(add=voter, readmit=True)


def remove_request(request: RemoveRaftVoterRequest) -> ChangeVotersRequest:
    """The change that RemoveRaftVoter asks for, without a timeout."""
    voter = Voter(voter_id=request.voter_id, directory_id=request.voter_directory_id.bytes)
    return ChangeVotersRequest(remove=voter)


def describe_response(quorum: quorum_pb2.DescribeQuorumResponse) -> DescribeQuorumResponse:
    """Kafka's response for the leader's description of the quorum.

    As in Kafka, a node with both roles is listed once, as a controller. An observer with a voter's
    id would suggest that the controller's disk was replaced.
    """
    replicas = (*quorum.current_voters, *quorum.observers)
    controllers = {replica.node_id for replica in replicas if not replica.is_reader}
    observers = [
        observer
        for observer in quorum.observers
        if not (observer.is_reader and observer.node_id in controllers)
    ]
    state = PartitionData(
        error_message="",
        leader_id=quorum.leader_id,
        leader_epoch=quorum.leader_epoch,
        high_watermark=quorum.high_watermark,
        current_voters=_states(quorum.current_voters),
        observers=_states(observers),
    )
    nodes = [
        Node(
            node_id=voter.voter_id,
            listeners=[
                Listener(
                    name=voter.endpoint.name, host=voter.endpoint.host, port=voter.endpoint.port
                )
            ],
        )
        for voter in quorum.voters
    ]
    return DescribeQuorumResponse(
        error_message="",
        topics=[TopicData(topic_name=METADATA_TOPIC, partitions=[state])],
        nodes=nodes,
    )


def _states(replicas: Iterable[quorum_pb2.ReplicaState]) -> list[ReplicaState]:
    return [
        ReplicaState(
            replica_id=replica.node_id,
            replica_directory_id=UUID(bytes=replica.directory_id)
            if replica.directory_id
            else ZERO_UUID,
            log_end_offset=replica.log_end_offset,
            last_fetch_timestamp=replica.last_fetch_timestamp_ms,
            last_caught_up_timestamp=replica.last_caught_up_timestamp_ms,
        )
        for replica in replicas
    ]
