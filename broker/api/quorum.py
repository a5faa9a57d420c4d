"""The quorum and membership APIs, which are forwarded to the active controller.

These are DescribeQuorum (key 55), UnregisterBroker (64), AddRaftVoter (80) and RemoveRaftVoter
(81).
"""

from broker.api.changes import forward_change, request_id
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import ALTER, DESCRIBE, Api, Limit, Rule, on_cluster
from broker.api.error_responses import code_of
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.request_limits import PARTITIONS_MAX
from klamm.controller_client import kafka_quorum
from klamm.metadata.topic_names import METADATA_TOPIC
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse
from klamm.protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    PartitionData,
    RequestTopicData,
    TopicData,
)
from klamm.protocol.messages.remove_raft_voter import (
    RemoveRaftVoterRequest,
    RemoveRaftVoterResponse,
)
from klamm.protocol.messages.unregister_broker import (
    UnregisterBrokerRequest,
    UnregisterBrokerResponse,
)
from klamm.v1 import admin_pb2 as pb

LISTENERS_MAX = 1_000
"""The maximum number of listeners of a new voter. The controllers' own limit is lower."""

TIMEOUT_MS = 30_000
"""These requests have no timeout; this is Kafka's default `request.timeout.ms`."""


async def describe_quorum(
    services: BrokerServices, context: RequestContext, request: DescribeQuorumRequest
) -> DescribeQuorumResponse:
    """Return the state of the quorum, as the active controller reports it (KIP-595). If there is
    none, the error is REQUEST_TIMED_OUT, as in Kafka, and its message says what to do."""
    requested = [
        (topic.topic_name, partition.partition_index)
        for topic in request.topics
        for partition in topic.partitions
    ]
    if requested != [(METADATA_TOPIC, 0)]:
        return DescribeQuorumResponse(topics=list(map(_unknown_topic_result, request.topics)))
    try:
        quorum = await services.controllers.describe_quorum_by_leader()
    except KlammError as error:
        raise ApiError(code_of(error), str(error)) from error
    return kafka_quorum.describe_response(quorum)


def _unknown_topic_result(topic: RequestTopicData) -> TopicData:
    code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    partitions = [
        PartitionData(partition_index=partition.partition_index, error_code=code)
        for partition in topic.partitions
    ]
    return TopicData(topic_name=topic.topic_name, partitions=partitions)


async def unregister_broker(
    services: BrokerServices, context: RequestContext, request: UnregisterBrokerRequest
) -> UnregisterBrokerResponse:
    """Unregister a broker, and wait until this broker's image does not include it any more."""
    controller_request = pb.UnregisterBrokerRequest(
        broker_id=request.broker_id, principal=context.principal, request_id=request_id(context)
    )

    async def send(timeout_ms: int) -> pb.UnregisterBrokerResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.unregister_broker(controller_request, timeout_ms)

    await forward_change(services, TIMEOUT_MS, send)
    return UnregisterBrokerResponse()


async def add_raft_voter(
    services: BrokerServices, context: RequestContext, request: AddRaftVoterRequest
) -> AddRaftVoterResponse:
    """Make a controller a voter (KIP-853)."""
    controller_request = kafka_quorum.add_request(request)
    timeout_ms = request.timeout_ms or TIMEOUT_MS
    await _change_voters(services, request.cluster_id, timeout_ms, controller_request)
    return AddRaftVoterResponse()


async def remove_raft_voter(
    services: BrokerServices, context: RequestContext, request: RemoveRaftVoterRequest
) -> RemoveRaftVoterResponse:
    """Demote a voter to an observer (KIP-853)."""
    controller_request = kafka_quorum.remove_request(request)
    await _change_voters(services, request.cluster_id, TIMEOUT_MS, controller_request)
    return RemoveRaftVoterResponse()


async def _change_voters(
    services: BrokerServices,
    cluster_id: str | None,
    timeout_ms: int,
    controller_request: pb.ChangeVotersRequest,
) -> None:
    if cluster_id not in (None, services.cluster_id):
        raise ApiError(ErrorCode.INCONSISTENT_CLUSTER_ID, "The request is for another cluster")

    async def send(timeout_ms: int) -> pb.ChangeVotersResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.change_voters(controller_request, timeout_ms)

    await forward_change(services, timeout_ms, send)


APIS = (
    Api(
        ApiKey.ADD_RAFT_VOTER,
        add_raft_voter,
        Rule(on_cluster(ALTER)),
        limits=[Limit(LISTENERS_MAX, "listeners", ["listeners"])],
    ),
    Api(ApiKey.REMOVE_RAFT_VOTER, remove_raft_voter, Rule(on_cluster(ALTER))),
    Api(
        ApiKey.DESCRIBE_QUORUM,
        describe_quorum,
        Rule(on_cluster(DESCRIBE)),
        limits=[Limit(PARTITIONS_MAX, "topics and partitions", ["topics", "topics.partitions"])],
    ),
    Api(ApiKey.UNREGISTER_BROKER, unregister_broker, Rule(on_cluster(ALTER))),
)
