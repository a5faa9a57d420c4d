"""Causes one fault after the other, in an order that depends on the seed.

The seed also decides which controller is affected, and how long and how much. But which controller
leads does not depend on it.
"""

import asyncio
import random
import time
from collections.abc import Callable, Iterator

from tests.deadline import PROCESSES_S
from tests.process.namespaces.callers import VALUES
from tests.process.namespaces.clients import Clients
from tests.process.namespaces.controllers import IDS, NamespacedControllers, wait_for
from tests.process.namespaces.network import CLIENT_HOST
from tests.process.other_version import VERSIONS

FAULT_S = (4.0, 8.0)
PAUSE_S = (10.0, 12.0)
"""Longer than all timeouts of the quorum and of the clients."""
DOWN_S = (0.5, 4.0)
LOSS_PERCENT = (10, 20)

FORMER_LEADER = "a former leader is asked for the value that it has"
STANDBYS_PAUSED = "pause the standbys"
RESPONSES_LOST = "the leader's responses are lost"
AIMED = (FORMER_LEADER, STANDBYS_PAUSED, RESPONSES_LOST)
"""Faults after which a response is easily untrue. Each run begins with them."""
RESPONSES_LOST_S = 0.3
"""Long enough for a commit, and short enough that the callers still have time to try again."""

KINDS = (
    *AIMED,
    "partition",
    "leader isolated",
    "leader cut off from everybody",
    "cut one way, out",
    "cut one way, in",
    "one link cut one way",
    "loss",
    "pause the leader",
    "pause",
    "kill the leader",
    "kill",
    "kill all",
    "killed, and another version",
)
DELAYS = ("delay", "delay and reorder")
"""Only if packets can be delayed."""
DELAY_MS = (5, 60)
"""Round trips take up to twice as long, as to another continent."""
DISKS = ("the leader's disk is full", "a disk is full")
"""Only if small file systems can be mounted."""
VERSIONS_ROLLED = "all rolled to other versions"
ANOTHER_VERSION = "killed, and another version"
OF_VERSIONS = (VERSIONS_ROLLED, ANOTHER_VERSION, "kill the leader", VERSIONS_ROLLED)
CLOCK = "clock"
"""Only if clocks can be set."""
CLOCK_STEPS_S = (-10 * 31_557_600, -3_600, -1, 1, 3_600, 10 * 31_557_600)


class Nemesis:
    """Causes faults. `strike` returns when the fault has ended."""

    def __init__(
        self,
        controllers: NamespacedControllers,
        clients: Clients,
        seed: int,
        tell: Callable[[str], None],
    ) -> None:
        self._clients = clients
        self._controllers = controllers
        self._network = controllers.network
        self._chance = random.Random(f"{seed} nemesis")
        self._tell = tell

    def kinds(self, *, of_versions: bool = False) -> Iterator[str]:
        """All kinds of faults in random order, repeated with another order each time."""
        while of_versions:
            yield from OF_VERSIONS
        kinds: tuple[str, ...] = (*KINDS, CLOCK) if self._controllers.have_clocks else KINDS
        if self._network.can_delay:
            kinds = (*kinds, *DELAYS)
        if self._controllers.have_small_disks:
            kinds = (*kinds, *DISKS)
        yield from AIMED
        while True:
            yield from self._chance.sample(kinds, len(kinds))

    async def strike(self, kind: str) -> None:
        leader = await self._controllers.wait_leader(PROCESSES_S)
        victim = self._chance.choice(IDS)
        duration_s = self._chance.uniform(*FAULT_S)
        if kind == FORMER_LEADER:
            await self._ask_former_leader()
        elif kind == STANDBYS_PAUSED:
            await self._pause(*_others(leader), duration_s=duration_s)
        elif kind == RESPONSES_LOST:
            await self._lose_responses(leader)
        elif kind == CLOCK:
            await self._step_clocks(duration_s)
        elif kind in DISKS:
            await self._fill_disk(leader if "leader" in kind else victim, duration_s)
        elif kind in DELAYS:
            await self._delay(duration_s, in_order=kind == "delay")
        elif kind == "loss":
            await self._lose(self._chance.randint(*LOSS_PERCENT), duration_s)
        elif kind == VERSIONS_ROLLED:
            await self._roll()
        elif kind == ANOTHER_VERSION:
            await self._kill(victim, but_then=self._other_version(victim))
        elif kind.startswith("pause"):
            pause_s = self._chance.uniform(*PAUSE_S)
            await self._pause(leader if "leader" in kind else victim, duration_s=pause_s)
        elif kind == "kill all":
            await self._kill(*IDS)
        elif kind.startswith("kill"):
            await self._kill(leader if "leader" in kind else victim)
        else:
            await self._cut(kind, victim, leader, duration_s)

    async def _cut(self, kind: str, victim: int, leader: int, duration_s: float) -> None:
        """Cut a node's links, in one or both directions, or a single link."""
        node = victim if kind == "partition" else leader
        others = _others(node)
        out = [(node, other) for other in others]
        back = [(other, node) for other in others]
        links = {
            "partition": out + back,
            "leader isolated": out + back,
            "leader cut off from everybody": [*out, *back, (node, CLIENT_HOST)],
            "cut one way, out": out,
            "cut one way, in": back,
            "one link cut one way": [self._chance.choice(out + back)],
        }[kind]
        for sender, receiver in links:
            self._network.cut(sender, receiver)
        arrows = ", ".join(f"{sender}→{receiver}" for sender, receiver in links)
        await self._hold(f"{kind}: {arrows}", duration_s)
        self._network.heal(IDS)

    async def _lose(self, percent: int, duration_s: float) -> None:
        for node_id in IDS:
            self._network.lose(node_id, percent)
        await self._hold(f"{percent} % of everything lost", duration_s)
        self._network.heal(IDS)

    async def _delay(self, duration_s: float, *, in_order: bool) -> None:
        """Delay all packets, and reorder them unless `in_order`."""
        first_ms, last_ms = sorted(self._chance.randint(*DELAY_MS) for _ in range(2))
        span_ms = (last_ms, last_ms) if in_order else (first_ms, last_ms)
        seeds = {node_id: self._chance.randrange(1 << 32) for node_id in IDS}
        try:
            for controller_id, seed in seeds.items():
                await asyncio.to_thread(
                    self._network.delay, controller_id, span_ms, seed, in_order=in_order
                )
            how = "in order" if in_order else "each by another time"
            told = f"everything {span_ms[0]} to {span_ms[1]} ms later, {how}"
            await self._hold(told, duration_s)
        finally:
            self._network.stop_delays(IDS)

    async def _step_clocks(self, duration_s: float) -> None:
        """Set each controller's wall clock to another wrong time, and back again."""
        steps = {node_id: self._chance.choice(CLOCK_STEPS_S) for node_id in IDS}
        for controller_id, step_s in steps.items():
            self._controllers.set_clock(controller_id, step_s)
        told = ", ".join(f"{node_id} by {step_s:+d} s" for node_id, step_s in steps.items())
        await self._hold(f"wall clocks set: {told}", duration_s)
        for node_id in IDS:
            self._controllers.set_clock(node_id, 0)

    async def _fill_disk(self, node: int, duration_s: float) -> None:
        """Fill a controller's disk, and make room again later.

        The controller must have started before, because it does not start without room.
        """
        await self._controllers.wait_answers(node, PROCESSES_S)
        await self._controllers.fill_disk(node)
        await self._hold(f"the disk of {node} is full", duration_s)
        self._controllers.make_room(node)

    async def _pause(self, *nodes: int, duration_s: float) -> None:
        for node in nodes:
            self._controllers.pause(node)
        await self._hold(f"{', '.join(map(str, nodes))} paused", duration_s)
        for node in nodes:
            self._controllers.resume(node)

    async def _lose_responses(self, leader: int) -> None:
        """The leader commits changes, but dies before any client has learned of that."""
        self._network.cut(leader, CLIENT_HOST)
        await self._hold(f"{RESPONSES_LOST}: {leader}", RESPONSES_LOST_S)
        await self._controllers.kill(leader)
        self._network.heal(IDS)
        await self._hold(f"{leader} killed", self._chance.uniform(*DOWN_S))
        await self._controllers.start(leader)

    async def _ask_former_leader(self) -> None:
        """A caller that has not noticed a failover sets a value back.

        The other clients rest: a former leader with an uncommitted record responds to nobody.
        """
        unaware, aware = self._clients.callers[:2]
        old, new = self._chance.sample(VALUES, 2)
        async with self._clients.resting():
            await unaware.write(old)
            leader = await self._controllers.wait_leader(PROCESSES_S)
            self._tell(f"{FORMER_LEADER}: {leader}")
            for other in _others(leader):
                self._network.cut(leader, other)
                self._network.cut(other, leader)

            async def successor() -> int | None:
                found = await self._controllers.leader()
                return None if found == leader else found

            await wait_for(successor, "a successor", PROCESSES_S)
            aware.forget_leader()
            await aware.write(new)
            await unaware.write(old)
            self._network.heal(IDS)

    async def _kill(self, *nodes: int, but_then: str = "") -> None:
        await self._controllers.kill(*nodes)
        names = ", ".join(str(node) for node in nodes)
        await self._hold(f"{names} killed{but_then}", self._chance.uniform(*DOWN_S))
        await self._controllers.start(*nodes)

    def _other_version(self, node: int) -> str:
        """Choose another version for the controller's next start. Returns a description."""
        versions = self._controllers.versions
        others = [version for version in VERSIONS if version != versions[node]]
        versions[node] = self._chance.choice(others)
        return f", then of the {versions[node]} version"

    async def _roll(self) -> None:
        """Restart all controllers with other versions, one after the other."""
        for number in self._chance.sample(IDS, len(IDS)):
            self._tell(f"{number} stopped{self._other_version(number)}")
            await self._controllers.stop(number)
            await self._controllers.start(number)
            await self._controllers.wait_answers(number, PROCESSES_S)

    async def _hold(self, what: str, duration_s: float) -> None:
        self._tell(f"{what}, for {duration_s:.1f} s")
        began = time.monotonic()
        while (left_s := began + duration_s - time.monotonic()) > 0:
            await asyncio.sleep(left_s)


def _others(node: int) -> list[int]:
    return [other for other in IDS if other != node]
