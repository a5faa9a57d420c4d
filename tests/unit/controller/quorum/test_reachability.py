"""The leader says which voters it hears. These servers have no port for pings."""

import asyncio
from pathlib import Path

import pytest

from klamm.rpc.transport import Transport
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import Member, members


async def until_heard(leader: Member, *expected: Member) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while True:
            description = await leader.node.describe(1_000)
            heard = {row.node_id for row in description.current_voters if row.is_heard}
            if heard == {member.node_id for member in expected}:
                return
            await asyncio.sleep(0)


async def test_a_killed_standby_is_missed_before_the_fetch_timeout(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        standby, killed = (member for member in group.all if member is not active)
        await until_heard(active, *group.all)
        await killed.kill()
        await until_heard(active, active, standby)
        assert not active.node.lost_voters, "the fetch timeout has expired"


async def test_a_standby_whose_pings_are_blocked_is_heard_by_its_fetches(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pings: list[tuple[str, asyncio.Future[bool]]] = []

    async def wait_lost(_: Transport, address: str, *__: object) -> bool:
        ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        pings.append((address, ended))
        return await ended

    monkeypatch.setattr(Transport, "wait_lost", wait_lost)
    async with members(tmp_path) as group:
        active = await group.active()
        await until_heard(active, *group.all)
        # Finish the election first: a late response to it would also show that a standby is alive.
        for value in (b"a", b"b", b"c"):
            await group.write(active, value)
        ended_count = len(pings)
        for address, ping in pings:
            # Pings to the leader continue, or the standbys would reconnect and be heard that way.
            if not ping.done() and not address.endswith(f":{active.port}"):
                ping.set_result(True)
        await wait_until(lambda: len(pings) > ended_count)
        await until_heard(active, *group.all)
