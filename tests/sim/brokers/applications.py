"""Clients with transactions: `Writer` writes numbers, `Application` copies them, `Reader` reads the
copies.

topic in ── read_committed, from the group's offset ──▶ a copy into every partition of topic out
                                                        + the committed offset, in one transaction
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.replica.producer_state import ProducerEpoch
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from klamm.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from klamm.protocol.messages.end_txn import EndTxnRequest
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from klamm.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from klamm.storage.records import NewRecord
from tests.sim.brokers.client import AGAIN_S, Client, Codes, Read, RefusedError, top_code
from tests.sim.brokers.world import PARTITIONS

if TYPE_CHECKING:
    from tests.sim.brokers.copies import Copies
    from tests.sim.brokers.world import BrokersWorld

IN = "in"
OUT = "out"
TRANSACTION_TIMEOUT_MS = 3_000
PAUSE_S_MAX = 2.0
"""Maximum pause of a writer, in seconds; so long that it writes during the whole run."""

THINKS_S_MAX = 0.02
"""Maximum pause between two transactions; so short that one may begin while the last is being
completed."""

REBALANCES = 0.5
"""Share of the commits after which an application fetches its committed offset, as after a
rebalance. After an abort, it always does."""

STEADY_PAUSE_S_MAX = 2.5
"""Maximum pause between two transactions of `SteadyCommitter`; long enough for a failover."""

HASTY = 12
"""Number of transactions of `EarlyAbort`."""

HURRIED = 40
"""Number of transactions of `PartitionsAtOnce`."""

FENCED = frozenset({ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH})

ENDED = FENCED | {ErrorCode.INVALID_TXN_STATE, ErrorCode.TRANSACTION_ABORTABLE}
"""The errors with which a producer learns that its transaction was ended by somebody else."""


class Transactional(Client):
    """What clients with transactions or consumer groups have in common."""

    async def coordinate(
        self, topic: str, name: str, key: ApiKey, version: int, message: object, codes: Codes
    ) -> Any:
        """Like `settle`, for a request to the coordinator of a group or a transactional id."""
        index = partition_of(name, PARTITIONS)
        return await self.settle(topic, index, key, version, message, codes)

    async def begin(self, name: str, timeout_ms: int = TRANSACTION_TIMEOUT_MS) -> ProducerEpoch:
        """InitProducerId for this transactional id."""
        request = InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=timeout_ms)
        key = ApiKey.INIT_PRODUCER_ID
        begun = await self.coordinate(TRANSACTIONS_TOPIC, name, key, 4, request, top_code)
        return ProducerEpoch(begun.producer_id, begun.producer_epoch)

    async def add_partitions(
        self, name: str, producer: ProducerEpoch, topic: str, partitions: list[int]
    ) -> None:
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=name,
            v3_and_below_producer_id=producer.producer_id,
            v3_and_below_producer_epoch=producer.epoch,
            v3_and_below_topics=[AddPartitionsToTxnTopic(name=topic, partitions=partitions)],
        )
        key = ApiKey.ADD_PARTITIONS_TO_TXN
        await self.coordinate(TRANSACTIONS_TOPIC, name, key, 3, request, _of_added)

    async def add_offsets(self, name: str, producer: ProducerEpoch, group: str) -> None:
        request = AddOffsetsToTxnRequest(
            transactional_id=name,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            group_id=group,
        )
        key = ApiKey.ADD_OFFSETS_TO_TXN
        await self.coordinate(TRANSACTIONS_TOPIC, name, key, 3, request, top_code)

    async def send_offset(
        self,
        name: str,
        producer: ProducerEpoch,
        group: str,
        row: TxnOffsetCommitRequestPartition,
        version: int,
    ) -> None:
        """Commit a group's offset of `in` within the transaction."""
        request = TxnOffsetCommitRequest(
            transactional_id=name,
            group_id=group,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            topics=[TxnOffsetCommitRequestTopic(name=IN, partitions=[row])],
        )
        key = ApiKey.TXN_OFFSET_COMMIT
        await self.coordinate(OFFSETS_TOPIC, group, key, version, request, _of_offsets)

    async def end(
        self, name: str, producer: ProducerEpoch, *, is_commit: bool, version: int = 3
    ) -> ProducerEpoch:
        """Commit or abort. From version 5 on, the response has the producer id and epoch to use
        next."""
        request = EndTxnRequest(
            transactional_id=name,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            committed=is_commit,
        )
        key = ApiKey.END_TXN
        answer = await self.coordinate(TRANSACTIONS_TOPIC, name, key, version, request, top_code)
        return ProducerEpoch(answer.producer_id, answer.producer_epoch)


class Writer(Client):
    """Writes each number once into one partition of `in`."""

    def __init__(self, world: "BrokersWorld", index: int, count: int) -> None:
        super().__init__(world)
        self._index = index
        self._count = count

    async def run(self) -> None:
        producer = ProducerEpoch(await self.world.next_id(0), 0)
        for number in range(self._count):
            value = b"%d" % number
            await self.append(self._index, IN, [NewRecord(value)], producer, number)
            if self.world.rng.random() < 0.3:  # The others come together.
                await asyncio.sleep(self.world.rng.uniform(0, 3 * PAUSE_S_MAX))


@dataclass(slots=True)
class _Life:
    """The state of a producer since InitProducerId, or since its epoch was raised."""

    name: str
    """The transactional id."""
    producer: ProducerEpoch
    sequences: list[int] = field(default_factory=lambda: [0] * PARTITIONS)


class Application(Transactional):
    """Copies one partition of `in` into all partitions of `out`, each record exactly once."""

    def __init__(self, scenario: "Copies", index: int, version: int) -> None:
        super().__init__(scenario.world)
        self.name = f"copy-{index}"
        self._scenario = scenario
        self.commits = 0
        self.refusals = 0
        self._index = index
        self._version = version
        """Transaction version; see KIP-890."""
        self._offset_reader = Transactional(scenario.world)
        """The consumer's connection to the group coordinator. It has a longer timeout, so it may
        still be waiting for a frozen broker when the producer has moved on."""
        self._offset_reader.is_patient = True

    async def run(self, number: int) -> None:
        """Run instance `number` of the application. Only the last one goes on after it was
        fenced."""
        name = f"{self.name}.{self._scenario.id_suffixes[self._index]}"
        while True:
            try:
                await self._work(name)
            except RefusedError as error:
                self.refusals += 1
                if error.code not in ENDED:
                    raise
                if error.code is ErrorCode.INVALID_TXN_STATE:
                    raise  # It is fatal for real clients.
                if error.code in FENCED and self._scenario.instances[self._index] != number:
                    return
                await asyncio.sleep(self.world.rng.uniform(*AGAIN_S))

    async def _work(self, name: str) -> None:
        """Copy records until a request is refused."""
        life = _Life(name, await self.begin(name))
        position = await self._position()
        rng = self.world.rng
        waiting = list[Read]()
        while True:
            if not waiting:
                waiting, end = await self.read(IN, self._index, position)
            if not waiting:
                position = end
                await asyncio.sleep(0.05)
                continue
            records = waiting[: rng.randint(1, 4)]
            end = records[-1].offset + 1
            is_commit = rng.random() < 0.8
            went_on = await self._transact(life, records, is_commit=is_commit)
            if self._version >= 2:
                life = _Life(name, went_on)
            self.commits += is_commit
            if is_commit and rng.random() >= REBALANCES:
                position = end
                waiting = waiting[len(records) :]
            else:
                position = await self._position()
                waiting = []
            await asyncio.sleep(rng.uniform(0, THINKS_S_MAX))

    async def _transact(
        self, life: _Life, records: list[Read], *, is_commit: bool
    ) -> ProducerEpoch:
        """Copy records in one transaction, and end it. Returns what `end` returns."""
        is_aborting = False
        try:
            # At the same time, as librdkafka does: the transaction comes to all of them at once.
            await asyncio.gather(self._copy(life, records), self._commit_offset(life, records[-1]))
            is_aborting = not is_commit
            version = 3 if self._version < 2 else 5
            return await self.end(life.name, life.producer, is_commit=is_commit, version=version)
        except RefusedError as error:
            if self._version >= 2:
                log = self.world.transaction_log
                log.check_refusal(life.name, life.producer, error, is_aborting=is_aborting)
            raise

    async def _copy(self, life: _Life, records: list[Read]) -> None:
        if self._version < 2:
            await self.add_partitions(life.name, life.producer, OUT, list(range(PARTITIONS)))
        await asyncio.gather(
            *(self._copy_into(partition, life, records) for partition in range(PARTITIONS))
        )

    async def _copy_into(self, index: int, life: _Life, records: list[Read]) -> None:
        """Write each record in its own batch, so that readers may begin between them."""
        version = 11 if self._version < 2 else 12
        first = life.sequences[index]
        life.sequences[index] += len(records)
        values = (b"%d %s" % (self._index, record.value) for record in records)
        requests = [
            self.produce_request(index, OUT, [NewRecord(value)], life.producer, sequence, life.name)
            for sequence, value in enumerate(values, first)
        ]
        await self.append_in_order(index, OUT, requests, version)

    async def _commit_offset(self, life: _Life, last: Read) -> None:
        """Commit that all records up to this one are copied."""
        producer = life.producer
        if self._version < 2:
            await self.add_offsets(life.name, producer, self.name)
        row = TxnOffsetCommitRequestPartition(
            partition_index=self._index,
            committed_offset=last.offset + 1,
            committed_leader_epoch=last.leader_epoch,
        )
        version = 3 if self._version < 2 else 5
        await self.send_offset(life.name, producer, self.name, row, version)

    async def _position(self) -> int:
        """Move the consumer to the group's committed offset, and return that."""
        topics = [OffsetFetchRequestTopics(name=IN, partition_indexes=[self._index])]
        groups = [OffsetFetchRequestGroup(group_id=self.name, topics=topics)]
        request = OffsetFetchRequest(groups=groups, require_stable=True)
        key = ApiKey.OFFSET_FETCH
        answer = await self._offset_reader.coordinate(
            OFFSETS_TOPIC, self.name, key, 8, request, _of_fetched
        )
        (found,) = answer.groups[0].topics[0].partitions
        offset = max(0, int(found.committed_offset))
        self.begin_at(IN, self._index, offset, found.committed_leader_epoch)
        return offset


def _of_added(answer: Any) -> Iterable[int]:
    rows = answer.results_by_topic_v3_and_below
    return (row.partition_error_code for topic in rows for row in topic.results_by_partition)


def _of_offsets(answer: Any) -> Iterable[int]:
    return (row.error_code for topic in answer.topics for row in topic.partitions)


def _of_fetched(answer: Any) -> Iterable[int]:
    (group,) = answer.groups
    return group.error_code, *(row.error_code for topic in group.topics for row in topic.partitions)


class SteadyCommitter(Transactional):
    """Commits small transactions with transaction version 2, until it is stopped.

    Each involves only one group's coordinator, which is often another broker than the transaction
    coordinator. So it goes on while that one is cut off, whereas an `Application` has to wait.
    """

    NAME = "steady"
    GROUPS = "steady-0", "steady-1"
    is_stopping = False

    async def run(self) -> None:
        rng = self.world.rng
        producer = await self.begin(self.NAME)
        while not self.is_stopping:
            try:
                row = TxnOffsetCommitRequestPartition()
                await self.send_offset(self.NAME, producer, rng.choice(self.GROUPS), row, 5)
                producer = await self.end(self.NAME, producer, is_commit=True, version=5)
            except RefusedError as error:
                if error.code not in FENCED:
                    raise
                log = self.world.transaction_log
                log.check_refusal(self.NAME, producer, error, is_aborting=False)
                producer = await self.begin(self.NAME)
            await asyncio.sleep(rng.uniform(0, STEADY_PAUSE_S_MAX))


NEVER = b"-1"
"""A value in records that are never committed."""


class AbandonedTransaction(Transactional):
    """Begins a transaction in `in` and then stops. Consumers must not read past it until it has
    timed out."""

    async def run(self) -> None:
        producer = await self.begin("quitter")
        # If the response is lost, the transaction may time out before the next attempt.
        with suppress(RefusedError):
            await self.append(0, IN, [NewRecord(NEVER)], producer, 0, "quitter", 12)


class EarlyAbort(Transactional):
    """Writes into `in` and aborts without waiting for the response. A late batch must not begin a
    transaction that nobody ends."""

    is_done = False

    async def run(self, transactions: int = HASTY) -> None:
        for number in range(transactions):
            with suppress(RefusedError):  # It took too long, and was aborted by its coordinator.
                await self._write_and_abort(f"hasty-{number}")
        self.is_done = True

    async def _write_and_abort(self, name: str) -> None:
        producer = await self.begin(name)
        await self.add_partitions(name, producer, IN, [1])
        with suppress(TimeoutError):
            async with asyncio.timeout(self.world.rng.uniform(0, 0.005)):
                await self.append(1, IN, [NewRecord(NEVER)], producer, 0, name)
        await self.end(name, producer, is_commit=False)


class Reader(Client):
    """Reads one partition of `out` continuously."""

    def __init__(self, world: "BrokersWorld", index: int) -> None:
        super().__init__(world)
        self.seen: list[Read] = []
        self.position = 0
        self._index = index

    async def run(self) -> None:
        while True:
            found, self.position = await self.read(OUT, self._index, self.position)
            self.seen += found
            await asyncio.sleep(self.world.rng.uniform(0, 0.2))


class PartitionsAtOnce(Transactional):
    """Adds two partitions to a transaction at the same time, again and again. Neither may be
    forgotten."""

    def __init__(self, world: "BrokersWorld", name: str) -> None:
        super().__init__(world)
        self.name = name
        self.is_done = False

    async def run(self) -> None:
        producer = await self.begin(self.name)
        rng = self.world.rng
        for number in range(HURRIED):
            adding = (self.add_partitions(self.name, producer, OUT, [number]) for number in (0, 1))
            await asyncio.gather(*adding)
            records = [NewRecord(NEVER)]
            for index in range(PARTITIONS):
                await self.append(index, OUT, records, producer, number, self.name)
            await self.end(self.name, producer, is_commit=False)
            # While the last one is being completed, or just after.
            await asyncio.sleep(rng.uniform(0, 0.02))
        self.is_done = True
