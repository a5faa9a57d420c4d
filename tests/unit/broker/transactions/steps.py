"""The steps of a transaction at one broker, for the topic `t` and the group `g`."""

import asyncio
from dataclasses import replace
from typing import Any
from uuid import UUID

from broker.advanced_clock import AdvancedClock
from broker.api.produce import handle as produce
from broker.api.served import APIS
from broker.replica.producer_state import ProducerEpoch
from broker.transactions.wiring import Transactions
from klamm.common.clock import SystemClock
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from klamm.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from klamm.protocol.messages.describe_transactions import DescribeTransactionsRequest
from klamm.protocol.messages.end_txn import EndTxnRequest
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from klamm.storage.record_batch import build_batch, iter_batches, read_records
from klamm.storage.records import NewRecord
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.asking import ask, context_of
from tests.unit.broker.api.one_broker import OneBroker

ID = "payments"
MONTH_MS = 30 * 24 * 3_600_000
ALL = ErrorCode.NONE
PRODUCE_VERSION = 11
ADDS_VERSION = 12


async def loaded(one: OneBroker) -> None:
    async with asyncio.timeout(DEADLINE_S):
        for partitions in (one.groups.partitions, one.transactions.coordinator.partitions):
            while not all(partition.is_loaded for partition in partitions):
                await asyncio.sleep(0.001)


async def next_coordinator(one: OneBroker) -> None:
    """A coordinator that loads the same log."""
    await one.transactions.close()
    again = Transactions(
        one.config, one.replicas, one.groups, one.controllers, AdvancedClock(SystemClock())
    )
    object.__setattr__(one.services, "transactions", again)
    one.transactions = again
    again.coordinator.partitions.on_metadata_change(one.replicas.image)
    await loaded(one)


async def begin(one: OneBroker, version: int = 5, **more: Any) -> ProducerEpoch:
    fields = {"transactional_id": ID, "transaction_timeout_ms": 60_000, **more}
    answer = await ask(one, ApiKey.INIT_PRODUCER_ID, InitProducerIdRequest(**fields), version)
    assert answer.error_code == 0, ErrorCode(answer.error_code)
    return ProducerEpoch(answer.producer_id, answer.producer_epoch)


async def add(
    one: OneBroker, producer: ProducerEpoch, *partitions: int, topic: str = "t", version: int = 3
) -> ErrorCode:
    request = AddPartitionsToTxnRequest(
        v3_and_below_transactional_id=ID,
        v3_and_below_producer_id=producer.producer_id,
        v3_and_below_producer_epoch=producer.epoch,
        v3_and_below_topics=[AddPartitionsToTxnTopic(name=topic, partitions=[*partitions])],
    )
    answer = await ask(one, ApiKey.ADD_PARTITIONS_TO_TXN, request, version)
    (row,) = answer.results_by_topic_v3_and_below
    return ErrorCode(row.results_by_partition[0].partition_error_code)


async def end(
    one: OneBroker, producer: ProducerEpoch, is_commit: bool = True, version: int = 4
) -> Any:
    request = EndTxnRequest(
        transactional_id=ID,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        committed=is_commit,
    )
    return await ask(one, ApiKey.END_TXN, request, version)


async def ended(one: OneBroker, producer: ProducerEpoch, is_commit: bool = True) -> ErrorCode:
    return ErrorCode((await end(one, producer, is_commit)).error_code)


async def send(
    one: OneBroker,
    producer: ProducerEpoch,
    *values: bytes,
    sequence: int = 0,
    partition: int = 0,
    transactional: bool = True,
    transactional_id: str | None = ID,
    version: int = PRODUCE_VERSION,
) -> ErrorCode:
    batch = build_batch(
        [NewRecord(value=value) for value in values],
        base_offset=Offset(0),
        leader_epoch=Epoch(0),
        timestamp_ms=SystemClock().wall_ms(),
        transactional=transactional,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        base_sequence=sequence,
    )
    rows = [PartitionProduceData(index=partition, records=memoryview(bytearray(batch)))]
    request = ProduceRequest(
        transactional_id=transactional_id,
        acks=-1,
        timeout_ms=10_000,
        topic_data=[TopicProduceData(name="t", partition_data=rows)],
    )
    answer: Any = produce(one.services, context_of(ApiKey.PRODUCE, version), request)
    if not hasattr(answer, "responses"):
        answer = await answer
    return ErrorCode(answer.responses[0].partition_responses[0].error_code)


async def fetched(one: OneBroker, offset: int = 0, partition: int = 0) -> tuple[list[bytes], Any]:
    """The records that a client with isolation.level=read_committed gets."""
    row = FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=1 << 20)
    request = FetchRequest(
        replica_id=-1,
        max_bytes=1 << 20,
        isolation_level=1,
        topics=[FetchTopic(topic="t", partitions=[row])],
    )
    handler: Any = APIS[ApiKey.FETCH].handle
    answer = handler(one.services, context_of(ApiKey.FETCH, 11), request)
    data = answer.responses[0].partitions[0]
    assert data.error_code == 0
    aborted = sorted(
        (aborted_transaction.first_offset, aborted_transaction.producer_id)
        for aborted_transaction in data.aborted_transactions
    )
    passed_over: set[int] = set()
    values: list[bytes] = []
    for header, batch in iter_batches(bytes(data.records)):
        while aborted and aborted[0][0] <= header.last_offset:
            passed_over.add(aborted.pop(0)[1])
        if header.is_control:
            passed_over.discard(header.producer_id)
        elif not header.is_transactional or header.producer_id not in passed_over:
            values += [
                record.value or b"" for record in read_records(batch) if record.offset >= offset
            ]
    return values, data


async def read_up_to(one: OneBroker, count: int) -> list[bytes]:
    """The last stable offset, after the markers of ended transactions were written."""
    async with asyncio.timeout(DEADLINE_S):
        while len(found := (await fetched(one))[0]) < count:
            await asyncio.sleep(0.001)
    return found


async def latest(one: OneBroker, isolation_level: int) -> int:
    row = ListOffsetsPartition(partition_index=0, timestamp=-1)
    request = ListOffsetsRequest(
        replica_id=-1,
        isolation_level=isolation_level,
        topics=[ListOffsetsTopic(name="t", partitions=[row])],
    )
    handler: Any = APIS[ApiKey.LIST_OFFSETS].handle
    answer = await handler(one.services, context_of(ApiKey.LIST_OFFSETS, 7), request)
    return int(answer.topics[0].partitions[0].offset)


async def commit(
    one: OneBroker,
    producer: ProducerEpoch,
    offset: int,
    version: int = 3,
    topic_id: UUID | None = None,
    **more: Any,
) -> ErrorCode:
    topic_id = topic_id or one.replicas.image.topics.by_name["t"]
    row = TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
    request = TxnOffsetCommitRequest(
        transactional_id=ID,
        group_id="g",
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        topics=[TxnOffsetCommitRequestTopic(name="t", topic_id=topic_id, partitions=[row])],
        **more,
    )
    answer = await ask(one, ApiKey.TXN_OFFSET_COMMIT, request, version)
    return ErrorCode(answer.topics[0].partitions[0].error_code)


async def committed(one: OneBroker, require_stable: bool = False) -> int | ErrorCode:
    topics = [OffsetFetchRequestTopics(name="t", partition_indexes=[0])]
    groups = [OffsetFetchRequestGroup(group_id="g", topics=topics)]
    request = OffsetFetchRequest(groups=groups, require_stable=require_stable)
    answer = await ask(one, ApiKey.OFFSET_FETCH, request, 9)
    row = answer.groups[0].topics[0].partitions[0]
    return ErrorCode(row.error_code) if row.error_code else int(row.committed_offset)


async def add_offsets(one: OneBroker, producer: ProducerEpoch) -> None:
    request = AddOffsetsToTxnRequest(
        transactional_id=ID,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        group_id="g",
    )
    assert (await ask(one, ApiKey.ADD_OFFSETS_TO_TXN, request)).error_code == 0


async def committed_as(one: OneBroker, offset: int) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while await committed(one, require_stable=True) != offset:
            await asyncio.sleep(0.001)


async def reload_groups(one: OneBroker) -> None:
    one.groups.partitions.close()
    one.groups.partitions.on_metadata_change(one.replicas.image)
    await loaded(one)


async def in_epoch(one: OneBroker, epoch: int, timeout_ms: int) -> ProducerEpoch:
    """A producer that has this epoch already."""
    mine = await begin(one, transaction_timeout_ms=timeout_ms)
    partition = one.transactions.coordinator.partitions.for_key(ID)
    entry = await partition.wait_until_changeable(ID)
    assert entry.transaction is not None
    await partition.execute(entry, entry.transition_to(replace(entry.transaction, epoch=epoch)))
    return ProducerEpoch(mine.producer_id, epoch)


async def described(one: OneBroker, name: str = ID) -> Any:
    request = DescribeTransactionsRequest(transactional_ids=[name])
    return (await ask(one, ApiKey.DESCRIBE_TRANSACTIONS, request)).transaction_states[0]


async def in_state(one: OneBroker, state: str) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while (await described(one)).transaction_state != state:
            await asyncio.sleep(0.001)
