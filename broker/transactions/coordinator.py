"""The transaction coordinator of a broker.

It is responsible for the transactional ids whose partition of `__transaction_state` this broker
leads. `state` decides how a request changes a transactional id. The new state is committed to the
partition before the request is answered, and a refusal is confirmed before it is sent (see
`broker.coordination.confirmation`).
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from typing import Protocol

from broker.advanced_clock import AdvancedClock
from broker.coordination import late_requests
from broker.coordination.confirmation import FINAL_TRANSACTION_ERRORS
from broker.coordination.coordinated_partition import Entry, Work
from broker.coordination.led_partitions import LedPartitions
from broker.coordination.memory import ENTRY_BYTES, PARTITION_BYTES, CoordinatorMemory, Owner
from broker.coordination.record_writer import tombstone_batches
from broker.moments import Moment
from broker.replica.manager import ReplicaManager
from broker.replica.producer_state import TRANSACTION_V2, ProducerEpoch
from broker.replica.roles import TopicsDelta
from broker.transactions import state
from broker.transactions.markers import MarkerSender
from broker.transactions.producer_connections import ProducerConnections
from broker.transactions.state import Transaction, TransactionStatus
from broker.transactions.transaction_partition import TransactionEntry, TransactionPartition
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.ids import TopicPartition
from klamm.common.time_slices import TimeSlices
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import MetadataImage
from klamm.storage.record_batch import NO_PRODUCER_ID
from klamm.telemetry.logs import logger

_log = logger(__name__)

TRANSACTIONS_TOPIC = "__transaction_state"

PRODUCER_ID_TIMEOUT_MS = 5_000
"""How long a request waits for a new producer id. Less than clients' request timeouts, which are
usually 30 s."""

PartitionErrors = dict[TopicPartition, ErrorCode]


class ProducerIdSource(Protocol):
    """Allocates producer ids, each only once in the cluster; implemented by
    `broker.control.producer_ids`."""

    async def next_id(self, timeout_ms: int) -> int:
        """A new producer id.

        Raises:
            UnreachableError: None was left, and no controller allocated more in time.
        """
        ...


class TransactionCoordinator:
    """The transaction coordinator of one broker."""

    def __init__(
        self,
        config: BrokerConfig,
        replicas: ReplicaManager,
        clock: AdvancedClock,
        producer_ids: ProducerIdSource,
        markers: MarkerSender,
    ) -> None:
        self._config = config
        self._clock = clock
        self._producer_ids = producer_ids
        self._markers = markers
        self._time_slices = TimeSlices()
        self.connections = ProducerConnections()
        self.partitions = LedPartitions(
            TRANSACTIONS_TOPIC,
            replicas,
            lambda partition: TransactionPartition(
                partition, replicas.purgatory, clock, markers, self.connections
            ),
        )
        self.memory = CoordinatorMemory("transaction", self._sizes, config.dynamic)

    def _sizes(self) -> Iterator[int]:
        for partition in self.partitions:
            for entry in list(partition.transactions.values()):
                count = 0 if entry.transaction is None else len(entry.transaction.partitions)
                yield ENTRY_BYTES + len(entry.transactional_id) + PARTITION_BYTES * count

    def publish(self, delta: TopicsDelta, image: MetadataImage) -> None:
        """Start coordinating the partitions that this broker now leads, and stop coordinating those
        that it no longer leads."""
        topics = (*delta.topics_changed.values(), *delta.topics_removed.values())
        if any(topic.name == TRANSACTIONS_TOPIC for topic in topics):
            self.partitions.on_metadata_change(image)

    # Requests. All may raise ApiError: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS,
    # COORDINATOR_NOT_AVAILABLE or CONCURRENT_TRANSACTIONS, and those of the functions in `state`.

    async def init_producer_id(
        self, transactional_id: str, expected: ProducerEpoch | None, timeout_ms: int
    ) -> ProducerEpoch:
        """InitProducerId: initialize a producer with this transactional id. An open transaction of
        an earlier producer is aborted first."""
        if not 0 < timeout_ms <= self._config.transaction_max_timeout_ms:
            raise ApiError(
                ErrorCode.INVALID_TRANSACTION_TIMEOUT,
                f"transaction.timeout.ms={timeout_ms} exceeds "
                f"transaction.max.timeout.ms={self._config.transaction_max_timeout_ms}",
            )
        partition = self.partitions.for_key(transactional_id)
        if transactional_id not in partition.transactions:
            self.memory.reserve(ENTRY_BYTES + len(transactional_id), Owner.NEW)
        entry, new_id = await self._prepare_new_epoch(partition, transactional_id)
        while (
            entry.transaction is not None and entry.transaction.status is TransactionStatus.ONGOING
        ):
            if expected is not None:
                async with partition.confirming_final_errors():
                    state.check_expected_producer(entry.transaction, expected)
            fenced = state.fence_producer(entry.transaction, new_id, self._clock.wall_ms())
            await partition.execute(entry, entry.transition_to(fenced))
            entry, new_id = await self._prepare_new_epoch(partition, transactional_id)
        async with partition.confirming_final_errors():
            initialized = state.init_producer(
                entry.transaction, expected, timeout_ms, new_id, self._clock.wall_ms()
            )
        return await partition.execute(entry, entry.transition_to(initialized))

    async def add_partitions(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        partitions: Iterable[TopicPartition],
        version: int,
        connection: Moment | None = None,
    ) -> PartitionErrors:
        """AddPartitionsToTxn: add partitions to the producer's transaction. `version` is its
        transaction version, and `connection` is set if the producer itself sends the request."""
        partitions = frozenset(partitions)
        partition = self.partitions.for_key(transactional_id)
        entry = await partition.wait_until_changeable(transactional_id)
        existing = frozenset() if entry.transaction is None else entry.transaction.partitions
        now_ms = self._clock.wall_ms()
        async with partition.confirming_final_errors():
            added = state.add_partitions(entry.transaction, producer, partitions, version, now_ms)
        self.memory.reserve(PARTITION_BYTES * len(partitions - existing), Owner.EXISTING)
        await partition.execute(entry, entry.transition_to(added), connection)
        return dict.fromkeys(partitions, ErrorCode.NONE)

    async def verify_partitions(
        self, transactional_id: str, producer: ProducerEpoch, partitions: Iterable[TopicPartition]
    ) -> PartitionErrors:
        """Whether the partitions belong to the producer's open transaction. Returns an error code
        for each."""
        partition = self.partitions.for_key(transactional_id)
        entry = await partition.wait_for_committed_entry(transactional_id)
        async with partition.confirming_final_errors():
            codes = {
                name: state.check_partition(entry.transaction, producer, name)
                for name in partitions
            }
        if not FINAL_TRANSACTION_ERRORS.isdisjoint(codes.values()):
            await partition.confirm()
        return codes

    async def end_transaction(
        self,
        transactional_id: str,
        producer: ProducerEpoch,
        is_commit: bool,
        version: int,
        connection: Moment,
    ) -> ProducerEpoch:
        """EndTxn: commit or abort. Returns once the decision is committed, with the producer id and
        epoch to use from now on. May also raise LateRequestError."""
        partition = self.partitions.for_key(transactional_id)
        entry, new_id = await self._prepare_new_epoch(partition, transactional_id)
        now_ms = self._clock.wall_ms()
        async with partition.confirming_final_errors():
            ended = state.end_transaction(
                entry.transaction, producer, is_commit, version, new_id, now_ms
            )
        if version < TRANSACTION_V2 and entry.start is not None:
            late_requests.check_end(entry.start, connection)
        if ended is entry.transaction and version < TRANSACTION_V2:
            # This looks like a retry. But these producers keep their epoch, so it may also be the
            # end of a later transaction that only the next coordinator knows about.
            await partition.confirm()
            return ended.producer
        return await partition.execute(entry, entry.transition_to(ended))

    async def _prepare_new_epoch(
        self, partition: TransactionPartition, transactional_id: str
    ) -> tuple[TransactionEntry, int]:
        """Wait until the state may be changed. Returns the state, and an unused producer id if the
        next epoch needs one, or else NO_PRODUCER_ID."""
        entry = await partition.wait_until_changeable(transactional_id)
        if entry.transaction is not None and not state.is_last_epoch(entry.transaction.epoch):
            return entry, NO_PRODUCER_ID
        try:
            new_id = await self._producer_ids.next_id(PRODUCER_ID_TIMEOUT_MS)
        except KlammError as error:
            why = f"failed to allocate producer ids: {error}"
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, why) from error
        return await partition.wait_until_changeable(transactional_id), new_id

    # Lifecycle.

    async def run(self) -> None:
        """Abort transactions that have timed out, and delete transactional ids that have expired,
        until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._run_timeouts(), name="transaction timeouts")
            tasks.create_task(self._expire_ids(), name="transactional id expiration")
            tasks.create_task(self.memory.run(), name="memory of transactional ids")

    async def _run_timeouts(self) -> None:
        interval_ms = self._config.transaction_abort_timed_out_transaction_cleanup_interval_ms
        while True:
            await asyncio.sleep(interval_ms / 1_000)
            await self._abort_all_timed_out()

    async def _abort_all_timed_out(self) -> "list[asyncio.Task[None]]":
        """Returns the tasks that abort them."""
        return [
            partition.run(self._abort_timed_out(partition, transactional_id))
            async for partition, timed_out_ids in self._find_due(
                self._is_timed_out, "abort a timed-out transaction"
            )
            for transactional_id in timed_out_ids
        ]

    def _is_timed_out(self, entry: TransactionEntry) -> bool:
        """A wrong clock cannot keep a transaction open: the time since this coordinator has
        learned of it counts too."""
        if entry.transaction is None or entry.start is None:
            return False
        start_ms = entry.transaction.start_ms
        by_clock_ms = self._clock.expiry_ms() + self._clock.added_to_timers.since(start_ms)
        by_duration_ms = start_ms + self._clock.monotonic_ms() - entry.learned_ms
        return state.is_timed_out(entry.transaction, max(by_clock_ms, by_duration_ms))

    async def expire_now(self) -> None:
        """After a test has advanced the clock, abort timed-out transactions and wait until they
        complete. Then delete expired transactional ids."""
        for partition in self.partitions:
            await asyncio.wait([partition.load_task])
        if abort_tasks := await self._abort_all_timed_out():
            await asyncio.wait(abort_tasks)
        if completions := [
            entry.completion for _, entry, _ in self._all_transactions() if entry.completion
        ]:
            await asyncio.wait(completions)
        await self._delete_expired_ids()

    async def _abort_timed_out(
        self, partition: TransactionPartition, transactional_id: str
    ) -> None:
        await self._time_slices.wait()
        try:
            entry, new_id = await self._prepare_new_epoch(partition, transactional_id)
            if entry.transaction is not None and self._is_timed_out(entry):
                fenced = state.fence_producer(entry.transaction, new_id, self._clock.wall_ms())
                await partition.execute(entry, entry.transition_to(fenced))
                _log.info(
                    "transaction aborted: it timed out",
                    transactional_id=transactional_id,
                    timeout_ms=fenced.timeout_ms,
                )
        except ApiError:
            return  # Tried again after the next interval.
        except Exception as error:
            entry = partition.entry(transactional_id)
            partition.isolate(error, "abort a timed-out transaction", entry, transactional_id)

    async def abort(self, transactional_id: str) -> None:
        """Abort this id's open transaction, if there is one, as if it had timed out.

        Raises:
            ApiError: As for requests.
        """
        partition = self.partitions.for_key(transactional_id)
        entry = partition.transactions.get(transactional_id)
        if (
            entry is not None
            and entry.transaction is not None
            and entry.transaction.status is TransactionStatus.ONGOING
        ):
            entry, new_id = await self._prepare_new_epoch(partition, transactional_id)
            if (
                entry.transaction is not None
                and entry.transaction.status is TransactionStatus.ONGOING
            ):
                fenced = state.fence_producer(entry.transaction, new_id, self._clock.wall_ms())
                await partition.execute(entry, entry.transition_to(fenced))

    async def _expire_ids(self) -> None:
        interval_ms = self._config.transaction_remove_expired_transaction_cleanup_interval_ms
        while True:
            await asyncio.sleep(interval_ms / 1_000)
            await self._delete_expired_ids()

    async def _delete_expired_ids(self) -> None:
        async for partition, expired_ids in self._find_due(
            self._is_expired, "expire a transactional id"
        ):
            tombstones = [(transactional_id, None) for transactional_id in expired_ids]
            with suppress(ApiError):  # Tried again after the next interval.
                partition.write(Entry(), tombstones)  # Nobody waits for them.

    def _is_expired(self, entry: TransactionEntry) -> bool:
        if (transaction := entry.transaction) is None:
            return False
        added_ms = self._clock.added_to_data.since(transaction.last_update_ms)
        now_ms = self._clock.expiry_ms() + added_ms
        return state.is_expired(transaction, now_ms, self._config.transactional_id_expiration_ms)

    async def _find_due(
        self, is_due: Callable[[TransactionEntry], bool], work: Work
    ) -> AsyncIterator[tuple[TransactionPartition, list[str]]]:
        """Yield the transactional ids for which `work` is due, checking a few hundred per turn."""
        for partition in self.partitions.loaded():
            for batch_ids in tombstone_batches(list(partition.transactions), str):
                await self._time_slices.wait()
                if not partition.is_leader:
                    break
                due_ids = []
                for entry in filter(None, map(partition.transactions.get, batch_ids)):
                    try:
                        if is_due(entry):
                            due_ids.append(entry.transactional_id)
                    except Exception as error:
                        partition.isolate(error, work, entry, entry.transactional_id)
                yield partition, due_ids

    def _all_transactions(self) -> list[tuple[TransactionPartition, TransactionEntry, Transaction]]:
        return [
            (partition, entry, entry.transaction)
            for partition in self.partitions.loaded()
            for entry in partition.transactions.values()
            if entry.transaction is not None
        ]

    async def close(self) -> None:
        self.partitions.close()
        await self._markers.close()
