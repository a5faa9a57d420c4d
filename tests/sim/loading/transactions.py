"""Random requests for transactional ids, with both transaction versions."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import count
from typing import Any

from broker.advanced_clock import AdvancedClock
from broker.moments import next_moment
from broker.replica.producer_state import EPOCH_MAX, TRANSACTION_V2, Marker, ProducerEpoch
from broker.transactions.coordinator import TRANSACTIONS_TOPIC, TransactionCoordinator
from broker.transactions.state import COMPLETE
from klamm.common.ids import TopicPartition
from tests.sim.loading.world import State, Step, World

TRANSACTIONAL_IDS = ("a", "b", "größe")
PARTITIONS = [TopicPartition(topic, index) for topic in "tu" for index in range(2)]
WEEK_MS = 7 * 86_400_000


class TransactionsWorld(World):
    """Also stands in for the source of producer ids, and for the partitions that get markers."""

    topic = TRANSACTIONS_TOPIC

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._producer_ids = count(1)
        self._markers_arrive = asyncio.Event()
        self._coordinator = self._make_coordinator()

    def _make_coordinator(self) -> TransactionCoordinator:
        markers: Any = _Markers(self._markers_arrive)
        clock = AdvancedClock(self.clock)
        return TransactionCoordinator(
            self.broker.config, self.broker.replicas, clock, self, markers
        )

    async def next_id(self, timeout_ms: int) -> int:
        return next(self._producer_ids)

    async def load(self) -> None:
        self._markers_arrive.clear()  # Otherwise, the successor would complete transactions.
        self._coordinator.partitions.close()
        self._coordinator = self._make_coordinator()
        self._coordinator.partitions.on_metadata_change(self.broker.image)
        (partition,) = self._coordinator.partitions
        await partition.load_task

    async def end_round(self) -> None:
        """Prepared transactions stay as they are, because their markers are held back."""

    def state(self) -> State:
        entries = self._coordinator.partitions.for_index(0).transactions
        return {(name, "transaction"): entry.transaction for name, entry in entries.items()}

    def steps(self) -> Mapping[Step, int]:
        return {
            self._begin: 4,
            self._add: 8,
            self._end: 6,
            self._deliver_markers: 5,
            self._use_up_epochs: 2,
            self._wait: 2,
        }

    def _some_producer(self) -> tuple[str, ProducerEpoch]:
        """Return a transactional id with its current producer, or sometimes the previous one."""
        name = self.random.choice(TRANSACTIONAL_IDS)
        known = self._coordinator.partitions.for_index(0).entry(name).transaction
        if known is None:
            return name, ProducerEpoch(0, 0)
        if known.previous_producer is not None and self.random.random() < 0.2:
            return name, known.previous_producer
        return name, known.producer

    def _some_version(self) -> int:
        return self.random.choice((0, TRANSACTION_V2))

    async def _begin(self) -> None:
        name, producer = self._some_producer()
        previous = self.random.choice((None, producer))
        timeout_ms = self.random.choice((5_000, 60_000))
        await self.send(self._coordinator.init_producer_id(name, previous, timeout_ms))

    async def _add(self) -> None:
        name, producer = self._some_producer()
        partitions = self.random.sample(PARTITIONS, 2)
        await self.send(
            self._coordinator.add_partitions(name, producer, partitions, self._some_version())
        )

    async def _end(self) -> None:
        name, producer = self._some_producer()
        is_commit = self.random.random() < 0.6
        version = self._some_version()
        await self.send(
            self._coordinator.end_transaction(name, producer, is_commit, version, next_moment())
        )

    async def _deliver_markers(self) -> None:
        self._markers_arrive.set()
        await self.settle()
        self._markers_arrive.clear()

    async def _use_up_epochs(self) -> None:
        """Skip the 32,000 transactions after which a producer needs a new id."""
        partition = self._coordinator.partitions.for_index(0)

        async def write() -> None:
            entry = await partition.wait_until_changeable(self.random.choice(TRANSACTIONAL_IDS))
            if entry.transaction is not None and entry.transaction.status in COMPLETE:
                last = replace(entry.transaction, epoch=EPOCH_MAX - 1)
                await partition.execute(entry, entry.transition_to(last))

        await self.send(write())

    async def _wait(self) -> None:
        """Let transactions time out, or transactional ids expire."""
        self.clock.now_ms += self.random.choice((1_000, 10_000, WEEK_MS))
        await self.send(self._coordinator._abort_all_timed_out())
        await self.send(self._coordinator._delete_expired_ids())


class _Markers:
    """Stands in for `MarkerSender`."""

    def __init__(self, arrive: asyncio.Event) -> None:
        self._arrive = arrive

    async def send(self, marker: Marker, partitions: Iterable[TopicPartition]) -> None:
        await self._arrive.wait()
