"""A follower gets a backlog in portions, and writes do not wait for the rest of it."""

from pathlib import Path

import pytest

from broker.api import fetch
from broker.fetch import incremental
from broker.fetch.session import FINAL_EPOCH
from klamm.common.ids import NO_NODE, NodeId
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from tests.unit.broker.api.worlds import ME, TOPIC, TWO, Replicas, batch, context, partition_image

PORTION_PARTITIONS = 4
PARTITIONS = 10 * PORTION_PARTITIONS
VERSION = 12
LONG_POLL_MS = 30_000


class Reader:
    """Fetches all partitions in a session, and acknowledges what it gets with its next fetch."""

    def __init__(self, leader: Replicas, replica_id: NodeId, *, has_session: bool = True) -> None:
        self.offsets = dict.fromkeys(range(PARTITIONS), 0)
        self._leader = leader
        self._replica_id = replica_id
        self._changed = list(self.offsets)
        self._session_id = 0
        self._epoch = 0 if has_session else FINAL_EPOCH

    def fetch(self, max_bytes: int = 1_000_000) -> list[int]:
        """Return the partitions in the response, which must come at once."""
        rows = [
            FetchPartition(
                partition=index, fetch_offset=self.offsets[index], partition_max_bytes=1_000
            )
            for index in self._changed
        ]
        request = FetchRequest(
            replica_id=self._replica_id,
            max_wait_ms=LONG_POLL_MS,
            min_bytes=1,
            max_bytes=max_bytes,
            session_id=self._session_id,
            session_epoch=self._epoch,
            topics=[FetchTopic(topic=TOPIC, partitions=rows)],
        )
        response = fetch.handle(self._leader.services, context(ApiKey.FETCH, VERSION), request)
        assert isinstance(response, FetchResponse)
        assert not response.error_code
        self._session_id = response.session_id
        self._epoch += 1
        returned = [row for topic in response.responses for row in topic.partitions]
        self._changed = [row.partition_index for row in returned if row.records]
        for index in self._changed:
            self.offsets[index] = self._leader.partition(index).log.end_offset
        return [row.partition_index for row in returned]


@pytest.fixture
def leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Replicas:
    """Each partition has a committed record that broker TWO lacks."""
    monkeypatch.setattr(incremental, "PORTION_PARTITIONS", PORTION_PARTITIONS)
    replicas = Replicas(tmp_path)
    replicas.publish(
        *(partition_image(index, replicas=(ME, TWO), isr=(ME,)) for index in range(PARTITIONS)),
        configs={"min.insync.replicas": "1"},
    )
    for index in range(PARTITIONS):
        replicas.partition(index).append_as_leader(batch(b"old"), requires_min_isr=True)
    return replicas


def test_a_follower_gets_all_of_a_backlog_in_portions(leader: Replicas) -> None:
    follower = Reader(leader, TWO)
    for _ in range(PARTITIONS // PORTION_PARTITIONS):
        assert len(follower.fetch()) == PORTION_PARTITIONS
    assert set(follower.offsets.values()) == {1}


def test_a_write_does_not_wait_for_the_backlog(leader: Replicas) -> None:
    """Once, a returning broker stopped all writes for seconds."""
    follower = Reader(leader, TWO)
    last = PARTITIONS - 1
    images = [partition_image(index, replicas=(ME, TWO), isr=(ME,)) for index in range(last)]
    leader.publish(*images, partition_image(last, replicas=(ME, TWO), partition_epoch=9))
    follower.fetch()
    written = leader.partition(last)
    written.append_as_leader(batch(b"new"), requires_min_isr=True)
    assert written.high_watermark == 1, "it waits for the follower"
    assert last in follower.fetch()
    follower.fetch()
    assert written.high_watermark == 2
    assert 0 in follower.offsets.values(), "the backlog is not over"


@pytest.mark.parametrize(("replica_id", "has_session"), [(NO_NODE, True), (TWO, False)])
def test_others_get_all_partitions_at_once(
    leader: Replicas, replica_id: NodeId, has_session: bool
) -> None:
    assert len(Reader(leader, replica_id, has_session=has_session).fetch()) == PARTITIONS


@pytest.mark.slow
@pytest.mark.parametrize("busy_count", [2, 2 * PORTION_PARTITIONS])
def test_busy_partitions_that_fill_each_response_do_not_starve_others(
    leader: Replicas, busy_count: int
) -> None:
    """A follower that got nothing of the others would fall out of their ISRs."""
    follower = Reader(leader, TWO)
    images = [
        partition_image(index, replicas=(ME, TWO), partition_epoch=9) for index in range(PARTITIONS)
    ]
    leader.publish(*images)
    room_for_two = 2 * len(batch(b"old"))
    for _ in range(3 * PARTITIONS):
        for index in range(busy_count):
            leader.partition(index).append_as_leader(batch(b"new"), requires_min_isr=True)
        follower.fetch(room_for_two)
    assert 0 not in follower.offsets.values()
