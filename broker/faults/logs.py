"""Makes a test's log resemble a production log, with large offsets, gaps and unusual records.

    a test's log      0 a   1 b   2 c
    production log    5000000000 a  …01 commit  …02 b  …03 commit  …04 c  …05 abort  …06 commit

In a real log, retention has deleted the first records, and transactions and compaction leave gaps
between offsets. The leader appends all of the extra batches, and they replicate normally. If such
an append fails, the log is unchanged and the client's request gets the error.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from broker.api.context import BrokerServices, RequestContext
from broker.faults.affected import topic_name
from broker.replica import admission
from broker.replica.partition import Partition
from broker.replica.producer_state import Marker
from klamm.common.errors import ApiError
from klamm.common.ids import Epoch, Offset
from klamm.faults.fault import (
    NO_KEY,
    PRODUCTION_LOG,
    PRODUCTION_LOG_START,
    TEST_PRODUCER,
    TOMBSTONE,
    UNDECODABLE,
)
from klamm.faults.matching import SelectorValues
from klamm.protocol.api import ApiKey
from klamm.storage.record_batch import build_batch, empty_batch, peek_header, read_records
from klamm.storage.records import CorruptBatchError, NewRecord

APIS = (ApiKey.PRODUCE, ApiKey.LIST_OFFSETS, ApiKey.FETCH)
"""The requests through which a client can see a log's offsets."""

BATCH_OFFSETS = 1_000_000_000
"""How many offsets one empty batch covers. The number has to fit in 32 bits."""

REPLICATION_TIMEOUT_S = 5.0
POLL_S = 0.002
"""How long to wait until followers have the empty batches, and how often to look."""

BATCH_BYTES_MAX = 1024 * 1024
SPLIT_RECORDS_MAX = 1_000
"""Larger batches are not changed, and batches with more records are not split."""

MARKER = Marker(producer_id=2**62, epoch=0, is_commit=True, coordinator_epoch=0)
"""The marker of a transaction whose records were compacted away. No client gets this producer
id."""

HEADER_NAME = "klamm-null"

UNDECODABLE_VALUE = b"\xff\xff klamm: undecodable \xff"
"""Not valid UTF-8, JSON or Protocol Buffers, and without a schema registry's magic byte."""


async def apply_outcome(
    services: BrokerServices,
    context: RequestContext,
    request: Any,
    selector_values: Iterable[SelectorValues],
    outcome: str,
) -> list[SelectorValues]:
    """Apply one of `fault.LOG_OUTCOMES` before a request is handled. The records of a Produce may
    be replaced in `request`.

    Returns:
        The partitions for `append_markers`, after the request was handled.
    """
    if outcome == PRODUCTION_LOG:
        for partition in _led_partitions(services, selector_values):
            with suppress(ApiError, TimeoutError):
                await _begin_at_large_offset(partition)
    needing_markers: list[SelectorValues] = []
    for topic in request.topic_data if context.api_key is ApiKey.PRODUCE else ():
        name = topic_name(services, topic.name, topic.topic_id)
        for partition_data in topic.partition_data:
            values: SelectorValues = {"topic": name, "partition": partition_data.index}
            for partition in _led_partitions(services, [values]):
                with suppress(ApiError, CorruptBatchError):
                    if 0 < len(partition_data.records or b"") <= BATCH_BYTES_MAX:
                        _validate_batch(services, partition, partition_data.records)
                        partition_data.records = _rewrite_batch(
                            partition, context, partition_data.records, outcome
                        )
                        needs_markers = not peek_header(partition_data.records).is_transactional
                        needing_markers += (
                            [values] if needs_markers and outcome == PRODUCTION_LOG else []
                        )
    return needing_markers


def append_markers(services: BrokerServices, selector_values: Iterable[SelectorValues]) -> None:
    """Append an abort marker and a commit marker to each of these partitions. The aborted
    transaction has no records, because read_uncommitted consumers would receive them."""
    for partition in _led_partitions(services, selector_values):
        with suppress(ApiError):
            partition.end_transaction(MARKER._replace(is_commit=False))
            partition.end_transaction(MARKER)


def _led_partitions(
    services: BrokerServices, selector_values: Iterable[SelectorValues]
) -> Iterator[Partition]:
    """Yield the partitions that this broker leads, except those of internal topics."""
    for values in selector_values:
        if "partition" in values and not (values["topic"] or "__").startswith("__"):
            partition = services.replicas.partition(values["topic"], values["partition"])
            if partition is not None and partition.leader is not None:
                yield partition


async def _begin_at_large_offset(partition: Partition) -> None:
    """Advance an empty log's offsets by appending empty batches and then deleting them."""
    start = Offset(PRODUCTION_LOG_START)
    if partition.log.end_offset == 0:
        for _ in range(start // BATCH_OFFSETS):
            empty_data = empty_batch(Offset(0), Offset(BATCH_OFFSETS - 1), Epoch(0))
            partition.append_from_coordinator(memoryview(bytearray(empty_data)))
    if partition.log.end_offset == start:
        async with asyncio.timeout(REPLICATION_TIMEOUT_S):
            while partition.high_watermark < start:  # noqa: ASYNC110 - Only Produce has a wait.
                await asyncio.sleep(POLL_S)
        partition.delete_before(start)


def _validate_batch(services: BrokerServices, partition: Partition, batch: memoryview) -> None:
    """Check the batch as a normal append would.

    Raises:
        ApiError: The broker will refuse the batch, so no part of it may be appended.
    """
    config = partition.config
    wall_ms = services.clock.wall_ms()
    admission.admit(
        admission.prepare(batch, config, wall_ms, trusts_max_timestamp=False), config, wall_ms
    )


def _rewrite_batch(
    partition: Partition, context: RequestContext, batch: memoryview, outcome: str
) -> memoryview:
    """Return the batch to append in place of a producer's. Extra batches may be appended first."""
    header = peek_header(batch)
    # Other producers compute their records' offsets from the first one, so there must be no gaps.
    may_split = context.client_id == TEST_PRODUCER and header.producer_id < 0
    if outcome == PRODUCTION_LOG and not (may_split and header.records_count <= SPLIT_RECORDS_MAX):
        return batch
    records = [
        NewRecord(record.value, record.key, record.headers, record.timestamp_ms)
        for record in read_records(batch)
    ]
    if not records:
        return batch
    if outcome in (TOMBSTONE, UNDECODABLE):
        bad_record = records[0]._replace(value=None if outcome == TOMBSTONE else UNDECODABLE_VALUE)
        partition.append_as_leader(_build_batch([bad_record]), requires_min_isr=True)
        return batch
    if outcome == PRODUCTION_LOG:
        for record in records[:-1]:
            partition.append_as_leader(_build_batch([record]), requires_min_isr=True)
            partition.end_transaction(MARKER)
        return _build_batch(records[-1:])
    if outcome != NO_KEY:
        records = [
            original._replace(headers=(*original.headers, (HEADER_NAME, None)))
            for original in records
        ]
    elif "compact" not in partition.config.cleanup_policy:  # Such topics need keys.
        records = [original._replace(key=None) for original in records]
    return _build_batch(
        records,
        transactional=header.is_transactional,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
    )


def _build_batch(records: Sequence[NewRecord], **producer: Any) -> memoryview:
    """Build a batch whose offsets can still be assigned."""
    first_ms = records[0].timestamp_ms or 0
    data = build_batch(
        records, base_offset=Offset(0), leader_epoch=Epoch(0), timestamp_ms=first_ms, **producer
    )
    return memoryview(bytearray(data))
