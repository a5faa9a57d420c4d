"""What all simulated clients have in common: they find the leader of a partition, and retry.

As real clients do, they keep their coordinator until it says that it is not, or does not respond.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from broker.api.served import APIS
from broker.replica.producer_state import ProducerEpoch
from klamm.common.errors import ErrorCode, KlammError
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId, Offset, TopicId
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.storage.compression import Compression
from klamm.storage.record_batch import (
    HEADER_BYTES,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    build_batch,
    iter_batches,
    read_raw_header,
    read_records,
)
from klamm.storage.records import NewRecord
from klamm.storage.verify import find_damage
from tests.sim.brokers.fetch_connections import FetchConnections
from tests.sim.brokers.network import CLIENTS, COORDINATOR_ROLES, Connection

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

NOBODY = ProducerEpoch(NO_PRODUCER_ID, NO_PRODUCER_EPOCH)
"""For records without an idempotent producer."""

_EPOCHS = ApiKey.OFFSET_FOR_LEADER_EPOCH

REQUEST_S = 1.5
AGAIN_S = 0.02, 0.2

APART_S_MAX = 0.05
"""Time between two requests on a connection."""

BEHIND_MS = 0, 0, 0, 500, 3_600_000
"""By how much a client's clock may be behind when it makes a batch."""

STAYS = 0.9
"""Share of reads after which a client reads from the same follower again. After the others it asks
the leader, as real clients do after some minutes."""

PASSING = frozenset(
    {
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.OFFSET_NOT_AVAILABLE,
    }
)
"""Errors after which clients retry."""


MOVED = frozenset({ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE})
"""Errors after which clients look for their coordinator again."""


class RefusedError(KlammError):
    """An error after which a client has to begin again."""

    def __init__(self, key: ApiKey, code: ErrorCode) -> None:
        super().__init__(f"{key.name}: {code.name}")
        self.key = key
        self.code = code


@dataclass(frozen=True, slots=True)
class Read:
    offset: int
    value: bytes
    """Empty if the record deletes its key."""
    key: bytes | None = None
    leader_epoch: int = field(default=NO_EPOCH, compare=False)
    """NO_EPOCH if it comes from a damaged disk."""


class Position(NamedTuple):
    """Where a consumer continues to read a partition."""

    offset: int
    leader_epoch: int
    """That of the record before; -1: unknown."""
    validated_in: int = NO_EPOCH
    """The leader epoch in which a leader has confirmed that its log has that record."""


Fenced = FetchPartition | ListOffsetsPartition | OffsetForLeaderPartition
"""Parts of requests that name the leader epoch which the client knows, so that no other leader
responds (KIP-320)."""


Codes = Callable[[Any], Iterable[int]]
"""Extracts the error codes from a response."""


def top_code(answer: Any) -> Iterable[int]:
    return (answer.error_code,)


class Client:
    """Base of all clients. In the network, all of them are at the same place."""

    passing = PASSING
    compression = Compression.NONE

    def __init__(self, world: "BrokersWorld") -> None:
        self.world = world
        self.attempts = 0
        self.fetch_bytes = world.rng.choice((200, 2_000))
        self.rack = ""
        """If it is set, the client reads from the follower that leaders name (KIP-392)."""
        self.reads_nearby = 0
        self.is_patient = False
        """Whether it waits for a frozen broker to wake up; see `Connection.is_patient`."""
        self.leader_epoch: int = NO_EPOCH
        """The one in which the last request was sent, as far as the client knew."""
        self._server = NO_NODE
        """The broker to which the last request went."""
        self._nearest: dict[tuple[str, int], NodeId] = {}
        self._leaders: dict[tuple[TopicId, int], tuple[int, int]] = {}
        """The largest leader epoch of each partition that was seen, with its leader."""
        self._coordinators: dict[tuple[str, int], tuple[int, NodeId]] = {}
        """The leader epoch and leader of each internal partition, from the last lookup."""
        self._connections: dict[NodeId, Connection] = {}
        """To coordinators."""
        self._positions: dict[tuple[str, int], Position] = {}
        asks_for_sessions = next(world.client_numbers) % 2 == 1
        self._fetches = FetchConnections(world.network, asks_for_sessions=asks_for_sessions)

    async def settle(
        self,
        topic: str,
        index: int,
        key: ApiKey,
        version: int,
        message: object,
        codes: Codes,
        fenced: Fenced | None = None,
    ) -> Any:
        """Send a request to the partition's leader until it succeeds. Returns the response.

        Args:
            fenced: The part of the message that gets the leader epoch.

        Raises:
            RefusedError: The request failed with an error after which clients do not retry.
        """
        world = self.world
        while True:
            epoch, leader = self._coordinators.get((topic, index)) or self._leader(topic, index)
            if leader not in world.brokers:
                await asyncio.sleep(world.rng.uniform(*AGAIN_S))
                continue
            if APIS[key].role in COORDINATOR_ROLES:
                self._coordinators[topic, index] = epoch, leader
            if fenced is not None:
                fenced.current_leader_epoch = epoch
            self.attempts += 1
            self.leader_epoch = epoch
            near = self._nearest.pop((topic, index), None) if key is ApiKey.FETCH else None
            server = self._server = leader if near is None else near
            try:
                answer = await self._ask_once(server, key, version, message)
            except ConnectionError:
                self._coordinators.pop((topic, index), None)
                await asyncio.sleep(world.rng.uniform(*AGAIN_S))
                continue
            code = next((ErrorCode(code) for code in codes(answer) if code), ErrorCode.NONE)
            if code in MOVED:
                self._coordinators.pop((topic, index), None)
            if code is ErrorCode.NONE:
                if near is not None and world.rng.random() < STAYS:
                    self._nearest[topic, index] = near
                return answer
            if code not in self.passing and near is None:
                raise RefusedError(key, code)
            await asyncio.sleep(world.rng.uniform(*AGAIN_S))

    async def _ask_once(self, server: NodeId, key: ApiKey, version: int, message: object) -> Any:
        if isinstance(message, FetchRequest):
            return await self._fetches.ask(
                server, version, message, REQUEST_S, is_patient=self.is_patient
            )
        connection = Connection(server, is_patient=self.is_patient)
        if APIS[key].role in COORDINATOR_ROLES:
            connection = self._connections.setdefault(server, connection)
        is_usable = False
        try:
            response = await self.world.network.ask_on(
                CLIENTS, connection, key, version, message, REQUEST_S
            )
            is_usable = not connection.is_closed
            return response
        finally:
            if not is_usable and self._connections.get(server) is connection:
                self.abandon(server)

    def abandon(self, coordinator: NodeId) -> Connection:
        """Continue on a new connection. Requests that were sent on this one may still arrive."""
        return self._connections.pop(coordinator)

    def _leader(self, topic: str, index: int) -> tuple[int, NodeId]:
        """The leader epoch of the partition and its leader, or -1, according to the metadata of a
        random broker, unless a newer epoch was seen."""
        world = self.world
        brokers = list(world.brokers.values())
        image = world.rng.choice([world.controllers.image, *(broker.image for broker in brokers)])
        found = image.topics.named(topic)
        if found is None:
            return NO_EPOCH, NO_NODE
        row = found.partitions[index]
        place = (found.topic_id, index)
        known = self._leaders.get(place, (NO_EPOCH, NO_NODE))
        known = self._leaders[place] = max(known, (row.leader_epoch, row.leader))
        return known[0], NodeId(known[1])

    async def append(
        self,
        index: int,
        topic: str,
        records: Sequence[NewRecord],
        producer: ProducerEpoch = NOBODY,
        sequence: int = NO_SEQUENCE,
        transactional_id: str | None = None,
        version: int = 11,
        acks: int = -1,
    ) -> int:
        """Produce a batch. Returns its offset; -1 if the broker no longer knows it.

        Raises:
            RefusedError.
        """
        request = self.produce_request(index, topic, records, producer, sequence, transactional_id)
        request.acks = acks
        answer = await self.settle(topic, index, ApiKey.PRODUCE, version, request, _of_produce)
        return int(answer.responses[0].partition_responses[0].base_offset)

    async def try_append(self, index: int, topic: str, request: ProduceRequest) -> int | None:
        """Send a batch once, to whichever broker seems to lead. Returns its offset if it succeeds.

        Raises:
            RefusedError.
        """
        _, leader = self._leader(topic, index)
        if leader not in self.world.brokers:
            return None
        try:
            response = await self._ask_once(leader, ApiKey.PRODUCE, 11, request)
        except ConnectionError:
            return None
        row = response.responses[0].partition_responses[0]
        if row.error_code and row.error_code not in self.passing:
            raise RefusedError(ApiKey.PRODUCE, ErrorCode(row.error_code))
        return None if row.error_code else int(row.base_offset)

    async def append_in_order(
        self, index: int, topic: str, requests: Sequence[ProduceRequest], version: int = 11
    ) -> list[int | None]:
        """Produce batches of an idempotent producer as librdkafka does: send them all on one
        connection, wait for the responses, and repeat those after the last that was acknowledged.

        Returns:
            The offset of each. None if only a later one was acknowledged.

        Raises:
            RefusedError: A batch failed with an error after which clients do not retry.
        """
        rng = self.world.rng
        offsets: dict[int, int] = {}

        async def send(connection: Connection, at: int) -> None:
            with suppress(ConnectionError):
                response = await self.world.network.ask_on(
                    CLIENTS, connection, ApiKey.PRODUCE, version, requests[at], REQUEST_S
                )
                row = response.responses[0].partition_responses[0]
                if row.error_code == ErrorCode.NONE:
                    offsets[at] = row.base_offset
                elif row.error_code not in self.passing:
                    refusals.append(ErrorCode(row.error_code))

        refusals: list[ErrorCode] = []
        while True:
            _, leader = self._leader(topic, index)
            if leader in self.world.brokers:
                connection = Connection(leader)
                sending = []
                for at in range(max(offsets, default=-1) + 1, len(requests)):
                    sending.append(asyncio.create_task(send(connection, at)))
                    await asyncio.sleep(rng.choice((0, rng.uniform(0, APART_S_MAX))))
                await asyncio.gather(*sending)
            if refusals:
                raise RefusedError(ApiKey.PRODUCE, refusals[0])
            if len(requests) - 1 in offsets:
                return [offsets.get(at) for at in range(len(requests))]
            await asyncio.sleep(rng.uniform(*AGAIN_S))

    def produce_request(
        self,
        index: int,
        topic: str,
        records: Sequence[NewRecord],
        producer: ProducerEpoch,
        sequence: int,
        transactional_id: str | None = None,
    ) -> ProduceRequest:
        """A request with one batch, and acks=all."""
        batch = build_batch(
            records,
            base_offset=Offset(0),
            leader_epoch=Epoch(0),
            timestamp_ms=self.world.clock.wall_ms() - self.world.rng.choice(BEHIND_MS),
            transactional=transactional_id is not None,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            base_sequence=sequence,
            compression=self.compression,
        )
        rows = [PartitionProduceData(index=index, records=memoryview(batch))]
        return ProduceRequest(
            transactional_id=transactional_id,
            acks=-1,
            timeout_ms=1_000,
            topic_data=[TopicProduceData(name=topic, partition_data=rows)],
        )

    async def read(
        self, topic: str, index: int, offset: int, wait_ms: int = 50
    ) -> tuple[list[Read], int]:
        """Fetch committed records from `offset` on. Returns them, and the offset at which to
        continue."""
        row = FetchPartition(
            partition=index, fetch_offset=offset, partition_max_bytes=self.fetch_bytes
        )
        request = FetchRequest(
            replica_id=-1,
            max_wait_ms=wait_ms,
            min_bytes=1,
            max_bytes=1 << 20,
            isolation_level=1,
            rack_id=self.rack,
            topics=[FetchTopic(topic=topic, partitions=[row])],
        )
        while True:
            answer = await self.settle(topic, index, ApiKey.FETCH, 11, request, _of_fetch, row)
            # No checksum lets a client notice a damaged leader epoch.
            server = self._server
            trusts_epochs = not self.world.brokers[server].is_damaged
            await self._validate(topic, index, offset, row.current_leader_epoch)
            data = answer.responses[0].partitions[0]
            if data.preferred_read_replica != NO_NODE:
                self._nearest[topic, index] = NodeId(data.preferred_read_replica)
                self.reads_nearby += 1
                continue
            records = bytes(data.records or b"")
            if not records or self._are_intact(topic, records, Offset(offset)):
                found, end = committed_records(records, data.aborted_transactions, offset)
                if records:
                    *_, (last, _) = iter_batches(records)
                    epoch = last.leader_epoch if trusts_epochs else NO_EPOCH
                    self._positions[topic, index] = Position(end, epoch, row.current_leader_epoch)
                if not trusts_epochs:
                    found = [replace(record, leader_epoch=NO_EPOCH) for record in found]
                return found, end
            assert not trusts_epochs, f"broker {server} has sent damaged records"
            # A bit has flipped since they were read first. Brokers find it later.
            await asyncio.sleep(self.world.rng.uniform(*AGAIN_S))

    async def end_offset(self, topic: str, index: int) -> int:
        """The high watermark, by ListOffsets."""
        row = ListOffsetsPartition(partition_index=index, timestamp=-1)
        topics = [ListOffsetsTopic(name=topic, partitions=[row])]
        request = ListOffsetsRequest(replica_id=-1, topics=topics)
        key = ApiKey.LIST_OFFSETS
        answer = await self.settle(topic, index, key, 5, request, _of_partitions, row)
        return int(answer.topics[0].partitions[0].offset)

    def _are_intact(self, topic: str, records: bytes, start: Offset) -> bool:
        """More than clients do: no checksum covers offsets. Only compaction leaves gaps."""
        config = self.world.controllers.image.config(ResourceType.TOPIC, topic)
        has_gaps = "compact" in config.get("cleanup.policy", "")
        while (damage := find_damage(records, start, epochs_checksummed=False)) is not None:
            records = records[damage[0] :]
            if not has_gaps or len(records) < HEADER_BYTES:
                return False
            after_gap = Offset(read_raw_header(records[:HEADER_BYTES]).base_offset)
            if after_gap <= start:
                return False
            start = after_gap
        return True

    def committed_epoch(self, topic: str, index: int) -> int:
        """The leader epoch to commit with the offset to which the partition was read."""
        return self._positions[topic, index].leader_epoch

    def begin_at(self, topic: str, index: int, offset: int, leader_epoch: int) -> None:
        """Continue at a committed offset. Metadata with an earlier leader epoch is out of date."""
        self._positions[topic, index] = Position(offset, leader_epoch)
        found = self.world.controllers.image.topics.named(topic)
        assert found is not None, topic
        place = (found.topic_id, index)
        known = (leader_epoch, NO_NODE)
        self._leaders[place] = max(self._leaders.get(place, known), known)

    async def _validate(self, topic: str, index: int, offset: int, epoch: int) -> None:
        """Ask the leader of a new epoch whether its log has the record before `offset`, as
        consumers do (KIP-320)."""
        last = self._positions.get((topic, index))
        is_known = last is not None and last.offset == offset and last.leader_epoch >= 0
        if last is None or not is_known or last.validated_in >= epoch:
            return
        row = OffsetForLeaderPartition(partition=index, leader_epoch=last.leader_epoch)
        topics = [OffsetForLeaderTopic(topic=topic, partitions=[row])]
        request = OffsetForLeaderEpochRequest(replica_id=-1, topics=topics)
        key = _EPOCHS
        answer = await self.settle(topic, index, key, 4, request, _of_partitions, row)
        end = answer.topics[0].partitions[0]
        assert end.end_offset >= offset, (
            f"{topic}-{index} was read up to {offset} in epoch {last.leader_epoch}, and the leader "
            f"of epoch {row.current_leader_epoch} has it up to {end.end_offset}"
        )
        self._positions[topic, index] = last._replace(validated_in=row.current_leader_epoch)


def committed_records(data: bytes, aborted: Any, offset: int) -> tuple[list[Read], int]:
    """Decode records as a read_committed consumer does: it skips those of aborted transactions."""
    waiting = sorted((row.first_offset, row.producer_id) for row in aborted or ())
    passed_over: set[int] = set()
    found: list[Read] = []
    for header, batch in iter_batches(data):
        while waiting and waiting[0][0] <= header.last_offset:
            passed_over.add(waiting.pop(0)[1])
        if header.is_control:
            passed_over.discard(header.producer_id)
        elif not (header.is_transactional and header.producer_id in passed_over):
            for record in read_records(batch):
                if record.offset >= offset:
                    value = record.value or b""
                    epoch = header.leader_epoch
                    found.append(Read(record.offset, value, record.key, epoch))
        offset = max(offset, header.next_offset)
    return found, offset


def _of_produce(answer: Any) -> Iterable[int]:
    return (row.error_code for topic in answer.responses for row in topic.partition_responses)


def _of_partitions(answer: Any) -> Iterable[int]:
    return (row.error_code for topic in answer.topics for row in topic.partitions)


def _of_fetch(answer: Any) -> Iterable[int]:
    rows = (row.error_code for topic in answer.responses for row in topic.partitions)
    return answer.error_code, *rows
