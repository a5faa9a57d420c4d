"""A new partition ends a follower's long poll, but not its fetch session."""

import asyncio
from pathlib import Path

import pytest

from broker.fetch.session import INITIAL_EPOCH
from broker.replica.fetcher import ENDED_POLL_MS
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.broker.api.worlds import ME, TOPIC_ID, TWO, batch, partition_image
from tests.unit.broker.replica.brokers import OTHER_ID, LocalLink, lead, two_brokers


async def receive_slowly(link: LocalLink) -> None:
    """Let a response trickle in, for longer than a dead connection would be kept."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + 4 * ENDED_POLL_MS / 1_000
    while loop.time() < end_s:
        link.received_bytes += 1
        await asyncio.sleep(0)


@pytest.mark.parametrize("case", ["healthy", "a slow link", "a dead connection"])
async def test_one_more_topic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    monkeypatch.setattr("broker.api.fetch.WAIT_MS_MAX", 2 * DEADLINE_MS)
    if case == "healthy":
        monkeypatch.setattr("broker.replica.fetcher.ENDED_POLL_MS", 2 * DEADLINE_MS)
    links: list[LocalLink] = []
    dead: list[LocalLink] = []
    slow: list[LocalLink] = []
    repeated: list[int] = []
    """The session epochs of the requests that have rows of the first topic."""
    fetch = LocalLink.fetch

    async def observed(link: LocalLink, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        links.append(link)
        repeated.extend(request.session_epoch for row in request.topics if row.topic_id == TOPIC_ID)
        request.max_wait_ms = request.max_wait_ms and 2 * DEADLINE_MS
        response = await fetch(link, request, timeout_ms)
        if link in slow:
            slow.clear()
            await receive_slowly(link)
        if link in dead:
            closed = asyncio.Event()
            monkeypatch.setattr(link, "close", closed.set)
            await closed.wait()
            raise ConnectionAbortedError("closed")
        return response

    monkeypatch.setattr(LocalLink, "fetch", observed)
    async with two_brokers(tmp_path) as both:
        leader = both[0]
        lead(both, ME, 0, 0, 1, 2)
        await wait_until(lambda: leader.manager.purgatory.fetch_count)
        repeated.clear()
        if case == "a dead connection":
            dead.extend(links)
        if case == "a slow link":
            slow.extend(links)
        for replicas in both:
            image = partition_image(leader=ME, replicas=(ME, TWO))
            replicas.publish(image, topic="new", topic_id=OTHER_ID)
        new = leader.partition(0, "new")
        new.append_as_leader(batch(b"first"), requires_min_isr=True)
        await wait_until(lambda: new.high_watermark == 1)
    assert repeated == ([] if case in ("healthy", "a slow link") else [INITIAL_EPOCH])
