"""Reads a replica as Kafka's consumer does, and compares what it gets with the model."""

from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from broker.api import list_offsets
from broker.long_work import LongWork
from broker.replica.context import PartitionFetchParams
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from klamm.common.ids import Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.records import ControlType, Record, control_type
from tests.sim.partition.model import NO_PRODUCER, Kind, Model
from tests.unit.broker.api.worlds import TOPIC, context

LIST_OFFSETS_VERSION = 9
MAX_TIMESTAMP = -3
ALL_BYTES = 1 << 20


@dataclass
class Consumed:
    records: list[Record] = field(default_factory=list)
    markers: list[Record] = field(default_factory=list)
    """Applications do not get them, but a lookup by time may find one."""

    @property
    def offsets(self) -> set[int]:
        return {record.offset for record in self.records}


def consume(
    partition: Partition, *, is_read_committed: bool, start: int = 0, max_bytes: int = ALL_BYTES
) -> Consumed:
    """Read from `start`, or from the log's start, to the end of what the isolation level allows."""
    consumed = Consumed()
    position = max(start, partition.log_start_offset)
    while position < _bound(partition, is_read_committed):
        row = PartitionFetchParams(
            fetch_offset=Offset(position), max_bytes=max_bytes, is_read_committed=is_read_committed
        )
        after = _fetch(partition, row, consumed)
        assert after > position, f"a fetch at {position} does not move the consumer on"
        position = after
    return consumed


def _bound(partition: Partition, is_read_committed: bool) -> int:
    return partition.last_stable_offset if is_read_committed else partition.high_watermark


def _fetch(partition: Partition, row: PartitionFetchParams, consumed: Consumed) -> int:
    """Returns the next position. Aborted records are left out as in Java's CompletedFetch."""
    fetched = partition.read(row, at_least_one_batch=True)
    assert isinstance(fetched.records, bytes)
    batches = list(iter_batches(fetched.records))
    to_come = sorted((aborted.first_offset, aborted.producer_id) for aborted in fetched.aborted)
    aborting: set[int] = set()
    for header, batch in batches:
        is_filler = header.records_count == 0 and header.producer_id == NO_PRODUCER
        assert not is_filler or len(batches) == 1, f"a filler at {header.base_offset} shows"
        while to_come and to_come[0][0] <= header.last_offset:
            aborting.add(to_come.pop(0)[1])
        records = [record for record in read_records(batch) if record.offset >= row.fetch_offset]
        if header.is_control:
            consumed.markers += records
            if any(control_type(record.key) == ControlType.ABORT for record in records):
                aborting.discard(header.producer_id)
        elif not (header.is_transactional and header.producer_id in aborting):
            consumed.records += records
    return batches[-1][0].next_offset if batches else row.fetch_offset


def check_reads(
    model: Model, partition: Partition, start: int = 0, max_bytes: int = ALL_BYTES
) -> None:
    """A replica in the ISR shows consumers of both isolation levels what they may see, and must."""
    assert partition.high_watermark <= model.committed
    stable = partition.last_stable_offset
    assert stable >= model.last_stable_offset(partition.high_watermark), f"stuck at offset {stable}"
    for entry in model.entries[: partition.log_start_offset]:
        assert entry.may_be_expired, f"the log begins after {entry}"
    assert partition.log_start_offset >= model.deleted_before, "deleted records are back"
    for is_read_committed in (False, True):
        consumed = consume(
            partition, is_read_committed=is_read_committed, start=start, max_bytes=max_bytes
        )
        _check_records(model, consumed, is_read_committed)
        offsets = consumed.offsets
        for entry in model.entries[start : _bound(partition, is_read_committed)]:
            is_hidden = is_read_committed and model.outcome(entry) is not Kind.COMMIT
            if not (entry.is_marker or is_hidden or entry.may_be_gone):
                assert entry.offset in offsets, f"{entry} is missing"
        if is_read_committed:
            _check_keys(model, consumed, stable)


def _check_records(model: Model, consumed: Consumed, is_read_committed: bool) -> None:
    offsets = [record.offset for record in consumed.records]
    assert offsets == sorted(set(offsets)), "records are repeated, or out of order"
    for record in consumed.records:
        entry = model.entries[record.offset]
        assert (record.key, record.value) == (entry.key, entry.value), f"{record} is not {entry}"
        assert max(record.timestamp_ms, -1) == max(entry.timestamp_ms, -1), f"{record}: {entry}"
        if is_read_committed:
            assert model.outcome(entry) is Kind.COMMIT, f"{entry} is not committed"


def _check_keys(model: Model, consumed: Consumed, stable: int) -> None:
    """If the last record of a key is gone, so are all earlier ones."""
    latest = model.latest()
    offsets = consumed.offsets
    for record in consumed.records:
        last = latest.get(record.key or b"")
        if last is not None and last.offset < stable:
            assert last.offset in offsets, f"{record} is back, though {last} came later"


async def check_lookups(replicas: ReplicaManager, partition: Partition) -> None:
    """Each lookup by time on the leader finds what a consumer would find by reading the log."""
    consumed = consume(partition, is_read_committed=False)
    records = sorted(consumed.records + consumed.markers, key=lambda record: record.offset)
    timed = [record for record in records if record.timestamp_ms >= 0]
    times = {0} | {record.timestamp_ms + more for record in timed for more in (0, 1)}
    expected = {
        wanted: next((record for record in timed if record.timestamp_ms >= wanted), None)
        for wanted in sorted(times)
    }
    if partition.high_watermark == partition.log.end_offset:
        expected[MAX_TIMESTAMP] = max(timed, key=lambda record: record.timestamp_ms, default=None)
    services: Any = SimpleNamespace(replicas=replicas, long_work=LongWork())
    rows = [ListOffsetsPartition(partition_index=0, timestamp=wanted) for wanted in expected]
    for is_read_committed in (False, True):
        request = ListOffsetsRequest(
            replica_id=-1,
            isolation_level=int(is_read_committed),
            topics=[ListOffsetsTopic(name=TOPIC, partitions=rows)],
        )
        asked = context(ApiKey.LIST_OFFSETS, LIST_OFFSETS_VERSION)
        (topic,) = (await list_offsets.handle(services, asked, request)).topics
        for (wanted, record), row in zip(expected.items(), topic.partitions, strict=True):
            assert not row.error_code, f"the lookup of {wanted} fails: {row}"
            if record is None or record.offset >= _bound(partition, is_read_committed):
                assert row.offset == -1, f"the lookup of {wanted} finds offset {row.offset}"
            else:
                found = row.offset, row.timestamp
                assert found == record[:2], f"the lookup of {wanted} finds {found}, not {record}"
