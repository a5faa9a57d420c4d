"""The steps that can happen to a partition. After each one, all replicas in the ISR are checked.

Brokers are named by their ids, 1 to 3. A step that is not possible at present does nothing.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import wraps
from typing import Concatenate, Literal, ParamSpec
from unittest import mock

from broker.replica import admission, task_failures
from broker.replica.context import AppendInfo
from broker.replica.producer_state import Marker, last_marker_offset
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_EPOCH, Epoch, NodeId, Offset
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.clock import FakeClock
from tests.sim import disk
from tests.sim.partition import consumer
from tests.sim.partition.cluster import Cluster
from tests.sim.partition.model import NO_PRODUCER, Entry, Kind, Settings
from tests.sim.partition.node import PASS_STEPS_MAX, PRODUCER_EXPIRATION_MS, Node, file_times

Parameters = ParamSpec("Parameters")

Stamp = Literal["now", "none", "zero", "negative", "past", "future", "largest"]
End = Literal["stop", "kill", "power"]

IDEMPOTENT = 0
TRANSACTIONAL = 1, 2
"""Producer ids."""

GROWTH_BYTES = 80
"""A record grows by at most this when compaction encodes and compresses its batch again."""

REFUSALS = (
    ErrorCode.INVALID_RECORD,
    ErrorCode.INVALID_TIMESTAMP,
    ErrorCode.MESSAGE_TOO_LARGE,
    ErrorCode.RECORD_LIST_TOO_LARGE,
)
"""A topic's settings may forbid a batch."""


def step(
    method: Callable[Concatenate["World", Parameters], None],
) -> Callable[Concatenate["World", Parameters], None]:
    @wraps(method)
    def checked(world: "World", /, *args: Parameters.args, **more: Parameters.kwargs) -> None:
        method(world, *args, **more)
        world.check()

    return checked


class World:
    """A cluster, its clients and its clock. Call `close` at the end."""

    def __init__(self, settings: Mapping[str, str], keys_max: int = 1_000) -> None:
        self.clock = FakeClock()
        self._exits = ExitStack()
        self._exits.enter_context(mock.patch.object(disk, "_TIMES", file_times(self.clock)))
        self._exits.enter_context(mock.patch.object(task_failures, "RERAISED_ERRORS", (Exception,)))
        self._exits.callback(random.setstate, random.getstate())
        random.seed(0)  # For segment.jitter.ms.
        self.cluster = Cluster(Settings(settings), keys_max, self.clock)
        self._exits.callback(self.cluster.loop.discard)
        self.model = self.cluster.model
        self._checked: dict[NodeId, object] = {}
        """What each replica was like when it was read last. Most steps change only one."""
        self._values = 0
        self._last_idempotent: tuple[bytes, Entry] | None = None

    def close(self) -> None:
        self._exits.close()

    def check(self) -> None:
        cluster = self.cluster
        cluster.note_committed()
        for node in cluster.nodes.values():
            assert node.replica is None or node.replica.offline_reason is None, (
                node.partition.offline_reason
            )
            assert node.replica is None or node.replica.log.damaged_from is None
        for node_id in cluster.image.isr:
            partition = cluster.nodes[node_id].partition
            offsets = partition.log_start_offset, partition.high_watermark, self.model.committed
            state = partition, partition.log.version, offsets, self.model.deleted_before
            if self._checked.get(node_id) != state:
                consumer.check_reads(self.model, partition)
                start = partition.log.epochs.start
                if start.epoch != NO_EPOCH:
                    assert start.epoch == self.model.entries[start.offset - 1].leader_epoch, start
                self._checked[node_id] = state

    def is_away(self, broker: int) -> bool:
        return self._node(broker).is_away

    def _node(self, broker: int) -> Node:
        return self.cluster.nodes[NodeId(broker)]

    # Clients.

    @step
    def produce(
        self, keys: str, stamps: Sequence[Stamp] = ("now",), producer: int = NO_PRODUCER
    ) -> None:
        """Append one batch. Each letter is a record with this key: a capital one is a tombstone,
        and "-" has no key. `stamps` are repeated as necessary."""
        records = []
        for index, letter in enumerate(keys):
            self._values += 1
            records.append(
                NewRecord(
                    key=None if letter == "-" else letter.lower().encode(),
                    value=None if letter.isupper() else b"%d" % self._values,
                    timestamp_ms=self._timestamp_ms(stamps[index % len(stamps)]),
                )
            )
        epoch, sequence = self._next_of(producer)
        batch = build_batch(
            records,
            base_offset=Offset(0),
            leader_epoch=Epoch(-1),
            # With the base timestamp -1, a largest one of 0 is how librdkafka says "none".
            timestamp_ms=0 if "zero" in stamps else max(-1, records[0].timestamp_ms or 0),
            transactional=producer in TRANSACTIONAL,
            producer_id=producer,
            producer_epoch=epoch,
            base_sequence=sequence,
        )
        if (appended := self._send(batch, producer)) is None:
            return
        has_append_time = appended.append_time_ms >= 0
        entries = [
            Entry(
                offset=appended.base_offset + index,
                leader_epoch=self.cluster.image.leader_epoch,
                kind=Kind.TRANSACTIONAL if producer in TRANSACTIONAL else Kind.PLAIN,
                key=record.key,
                value=record.value,
                timestamp_ms=self.clock.wall_ms() if has_append_time else record.timestamp_ms or 0,
                appended_ms=self.clock.wall_ms(),
                producer_id=producer,
                producer_epoch=epoch,
                sequence=sequence + index,
            )
            for index, record in enumerate(records)
        ]
        self.model.append(entries, len(batch) + GROWTH_BYTES * len(records))
        if producer == IDEMPOTENT:
            self._last_idempotent = batch, entries[0]

    def _timestamp_ms(self, stamp: Stamp) -> int:
        now_ms = self.clock.wall_ms()
        return {
            "now": now_ms,
            "none": -1,
            "zero": 0,
            "negative": -2,  # Its delta from "largest" just fits in 64 bits.
            "past": now_ms - 20_000,
            "future": now_ms + 20_000,
            "largest": 2**63 - 2,
        }[stamp]

    def _next_of(self, producer: int) -> tuple[int, int]:
        """The epoch and the sequence number for a producer's next batch. One that may have expired
        begins a new epoch, unless its transaction is open.

        So does one of which only a marker may be left. A replica that has copied only the marker
        expects sequence 0, as in Kafka's ProducerAppendInfo, and a client then raises its epoch.
        """
        if producer == NO_PRODUCER:
            return -1, -1
        last = self.model.last_of(producer)
        if last is None:
            return 0, 0
        is_idle = self.clock.wall_ms() - last.appended_ms >= PRODUCER_EXPIRATION_MS
        own = (entry for entry in reversed(self.model.entries) if entry.producer_id == producer)
        last_record = next(entry for entry in own if not entry.is_marker)
        may_be_expired = last.may_be_expired or last_record.may_be_expired
        if last.kind is not Kind.TRANSACTIONAL and (is_idle or may_be_expired):
            return last.producer_epoch + 1, 0
        return last.producer_epoch, last.sequence + 1

    def _send(self, batch: bytes, producer: int) -> AppendInfo | None:
        partition = self.cluster.leader.partition
        view = memoryview(bytearray(batch))
        try:
            view = admission.prepare(
                view, partition.config, self.clock.wall_ms(), trusts_max_timestamp=False
            )
            verification_guard = last_marker_offset(partition.producers.table, producer)
            return partition.append_as_leader(view, False, verification_guard)
        except ApiError as error:
            if error.code not in REFUSALS:
                raise
            return None

    @step
    def send_again(self) -> None:
        """The idempotent producer repeats its last batch, which must not be appended again."""
        if self._last_idempotent is None:
            return
        batch, first = self._last_idempotent
        is_in_log = any(entry is first for entry in self.model.entries)
        is_known = self.clock.wall_ms() - first.appended_ms < PRODUCER_EXPIRATION_MS
        if is_in_log and is_known and not first.may_be_expired:
            appended = self._send(batch, IDEMPOTENT)
            assert appended is None or appended.base_offset == first.offset, "a duplicate"

    @step
    def end_transaction(self, producer: int, is_commit: bool) -> None:
        last = self.model.last_of(producer)
        if last is None or last.kind is not Kind.TRANSACTIONAL:
            return
        marker = Marker(producer, last.producer_epoch, is_commit, coordinator_epoch=0)
        entry = Entry(
            offset=self.cluster.leader.partition.end_transaction(marker).base_offset,
            leader_epoch=self.cluster.image.leader_epoch,
            kind=Kind.COMMIT if is_commit else Kind.ABORT,
            timestamp_ms=self.clock.wall_ms(),
            appended_ms=self.clock.wall_ms(),
            producer_id=producer,
            producer_epoch=last.producer_epoch,
            sequence=last.sequence,
        )
        self.model.append([entry], 2 * GROWTH_BYTES)

    @step
    def delete_records(self, before: int, is_awaited: bool = True) -> None:
        """If the followers are not awaited, the request is not acknowledged."""
        leader = self.cluster.leader
        if not self.cluster.settings.has_policy("delete"):
            return
        offset = Offset(min(before, leader.partition.high_watermark))
        self.model.allow_deletion(offset)
        leader.partition.delete_before(offset)
        leader.save_offsets_if_due()
        if is_awaited:
            self.cluster.replicate()
            self.model.deleted_before = max(self.model.deleted_before, offset)

    def read(self, start: int = 0, max_bytes: int = consumer.ALL_BYTES) -> None:
        """Read the leader's log in another way than `check`, and look up all timestamps."""
        partition = self.cluster.leader.partition
        consumer.check_reads(self.model, partition, start, max_bytes)
        if partition.high_watermark >= self.model.committed and self._knows_high_watermark:
            self.cluster.loop.run(consumer.check_lookups(self.cluster.leader.manager, partition))

    @property
    def _knows_high_watermark(self) -> bool:
        state = self.cluster.leader.partition.require_leader()
        return state.high_watermark >= state.epoch_state.epoch_start_offset

    @step
    def configure(self, changes: Mapping[str, str]) -> None:
        self.cluster.settings = Settings({**self.cluster.settings.own, **changes})
        self.cluster.publish()

    # Time and upkeep.

    def wait(self, ms: int) -> None:
        self.clock.now_ms += ms

    @step
    def compact(self, broker: int, steps: int = PASS_STEPS_MAX) -> None:
        """With few `steps`, the pass is continued by a later call."""
        self._allow_upkeep(self._node(broker))
        self._node(broker).compact(steps)

    @step
    def expire(self, broker: int) -> None:
        self._allow_upkeep(self._node(broker))
        self._node(broker).expire()

    @step
    def checkpoint(self, broker: int) -> None:
        self._node(broker).checkpoint()

    @step
    def keep_up(self, but: int | None = None) -> None:
        """Retention and compaction on all brokers but one, also on those that are away."""
        for node in self.cluster.nodes.values():
            if node.id != but:
                self._allow_upkeep(node)
                node.expire()
                node.compact()

    def _allow_upkeep(self, node: Node) -> None:
        if node.replica is not None:
            self.model.allow_upkeep(node.settings, self.clock.wall_ms())

    # Replicas.

    @step
    def replicate(self) -> None:
        self.cluster.replicate()

    @step
    def fetch(self, broker: int, times: int = 1, max_bytes: int = 1) -> None:
        if self._node(broker) in self.cluster.followers:
            for _ in range(times):
                self.cluster.fetch(self._node(broker), max_bytes)

    @step
    def elect(self, broker: int) -> None:
        if broker in self.cluster.image.isr:
            self.cluster.elect(self._node(broker))
            self.cluster.publish()

    def elect_next(self, places: int) -> None:
        """Elect the member of the ISR that comes so many places after the leader; with 0, none."""
        image = self.cluster.image
        if places:
            self.elect(image.isr[(image.isr.index(image.leader) + places) % len(image.isr)])

    @step
    def go_away(self, broker: int) -> None:
        if self.cluster.remove_from_isr(self._node(broker)):
            self._node(broker).is_away = True
            self.cluster.publish()

    @step
    def come_back(self, broker: int) -> None:
        self._node(broker).is_away = False
        self.cluster.publish()

    @step
    def add_replica(self, broker: int) -> None:
        """A broker that was away when its replica was removed may still have the log."""
        image = self.cluster.image
        if broker not in image.replicas:
            self.cluster.image = image._replace(replicas=(*image.replicas, NodeId(broker)))
            self.cluster.publish()

    @step
    def remove_replica(self, broker: int) -> None:
        cluster = self.cluster
        if broker in cluster.image.replicas and cluster.remove_from_isr(self._node(broker)):
            others = tuple(other for other in cluster.image.replicas if other != broker)
            cluster.image = cluster.image._replace(replicas=others)
            cluster.elect(cluster.leader)  # As in Kafka, this begins a leader epoch.
            cluster.publish()

    @step
    def restart(self, broker: int, end: End, seed: int = 0, after: int | None = None) -> None:
        """With `after`, the process ends during its upkeep, after so many operations on the
        disk."""
        cluster = self.cluster
        node = self._node(broker)
        if after is not None and end != "stop":
            self._allow_upkeep(node)
            node.die_after(after)
            node.compact()
            node.expire()
            node.checkpoint()
        match end:
            case "stop":
                node.stop()
            case "kill":
                node.kill()
            case "power":
                node.cut_power(seed)
        node.start()
        if not cluster.remove_from_isr(node):
            cluster.elect(node)
        cluster.publish()
        assert cluster.leader.partition.log.end_offset == len(self.model.entries)
