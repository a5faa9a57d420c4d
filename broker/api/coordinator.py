"""FindCoordinator (key 10): the broker that coordinates a group or a transactional id.

Each group id or transactional id is hashed to a partition of `__consumer_offsets` or
`__transaction_state`. That partition's leader is the coordinator. Each of these topics is created
when a request first needs it.

A broker that is cut off from the cluster would send clients to an old coordinator forever. So it
does not name itself if it may have been replaced, and closes the connection, which makes the client
ask another broker.
"""

from collections.abc import Awaitable

from broker.api import auto_create, stale_leader
from broker.api.context import BrokerServices, RequestContext, RespondAndClose
from broker.api.declaration import DESCRIBE, Api, Caller, Rule
from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.common.errors import ErrorCode
from klamm.metadata.access import AclResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.find_coordinator import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)

BATCHED_KEYS_VERSION = 4
"""The first version in which a request can contain several keys (KIP-699)."""

GROUP = 0
TRANSACTION = 1

TOPICS = {GROUP: OFFSETS_TOPIC, TRANSACTION: TRANSACTIONS_TOPIC}


def handle(
    services: BrokerServices, context: RequestContext, request: FindCoordinatorRequest
) -> FindCoordinatorResponse | Awaitable[FindCoordinatorResponse]:
    if request.key_type == TRANSACTION and request.key:
        services.transactions.connections.note(context.connection, request.key)
    topic = TOPICS.get(request.key_type)
    has_keys = request.key or request.coordinator_keys  # Without keys, no ACL was checked.
    if not has_keys or topic is None or services.image.topics.named(topic) is not None:
        return _respond(services, context, request)
    return _create_topic_and_respond(topic, services, context, request)


async def _create_topic_and_respond(
    topic: str, services: BrokerServices, context: RequestContext, request: FindCoordinatorRequest
) -> FindCoordinatorResponse:
    await auto_create.ensure_internal_topic(services, topic)
    return _respond(services, context, request)


def _respond(
    services: BrokerServices, context: RequestContext, request: FindCoordinatorRequest
) -> FindCoordinatorResponse:
    is_batched = context.api_version >= BATCHED_KEYS_VERSION
    keys = request.coordinator_keys if is_batched else [request.key]
    coordinators = [_coordinator(services, context, request.key_type, key) for key in keys]
    response = (
        FindCoordinatorResponse(coordinators=coordinators)
        if is_batched
        else _single_key_response(coordinators[0])
    )
    failed_keys = (coordinator.key for coordinator in coordinators if coordinator.error_code)
    if any(_may_be_replaced(services, request.key_type, key) for key in failed_keys):
        raise RespondAndClose(response)
    return response


def _may_be_replaced(services: BrokerServices, key_type: int, key: str) -> bool:
    """Whether this broker is the coordinator by its own metadata, but may have been replaced."""
    topic = services.image.topics.named(TOPICS.get(key_type, ""))
    if topic is None:
        return False
    index = partition_of(key, len(topic.partitions))
    return stale_leader.may_have_lost_leadership(services.replicas, [(topic.name, index)])


def _single_key_response(coordinator: Coordinator) -> FindCoordinatorResponse:
    return FindCoordinatorResponse(
        error_code=coordinator.error_code,
        error_message=coordinator.error_message,
        node_id=coordinator.node_id,
        host=coordinator.host,
        port=coordinator.port,
    )


def _coordinator(
    services: BrokerServices, context: RequestContext, key_type: int, key: str
) -> Coordinator:
    name = TOPICS.get(key_type)
    if name is None:
        return _error_result(key, ErrorCode.INVALID_REQUEST, f"unknown coordinator type {key_type}")
    image = services.image
    topic = image.topics.named(name)
    if topic is None:
        return _error_result(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{name} is being created")
    leader = topic.partitions[partition_of(key, len(topic.partitions))].leader
    if leader == services.node_id and _may_be_replaced(services, key_type, key):
        why = "this broker has no session with the controllers, and may have been replaced"
        return _error_result(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, why)
    broker = image.brokers.get(leader)
    endpoint = None if broker is None else broker.endpoint(context.listener)
    if broker is None or endpoint is None or broker.fenced:
        return _error_result(
            key, ErrorCode.COORDINATOR_NOT_AVAILABLE, "the coordinator's partition has no leader"
        )
    return Coordinator(key=key, node_id=leader, host=endpoint.host, port=endpoint.port)


def _error_result(key: str, code: ErrorCode, message: str) -> Coordinator:
    return Coordinator(key=key, node_id=-1, port=-1, error_code=code, error_message=message)


def _may_find(caller: Caller, request: FindCoordinatorRequest) -> ErrorCode:
    """Authorize requests up to version 3, which contain a single key."""
    return _may_find_key(caller, request.key) if request.key else ErrorCode.NONE


def _may_find_key(caller: Caller, key: str) -> ErrorCode:
    is_group = caller.request.key_type != TRANSACTION
    kind = AclResourceType.GROUP if is_group else AclResourceType.TRANSACTIONAL_ID
    return caller.check(DESCRIBE, kind, key)


APIS = (
    Api(
        ApiKey.FIND_COORDINATOR,
        handle,
        Rule(_may_find, element_checks={"coordinator_keys": _may_find_key}),
        is_divisible=True,
    ),
)
