"""Planted bugs that the model of a partition must find. Most of them were real ones."""

import struct
from collections.abc import Callable, Iterator
from dataclasses import replace
from random import randint
from typing import Any

from broker.api import list_offsets
from broker.replica import compaction, partition_log
from broker.replica.aborted_transactions import AbortedTxn
from broker.replica.context import PartitionFetchParams
from broker.replica.partition import Partition
from broker.replica.partition_log import PartitionLog
from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.ids import Offset
from klamm.config.topic import TopicConfig
from klamm.storage import cleaner, timestamp_lookup
from klamm.storage.cleaner import Cleaner
from klamm.storage.fillers import Filtered
from klamm.storage.log import LogConfig
from klamm.storage.record_batch import PURGED_HORIZON_MS, BatchHeader, with_records
from klamm.storage.segment import Segment
from klamm.storage.spans import Span
from klamm.storage.timestamp_lookup import FoundRecord
from tests.sim.planting import Mutant, Patch

_log_config = partition_log.log_config


def _nothing(*_: Any) -> None:
    return None


def _spans_from_the_first_batch(self: Segment, headers: list[BatchHeader], span_ms: int) -> bool:
    first_ms = self.file.header_at(0).max_timestamp_ms if self.size_bytes else -1
    return first_ms >= 0 and headers[-1].max_timestamp_ms - first_ms > span_ms


def _with_fillers(
    self: PartitionLog, row: PartitionFetchParams, up_to: Offset, at_least_one: bool
) -> Filtered:
    return Filtered(self.log.slice(row.fetch_offset, row.max_bytes, up_to, at_least_one), None)


def _cleaned_anywhere(self: Cleaner, header: BatchHeader, batch: memoryview) -> bytes:
    self._purge_before = header.next_offset
    if header.is_control:
        return self._clean_marker(header, batch)
    stays = self._clean_records(header, batch)
    if stays and header.is_transactional:
        self._producers_with_records.add(header.producer_id)
    return stays


def _first_of_the_batch(
    batch: bytes, timestamp_ms: int, *_: Any, **__: Any
) -> Iterator[FoundRecord | None]:
    return timestamp_lookup.first_at_or_after(batch, timestamp_ms)


def _youngest_of_the_batch(batch: bytes, *_: Any, **__: Any) -> Iterator[FoundRecord | None]:
    return timestamp_lookup.max_timestamp_record(batch)


def _all_aborted(self: PartitionLog, start: Offset, batches: Filtered) -> list[AbortedTxn]:
    return self.producers.aborted_between(start, batches.end_offset or self.log.end_offset)


def _any_jitter(config: TopicConfig) -> LogConfig:
    segment_ms = max(1, config.segment_ms - randint(0, config.segment_jitter_ms))
    return replace(_log_config(config), segment_ms=min(segment_ms, _log_config(config).segment_ms))


def _unsigned(
    header: BatchHeader, data: bytes, kept: list[Span], horizon_ms: int | None = None
) -> bytes:
    is_purge = bool(kept) and horizon_ms == PURGED_HORIZON_MS
    return with_records(header, data, kept, None if is_purge else horizon_ms)


def _patches(*patches: Patch) -> Callable[[], list[Patch]]:
    return lambda: list(patches)


_IGNORES_PURGES: Patch = BatchHeader, "is_purged", property(lambda _: False)
_WAITS_FOR_NOBODY: Patch = (
    Partition,
    "replicated_offset",
    property(lambda self: self.log.end_offset),
)

MUTANTS = (
    Mutant(
        "segment stays open",
        "a segment whose first batch has no timestamp is never closed by time",
        _patches(
            (Segment, "_exceeds_span", _spans_from_the_first_batch),
            (PartitionLog, "roll_if_open_for", _nothing),
        ),
    ),
    Mutant(
        "jitter beyond the segment's time",
        "a large segment.jitter.ms gives each batch its own segment",
        _patches((partition_log, "log_config", _any_jitter)),
    ),
    Mutant(
        "fillers show",
        "consumers get the empty batches of compaction",
        _patches((PartitionLog, "read", _with_fillers)),
    ),
    Mutant(
        "compaction beyond its keys",
        "a pass removes tombstones whose keys it has not looked up",
        _patches((Cleaner, "_clean_batch", _cleaned_anywhere)),
    ),
    Mutant(
        "horizon overflows",
        "the largest delete.retention.ms does not fit into a batch",
        _patches((cleaner, "INT64_MAX", 2**70)),
        symptoms=(struct.error,),
    ),
    Mutant(
        "tombstones wait for new records",
        "no pass begins because a tombstone has expired",
        _patches((compaction, "read_expiry", _nothing)),
    ),
    Mutant(
        "purge by time alone",
        "as in Kafka, a replica that was away misses tombstones and markers",
        _patches(_IGNORES_PURGES, _WAITS_FOR_NOBODY),
    ),
    Mutant(
        "follower ignores a purge",
        "a replica keeps its log, though a former follower has purged what it has missed",
        _patches(_IGNORES_PURGES),
    ),
    Mutant(
        "purge without a sign",
        "a batch that keeps other records does not show that its tombstone was purged",
        _patches((cleaner, "with_records", _unsigned)),
    ),
    Mutant(
        "pass outlives its log",
        "compaction goes on with the offsets of a log that was copied anew",
        _patches((compaction, "_is_obsolete", lambda partition, _: not partition.is_usable)),
        symptoms=(RuntimeError,),  # Compaction notices that its reads make no progress.
    ),
    Mutant(
        "leader purges during a copy",
        "a leader does not keep tombstones and markers for a replica that copies its log",
        _patches(_WAITS_FOR_NOBODY),
    ),
    Mutant(
        "abort without its marker",
        "consumers are told of an aborted transaction whose marker is gone",
        _patches((PartitionLog, "aborted_transactions_in", _all_aborted)),
    ),
    Mutant(
        "transaction open for ever",
        "a snapshot has an open transaction whose marker is gone",
        _patches((ProducerStateManager, "_is_open_before", lambda *_: False)),
    ),
    Mutant(
        "compaction renews the age",
        "records without timestamps are as old as their last compaction",
        _patches((compaction, "_inherit_age", _nothing)),
    ),
    Mutant(
        "lookup before the log start",
        "a lookup by time finds a deleted record in the first batch",
        _patches((list_offsets, "first_at_or_after", _first_of_the_batch)),
    ),
    Mutant(
        "largest timestamp was deleted",
        "a lookup of the largest timestamp finds a deleted record in the first batch",
        _patches((list_offsets, "max_timestamp_record", _youngest_of_the_batch)),
    ),
)
