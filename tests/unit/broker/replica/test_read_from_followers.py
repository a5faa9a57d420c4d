"""Consumers read from the nearest replica (KIP-392). Each broker has its own rack."""

from collections.abc import Awaitable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from broker.api import fetch
from broker.replica import read_replica
from broker.replica.leader import Follower
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, NodeId, Offset
from klamm.config.broker_keys import RACK_AWARE
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchTopic,
    PartitionData,
)
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.broker.api.worlds import ME, THREE, TOPIC, TOPIC_ID, TWO, Replicas, context
from tests.unit.broker.api.worlds import partition_image as image
from tests.unit.broker.replica.brokers import append, epoch_state, lead, two_brokers

FOUR = NodeId(4)
LONG_MS = str(10 * DEADLINE_MS)


def follower(id_: NodeId, end: int, caught_up_ms: int = 0) -> Follower:
    return Follower(broker_id=id_, end_offset=Offset(end), last_caught_up_ms=caught_up_ms)


@pytest.mark.parametrize(
    ("followers", "isr", "racks", "starts", "preferred"),
    [
        pytest.param([(TWO, 5), (THREE, 5)], "123", "ab-", "00", TWO, id="in the rack"),
        pytest.param([(TWO, 5), (THREE, 5)], "123", "bbb", "00", NO_NODE, id="leader in the rack"),
        pytest.param([(TWO, 5), (THREE, 5)], "123", "aac", "00", NO_NODE, id="none in the rack"),
        pytest.param([(TWO, 5), (THREE, 5)], "13", "aba", "00", NO_NODE, id="not in sync"),
        pytest.param([(TWO, 4), (THREE, 5)], "123", "aba", "00", NO_NODE, id="lacks the offset"),
        pytest.param([(TWO, 5), (THREE, 5)], "123", "aba", "60", NO_NODE, id="has deleted it"),
        pytest.param([(TWO, 9), (THREE, 8)], "123", "abb", "00", TWO, id="most records"),
        pytest.param([(TWO, 9, 2), (THREE, 9, 1)], "123", "abb", "00", TWO, id="caught up last"),
        pytest.param([(TWO, 9), (THREE, 9)], "123", "abb", "00", THREE, id="highest id"),
    ],
)
def test_the_preferred_replica(
    followers: list[Any], isr: str, racks: str, starts: str, preferred: NodeId
) -> None:
    """For a consumer in rack b that asks for offset 5."""
    state = epoch_state(tuple(map(int, isr)))
    with_starts = (
        replace(follower(*fields), saved_start=Offset(int(start)))
        for fields, start in zip(followers, starts, strict=True)
    )
    state = replace(state, followers=tuple(with_starts))
    found = read_replica.preferred_read_replica(
        state, Offset(5), "b", lambda broker: racks[broker - 1]
    )
    assert found == preferred


def ask(
    replicas: Replicas,
    offset: int = 0,
    rack: int = 0,
    version: int = 17,
    wait_ms: int = 0,
    session_epoch: int = -1,
) -> Any:
    asked = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
    request = FetchRequest(
        max_wait_ms=wait_ms,
        min_bytes=1,
        session_epoch=session_epoch,
        rack_id=f"rack-{rack}" if rack else "",
        topics=[FetchTopic(topic=TOPIC, topic_id=TOPIC_ID, partitions=[asked])],
    )
    return fetch.handle(replicas.services, context(ApiKey.FETCH, version), request)


def row(response: Any) -> PartitionData:
    ((only,),) = (topic.partitions for topic in response.responses)
    assert isinstance(only, PartitionData)
    return only


@pytest.mark.parametrize(("selector", "preferred"), [(RACK_AWARE, TWO), ("", NO_NODE)])
async def test_the_leader_names_the_replica_in_the_rack(
    tmp_path: Path, selector: str, preferred: NodeId
) -> None:
    async with two_brokers(tmp_path, replica_selector_class=selector) as both:
        one, _ = both
        lead(both, ME, 1)
        append(one, b"a")
        await wait_until(lambda: one.partition().high_watermark == 1)
        answered = row(ask(one, rack=TWO))
        assert answered.preferred_read_replica == preferred
        assert bool(answered.records) == (preferred == NO_NODE)
        for rack in (0, ME, FOUR):
            answered = row(ask(one, rack=rack))
            assert (answered.preferred_read_replica, bool(answered.records)) == (NO_NODE, True)
        one.session.in_session = False  # Followers send consumers back.
        assert row(ask(one, rack=TWO)).records


async def test_a_consumer_waits_at_a_follower_for_the_high_watermark(tmp_path: Path) -> None:
    """The follower learns it at once, and not only when its own fetch ends."""
    keys = {"replica_fetch_wait_max_ms": LONG_MS, "replica_lag_time_max_ms": LONG_MS}
    async with two_brokers(tmp_path, replica_selector_class=RACK_AWARE, **keys) as both:
        one, two = both
        lead(both, ME, 1)
        append(one, b"a")
        await wait_until(lambda: one.partition().high_watermark == 1)
        assert row(ask(one, rack=TWO)).preferred_read_replica == TWO
        for offset in range(3):
            waiting = ask(two, offset, wait_ms=DEADLINE_MS)
            if offset:
                append(one, b"b")
            answered = row(await waiting if isinstance(waiting, Awaitable) else waiting)
            assert (answered.error_code, bool(answered.records)) == (0, True)
        assert one.manager.purgatory.fetch_count <= 1


def test_what_followers_refuse(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    replicas.publish(image(leader=TWO))
    assert row(ask(replicas)).error_code == ErrorCode.NONE
    assert row(ask(replicas, 1)).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert row(ask(replicas, version=10)).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize("in_session", [True, False])
def test_a_follower_that_may_be_out_of_sync_sends_consumers_back(
    tmp_path: Path, in_session: bool
) -> None:
    """Also in a fetch session, though nothing has changed in the partition."""
    replicas = Replicas(tmp_path)
    replicas.publish(image(leader=TWO))
    session_id = ask(replicas, session_epoch=0).session_id
    if in_session:
        replicas.publish(image(leader=TWO, partition_epoch=2, isr=(TWO, THREE)))
    else:
        replicas.session.in_session = False
    request = FetchRequest(max_wait_ms=0, session_id=session_id, session_epoch=1)
    answered = row(fetch.handle(replicas.services, context(ApiKey.FETCH, 17), request))
    assert answered.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert answered.current_leader is not None
    assert answered.current_leader.leader_id == TWO
