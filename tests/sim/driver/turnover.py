"""Gives the quorum a past: voters are added, replaced and moved while the other faults go on.

    grow      a controller joins a quorum of one or two voters
    replace   a controller with a new id takes over the address of a voter that is retired
    move      a voter restarts at another address, which may have been another voter's before

A controller that joins mostly has to download a snapshot, and may be killed at any moment.

Like a careful administrator, the simulator begins a change only while the quorum is complete, and
loses no disk until the change is done. It never updates a broker's configuration, so it always
keeps some controller at the first address.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence

from controller.raft.voters import RemoveVoter, ReplicaKey
from klamm.common.ids import NodeId
from tests.sim.chance import exponential
from tests.sim.driver import voting
from tests.sim.driver.administrator import Administrator
from tests.sim.driver.fault_schedule import hand_over
from tests.sim.driver.world import DriverWorld, Node

KINDS = ("grow", "replace", "move")

FIRST_HOST = 1
SPARE_HOSTS = 2
"""There are so few that addresses are soon reused."""
GROWN_SIZE = 3

EVERY_S = (0.5, 3.0, 1e9)
"""Mean pauses between changes, of which the seed draws one. The last leaves the quorum young until
the faults have ended."""
KILLS = (0, 1, 3, 3)
KILLED_AFTER_S = (0.01, 0.03, 0.1, 1.0)
"""A joining controller lives for at most one of these times. Its first contact with the leader and
its download take only a few round trips."""
DOWN_S = (0.01, 0.3, 2.0)
POLL_S = 0.05
ASK_AGAIN_S = 0.3
CHANGE_S = 20.0
"""Time for a change without faults. The leader records a voter's address at most every six
seconds."""


class Turnover:
    def __init__(
        self, world: DriverWorld, administrator: Administrator, without: Sequence[str] = ()
    ) -> None:
        self._world = world
        self._administrator = administrator
        self._kinds = [kind for kind in KINDS if kind not in without]
        self._rng = random.Random(f"turnover {world.seed}")
        self._every_s = self._rng.choice(EVERY_S)
        self._change: asyncio.Task[None] | None = None
        self._changed: list[Node] = []
        """The nodes that have joined or moved."""

    async def go_on(self) -> None:
        """Make changes until cancelled. The change that is in progress then continues."""
        while True:
            await asyncio.sleep(exponential(self._rng, self._every_s))
            await self._wait(self._is_complete)
            self._begin_change()
            if self._change is not None:
                await asyncio.shield(self._change)

    async def finish(self) -> None:
        """Once the faults have ended, wait for the current change, and then make another.

        Every election tells all nodes the leader's address again, so only a change in a calm quorum
        shows whether a joining controller can get stuck.
        """
        await self._finish_change()
        self._begin_change()
        await self._finish_change()

    async def let_each_lead(self, check: Callable[[], Awaitable[None]]) -> None:
        """Make each node that has joined or moved the leader, and run `check` while it leads."""
        world = self._world
        for node in world.nodes:
            if node in self._changed:
                transfer = world.loop.create_task(self._make_leader(node))
                await world.until(transfer.done, CHANGE_S, f"transfer to controller {node.id}")
                transfer.result()
                await check()

    async def _make_leader(self, node: Node) -> None:
        while not node.claims:
            self._world.start_all()  # A node stops when it finds damage that a fault has left.
            for leader in self._world.nodes:
                if leader.claims:
                    self._world.network.spawn(leader.incarnation, hand_over, leader.quorum, node.id)
            await asyncio.sleep(ASK_AGAIN_S)

    async def _finish_change(self) -> None:
        def is_finished() -> bool:
            self._world.start_all()
            if self._change is not None and self._change.done():
                self._change.result()
            return not self._world.is_in_turnover and self._administrator.all_is_well()

        await self._world.until(is_finished, CHANGE_S, "end of a change of the voters")

    def _is_complete(self) -> bool:
        """Whether all nodes are healthy voters, and know that this is committed."""
        world = self._world
        if not self._administrator.all_is_well() or not all(node.whole for node in world.nodes):
            return False
        return len(voting.sets(world)) == 1

    def _begin_change(self) -> None:
        world = self._world
        kinds = [kind for kind in self._kinds if self._is_possible(kind)]
        if not kinds or not self._is_complete():
            return
        kind = self._rng.choice(kinds)
        world.tell("turnover", kind)
        world.turnover[kind] += 1
        world.is_in_turnover = True
        self._change = world.loop.create_task(self._make_change(kind))

    def _is_possible(self, kind: str) -> bool:
        if kind == "grow":
            return self._world.size < GROWN_SIZE
        return self._world.size > 1

    async def _make_change(self, kind: str) -> None:
        await getattr(self, f"_{kind}")()
        await self._wait(self._is_complete)
        self._world.is_in_turnover = False

    async def _grow(self) -> None:
        await self._join(self._free_host())

    async def _replace(self) -> None:
        """Remove a voter and then stop it, as the guide says. Or replace a voter that has died, in
        which case both ids may be voters at the same address for a while."""
        world = self._world
        node = self._rng.choice(world.nodes)
        if world.size < GROWN_SIZE or self._rng.random() < 0.5:
            await self._remove(node)
        world.retire(node)
        await self._join(node.host)
        await self._remove(node)

    async def _move(self) -> None:
        node = self._rng.choice([node for node in self._world.nodes if node.host != FIRST_HOST])
        self._end_process(node)
        node.host = self._free_host()
        self._world.tell("move", node.id, node.host)
        self._changed.append(node)
        await self._start_later(node)

    async def _join(self, host: int) -> None:
        """Start a new controller, and kill it a few times. The administrator makes it a voter."""
        world = self._world
        rng = self._rng
        others = sorted(rng.sample(world.nodes, world.size), key=lambda node: not node.claims)
        if rng.random() < 0.8:
            _trim_logs(others)
        node = world.add_node(host)
        servers = rng.choice((others[:1], [others[0], node], others[-1:], world.nodes))
        node.bootstrap = tuple(server.address for server in servers)
        self._changed.append(node)
        node.start()
        for _ in range(rng.choice(KILLS)):
            await asyncio.sleep(rng.uniform(0, rng.choice(KILLED_AFTER_S)))
            self._end_process(node)
            await self._start_later(node)

    async def _remove(self, node: Node) -> None:
        """Ask for a voter's removal until it is committed."""
        world = self._world
        removal = RemoveVoter(key=ReplicaKey(node_id=NodeId(node.id)))
        while not any(_knows_removal(world, other, node) for other in world.nodes):
            for leader in world.nodes:
                if leader.claims:
                    self._administrator.send(leader, removal)
            await asyncio.sleep(ASK_AGAIN_S)

    def _free_host(self) -> int:
        used = {node.host for node in self._world.nodes}
        hosts = range(FIRST_HOST, FIRST_HOST + len(used) + SPARE_HOSTS)
        return self._rng.choice([host for host in hosts if host not in used])

    def _end_process(self, node: Node) -> None:
        if node.alive:
            self._rng.choice((node.kill, node.cut_power))()

    async def _start_later(self, node: Node) -> None:
        await asyncio.sleep(self._rng.uniform(0, self._rng.choice(DOWN_S)))
        if not node.alive:
            node.start()

    async def _wait(self, condition: Callable[[], bool]) -> None:
        """Wait without a deadline, since faults may delay anything. `finish` sets one."""
        while not condition():
            await asyncio.sleep(POLL_S)


def _trim_logs(nodes: Sequence[Node]) -> None:
    """Let each log begin at its latest snapshot, so that a new controller must download one."""
    for node in nodes:
        if node.quorum is not None and node.quorum.snapshots:
            node.quorum.trim(node.quorum.snapshots[-1].snapshot_id)


def _knows_removal(world: DriverWorld, node: Node, removed: Node) -> bool:
    """Whether a running node knows that the removal is committed."""
    if node.quorum is None:
        return False
    voter_sets = node.knows()
    if not voter_sets or any(removed.id in voters.ids for voters in voter_sets):
        return False
    # The voter may also be missing because this log ends before it was added, so look for it in
    # `removed`. One of the first voters needs no such proof, and is not listed there if its disk
    # was never known.
    is_listed = any(key.node_id == removed.id for key in node.quorum.voters.removed)
    return is_listed or removed.id in world.configured.ids
