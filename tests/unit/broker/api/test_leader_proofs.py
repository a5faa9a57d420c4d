"""A leader reports an offset only once it has proven that it led when the request arrived."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from broker.api import list_offsets
from broker.moments import next_moment
from broker.replica import leader_proofs
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.list_offsets import (
    EARLIEST,
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.produce_and_fetch import fetch_from, fetched_row, follow
from tests.unit.broker.api.worlds import ME, THREE, TOPIC, TWO, Replicas, context, partition_image
from tests.unit.broker.replica.brokers import append, lead, two_brokers

REFUSED = ErrorCode.NOT_LEADER_OR_FOLLOWER


async def offset_at(replicas: Replicas, timestamp: int = LATEST) -> int | ErrorCode:
    topics = [ListOffsetsTopic(name=TOPIC, partitions=[ListOffsetsPartition(timestamp=timestamp)])]
    request = ListOffsetsRequest(replica_id=-1, topics=topics)
    async with asyncio.timeout(DEADLINE_S):
        response = await list_offsets.handle(
            replicas.services, context(ApiKey.LIST_OFFSETS, 7), request
        )
    found = response.topics[0].partitions[0]
    return ErrorCode(found.error_code) if found.error_code else found.offset


@pytest.fixture
def is_impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_proofs, "WAIT_S_MAX", 0.01)


@pytest.fixture
def woken(tmp_path: Path) -> Replicas:
    """It has just woken from a freeze. Its lease has expired, but nothing else looks wrong."""
    made = Replicas(tmp_path)
    made.publish(partition_image())
    made.session.has_lease = False
    return made


@pytest.fixture
async def followed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    """A leader without a lease and its only follower, which has fetched the only record."""
    monkeypatch.setattr(leader_proofs, "FOLLOWERS_FIRST_S", DEADLINE_S)
    async with two_brokers(tmp_path) as (one, two):
        lead((one, two), ME, 1)
        append(one, b"a")
        await wait_until(lambda: one.partition().high_watermark == 1)
        one.session.has_lease = False
        one.session.lease_requests = 0
        yield one, two


@pytest.mark.parametrize("in_session", [True, False], ids=["quorum", "no quorum"])
async def test_followers_prove_it_without_a_lease(followed: Any, in_session: bool) -> None:
    one, _ = followed
    one.session.in_session = in_session
    for _ in range(3):
        assert await offset_at(one) == 1
        assert fetched_row(await fetch_from(one, 2)).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert one.session.lease_requests == 0, "a lease would delay a failover"


@pytest.mark.usefixtures("is_impatient")
@pytest.mark.parametrize("leader", [TWO, ME], ids=["it leads", "it follows in a later epoch"])
async def test_a_follower_that_has_moved_on_proves_nothing(followed: Any, leader: Any) -> None:
    one, two = followed
    two.publish(partition_image(leader=leader, leader_epoch=9, replicas=(ME, TWO)))
    assert await offset_at(one) is REFUSED


async def test_fetches_that_have_waited_in_a_socket_prove_nothing(
    woken: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_proofs, "WAIT_S_MAX", 0.1)
    asking = asyncio.create_task(offset_at(woken))
    await asyncio.sleep(0)
    for node_id in (TWO, THREE):
        follow(woken, node_id, 0)
    assert await asking is REFUSED


async def test_an_expired_lease_proves_it_if_it_was_requested_afterwards(woken: Replicas) -> None:
    woken.session.confirmed_at = next_moment()
    asking = asyncio.create_task(offset_at(woken))
    await wait_until(lambda: woken.session.lease_requests)
    assert not asking.done()
    woken.session.confirmed_at = next_moment()
    assert await asking == 0


async def test_a_lease_is_requested_if_the_followers_are_silent(woken: Replicas) -> None:
    asking = asyncio.create_task(offset_at(woken))
    await wait_until(lambda: woken.session.lease_requests)
    woken.session.has_lease = True
    woken.manager.on_lease()
    assert await asking == 0


@pytest.mark.usefixtures("is_impatient")
@pytest.mark.parametrize(
    ("replicas", "isr", "elr", "latest"),
    [
        pytest.param((ME,), (ME,), (), 0, id="one replica"),
        pytest.param((ME, TWO), (ME,), (TWO,), REFUSED, id="an eligible replica"),
        pytest.param((ME, TWO), (ME,), (), REFUSED, id="an unclean election is possible"),
    ],
)
async def test_a_leader_that_is_alone_in_the_isr(
    woken: Replicas, replicas: Any, isr: Any, elr: Any, latest: int
) -> None:
    image = partition_image(replicas=replicas, isr=isr, leader_epoch=2, partition_epoch=2)
    woken.publish(image._replace(elr=elr))
    assert await offset_at(woken) == latest


async def test_without_any_contact_only_the_earliest_offset_is_reported(woken: Replicas) -> None:
    woken.session.in_session = False
    found = [await offset_at(woken, timestamp) for timestamp in (EARLIEST, LATEST, 1)]
    assert found == [0, REFUSED, REFUSED]
