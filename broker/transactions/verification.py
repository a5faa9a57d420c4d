"""Checks with the coordinator that a partition is part of a transaction before writing (KIP-890).

Without this check, a delayed batch from a finished transaction would open a new transaction that
nobody ever ends. That hanging transaction would block read_committed consumers forever.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from broker.coordination.led_partitions import coordinator_of
from broker.peers import Peers
from broker.replica.manager import ReplicaManager
from broker.replica.producer_state import ProducerEpoch, in_transaction, last_marker_offset
from broker.transactions.coordinator import TRANSACTIONS_TOPIC, TransactionCoordinator
from broker.transactions.state import by_topic
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset, TopicPartition
from klamm.config.broker import BrokerConfig
from klamm.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from klamm.protocol.schema import ZERO_UUID

ADD_PARTITIONS_VERSION = 5
"""Version of AddPartitionsToTxn between brokers."""

REPLACED_CHECK_S = 0.25
"""How often a leader that waits for the coordinator checks whether it may have been replaced."""

PartitionErrors = dict[TopicPartition, ErrorCode]

VerificationResults = Mapping[TopicPartition, Offset | ApiError]
"""For each partition either the error for the producer, or the argument `verification_guard` of
`Partition.append_as_leader`."""

_PRODUCER_ERRORS = {
    ErrorCode.PRODUCER_FENCED: ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.CONCURRENT_TRANSACTIONS: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.NOT_COORDINATOR: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
}
"""Maps the coordinator's error codes to those that the producer gets. A plain retry uses
COORDINATOR_LOAD_IN_PROGRESS, because the other codes would make it look for its group's
coordinator."""


@dataclass
class _Queue:
    """The batches of one producer epoch that wait for verification. It exists while any do."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Ensures that they are appended in the order in which they arrived."""
    is_fenced: bool = False
    """Whether the coordinator has fenced this epoch. That is permanent, so the remaining batches
    are refused without asking again, which would cost the coordinator a commit for each."""


class TransactionVerifier:
    """Verifies transactional batches on one broker."""

    def __init__(
        self,
        config: BrokerConfig,
        replicas: ReplicaManager,
        coordinator: TransactionCoordinator,
        peers: Peers,
    ) -> None:
        self._node_id = config.node_id
        self._dynamic = config.dynamic
        self._replicas = replicas
        self._coordinator = coordinator
        self._peers = peers
        self._queues = WeakValueDictionary[tuple[str, ProducerEpoch], _Queue]()
        """By transactional id and producer epoch, so that no producer waits behind its zombies."""

    def is_needed(self, producer: ProducerEpoch, partition: TopicPartition) -> bool:
        """Whether the producer's open transaction has no records in this partition yet. If it does,
        the coordinator need not be asked."""
        replica = self._replicas.partition(partition.topic, partition.partition)
        return replica is not None and not in_transaction(replica.producers.table, *producer)

    async def verify(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Iterable[TopicPartition],
        *,
        adds_partitions: bool,
    ) -> VerificationResults:
        """Whether the producer may write to these partitions, which this broker leads.

        If callers append right after this returns, without another `await`, the batches of one
        producer epoch are appended in the order of the calls.

        Args:
            transactional_id: The producer's transactional id.
            producer: The producer id and epoch in the batches.
            partitions: The partitions that it wants to write to.
            adds_partitions: Whether to add any missing partitions to the transaction
                (transaction version 2).
        """
        queue = self._queues.setdefault((transactional_id, producer), _Queue())
        async with queue.lock:
            partitions = list(partitions)
            last_ends = self._last_ends(producer, partitions)
            unverified = [
                topic_partition
                for topic_partition in last_ends
                if self.is_needed(producer, topic_partition)
            ]
            if not unverified or not (
                adds_partitions or self._dynamic.transaction_partition_verification_enable
            ):
                return last_ends
            if queue.is_fenced:
                codes = dict.fromkeys(unverified, ErrorCode.INVALID_PRODUCER_EPOCH)
            else:
                codes = await self._call_coordinator(
                    transactional_id, producer, unverified, adds_partitions
                )
                queue.is_fenced = ErrorCode.INVALID_PRODUCER_EPOCH in codes.values()
            if adds_partitions:
                # The coordinator may have completed the previous transaction first, whose markers
                # have moved the ends. Late batches of this transaction are refused by their epoch.
                last_ends = self._last_ends(producer, partitions)
            errors = {
                topic_partition: code
                for topic_partition, code in codes.items()
                if code is not ErrorCode.NONE
            }
            return {
                **last_ends,
                **{
                    topic_partition: _verification_error(code, topic_partition)
                    for topic_partition, code in errors.items()
                },
            }

    def _last_ends(
        self, producer: ProducerEpoch, partitions: Iterable[TopicPartition]
    ) -> dict[TopicPartition, Offset]:
        last_ends: dict[TopicPartition, Offset] = {}
        for topic_partition in partitions:
            replica = self._replicas.partition(topic_partition.topic, topic_partition.partition)
            if replica is not None:
                last_ends[topic_partition] = last_marker_offset(
                    replica.producers.table, producer.producer_id
                )
        return last_ends

    async def _call_coordinator(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: list[TopicPartition],
        adds_partitions: bool,
    ) -> PartitionErrors:
        """Ask the coordinator. Returns for each partition NONE, or the error code for the
        producer."""
        coordinator = coordinator_of(transactional_id, TRANSACTIONS_TOPIC, self._replicas.image)
        try:
            if coordinator == self._node_id:
                if adds_partitions:
                    codes = await self._coordinator.add_partitions(
                        transactional_id, producer, partitions, 2
                    )
                else:
                    codes = await self._coordinator.verify_partitions(
                        transactional_id, producer, partitions
                    )
            else:
                async with self._while_leading(partitions):
                    codes = await self._call_peer(
                        coordinator, transactional_id, producer, partitions, adds_partitions
                    )
        except ApiError as error:
            codes = dict.fromkeys(partitions, error.code)
        except OSError:
            codes = dict.fromkeys(partitions, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return {
            topic_partition: _PRODUCER_ERRORS.get(code, code)
            for topic_partition, code in codes.items()
        }

    @asynccontextmanager
    async def _while_leading(self, partitions: list[TopicPartition]) -> AsyncIterator[None]:
        """End the block if this broker leads these partitions, but may have been replaced. When it
        is cut off, the producer would otherwise wait for `replica.socket.timeout.ms`.

        Raises:
            TimeoutError: The block was ended.
        """
        loop = asyncio.get_running_loop()
        timeout = asyncio.timeout(None)
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer
            replicas = (
                self._replicas.partition(*topic_partition) for topic_partition in partitions
            )
            if all(replica and replica.leader and replica.may_be_replaced for replica in replicas):
                timeout.reschedule(loop.time())
            else:
                timer = loop.call_later(REPLACED_CHECK_S, check)

        timer = loop.call_later(REPLACED_CHECK_S, check)
        try:
            async with timeout:
                yield
        finally:
            timer.cancel()

    async def _call_peer(
        self,
        coordinator: NodeId,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: list[TopicPartition],
        adds_partitions: bool,
    ) -> PartitionErrors:
        topic_ids = self._replicas.image.topics.by_name
        request = AddPartitionsToTxnRequest(
            transactions=[
                AddPartitionsToTxnTransaction(
                    transactional_id=transactional_id,
                    producer_id=producer.producer_id,
                    producer_epoch=producer.epoch,
                    verify_only=not adds_partitions,
                    topics=[
                        AddPartitionsToTxnTopic(
                            name=topic, partitions=indexes, topic_id=topic_ids.get(topic, ZERO_UUID)
                        )
                        for topic, indexes in by_topic(partitions).items()
                    ],
                )
            ]
        )
        response = await self._peers.send(coordinator, ADD_PARTITIONS_VERSION, request)
        if response.error_code:
            raise ApiError(ErrorCode(response.error_code), "the coordinator rejected the request")
        return {
            TopicPartition(topic.name, result.partition_index): ErrorCode(
                result.partition_error_code
            )
            for transaction in response.results_by_transaction
            for topic in transaction.topic_results
            for result in topic.results_by_partition
        }

    def close(self) -> None:
        self._peers.close()


def _verification_error(code: ErrorCode, partition: TopicPartition) -> ApiError:
    if code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
        return ApiError(code, "the transaction coordinator is not available yet")
    return ApiError(code, f"{partition} is not in the producer's open transaction")
