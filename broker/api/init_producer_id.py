"""InitProducerId (key 22): assigns an id and epoch to an idempotent or transactional producer.

Any broker can serve a request without a transactional id. It uses a block of ids that it allocated
in advance, so this keeps working for a while when the controllers are unreachable. A request with a
transactional id goes to the transaction coordinator, which fences earlier producers that used the
same id.

Source: KIP-98, KIP-360.
"""

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import TOPIC, TRANSACTIONAL_ID, WRITE, Api, Caller, Role, Rule
from broker.replica.producer_state import ProducerEpoch
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.metadata.access import AclOperation
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.init_producer_id import (
    InitProducerIdRequest,
    InitProducerIdResponse,
)

WAIT_MS = 5_000
"""How long to wait for a block of ids. Clients' request timeouts are at least 30 s."""

FENCED_VERSION = 4
"""From this version on, clients support PRODUCER_FENCED."""

NO_PRODUCER = ProducerEpoch(-1, -1)


async def handle(
    services: BrokerServices, context: RequestContext, request: InitProducerIdRequest
) -> InitProducerIdResponse:
    if request.transactional_id is not None:
        return await _init_transactional(services, context, request, request.transactional_id)
    # As in Kafka, always return a new id with epoch 0, because nothing proves that the producer
    # owned the old id.
    try:
        producer_id = await services.producer_ids.next_id(WAIT_MS)
    except KlammError:
        # Clients retry this error in every version.
        return _error_response(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
    return InitProducerIdResponse(producer_id=producer_id, producer_epoch=0)


async def _init_transactional(
    services: BrokerServices,
    context: RequestContext,
    request: InitProducerIdRequest,
    transactional_id: str,
) -> InitProducerIdResponse:
    expected = ProducerEpoch(request.producer_id, request.producer_epoch)
    if not transactional_id or (expected != NO_PRODUCER and -1 in expected):
        return _error_response(ErrorCode.INVALID_REQUEST)
    services.transactions.connections.note(context.connection, transactional_id)
    try:
        producer = await services.transactions.coordinator.init_producer_id(
            transactional_id,
            None if expected == NO_PRODUCER else expected,
            request.transaction_timeout_ms,
        )
    except ApiError as error:
        is_fenced = error.code is ErrorCode.PRODUCER_FENCED
        needs_legacy_code = is_fenced and context.api_version < FENCED_VERSION
        return _error_response(
            ErrorCode.INVALID_PRODUCER_EPOCH if needs_legacy_code else error.code
        )
    return InitProducerIdResponse(producer_id=producer.producer_id, producer_epoch=producer.epoch)


def _error_response(code: ErrorCode) -> InitProducerIdResponse:
    return InitProducerIdResponse(error_code=code, producer_epoch=-1)


def _may_produce(caller: Caller, request: InitProducerIdRequest) -> ErrorCode:
    if request.transactional_id is not None:
        return caller.check(WRITE, TRANSACTIONAL_ID, request.transactional_id)
    if caller.authorizer.allows_any(caller.requester, WRITE, TOPIC):
        return ErrorCode.NONE
    return caller.check(AclOperation.IDEMPOTENT_WRITE)


APIS = (
    Api(ApiKey.INIT_PRODUCER_ID, handle, Rule(_may_produce), role=Role.TRANSACTION_COORDINATOR),
)
