"""Lists, describes and aborts transactions.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    ProducerState,
    TopicRequest,
)
from klamm.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    TransactionState,
)
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm.protocol.messages.list_transactions import ListTransactionsRequest
from klamm.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from klamm_tools.admin_client.kafka_client import (
    Address,
    CoordinatorType,
    KafkaClient,
    Topics,
    by_partition,
    by_topic,
    check,
    error_of,
)

TERMINATION_TIMEOUT_MS = 60_000
"""The transaction timeout of a transactional id that `terminate` creates."""


class TransactionListing(NamedTuple):
    transactional_id: str
    coordinator: int
    producer_id: int
    state: str


class HangingTransaction(NamedTuple):
    """An open transaction that no coordinator knows about."""

    partition: TopicPartition
    producer: ProducerState


async def list_transactions(
    client: KafkaClient,
    *,
    producer_ids: Iterable[int] = (),
    duration_ms: int = -1,
    pattern: str | None = None,
) -> list[TransactionListing]:
    """The transactional ids of all coordinators, each with its current or last transaction.

    Args:
        client: The cluster.
        producer_ids: Only these. Empty: all.
        duration_ms: Only transactions that have been open for longer. Negative: all.
        pattern: Only transactional ids that match this regular expression.
    """
    request = ListTransactionsRequest(
        state_filters=[],
        producer_id_filters=list(producer_ids),
        duration_filter=duration_ms,
        transactional_id_pattern=pattern,
    )
    listings = []
    responses = await client.send_to_all(lambda _: request)
    for broker_id, response in responses.items():
        if response.error_code:
            raise error_of(
                response.error_code,
                f"ListTransactions request sent to broker {broker_id} failed with an unexpected "
                "exception",
            )
        listings += [
            TransactionListing(
                state.transactional_id, broker_id, state.producer_id, state.transaction_state
            )
            for state in response.transaction_states
        ]
    return sorted(listings)


async def describe(client: KafkaClient, transactional_id: str) -> TransactionState:
    """The current or last transaction.

    Raises:
        ApiError: TRANSACTIONAL_ID_NOT_FOUND.
    """
    try:
        state = await client.send_to_coordinator(
            CoordinatorType.TRANSACTION,
            transactional_id,
            DescribeTransactionsRequest(transactional_ids=[transactional_id]),
            lambda response: response.transaction_states[0],
        )
    except ApiError as error:
        if error.code is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
            raise error_of(
                error.code,
                f"DescribeTransactions request for transactionalId `{transactional_id}` failed "
                "because the ID could not be found",
            ) from None
        raise
    return state


async def terminate(client: KafkaClient, transactional_id: str) -> None:
    """Abort the transaction if one is open, and fence the producer."""
    request = InitProducerIdRequest(
        transactional_id=transactional_id, transaction_timeout_ms=TERMINATION_TIMEOUT_MS
    )
    kind = CoordinatorType.TRANSACTION
    await client.send_to_coordinator(kind, transactional_id, request, lambda response: response)


async def producers(
    client: KafkaClient, partitions: Collection[TopicPartition], broker: Address | None = None
) -> dict[TopicPartition, list[ProducerState]]:
    """Return the producers that each partition remembers.

    Args:
        client: The cluster.
        partitions: The partitions to check, which may belong to any topics.
        broker: The replica to ask; by default, the leader.
    """

    def request(topics: Topics) -> DescribeProducersRequest:
        return DescribeProducersRequest(
            topics=[
                TopicRequest(name=name, partition_indexes=indexes)
                for name, indexes in topics.items()
            ]
        )

    if broker is None:
        results = await client.send_to_leaders(
            partitions, request, lambda response: by_partition(response.topics)
        )
    else:
        topics = by_topic(partitions)
        result = await client.send(broker, request(topics))
        results = by_partition(result.topics)
    for partition_response in results.values():
        check(partition_response)
    return {
        partition: partition_response.active_producers
        for partition, partition_response in results.items()
    }


async def producer_at(
    client: KafkaClient, partition: TopicPartition, start_offset: int
) -> ProducerState:
    """The producer whose transaction begins at this offset.

    Raises:
        ApiError: There is none.
    """
    for producer in (await producers(client, [partition]))[partition]:
        if producer.current_txn_start_offset == start_offset >= 0:
            return producer
    raise ApiError(
        ErrorCode.INVALID_TXN_STATE,
        f"Could not find any open transactions starting at offset {start_offset} on partition "
        f"{partition}",
    )


async def abort_at(client: KafkaClient, partition: TopicPartition, producer: ProducerState) -> None:
    """Abort a producer's transaction in this partition only, because its coordinator does not know
    it."""

    def request(topics: Topics) -> WriteTxnMarkersRequest:
        marker = WritableTxnMarker(
            producer_id=producer.producer_id,
            producer_epoch=producer.producer_epoch,
            coordinator_epoch=max(0, producer.coordinator_epoch),
            topics=[
                WritableTxnMarkerTopic(name=name, partition_indexes=indexes)
                for name, indexes in topics.items()
            ],
        )
        return WriteTxnMarkersRequest(markers=[marker])

    results = await client.send_to_leaders(
        [partition], request, lambda response: by_partition(response.markers[0].topics)
    )
    check(results[partition])


async def hanging(
    client: KafkaClient,
    partitions: Collection[TopicPartition],
    before_ms: int,
    broker: Address | None = None,
) -> list[HangingTransaction]:
    """Find the open transactions that have written nothing since `before_ms`, and that no
    coordinator will end.

    Args:
        client: The cluster.
        partitions: The partitions to check, which may belong to any topics.
        before_ms: In milliseconds since the Unix epoch.
        broker: The replica to ask; by default, the leader.
    """
    idle_transactions = [
        HangingTransaction(partition, producer)
        for partition, active_producers in (await producers(client, partitions, broker)).items()
        for producer in active_producers
        if producer.current_txn_start_offset >= 0 and producer.last_timestamp < before_ms
    ]
    if not idle_transactions:
        return []
    # A coordinator knows an open transaction's partitions, and after it ends, those that have no
    # marker yet.
    known: set[tuple[int, str, int]] = set()

    async def add_partitions(listed: TransactionListing) -> None:
        state = await describe(client, listed.transactional_id)
        known.update(
            (listed.producer_id, topic.topic, partition)
            for topic in state.topics
            for partition in topic.partitions
        )

    producer_ids = {transaction.producer.producer_id for transaction in idle_transactions}
    listings = await list_transactions(client, producer_ids=producer_ids)
    await client.job.for_each(listings, "describing transactions", add_partitions)
    return [
        transaction
        for transaction in idle_transactions
        if (transaction.producer.producer_id, *transaction.partition) not in known
    ]
