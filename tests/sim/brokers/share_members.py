"""Members of a share group. They read `in` from the leaders of its partitions, in share sessions.

ShareGroupHeartbeat ─▶ which partitions ─▶ ShareFetch ─▶ ShareAcknowledge, or the next ShareFetch
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any
from uuid import UUID

from broker.groups.coordinator import OFFSETS_TOPIC
from broker.shares.deliveries import AcknowledgeType
from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import share_acknowledge, share_fetch
from klamm.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.verify import find_damage
from tests.sim.brokers.applications import IN, Transactional
from tests.sim.brokers.client import AGAIN_S, REQUEST_S, RefusedError, top_code
from tests.sim.brokers.network import CLIENTS
from tests.sim.brokers.share_history import LOCK_S, Delivery, History

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

VERSION = 2
"""Of ShareFetch and ShareAcknowledge."""

HEARTBEAT_S = 0.2
STAYS = 0.97
"""Probability that a member stays in the group at a heartbeat. Otherwise it leaves and joins
again."""

ANSWERS = (
    *(AcknowledgeType.ACCEPT,) * 6,
    AcknowledgeType.RELEASE,
    AcknowledgeType.RELEASE,
    AcknowledgeType.REJECT,
    AcknowledgeType.RENEW,
    None,
)
"""What members say about records. None: nothing, until the lock expires."""

WORK_S = 0.01, 0.05, 0.4
"""How long members process records."""

REFRESHES = 0.1
"""Probability that a member looks who leads a partition although there was no error."""

BEGINS_AGAIN = 0.1
"""Probability that a member with records begins a new session although there was no error."""

SESSION_IS_OVER = frozenset(
    {ErrorCode.SHARE_SESSION_NOT_FOUND, ErrorCode.INVALID_SHARE_SESSION_EPOCH}
)

FROM_LEADERS = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.CORRUPT_MESSAGE,  # The only replica in sync is damaged.
    }
)
"""Errors of partitions after which members try again. Kafka's own client knows few others."""

OF_ACKNOWLEDGEMENTS = FROM_LEADERS | {
    ErrorCode.INVALID_RECORD_STATE,
    ErrorCode.INVALID_REQUEST,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
}

Answers = Mapping[int, Mapping[int, AcknowledgeType]]
"""What a member says about offsets, by partition."""


@dataclass(slots=True, eq=False)
class Session:
    """A share session with one broker."""

    epoch: int = 0
    partitions: frozenset[int] = frozenset()
    answers: dict[int, dict[int, AcknowledgeType]] = field(default_factory=dict)
    """What is still to be sent."""
    deliveries: dict[tuple[int, int], Delivery] = field(default_factory=dict)
    """The last delivery of each partition and offset."""

    def release(self, now_s: float) -> None:
        """The broker may release everything from now on."""
        for delivery in self.deliveries.values():
            delivery.locked_until_s = min(delivery.locked_until_s, now_s)


class ShareMember(Transactional):
    def __init__(self, world: "BrokersWorld", group: str, histories: Sequence[History]) -> None:
        super().__init__(world)
        self.group = group
        self.member_id = str(UUID(int=world.rng.getrandbits(128)))
        self._histories = histories
        self._epoch = 0
        self._heard_s = 0.0
        self._assigned: frozenset[int] = frozenset()
        self._sessions: dict[NodeId, Session] = {}
        self._read_from: dict[int, NodeId] = {}
        """The leader of each partition, as far as the member knows."""

    async def run(self) -> None:
        world = self.world
        while True:
            self._epoch = 0
            try:
                while True:
                    if self._epoch == 0 or world.loop.time() - self._heard_s > HEARTBEAT_S:
                        await self._heartbeat()
                    await self._read_all()
                    await asyncio.sleep(world.rng.choice(WORK_S))
            except RefusedError as error:
                if error.code not in {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH}:
                    raise
                await asyncio.sleep(world.rng.uniform(*AGAIN_S))

    def close_connections(self) -> None:
        """The process was killed. Brokers may notice that."""
        world = self.world
        member = (self.group, self.member_id)
        for broker_id, session in self._sessions.items():
            session.release(world.loop.time())
            on_closed = partial(world.brokers[broker_id].on_closed, member)
            world.network.send(CLIENTS, broker_id, on_closed)

    async def _heartbeat(self) -> None:
        """Join, stay or leave.

        Raises:
            RefusedError.
        """
        is_leaving = self._epoch > 0 and self.world.rng.random() > STAYS
        if is_leaving:
            for broker, session in self._sessions.items():
                if session.epoch > 0:
                    await self._acknowledge(broker, session, is_last=True)
            self._sessions.clear()
            self._epoch = -1
        request = ShareGroupHeartbeatRequest(
            group_id=self.group,
            member_id=self.member_id,
            member_epoch=self._epoch,
            subscribed_topic_names=[IN] if self._epoch == 0 else None,
        )
        key = ApiKey.SHARE_GROUP_HEARTBEAT
        answer = await self.coordinate(OFFSETS_TOPIC, self.group, key, 1, request, top_code)
        if is_leaving:
            raise RefusedError(key, ErrorCode.UNKNOWN_MEMBER_ID)
        self._heard_s = self.world.loop.time()
        self._epoch = answer.member_epoch
        if answer.assignment is not None:
            rows = answer.assignment.topic_partitions
            self._assigned = frozenset(index for row in rows for index in row.partitions)

    async def _read_all(self) -> None:
        """Read from each broker that leads assigned partitions."""
        leaders: dict[NodeId, set[int]] = {broker: set() for broker in self._sessions}
        for index in sorted(self._assigned):
            if index not in self._read_from or self.world.rng.random() < REFRESHES:
                self._read_from[index] = self._leader(IN, index)[1]
            leaders.setdefault(self._read_from[index], set()).add(index)
        for broker, partitions in leaders.items():
            if broker in self.world.brokers:
                session = self._sessions.setdefault(broker, Session())
                if session.answers and self.world.rng.random() < 0.5:
                    await self._acknowledge(broker, session)
                if partitions or session.epoch > 0:
                    await self._fetch(broker, session, frozenset(partitions))

    # Requests.

    async def _fetch(self, broker: NodeId, session: Session, partitions: frozenset[int]) -> None:
        rng = self.world.rng
        if session.answers and rng.random() < BEGINS_AGAIN:
            session.epoch = 0
            session.partitions = frozenset()
        answers = self._take_answers(session) if session.epoch else {}
        new = partitions - session.partitions
        request = share_fetch.ShareFetchRequest(
            max_wait_ms=rng.choice((20, 200)),
            min_bytes=rng.choice((1, 1, 500)),
            max_bytes=rng.choice((1, 500, 1 << 20)),
            max_records=rng.choice((1, 3, 100)),
            batch_size=rng.choice((1, 100)),
            share_acquire_mode=rng.randrange(2),
            topics=self._topics(share_fetch, answers, new),
        )
        if gone := sorted(session.partitions - partitions):
            topic = share_fetch.ForgottenTopic(topic_id=self._topic_id, partitions=gone)
            request.forgotten_topics_data = [topic]
        terms = {index: self._histories[index].term(broker) for index in partitions}
        asked_s = self.world.loop.time()
        was_damaged = self.world.brokers[broker].is_damaged
        rows = await self._ask(broker, session, ApiKey.SHARE_FETCH, request)
        if rows is None:
            return
        session.partitions = partitions
        for index in answers:
            row = rows.get(index)
            assert row is not None, f"no response to the acknowledgement of partition {index}"
            self._on_acknowledged(index, answers[index], row.acknowledge_error_code)
        for index, row in rows.items():
            if row.error_code:
                assert row.error_code in FROM_LEADERS, ErrorCode(row.error_code)
                self._read_from.pop(index, None)
            values = _values(row, is_damaged=was_damaged or self.world.brokers[broker].is_damaged)
            term = terms.get(index)
            if term != self._histories[index].term(broker):
                term = None
            for part in row.acquired_records:
                for offset in range(part.first_offset, part.last_offset + 1):
                    delivery = Delivery(
                        self.member_id,
                        asked_s,
                        self.world.loop.time(),
                        part.delivery_count,
                        term,
                        asked_s + LOCK_S,
                    )
                    self._histories[index].delivered(offset, values.get(offset), delivery)
                    session.deliveries[index, offset] = delivery
                    answer = (
                        AcknowledgeType.GAP if values.get(offset) is None else rng.choice(ANSWERS)
                    )
                    if offset in values and answer is not None:
                        session.answers.setdefault(index, {})[offset] = answer

    async def _acknowledge(
        self, broker: NodeId, session: Session, *, is_last: bool = False
    ) -> None:
        answers = self._take_answers(session, renews=not is_last)
        asked_s = self.world.loop.time()
        request = share_acknowledge.ShareAcknowledgeRequest(
            is_renew_ack=any(AcknowledgeType.RENEW in given.values() for given in answers.values()),
            topics=self._topics(share_acknowledge, answers),
        )
        if is_last:
            session.epoch = -1
            session.release(asked_s)
        rows = await self._ask(broker, session, ApiKey.SHARE_ACKNOWLEDGE, request)
        if rows is None:
            return
        for index, given in answers.items():
            code = rows[index].error_code
            self._on_acknowledged(index, given, code)
            for offset, answer in given.items():
                if answer is AcknowledgeType.RENEW and not code:
                    session.deliveries[index, offset].locked_until_s = asked_s + LOCK_S
                    session.answers.setdefault(index, {})[offset] = AcknowledgeType.ACCEPT

    def _take_answers(self, session: Session, *, renews: bool = False) -> Answers:
        """Some of what is to be sent. Locks are only renewed if `renews`."""
        taken: dict[int, dict[int, AcknowledgeType]] = {}
        for index, answers in session.answers.items():
            for offset, answer in sorted(answers.items()):
                if (
                    renews or answer is not AcknowledgeType.RENEW
                ) and self.world.rng.random() < 0.8:
                    taken.setdefault(index, {})[offset] = answers.pop(offset)
                    if answer is not AcknowledgeType.RENEW:
                        delivery = session.deliveries[index, offset]
                        now_s = self.world.loop.time()
                        delivery.locked_until_s = min(delivery.locked_until_s, now_s)
                    if answer is AcknowledgeType.ACCEPT:
                        self._histories[index].accepting.add(offset)
                    if answer is AcknowledgeType.REJECT:
                        self._histories[index].rejecting.add(offset)
        session.answers = {index: answers for index, answers in session.answers.items() if answers}
        return taken

    def _on_acknowledged(
        self, index: int, answers: Mapping[int, AcknowledgeType], code: int
    ) -> None:
        assert not code or code in OF_ACKNOWLEDGEMENTS, ErrorCode(code)
        for offset, answer in answers.items():
            if answer is AcknowledgeType.ACCEPT and not code:
                self._histories[index].accepted(offset)
            if answer is AcknowledgeType.REJECT and not code:
                self._histories[index].rejected(offset)

    async def _ask(
        self, broker: NodeId, session: Session, key: ApiKey, request: Any
    ) -> Mapping[int, Any] | None:
        """Returns the parts of the response by partition. None: the session is over."""
        request.group_id = self.group
        request.member_id = self.member_id
        request.share_session_epoch = session.epoch
        code = ErrorCode.SHARE_SESSION_NOT_FOUND
        try:
            answer = await self.world.network.ask(CLIENTS, broker, key, VERSION, request, REQUEST_S)
            code = ErrorCode(answer.error_code)
            assert not code or code in SESSION_IS_OVER, code
        except ConnectionError:
            await asyncio.sleep(self.world.rng.uniform(*AGAIN_S))
        if code:
            session.epoch = 0
            session.partitions = frozenset()
            session.answers.clear()
            self._read_from.clear()
            return None
        session.epoch += 1
        return {row.partition_index: row for topic in answer.responses for row in topic.partitions}

    @property
    def _topic_id(self) -> UUID:
        topic = self.world.controllers.image.topics.named(IN)
        assert topic is not None
        return topic.topic_id

    def _topics(
        self, messages: ModuleType, answers: Answers, others: Iterable[int] = ()
    ) -> list[Any]:
        """The topics of a request, with what the member says about offsets."""
        row_type = getattr(messages, "FetchPartition", None) or messages.AcknowledgePartition
        topic_type = getattr(messages, "FetchTopic", None) or messages.AcknowledgeTopic
        rows = [
            row_type(
                partition_index=index,
                acknowledgement_batches=_batches(messages, answers.get(index, {})),
            )
            for index in sorted({*answers, *others})
        ]
        return [topic_type(topic_id=self._topic_id, partitions=rows)] if rows else []


def _values(row: Any, *, is_damaged: bool) -> Mapping[int, bytes | None]:
    """The values of records by offset; None for the holes that compaction has left in a batch.
    Empty if a bit has flipped: brokers find that later.

    Raises:
        AssertionError: An acquired offset is not in a batch with a producer's records.
    """
    values: dict[int, bytes | None] = {}
    for header, batch in iter_batches(row.records or b""):
        if find_damage(bytes(batch), Offset(header.base_offset), epochs_checksummed=False):
            assert is_damaged, "a broker with an intact disk has sent damaged records"
            return {}
        if header.records_count and not header.is_control:
            values |= dict.fromkeys(range(header.base_offset, header.next_offset))
            values |= {record.offset: record.value or b"" for record in read_records(batch)}
    for part in row.acquired_records:
        for offset in range(part.first_offset, part.last_offset + 1):
            assert offset in values, f"offset {offset} was acquired, and is not a record"
    return values


def _batches(messages: ModuleType, answers: Mapping[int, AcknowledgeType]) -> list[Any]:
    """One for consecutive offsets."""
    batches: list[Any] = []
    for offset, answer in sorted(answers.items()):
        if not batches or batches[-1].last_offset + 1 != offset:
            batches.append(messages.AcknowledgementBatch(first_offset=offset))
        batches[-1].last_offset = offset
        batches[-1].acknowledge_types.append(answer)
    return batches
