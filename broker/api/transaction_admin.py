"""DescribeTransactions (key 65) and ListTransactions (key 66).

Source: KIP-664, KIP-994, KIP-1152.
"""

from broker import records_thread
from broker.api.authorization import is_authorized
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import (
    DESCRIBE,
    TOPIC,
    TRANSACTIONAL_ID,
    Api,
    Caller,
    Role,
    Rule,
    hide_unauthorized,
    on_name,
)
from broker.groups.topic_patterns import STEPS_PER_SLICE, compile_and_check, match_some
from broker.transactions.state import TransactionStatus, by_topic
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import describe_transactions, list_transactions
from klamm.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
)
from klamm.protocol.messages.list_transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
)

UNUSED_STATES = frozenset({"PrepareEpochFence", "Dead"})
"""Kafka's transient states. They are valid filters, although no transaction has them here."""

STEPS_PER_ID_MAX = 25_000_000
"""The limit on a pattern's instruction count times an id's length. Matching one id cannot be
interrupted, and producers' batches wait for the same thread."""


def describe(
    services: BrokerServices, context: RequestContext, request: DescribeTransactionsRequest
) -> DescribeTransactionsResponse:
    return DescribeTransactionsResponse(
        transaction_states=[
            _describe(services, name) for name in dict.fromkeys(request.transactional_ids)
        ]
    )


def _describe(
    services: BrokerServices, transactional_id: str
) -> describe_transactions.TransactionState:
    result = describe_transactions.TransactionState(transactional_id=transactional_id)
    try:
        partition = services.transactions.coordinator.partitions.for_key(transactional_id)
    except ApiError as error:
        result.error_code = error.code
        return result
    transaction = partition.entry(transactional_id).transaction
    if transaction is None:
        result.error_code = ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        return result
    result.transaction_state = transaction.status.title
    result.transaction_timeout_ms = transaction.timeout_ms
    result.transaction_start_time_ms = transaction.start_ms
    result.producer_id = transaction.producer_id
    result.producer_epoch = transaction.epoch
    result.topics = [
        TopicData(topic=topic, partitions=indexes)
        for topic, indexes in by_topic(transaction.partitions).items()
    ]
    return result


async def list_all(
    services: BrokerServices, context: RequestContext, request: ListTransactionsRequest
) -> ListTransactionsResponse:
    """Return the transactions that this broker coordinates, and that the client may see."""
    now_ms = services.replicas.data_clock.stamp_ms()
    state_names = {status.title for status in TransactionStatus} | UNUSED_STATES
    states = set(request.state_filters)
    producer_ids = set(map(str, request.producer_id_filters))  # See broker/collisions.py.
    entries = [
        entry
        for partition in services.transactions.coordinator.partitions.loaded()
        for entry in partition.transactions.values()
    ]
    listed = {}
    for entry in entries:
        await services.long_work.time_slices.wait()
        name = entry.transactional_id
        transaction = entry.transaction
        if (
            transaction is not None
            and (not states or transaction.status.title in states)
            and (not producer_ids or str(transaction.producer_id) in producer_ids)
            and (
                request.duration_filter < 0
                or now_ms - transaction.start_ms > request.duration_filter
            )
            and is_authorized(services, context, DESCRIBE, TRANSACTIONAL_ID, name)
        ):
            listed[name] = list_transactions.TransactionState(
                transactional_id=name,
                producer_id=transaction.producer_id,
                transaction_state=transaction.status.title,
            )
    names = list(listed)
    if request.transactional_id_pattern:
        try:
            names = await _matching(request.transactional_id_pattern, names)
        except ApiError as error:
            return ListTransactionsResponse(error_code=error.code)
    return ListTransactionsResponse(
        unknown_state_filters=[
            state_filter
            for state_filter in request.state_filters
            if state_filter not in state_names
        ],
        transaction_states=[listed[name] for name in sorted(names)],
    )


async def _matching(pattern: str, names: list[str]) -> list[str]:
    """Consume the list of names, and return those that match. This runs in the thread, because
    matching even one long transactional id can take too long for the event loop.

    Raises:
        ApiError: INVALID_REGULAR_EXPRESSION if the pattern is invalid, or too large for the longest
            name.
    """
    expression = await records_thread.run(compile_and_check, pattern)
    if expression.programsize * max(map(len, names), default=0) > STEPS_PER_ID_MAX:
        why = "the pattern is too large for the longest transactional id"
        raise ApiError(ErrorCode.INVALID_REGULAR_EXPRESSION, why)
    matching = []
    while names:
        matched, _ = await records_thread.run(match_some, expression, names, STEPS_PER_SLICE)
        matching += matched
    return matching


def _hide_topics(caller: Caller, request: object, response: DescribeTransactionsResponse) -> None:
    for state in response.transaction_states:
        hide_unauthorized(DESCRIBE, TOPIC, "topics", "topic")(caller, request, state)


APIS = (
    Api(
        ApiKey.DESCRIBE_TRANSACTIONS,
        describe,
        Rule(
            element_checks={"transactional_ids": on_name(DESCRIBE, TRANSACTIONAL_ID)},
            hide=_hide_topics,
        ),
        is_divisible=True,
        costly_array="transactional_ids",
        role=Role.TRANSACTION_COORDINATOR,
    ),
    Api(
        ApiKey.LIST_TRANSACTIONS,
        list_all,
        Rule(),
        has_large_responses=True,
    ),
)
