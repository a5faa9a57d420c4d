"""The leader says which voters it hears. These servers have no port for pings."""

import asyncio
from pathlib import Path

import pytest

from klamm.common.rpc.transport import Transport
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.controller.quorum.nodes import Member, members


async def until_heard(leader: Member, *expected: Member) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while True:
            description = await leader.node.describe(1_000)
            heard = {row.node_id for row in description.current_voters if row.is_heard}
            if heard == {member.node_id for member in expected}:
                return
            # A leader describes itself without yielding, so let the other members run.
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
    pings: list[asyncio.Future[bool]] = []

    async def wait_lost(*_: object) -> bool:
        pings.append(asyncio.get_running_loop().create_future())
        return await pings[-1]

    monkeypatch.setattr(Transport, "wait_lost", wait_lost)
    async with members(tmp_path) as group:
        active = await group.active()
        await until_heard(active, *group.all)
        ended_count = len(pings)
        for ping in pings:
            if not ping.done():
                ping.set_result(True)
        await wait_until(lambda: len(pings) > ended_count)
        await until_heard(active, *group.all)
