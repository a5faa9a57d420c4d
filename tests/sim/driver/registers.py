"""Conditional changes of topics in the simulated quorum, compared with one register for each topic.

    read at any node ──▶ request, with the offset of the read ──delayed, repeated──▶ any leader

The controllers are the real code, and the brokers of `failovers` cause elections and changes of
ISRs meanwhile. The registers know nothing of the offsets that controllers keep for topics. They
take only the order of the requests from the committed log, where each has its request id.
"""

import asyncio
import random
from collections import Counter
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from controller.active.controller import ActiveController
from controller.plan import conditions
from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.more_partitions import MorePartitions
from controller.plan.reassignment import Reassignment
from controller.plan.topics import NewTopic
from controller.plan.view import View
from klamm.common.errors import ApiError, CommitUnknownError, DefiniteError, ErrorCode
from klamm.common.ids import Offset
from klamm.common.log.record_batch import peek_header, read_records
from klamm.common.metadata.codec import cause_of
from klamm.common.metadata.delta import MetadataDelta
from klamm.common.metadata.records import (
    Cause,
    MetadataRecord,
    PartitionChangeRecord,
    ResourceType,
    TopicsAlteredRecord,
)
from tests.sim.chance import exponential
from tests.sim.driver.failovers import BROKERS, WAIT_MS
from tests.sim.driver.world import DriverWorld
from tests.sim.planting import Mutant, Patch

if TYPE_CHECKING:
    from tests.sim.driver.states import States

REGISTERS = "registers"
"""Name of the profile of `scenario.Run` that uses this module."""

TOPICS = {"busy": 8, "calm": 3, "quiet": 1}
"""With their shares of the requests. In a quiet topic, a condition outlasts a failover."""
KEY = "retention.ms"
EVERY_S = 0.05
DELAYS_S = 0.0, 0.0, 0.0, 0.002, 0.1, 0.5, 3.0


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
    def __init__(self, world: DriverWorld, states: "States") -> None:
        self._world = world
        self._states = states
        self._rng = random.Random(f"registers {world.seed}")
        self._reads: list[tuple[str, Offset, str | None]] = []
        self._requests: dict[str, Request] = {}
        """By request id."""
        self._has_stopped = False

    async def change_for_ever(self) -> None:
        try:
            while True:
                await asyncio.sleep(exponential(self._rng, EVERY_S))
                if nodes := [node for node in self._world.nodes if node.running]:
                    self._read_and_send(self._states.replica(self._rng.choice(nodes)).active)
        finally:
            self._has_stopped = True

    def _read_and_send(self, controller: ActiveController) -> None:
        rng = self._rng
        image = controller.log.image
        (topic,) = rng.choices([*TOPICS], [*TOPICS.values()])
        found = image.config(ResourceType.TOPIC, topic).get(KEY)
        self._reads.append((topic, image.provenance.offset, found))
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
            if_unchanged_since=image.provenance.offset if is_conditional else None,
        )
        for _ in range(rng.choice((1, 2)) if is_conditional else 1):
            self._world.loop.call_later(rng.choice(DELAYS_S), self._arrive, replace(request))

    def _arrive(self, request: Request) -> None:
        leaders = [node for node in self._world.nodes if node.claims]
        if leaders and not self._has_stopped:
            node = self._rng.choice(leaders)
            active = self._states.replica(node).active
            self._world.network.spawn(node.incarnation, self._handle, active, request)

    async def _handle(self, active: ActiveController, request: Request) -> None:
        request_id = str(len(self._requests))
        self._requests[request_id] = request
        cause = Cause(principal="Simulated", request=request.kind.name, request_id=request_id)
        try:
            (result,), request.committed_offset = await self._call(active, request, cause)
        except ApiError as error:
            # Only a full disk may refuse the whole call: an offset that was read is in the log.
            assert error.code is ErrorCode.KAFKA_STORAGE_ERROR, f"{request}: {error}"  # noqa: PT017
            request.outcome = Outcome.REFUSED
        except DefiniteError:
            request.outcome = Outcome.REFUSED
        except CommitUnknownError:
            request.outcome = Outcome.UNKNOWN
        else:
            request.outcome = OUTCOMES.get(result.error, Outcome.REFUSED)

    async def _call(
        self, active: ActiveController, request: Request, cause: Cause
    ) -> tuple[tuple[Any, ...], Offset]:
        name = request.topic
        since = request.if_unchanged_since
        match request.kind:
            case Kind.CREATE:
                topic = NewTopic(name=name, replication_factor=2, configs={KEY: request.value})
                return await active.create_topics((topic,), cause, WAIT_MS)
            case Kind.SET | Kind.KEEP:
                alteration = Alteration(KEY, Operation.SET, request.value)
                resource = AlterResource(ResourceType.TOPIC, name, (alteration,))
                return await active.incremental_alter_configs(
                    (resource,), cause, WAIT_MS, if_unchanged_since=since
                )
            case Kind.GROW:
                more = MorePartitions(name=name, num_partitions=self._rng.randint(2, 6))
                return await active.create_partitions(
                    (more,), cause, WAIT_MS, if_unchanged_since=since
                )
            case Kind.MOVE:
                replicas = None if self._rng.random() < 0.3 else tuple(self._rng.sample(BROKERS, 2))
                move = Reassignment(name, 0, replicas)
                return await active.alter_partition_reassignments(
                    (move,), cause, WAIT_MS, if_unchanged_since=since
                )
            case Kind.DELETE:
                return await active.delete_topics((name,), cause, WAIT_MS, if_unchanged_since=since)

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
            elif request.outcome is Outcome.CONFLICT:
                assert request.if_unchanged_since is not None
                assert request.committed_offset is not None
                assert registers[request.topic].is_written_between(
                    request.if_unchanged_since, request.committed_offset
                ), f"{request} had no conflict"
        for topic, offset, value in self._reads:
            assert value == registers[topic].value_at(offset), f"{topic} was {value} at {offset}"
        return Counter(
            request.outcome.name
            for request in self._requests.values()
            if request.if_unchanged_since is not None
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
        committed = View(self.log.image)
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


MUTANTS = (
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
