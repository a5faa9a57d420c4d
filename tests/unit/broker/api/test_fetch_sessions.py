"""Fetch sessions: a client that gets only changes knows as much as one that gets everything."""

from collections.abc import Awaitable
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from broker.api import fetch
from broker.fetch import caches
from broker.fetch.caches import EVICTION_MS, FetchSessions
from broker.replica.context import PartitionFetchParams
from broker.replica.partition import Partition
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, NodeId, Offset
from klamm.common.time_slices import TimeSlices
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ForgottenTopic,
    PartitionData,
    ReplicaState,
)
from klamm.storage.record_batch import iter_batches
from tests.unit.broker.api.worlds import (
    EPOCHS,
    ME,
    TOPIC,
    TOPIC_ID,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)

PARTITIONS = 3


def ask(replicas: Replicas, asked: dict[int, int], version: int = 17, **more: Any) -> FetchResponse:
    rows = [
        FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1 << 20)
        for index, offset in asked.items()
    ]
    topics = [FetchTopic(topic=TOPIC, topic_id=TOPIC_ID, partitions=rows)] if rows else []
    request = FetchRequest(max_wait_ms=0, min_bytes=1, topics=topics, **more)
    response = fetch.handle(replicas.services, context(ApiKey.FETCH, version), request)
    if isinstance(response, Awaitable):  # It is read in pieces, between which a test may act.
        with pytest.raises(StopIteration) as done:
            next(response.__await__())
        response = done.value.value
    assert isinstance(response, FetchResponse), "the fetch must be answered at once"
    return response


def rows(response: FetchResponse) -> dict[int, PartitionData]:
    return {
        one_partition.partition_index: one_partition
        for topic in response.responses
        for one_partition in topic.partitions
    }


class Client:
    """Fetches some partitions in a session, and remembers the responses."""

    def __init__(self, replicas: Replicas) -> None:
        self._replicas = replicas
        self._session_id = 0
        self._epoch = 0
        self._changed: set[int] = set()
        self._forgotten: set[int] = set()
        self.offsets: dict[int, int] = {}
        self.known: dict[int, tuple[int, int, int]] = {}
        """The error, high watermark and log start offset of each partition."""

    def add(self, index: int) -> None:
        self.offsets.setdefault(index, 0)
        self._changed.add(index)
        self._forgotten.discard(index)

    def forget(self, index: int) -> None:
        if self.offsets.pop(index, None) is not None:
            self.known.pop(index, None)
            self._changed.discard(index)
            self._forgotten.add(index)

    def begin_anew(self) -> None:
        self._epoch = 0

    def fetch(self, max_bytes: int = 1 << 20) -> int:
        """Returns how many partitions were in the request and in the response."""
        is_full = self._epoch == 0
        asked = {
            offset: self.offsets[offset] for offset in (self.offsets if is_full else self._changed)
        }
        gone = [ForgottenTopic(topic_id=TOPIC_ID, partitions=sorted(self._forgotten))]
        response = ask(
            self._replicas,
            asked,
            session_id=self._session_id,
            session_epoch=self._epoch,
            max_bytes=max_bytes,
            forgotten_topics_data=[] if is_full else gone,
        )
        assert response.error_code == ErrorCode.NONE
        self._session_id = response.session_id
        self._epoch = self._epoch + 1
        self._changed.clear()
        self._forgotten.clear()
        answered = rows(response)
        for index, row in answered.items():
            self._take(index, row)
        return len(asked) + len(answered)

    def _take(self, index: int, row: PartitionData) -> None:
        self.known[index] = (row.error_code, row.high_watermark, row.log_start_offset)
        records = row.records or b""
        assert not isinstance(records, tuple)
        for header, _ in iter_batches(bytes(records)):
            assert header.next_offset > self.offsets[index], "a batch was returned twice"
            self.offsets[index] = header.next_offset
            self._changed.add(index)
        if row.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
            self.offsets[index] = self._replicas.partition(index).log_start_offset
            self._changed.add(index)


class LeaderWithClient:
    """A leader with random events, and a client that fetches from time to time."""

    def __init__(self, directory: Path) -> None:
        self.replicas = Replicas(directory)
        self.client = Client(self.replicas)
        self.epoch = 1
        self.leads = True
        self.publish()

    def publish(self) -> None:
        leader = ME if self.leads else TWO
        self.replicas.publish(
            *(
                partition_image(
                    number,
                    leader=leader,
                    leader_epoch=self.epoch,
                    replicas=(ME, TWO),
                    isr=(ME, TWO),
                )
                for number in range(PARTITIONS)
            )
        )

    def produce(self, index: int) -> None:
        if self.leads:
            self.replicas.partition(index).append_as_leader(batch(b"v"), requires_min_isr=False)

    def replicate(self, index: int) -> None:
        """The follower fetches everything, which moves the high watermark."""
        if not self.leads:
            return
        it = self.replicas.partition(index)
        row = PartitionFetchParams(
            fetch_offset=it.log.end_offset,
            max_bytes=0,
            replica_id=TWO,
            replica_epoch=EPOCHS[TWO],
            log_start_offset=Offset(0),
            last_fetched_epoch=Epoch(-1),
        )
        it.read(row, at_least_one_batch=False)

    def delete_records(self, index: int) -> None:
        it = self.replicas.partition(index)
        it.delete_before(it.high_watermark)

    def another_leads(self) -> None:
        self.leads = not self.leads
        self.epoch = self.epoch + 1
        self.publish()

    def happen(self, random: Random, *, at_the_leader: bool = False) -> None:
        """Cause a random event."""
        index = random.randrange(PARTITIONS)
        weights = (9, 9, 3, 1) if at_the_leader else (9, 9, 3, 1, 3, 1, 1, 6)
        match random.choices(range(len(weights)), weights)[0]:
            case 0:
                self.produce(index)
            case 1:
                self.replicate(index)
            case 2:
                self.delete_records(index)
            case 3:
                self.another_leads()
            case 4:
                self.client.add(index)
            case 5:
                self.client.forget(index)
            case 6:
                self.client.begin_anew()
            case _:
                self.client.fetch(random.choice((1, 100, 1 << 20)))

    def catch_up(self) -> None:
        """After a few fetches, the client knows the same as after a fetch without a session."""
        for _ in range(200):
            if not self.client.fetch() or not self.client.offsets:
                break
        if not self.client.offsets:
            return
        whole = rows(ask(self.replicas, self.client.offsets, session_epoch=-1))
        said = {
            index: (row.error_code, row.high_watermark, row.log_start_offset)
            for index, row in whole.items()
        }
        assert self.client.known == said
        assert not any(row.records for row in whole.values())
        assert len(self.replicas.manager.fetch_sessions) <= 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_a_session_returns_all_changes(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also those that happen between the pieces in which a long fetch is read."""
    random = Random(seed)
    world = LeaderWithClient(tmp_path)

    async def turn(_: TimeSlices) -> None:
        world.happen(random, at_the_leader=True)

    monkeypatch.setattr(TimeSlices, "wait", turn)
    monkeypatch.setattr(fetch, "PARTITIONS_PER_STEP", 1)
    for _ in range(1_000):
        with monkeypatch.context() as patch:
            patch.setattr(fetch, "PARTITIONS_AT_ONCE", random.choice((1, PARTITIONS + 1)))
            world.happen(random)
        if random.random() < 0.1:
            world.catch_up()


@pytest.fixture
def replicas(tmp_path: Path) -> Replicas:
    made = Replicas(tmp_path)
    made.publish(*(partition_image(number, replicas=(ME,)) for number in range(PARTITIONS)))
    return made


def test_idle_partitions_are_not_read(replicas: Replicas, monkeypatch: pytest.MonkeyPatch) -> None:
    client = Client(replicas)
    for index in range(PARTITIONS):
        client.add(index)
    client.fetch()
    looked_at = []
    read = Partition.read

    def reading(self: Partition, *args: Any, **more: Any) -> Any:
        looked_at.append(self.name.partition)
        return read(self, *args, **more)

    monkeypatch.setattr(Partition, "read", reading)
    assert client.fetch() == 0
    replicas.partition(1).append_as_leader(batch(b"v"), requires_min_isr=False)
    client.fetch()
    assert (looked_at, client.offsets) == ([1], {0: 0, 1: 1, 2: 0})


@pytest.mark.parametrize(
    ("session_id", "epoch", "version", "code"),
    [
        (-1, 1, 17, ErrorCode.FETCH_SESSION_ID_NOT_FOUND),
        (0, 2, 17, ErrorCode.INVALID_FETCH_SESSION_EPOCH),
        (0, 1, 12, ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR),
    ],
)
def test_a_wrong_session_epoch_is_refused(
    replicas: Replicas, session_id: int, epoch: int, version: int, code: ErrorCode
) -> None:
    begun = ask(replicas, {0: 0}, session_epoch=0).session_id
    assert begun > 0
    more = {"session_id": begun + session_id, "session_epoch": epoch}
    refused = ask(replicas, {}, version, **more)
    assert (refused.error_code, refused.session_id, refused.responses) == (code, 0, [])


def request(count: int, **more: Any) -> FetchRequest:
    asked = [FetchPartition(partition=number) for number in range(count)]
    return FetchRequest(topics=[FetchTopic(topic="t", partitions=asked)], session_epoch=0, **more)


def begin(sessions: FetchSessions, sent: FetchRequest, now_ms: int, *, follower: int = -1) -> int:
    session = sessions.begin(sent, uses_topic_ids=False, replica_id=NodeId(follower), now_ms=now_ms)
    return session.session_id


def test_when_a_new_session_replaces_another() -> None:
    ids = iter(range(100))
    sessions = FetchSessions(2, lambda below: next(ids))
    first = begin(sessions, request(1), 0)
    second = begin(sessions, request(1), 1)
    assert 0 not in (first, second)
    assert begin(sessions, request(1), 2) == 0, "all sessions are in use"
    followers = [begin(sessions, request(1), 3, follower=number) for number in (2, 3, 4)]
    assert [follower > 0 for follower in followers] == [True, True, False]
    later = begin(sessions, request(1), 3 + EVICTION_MS)
    assert later > 0
    with pytest.raises(ApiError, match="the fetch session does not exist"):
        begin(sessions, _next(first), 9)


def _next(session_id: int) -> FetchRequest:
    return FetchRequest(session_id=session_id, session_epoch=1)


def test_partitions_in_sessions_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(caches, "PARTITIONS_MAX", 200)
    ids = iter(range(100))
    sessions = FetchSessions(10, lambda below: next(ids))
    half = 101
    assert begin(sessions, request(half), 0) > 0
    assert begin(sessions, request(half), 0) == 0
    small = begin(sessions, request(1), 0)
    more = request(half)
    more.session_id = small
    more.session_epoch = 1
    with pytest.raises(ApiError, match="too many partitions"):
        begin(sessions, more, 0)
    assert begin(sessions, request(half - 3), 0) > 0


def test_unused_sessions_are_removed() -> None:
    """Most clients do not close their session."""
    ids = iter(range(100))
    sessions = FetchSessions(10, lambda below: next(ids))
    for now_ms in range(5):
        begin(sessions, request(1), now_ms)
    begin(sessions, request(1), EVICTION_MS + 2)
    assert len(sessions) == 3


async def test_a_replaced_session_is_not_notified_any_more(tmp_path: Path) -> None:
    """Even if a fetch in it is still waiting."""
    made = Replicas(tmp_path, max_incremental_fetch_session_cache_slots="1")
    made.publish(partition_image(replicas=(ME, TWO)))
    asked = FetchPartition(partition=0, partition_max_bytes=1 << 20)
    waiting = FetchRequest(
        max_wait_ms=20,
        min_bytes=1,
        session_epoch=0,
        topics=[FetchTopic(topic_id=TOPIC_ID, partitions=[asked])],
    )
    parked = fetch.handle(made.services, context(ApiKey.FETCH, 17), waiting)
    assert isinstance(parked, Awaitable)
    replica = ReplicaState(replica_id=TWO, replica_epoch=EPOCHS[TWO])
    assert ask(made, {0: 0}, session_epoch=0, replica_state=replica).session_id > 0
    made.partition(0).delete_before(Offset(0))
    assert (await parked).session_id == 0
    assert len(made.partition(0).watchers) == 1


def test_a_fetch_from_a_followers_former_connection_is_ignored() -> None:
    """It may arrive later than newer ones, and would acknowledge less."""
    sessions = FetchSessions(10)
    row = FetchPartition(partition=0, fetch_offset=1)
    topics = [FetchTopic(topic_id=TOPIC_ID, partitions=[row])]
    request = FetchRequest(topics=topics, session_epoch=0)

    def begin(replica_id: int, **more: Any) -> int:
        again = replace(request, **more)
        session = sessions.begin(
            again, uses_topic_ids=True, replica_id=NodeId(replica_id), now_ms=0
        )
        return session.session_id

    first = begin(2)
    other = begin(3)
    consumer = begin(-1)
    second = begin(2)
    with pytest.raises(ApiError) as caught:
        begin(2, session_id=first, session_epoch=1)
    assert caught.value.code is ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    for replica_id, session_id in ((2, second), (3, other), (-1, consumer)):
        assert begin(replica_id, session_id=session_id, session_epoch=1) == session_id


def test_a_session_belongs_to_its_user(replicas: Replicas) -> None:
    """Others can neither use nor close it, even if they guess its id."""
    session_id = ask(replicas, {0: 0}, session_epoch=0).session_id
    mallory = replace(context(ApiKey.FETCH, 17), principal="User:mallory")
    for epoch in (1, 0, -1):
        request = FetchRequest(session_id=session_id, session_epoch=epoch)
        answer = fetch.handle(replicas.services, mallory, request)
        assert isinstance(answer, FetchResponse)
        assert not answer.responses
        assert bool(answer.error_code) is (epoch == 1)
    assert not ask(replicas, {}, session_id=session_id, session_epoch=1).error_code
