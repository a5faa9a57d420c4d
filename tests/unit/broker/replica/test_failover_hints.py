"""What a broker knows about the failure of another one before and just after the controllers fence
it."""

import asyncio
from dataclasses import replace
from pathlib import Path

from broker.replica.fenced import RECENTLY_FENCED_MS
from broker.replica.link import Link
from broker.replica.manager import SUSPICION_MS_MAX
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse
from tests.deadline import wait_until
from tests.unit.broker.api.worlds import EPOCHS, ME, TWO, Replicas, partition_image


class BreakingLink:
    """A connection that breaks when the test says so."""

    received_bytes = 0

    def __init__(self) -> None:
        self.is_used = asyncio.Event()
        self.breaks = asyncio.Event()

    async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        self.is_used.set()
        await self.breaks.wait()
        raise ConnectionResetError("the leader's connection is gone")

    def close(self) -> None:
        self.breaks.set()


def fence(replicas: Replicas, *, fenced: bool = True, has_stopped: bool = False) -> None:
    two = replace(replicas.image.brokers[TWO], fenced=fenced, in_controlled_shutdown=has_stopped)
    replicas.image = replace(replicas.image, brokers=replicas.image.brokers.set(TWO, two))
    replicas.publish(partition_image(leader=TWO, replicas=(ME, TWO)))


async def following_two(tmp_path: Path) -> tuple[Replicas, BreakingLink, asyncio.Task[None]]:
    link = BreakingLink()

    async def connect(host: str, port: int) -> Link:
        if link.breaks.is_set():
            raise ConnectionRefusedError("nobody there")
        return link

    replicas = Replicas(tmp_path, node_id=str(ME))
    replicas.session.broker_epoch = EPOCHS[ME]
    replicas.manager._fetchers._connect = connect
    running = asyncio.create_task(replicas.manager.run())
    replicas.publish(partition_image(leader=TWO, replicas=(ME, TWO)))
    await wait_until(link.is_used.is_set)
    return replicas, link, running


async def test_a_broker_is_suspected_after_a_broken_connection_until_it_is_fenced(
    tmp_path: Path,
) -> None:
    replicas, link, running = await following_two(tmp_path)
    assert not replicas.manager.suspects_leader_failure()
    link.breaks.set()
    await wait_until(replicas.manager.suspects_leader_failure)
    fence(replicas)
    assert not replicas.manager.suspects_leader_failure(), "the controllers have fenced the broker"
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_a_suspicion_ends_after_some_time(tmp_path: Path) -> None:
    replicas, link, running = await following_two(tmp_path)
    link.breaks.set()
    await wait_until(replicas.manager.suspects_leader_failure)
    replicas.clock.now_ms += SUSPICION_MS_MAX + 1
    assert not replicas.manager.suspects_leader_failure(), "only the connection was broken"
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


def test_a_fenced_broker_is_remembered_for_a_moment(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path, node_id=str(ME))
    replicas.publish(partition_image(leader=TWO, replicas=(ME, TWO)))
    assert replicas.manager.roles.recently_fenced() == ()
    fence(replicas)
    assert replicas.manager.roles.recently_fenced() == (TWO,)
    replicas.clock.now_ms += RECENTLY_FENCED_MS + 1
    assert replicas.manager.roles.recently_fenced() == ()


def test_a_broker_that_has_stopped_cleanly_is_forgotten_at_once(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path, node_id=str(ME))
    replicas.publish(partition_image(leader=TWO, replicas=(ME, TWO)))
    fence(replicas, has_stopped=True)
    assert replicas.manager.roles.recently_fenced() == ()


def test_a_broker_that_has_returned_does_not_count_as_just_fenced(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path, node_id=str(ME))
    replicas.publish(partition_image(leader=TWO, replicas=(ME, TWO)))
    fence(replicas)
    fence(replicas, fenced=False)
    assert replicas.manager.roles.recently_fenced() == ()
