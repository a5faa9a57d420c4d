"""Queries and conditional changes of topics, compared with one register for each topic.

    query ──▶ change, with the offset of the query ──delayed, repeated──▶ the client's leader

Every call goes from a real `ControllerClient` through the simulated network to the real handlers.
Each controller has a client beside it that shares its links, so a cut has clients on both sides.
One more client reaches every controller. Meanwhile, the brokers of `failovers` cause elections and
ISR changes.

The registers know nothing of the offsets that controllers keep for topics. They take only the order
of the requests from the committed log, where each has its request id. The clients' results are
linearizable if this order explains all of them, and agrees with their order in time.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any

from controller.active.controller import ActiveController
from controller.plan import conditions
from controller.plan.view import View
from controller.server.freshness import Freshness
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    ErrorCode,
    NotControllerError,
    OverloadedError,
    UnreachableError,
)
from klamm.common.ids import Offset
from klamm.controller_client.client import ControllerClient
from klamm.metadata.codec import cause_of
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import (
    MetadataRecord,
    PartitionChangeRecord,
    TopicsAlteredRecord,
)
from klamm.storage.record_batch import peek_header, read_records
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.records_pb2 import CONFIG_RESOURCE_TYPE_TOPIC
from tests.sim.chance import exponential
from tests.sim.driver.failovers import BROKERS, WAIT_MS
from tests.sim.driver.network import Work
from tests.sim.driver.transport import SimulatedTransport
from tests.sim.driver.world import DriverWorld
from tests.sim.linearizability import OPEN, Operation, agree_with_positions
from tests.sim.planting import Mutant, Patch

REGISTERS = "registers"
"""Name of the profile of `scenario.Run` that uses this module."""

TOPICS = {"busy": 8, "calm": 3, "quiet": 1}
"""With their shares of the requests. In a quiet topic, a condition outlasts a failover."""
KEY = "retention.ms"
EVERY_S = 0.05
DELAYS_S = 0.0, 0.0, 0.0, 0.002, 0.1, 0.5, 3.0
LOCAL_SHARE = 0.3
"""The share of queries that accept stale metadata. The others use the default consistency."""
OUTSIDE = 200
"""The host of the client whose links are never cut."""
FINISH_S = 10.0
"""Enough for a query, the longest delay and a change, even if both calls time out."""


class Kind(Enum):
    CREATE = auto()
    SET = auto()
    """Sets a value that no other request has."""
    KEEP = auto()
    """Sets the value that was read."""
    GROW = auto()
    MOVE = auto()
    DELETE = auto()


WEIGHTS = {Kind.SET: 8, Kind.KEEP: 4, Kind.GROW: 1, Kind.MOVE: 3, Kind.DELETE: 1}


class Outcome(Enum):
    UNKNOWN = auto()
    DONE = auto()
    CONFLICT = auto()
    REFUSED = auto()
    """With any other definite error."""


OUTCOMES = {ErrorCode.NONE: Outcome.DONE, ErrorCode.INVALID_UPDATE_VERSION: Outcome.CONFLICT}


@dataclass(kw_only=True)
class Request:
    kind: Kind
    topic: str
    value: str | None
    """What CREATE, SET and KEEP write; None for the others."""
    if_unchanged_since: Offset | None
    outcome: Outcome = Outcome.UNKNOWN
    committed_offset: Offset | None = None
    """From the response, if there was one."""
    called_s: float = 0.0
    returned_s: float = OPEN


@dataclass
class Register:
    """What one topic should be."""

    writes: dict[Offset, Request] = field(default_factory=dict)
    """The committed requests, by the offsets of their first records, in ascending order."""

    def is_written_between(self, start: Offset, end: Offset) -> bool:
        return any(start <= offset < end for offset in self.writes)

    def value_at(self, end: Offset) -> str | None:
        """None if the topic does not exist."""
        for offset, request in reversed(self.writes.items()):
            if offset < end and request.kind not in (Kind.GROW, Kind.MOVE):
                return request.value
        return None


class Administrators:
    def __init__(self, world: DriverWorld) -> None:
        self._world = world
        self._rng = random.Random(f"registers {world.seed}")
        self._clients: dict[str, ControllerClient] = {}
        """By the name of the client's simulated process."""
        self._tasks: list[asyncio.Task[None]] = []
        self._reads: list[tuple[str, Offset, str | None]] = []
        self._linearizable_reads: list[Operation] = []
        self._requests: dict[str, Request] = {}
        """By request id."""

    async def change_for_ever(self) -> None:
        world = self._world
        addresses = [node.address for node in world.nodes]
        for location in (OUTSIDE, *(node.host for node in world.nodes)):
            process = f"client{location}"
            transport = SimulatedTransport(world.network, location, process)
            self._clients[process] = ControllerClient(addresses, transport=transport)
        while True:
            await asyncio.sleep(exponential(self._rng, EVERY_S))
            self._start(self._read_and_send)

    async def finish(self) -> None:
        """Wait for the remaining calls, and close the clients."""
        await self._world.until(
            lambda: all(task.done() for task in self._tasks), FINISH_S, "end of the clients' calls"
        )
        for client in self._clients.values():
            await client.close()

    def _start(self, work: Work, *args: object) -> None:
        """Run `work(client, *args)` in the process of a random client."""
        process, client = self._rng.choice([*self._clients.items()])
        self._tasks.append(self._world.network.spawn(process, work, client, *args))

    async def _read(self, client: ControllerClient, topic: str) -> tuple[Offset, str | None]:
        query = metadata.DescribeTopicsRequest(names=[topic])
        if self._rng.random() < LOCAL_SHARE:
            query.consistency.level = metadata.CONSISTENCY_LEVEL_LOCAL
        called_s = self._world.loop.time()
        response = await client.describe_topics(query, WAIT_MS)
        offset = Offset(response.header.offset)
        value = response.topics[0].configs[KEY] if response.topics else None
        self._reads.append((topic, offset, value))
        if query.consistency.level != metadata.CONSISTENCY_LEVEL_LOCAL:
            self._linearizable_reads.append(
                Operation(
                    key=topic,
                    is_write=False,
                    value=value,
                    called=called_s,
                    returned=self._world.loop.time(),
                    position=offset,
                )
            )
        return offset, value

    async def _read_and_send(self, client: ControllerClient) -> None:
        rng = self._rng
        (topic,) = rng.choices([*TOPICS], [*TOPICS.values()])
        try:
            offset, found = await self._read(client, topic)
        except UnreachableError:
            return
        kind = Kind.CREATE if found is None else rng.choices([*WEIGHTS], [*WEIGHTS.values()])[0]
        new_value = str(len(self._reads))
        # KEEP and MOVE may find their values in place. Without a condition, that is no write.
        is_conditional = kind in (Kind.KEEP, Kind.MOVE) or (
            kind is not Kind.CREATE and rng.random() < 0.8
        )
        request = Request(
            kind=kind,
            topic=topic,
            value={Kind.CREATE: new_value, Kind.SET: new_value, Kind.KEEP: found}.get(kind),
            if_unchanged_since=offset if is_conditional else None,
        )
        for _ in range(rng.choice((1, 2)) if is_conditional else 1):
            self._start(self._send, replace(request))

    async def _send(self, client: ControllerClient, request: Request) -> None:
        await asyncio.sleep(self._rng.choice(DELAYS_S))
        request_id = str(len(self._requests))
        self._requests[request_id] = request
        request.called_s = self._world.loop.time()
        try:
            response = await self._call(client, request, request_id)
        except ApiError as error:
            # Only a full disk may refuse the whole call: an offset that was read is in the log.
            assert error.code is ErrorCode.KAFKA_STORAGE_ERROR, f"{request}: {error}"  # noqa: PT017
            request.outcome = Outcome.REFUSED
        except (NotControllerError, OverloadedError, UnreachableError):
            request.outcome = Outcome.REFUSED
        except CommitUnknownError:
            request.outcome = Outcome.UNKNOWN
        else:
            (result,) = response.results
            request.outcome = OUTCOMES.get(ErrorCode(result.error_code), Outcome.REFUSED)
            request.committed_offset = Offset(response.committed_offset)
            request.returned_s = self._world.loop.time()

    async def _call(self, client: ControllerClient, request: Request, request_id: str) -> Any:
        name = request.topic
        fields: dict[str, Any] = {"request_id": request_id}
        if request.if_unchanged_since is not None:
            fields["if_unchanged_since"] = request.if_unchanged_since
        match request.kind:
            case Kind.CREATE:
                assert request.value is not None
                topic = admin.NewTopic(
                    name=name, replication_factor=2, configs={KEY: request.value}
                )
                return await client.create_topics(
                    admin.CreateTopicsRequest(topics=[topic], **fields), WAIT_MS
                )
            case Kind.SET | Kind.KEEP:
                alteration = admin.AlterConfig(
                    key=KEY, operation=admin.ALTER_CONFIG_OPERATION_SET, value=request.value
                )
                resource = admin.AlterConfigResource(
                    resource_type=CONFIG_RESOURCE_TYPE_TOPIC,
                    resource_name=name,
                    alterations=[alteration],
                )
                return await client.incremental_alter_configs(
                    admin.IncrementalAlterConfigsRequest(resources=[resource], **fields), WAIT_MS
                )
            case Kind.GROW:
                more = admin.MorePartitions(name=name, num_partitions=self._rng.randint(2, 6))
                return await client.create_partitions(
                    admin.CreatePartitionsRequest(topics=[more], **fields), WAIT_MS
                )
            case Kind.MOVE:
                move = admin.PartitionReassignment(topic=name, partition=0)
                if self._rng.random() < 0.7:  # Without replicas, it cancels the current move.
                    move.replicas.broker_ids.extend(self._rng.sample(BROKERS, 2))
                return await client.alter_partition_reassignments(
                    admin.AlterPartitionReassignmentsRequest(partitions=[move], **fields), WAIT_MS
                )
            case Kind.DELETE:
                reference = admin.TopicReference(name=name)
                return await client.delete_topics(
                    admin.DeleteTopicsRequest(topics=[reference], **fields), WAIT_MS
                )

    def check(self) -> Counter[str]:
        """Compare all reads and responses with the registers. Returns how many conditional requests
        had each outcome, by its name."""
        registers = {topic: Register() for topic in TOPICS}
        committed = self._committed()
        for request_id, offset in committed.items():
            request = self._requests[request_id]
            assert request.outcome in (Outcome.DONE, Outcome.UNKNOWN), f"{request} was written"
            register = registers[request.topic]
            if (since := request.if_unchanged_since) is not None:
                assert not register.is_written_between(since, offset), f"{request} was stale"
            register.writes[offset] = request
        for request_id, request in self._requests.items():
            if request.outcome is Outcome.DONE:
                assert request_id in committed, f"{request} is not in the log"
                assert request.committed_offset is not None
                assert committed[request_id] < request.committed_offset, f"{request} ends too early"
            elif request.outcome is Outcome.CONFLICT:
                assert request.if_unchanged_since is not None
                assert request.committed_offset is not None
                assert registers[request.topic].is_written_between(
                    request.if_unchanged_since, request.committed_offset
                ), f"{request} had no conflict"
        for topic, offset, value in self._reads:
            assert value == registers[topic].value_at(offset), f"{topic} was {value} at {offset}"
        violation = agree_with_positions([*self._linearizable_reads, *self._changes(committed)])
        assert violation is None, f"not linearizable: {violation}"
        return Counter(
            request.outcome.name
            for request in self._requests.values()
            if request.if_unchanged_since is not None
        )

    def _changes(self, committed: dict[str, Offset]) -> Iterator[Operation]:
        """The requests that have a position in the log. One that got a response but wrote nothing,
        such as a conflict, counts as a read."""
        for request_id, request in self._requests.items():
            position = committed.get(request_id, request.committed_offset)
            if position is not None:
                yield Operation(
                    key=request.topic,
                    is_write=request_id in committed,
                    value=f"{request.kind.name} {request.outcome.name}",
                    called=request.called_s,
                    returned=request.returned_s,
                    position=position,
                )

    def _committed(self) -> dict[str, Offset]:
        """The request ids in the committed log, with their offsets, in ascending order."""
        offsets = {}
        for _, batch in sorted(self._world.history.batches.items()):
            if not peek_header(batch).is_control:
                for record in read_records(batch):
                    if (cause := cause_of(record)) and cause.request_id:
                        assert cause.request_id not in offsets, f"{cause} was written twice"
                        offsets[cause.request_id] = record.offset
        return offsets


def _only_committed_changes_count() -> list[Patch]:
    check_in_log = ActiveController._check_in_log
    check = conditions.check
    committed = View()

    def note_view(self: ActiveController, since: Offset | None) -> None:
        nonlocal committed
        committed = View(self.metadata.image)
        check_in_log(self, since)

    return [
        (ActiveController, "_check_in_log", note_view),
        (conditions, "check", lambda _, topic, since: check(committed, topic, since)),
    ]


def _only_new_values_count() -> list[Patch]:
    honest = conditions.AlteredTopics
    return [(conditions, "AlteredTopics", lambda _: honest(None))]


def _elections_count() -> list[Patch]:
    honest = MetadataDelta.replay

    def replay(self: MetadataDelta, record: MetadataRecord, offset: Offset) -> None:
        honest(self, record, offset)
        if isinstance(record, PartitionChangeRecord):
            honest(self, TopicsAlteredRecord((self._topic(record.topic_id).name,)), offset)

    return [(MetadataDelta, "replay", replay)]


def _leader_trusts_itself() -> list[Patch]:
    honest = Freshness.image

    async def image(self: Freshness, asked: metadata.Consistency) -> MetadataImage:
        if asked.level == metadata.CONSISTENCY_LEVEL_UNSPECIFIED and self._metadata.active:
            asked = metadata.Consistency(
                level=metadata.CONSISTENCY_LEVEL_BOUNDED, min_offset=self._quorum.high_watermark
            )
        return await honest(self, asked)

    return [(Freshness, "image", image)]


MUTANTS = (
    Mutant(
        "deposed leader answers queries",
        "an active controller answers the default query without checking that it still leads",
        _leader_trusts_itself,
        REGISTERS,
    ),
    Mutant(
        "condition ignores pending changes",
        "if_unchanged_since is compared with the committed metadata",
        _only_committed_changes_count,
        REGISTERS,
    ),
    Mutant(
        "present values do not count",
        "a conditional change that sets the present values shuts out no late request",
        _only_new_values_count,
        REGISTERS,
    ),
    Mutant(
        "elections cause conflicts",
        "every change of a partition counts as an administrator's",
        _elections_count,
        REGISTERS,
    ),
)
