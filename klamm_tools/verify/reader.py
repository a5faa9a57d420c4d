"""Consumes one partition during a check, and rereads all its in-sync replicas at the end."""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress

from klamm.common.errors import ApiError, ErrorCode, KlammError, UnreachableError
from klamm.common.ids import TopicPartition
from klamm.storage.record_batch import iter_batches
from klamm.storage.records import CorruptBatchError
from klamm_tools.admin_client import offsets
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.kafka_client import by_partition
from klamm_tools.admin_client.records import Fetched, decode_batches
from klamm_tools.verify.connections import ReplicaConnections
from klamm_tools.verify.epochs import latest_leader_epoch
from klamm_tools.verify.replicas import Digest, ReplicaFault, Replicas, ReplicaState
from klamm_tools.verify.topic import MARKER_KEY, Topic, record_number
from klamm_tools.verify.verdict import Audit, Findings, History

CONSUME_TIMEOUT_S = 2.0
REREAD_TIMEOUT_S = 10.0
"""The timeouts of a single request, during the run and at its end."""

CONSUME_INTERVAL_S = 0.1
RETRY_BACKOFF_S = 0.25

FOLLOWER_WAIT_S = 3.0
"""How long a follower may return nothing before the check asks whether it is still in the ISR."""


class PartitionReader:
    """Reads one partition, without a consumer group."""

    def __init__(
        self, topic: Topic, partition: int, history: History, controllers: ControllerApi | None
    ) -> None:
        self.findings: Findings | None = None
        """What the leader's log contains. None until it has been reread."""
        self.replicas = Replicas()
        self.obstacle: str | None = None
        """Why the latest attempt to reread the partition failed."""
        self.reread_count = 0
        """The most records that any such attempt has read from the leader."""
        self._topic = topic
        self._partition = partition
        self._history = history
        self._servers = deque(topic.brokers.servers.split(","))
        self._position = 0
        self._controllers = controllers

    async def consume(self, on_leader: Callable[[int], None]) -> None:
        """Add each new record to the history, until cancelled. `on_leader` is called with a
        broker's id whenever that broker has returned records."""
        while True:
            # Errors are expected while the user breaks things. The progress line shows how far the
            # consumer has come, and an error that persists is reported by `reread`.
            with suppress(KlammError):
                async with self._connect(CONSUME_TIMEOUT_S) as connections:
                    # A leader without new records may have been deposed, so it is looked up again.
                    while await self._consume_once(connections):
                        on_leader(connections.leader_id)
                        await asyncio.sleep(CONSUME_INTERVAL_S)
            await asyncio.sleep(RETRY_BACKOFF_S)

    async def _consume_once(self, connections: ReplicaConnections) -> bool:
        """Fetch from the current position, and return whether there were any records."""
        try:
            batches = await connections.fetch(connections.leader_id, self._position)
        except CorruptBatchError:
            self.replicas.on_fault(connections.leader_id, ReplicaFault.DAMAGED)
            raise
        except ApiError as error:
            if error.code is ErrorCode.OFFSET_OUT_OF_RANGE:  # The log was truncated.
                partition = TopicPartition(connections.topic, connections.partition)
                ends = await offsets.find(connections.client, [partition], offsets.Timestamp.LATEST)
                self._position = ends.get(partition, self._position)
            raise
        fetched = decode_batches(batches, self._position)
        for number in _numbers(fetched):
            self._history.consumed.add(number)
        self._position = fetched.end
        return bool(fetched.records)

    async def reread(self, timeout_s: float, on_marker: Callable[[int], None]) -> None:
        """Write a marker, audit the leader's log up to it, and compare the followers with that log.

        The history must be final, so that everything in it was written before the marker. If the
        leader fails or changes, all steps start over. The results are in `findings` and `replicas`.

        Args:
            timeout_s: How long to keep trying without getting further than before.
            on_marker: Called with a broker's id whenever that broker has acknowledged a marker.
        """
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                deadline = _Deadline(timeout, timeout_s)
                while True:
                    if await self._try_reread(on_marker, deadline):
                        return
                    await asyncio.sleep(RETRY_BACKOFF_S)
        except TimeoutError:
            self.replicas.on_timeout()
            self.obstacle = self.obstacle or f"No response within {timeout_s:g} s"

    async def _try_reread(self, on_marker: Callable[[int], None], deadline: "_Deadline") -> bool:
        """Try all steps with one leader, and return whether they succeeded."""
        try:
            async with self._connect(REREAD_TIMEOUT_S) as connections:
                self._on_metadata(connections)
                log_offsets = await connections.write_marker()
                on_marker(connections.leader_id)
                await self._check_still_leader(connections)
                digest = Digest(log_offsets)
                try:
                    await self._audit_leader(connections, digest, deadline)
                except CorruptBatchError:
                    self._on_damage(connections.leader_id)
                    return False
                await self._compare_followers(connections, digest, deadline)
        except KlammError as error:
            self.obstacle = _reason(error)
            self.replicas.on_leader_lost()
            return False
        self.obstacle = None
        return True

    async def _check_still_leader(self, connections: ReplicaConnections) -> None:
        latest = await latest_leader_epoch(self._topic, self._partition, self._controllers)
        if latest > connections.epoch:
            why = f"broker-{connections.leader_id} is no longer the leader"
            raise ApiError(ErrorCode.FENCED_LEADER_EPOCH, why)

    async def _audit_leader(
        self, connections: ReplicaConnections, digest: Digest, deadline: "_Deadline"
    ) -> None:
        """Read the leader's log into `digest`, and set `findings`. Raises KlammError."""
        marker_offset = digest.offsets[-1]
        audit = Audit(self._history)
        count = 0
        has_marker = False
        while not digest.is_complete:
            batches = await self._fetch(connections, connections.leader_id, digest, deadline)
            for header, batch in iter_batches(batches):
                fetched = decode_batches(batch, digest.offsets.start)
                numbers = _numbers(fetched)
                audit.read(numbers, (header.producer_id, header.producer_epoch))
                count += len(numbers)
                if header.base_offset == marker_offset:
                    has_marker = [record.key for record in fetched.records] == [MARKER_KEY]
            self.reread_count = max(self.reread_count, count)
        if not has_marker:
            raise UnreachableError("The marker could not be read back")
        # A loss stays proven, even if a later leader has the records.
        if self.findings is None or not self.findings.lost:
            self.findings = audit.findings()
        self.replicas.on_read(connections.leader_id, ReplicaState.INTACT)
        self.obstacle = None

    async def _compare_followers(
        self, connections: ReplicaConnections, leader: Digest, deadline: "_Deadline"
    ) -> None:
        """Return once every live member of the ISR has been found equal to the leader.

        Raises:
            KlammError: The leader does not respond, or its epoch has ended.
        """
        while True:
            connections = await connections.refreshed()
            self._on_metadata(connections)
            if not self.replicas.unsettled_ids:
                return
            for broker_id in self.replicas.unsettled_ids:
                await self._compare_follower(connections, broker_id, leader, deadline)
            if self.replicas.unsettled_ids:
                await asyncio.sleep(RETRY_BACKOFF_S)

    async def _compare_follower(
        self, connections: ReplicaConnections, broker_id: int, leader: Digest, deadline: "_Deadline"
    ) -> None:
        digest = Digest(leader.offsets)
        try:
            progress_s = time.monotonic()
            while not digest.is_complete:
                if await self._fetch(connections, broker_id, digest, deadline):
                    progress_s = time.monotonic()
                elif time.monotonic() - progress_s >= FOLLOWER_WAIT_S:
                    raise UnreachableError("It has not reached the marker")
        except CorruptBatchError:
            self._on_damage(broker_id)
        except KlammError as error:
            self.replicas.on_read(broker_id, ReplicaState.UNREAD)
            self.obstacle = f"broker-{broker_id} is in sync, but cannot be read. {_reason(error)}"
        else:
            if digest.value == leader.value:
                self.replicas.on_read(broker_id, ReplicaState.INTACT)
            else:
                self.replicas.on_read(broker_id, ReplicaState.DIFFERENT)
                self.obstacle = f"broker-{broker_id} is in sync, but differs from the leader"

    async def _fetch(
        self, connections: ReplicaConnections, broker_id: int, digest: Digest, deadline: "_Deadline"
    ) -> bytes | memoryview:
        """Add a replica's next batches to `digest`, and return them; empty if there are none."""
        offset = digest.next_offset
        try:
            batches = await connections.fetch(broker_id, offset)
        except ApiError as error:
            if error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER:
                self.replicas.on_fault(broker_id, ReplicaFault.REFUSED)
            raise
        digest.add(batches)
        if digest.next_offset <= offset:
            await asyncio.sleep(RETRY_BACKOFF_S)
            return b""
        deadline.on_progress(broker_id, digest)
        return batches

    def _on_metadata(self, connections: ReplicaConnections) -> None:
        self.replicas.on_metadata(
            assigned=connections.assigned, isr=connections.isr, live=connections.live_brokers.keys()
        )

    def _on_damage(self, broker_id: int) -> None:
        self.replicas.on_read(broker_id, ReplicaState.DAMAGED)
        self.obstacle = f"broker-{broker_id} is in sync, but its copy is damaged"

    @asynccontextmanager
    async def _connect(self, timeout_s: float) -> AsyncIterator[ReplicaConnections]:
        """Look up the leader. Each call asks another broker, since one may have stale metadata."""
        self._servers.rotate()
        name = self._topic.name
        with closing(self._topic.client(self._servers, timeout_s)) as client:
            try:
                metadata = await client.metadata([name])
            except UnreachableError as error:
                # The client's message lists the brokers in an order that changes with each call.
                raise UnreachableError("No broker is responding") from error
            described = by_partition(metadata.topics).get(TopicPartition(name, self._partition))
            if described is not None:
                self.replicas.on_assigned(described.replica_nodes)
            yield ReplicaConnections.from_metadata(client, metadata, name, self._partition)


class _Deadline:
    """Extends a timeout whenever a read of some replica gets further than any before it."""

    def __init__(self, timeout: asyncio.Timeout, timeout_s: float) -> None:
        self._timeout = timeout
        self._timeout_s = timeout_s
        self._first_end_offset: int | None = None
        self._max_offsets: dict[int, int] = {}

    def on_progress(self, broker_id: int, digest: Digest) -> None:
        # Every attempt adds a marker, so counting the later markers could extend it forever.
        if self._first_end_offset is None:
            self._first_end_offset = digest.offsets.stop
        offset = min(digest.next_offset, self._first_end_offset)
        if offset > self._max_offsets.get(broker_id, 0) and not self._timeout.expired():
            self._max_offsets[broker_id] = offset
            self._timeout.reschedule(asyncio.get_running_loop().time() + self._timeout_s)


def _numbers(fetched: Fetched) -> list[int]:
    numbers = (record_number(record.key, record.value) for record in fetched.records)
    return [number for number in numbers if number is not None]


def _reason(error: KlammError) -> str:
    if isinstance(error, ApiError):
        return f"{error.message.rstrip('.')} ({error.code.name})"
    return str(error).rstrip(".")
