"""Causes faults at random times, and ends each of them again.

The seed also draws how often each kind of fault happens, since some bugs show only if one kind is
frequent (see tests/sim/quorum/faults).
"""

import asyncio
import errno
import random
from collections.abc import Callable, Sequence

from controller.quorum.quorum import Quorum
from klamm.common.errors import KlammError
from klamm.common.ids import NodeId
from tests.sim.chance import exponential
from tests.sim.driver import voting
from tests.sim.driver.world import DriverWorld, Node

KINDS = (
    "kill",
    "stop",
    "power",
    "blackout",
    "cut_link",
    "cut_off",
    "pause",
    "slow_disk",
    "broken_disk",
    "full_disk",
    "rot",
    "forget",
    "new_disk",
    "resets",
    "resign",
    "clock_step",
)

HOUR_MS = 3_600_000
CLOCK_STEPS_MS = (-HOUR_MS, HOUR_MS, -87_600 * HOUR_MS, 87_600 * HOUR_MS, -50, 50)
"""Jumps of the wall clock by an hour, by ten years and by 50 ms, in both directions."""


WIPED = "wiped"
PROFILES: dict[str, dict[str, int]] = {
    "rot": {"rot": 8, "power": 3, "kill": 2, "cut_off": 2, "slow_disk": 1},
    "pages": {"broken_disk": 8, "power": 2, "blackout": 2},
    "scatter": {"slow_disk": 8, "power": 6, "blackout": 3},
    "full": {"full_disk": 8, "kill": 1, "cut_off": 1, "resign": 1},
    "votes": {"forget": 8, "resign": 4, "cut_link": 4, "resets": 1},
    WIPED: {"new_disk": 8, "kill": 2, "power": 1, "cut_off": 2, "resign": 1},
}
"""For each profile, the weights of the faults that it concentrates on."""
PROFILE_EVERY_S = 0.2
SCATTERING = ("pages", "scatter")
"""Profiles in which disks write unsynced sectors in any order."""
WIPED_EVERY_S = 0.7
"""Longer than in other profiles, because it takes a while to replace a disk."""
ISOLATE_EVERY_S = (2.0, 8.0)
ISOLATED_S = 2.0


async def hand_over(quorum: Quorum, to: int) -> None:
    """Transfer the leadership to this node. The only allowed errors are subclasses of
    `KlammError`."""
    try:
        done = await quorum.transfer(NodeId(to), 500)
    except KlammError:
        return
    assert done.leader == to, f"{done} was to lead to {to}"


class FaultSchedule:
    def __init__(self, world: DriverWorld, without: Sequence[str] = (), profile: str = "") -> None:
        self.counts = dict.fromkeys(KINDS, 0)
        self._world = world
        self._rng = rng = random.Random(f"troubles {world.seed}")
        self._weights = [rng.choice((0, 1, 1, 4)) for _ in KINDS]
        if not any(self._weights):
            self._weights = [1] * len(KINDS)
        self._every_s = rng.choice((0.3, 0.7, 1.5))
        self._over = False
        if profile:
            self._weights = [PROFILES[profile].get(kind, 0) for kind in KINDS]
            self._every_s = WIPED_EVERY_S if profile == WIPED else PROFILE_EVERY_S
        self._nobody_formats = world.size > 1 and rng.random() < 0.5
        for node in world.nodes:
            node.files.scatters = profile in SCATTERING
            node.disk.formats_itself = self._nobody_formats
        for index, kind in enumerate(KINDS):
            if kind in without:
                self._weights[index] = 0
        network = world.network
        network.slow_chance = rng.choice((0.0, 0.0, 0.01, 0.05))
        network.loss = rng.choice((0.0, 0.0, 0.001, 0.01))
        network.delay_s = rng.choice(((0.0001, 0.001), (0.0005, 0.005), (0.001, 0.03)))
        world.loop.executor_delay_max_s = rng.choice((0.001, 0.004, 0.02))

    async def go_on(self) -> None:
        """Cause faults until cancelled or `stop`."""
        while not self._over:
            await asyncio.sleep(exponential(self._rng, self._every_s))
            if not any(self._weights):
                continue
            (kind,) = self._rng.choices(KINDS, self._weights)
            self.counts[kind] += 1
            self._world.tell("trouble", kind)
            getattr(self, f"_{kind}")()

    async def isolate_leaders(self) -> None:
        """Now and then, cut off the leader until the others have had time to replace it and commit
        something. Few of the random cuts both hit the leader and last that long."""
        nodes = self._world.nodes
        while True:
            await asyncio.sleep(self._rng.uniform(*ISOLATE_EVERY_S))
            self._world.tell("trouble", "isolate leader")
            links = [
                (one.host, two.host) for one in nodes for two in nodes if one.claims != two.claims
            ]
            self._cut(links, ISOLATED_S)

    def stop(self) -> None:
        """End all faults, and start all nodes."""
        world = self._world
        self._over = True
        world.network.heal_all()
        world.loop.disk_s.clear()
        world.loop.executor_delay_max_s = 0.004
        for node in world.nodes:
            node.files.heal()
            world.loop.resume(node.incarnation)
            self._start(node)

    def _kill(self) -> None:
        node = self._some()
        if node.alive:
            node.kill()
            self._start_later(node)

    def _stop(self) -> None:
        node = self._some()
        if node.running:
            self._world.network.spawn(node.incarnation, node.stop)
            self._later(self._duration() + 1.0, lambda: self._start(node))

    def _power(self) -> None:
        self._cut_power(self._some())

    def _blackout(self) -> None:
        for node in self._world.nodes:
            self._cut_power(node)

    def _cut_link(self) -> None:
        if self._world.size == 1:
            return
        one, two = self._rng.sample(self._world.nodes, 2)
        links = [(one.host, two.host), (two.host, one.host)]
        self._cut(links[: self._rng.choice((1, 2))])

    def _cut_off(self) -> None:
        """Cut all links of a node, in one or both directions."""
        node = self._some()
        others = [one_node.host for one_node in self._world.nodes if one_node is not node]
        outward = [(node.host, other) for other in others]
        inward = [(other, node.host) for other in others]
        self._cut(self._rng.choice((outward, inward, outward + inward)))

    def _pause(self) -> None:
        node = self._some()
        incarnation = node.incarnation
        self._world.loop.pause(incarnation)
        self._later(self._duration(), lambda: self._world.loop.resume(incarnation))

    def _slow_disk(self) -> None:
        name = str(self._some().id)
        disks = self._world.loop.disk_s
        disks[name] = self._rng.choice(((0.005, 0.05), (0.05, 0.4)))
        self._later(2 * self._duration(), lambda: disks.pop(name, None))

    def _broken_disk(self) -> None:
        """Let the next operation of some kind fail, which ends the process. The disk is repaired
        later."""
        node = self._some()
        operation = self._rng.choice(("append", "sync", "sync", "rename", "sync_directory"))
        node.files.fail(operation, self._rng.choice((errno.EIO, errno.ENOSPC)))
        self._later(self._duration(), node.files.heal)
        self._later(self._duration() + 3.0, lambda: self._start(node))

    def _full_disk(self) -> None:
        """Leave room for only a few more bytes, or none. Later there is room again."""
        node = self._some()
        used = sum(map(len, node.files.snapshot().values()))
        node.files.capacity = used + self._rng.choice((0, 40, 100, 400, 2_000))
        self._later(2 * self._duration(), node.files.heal)
        self._later(2 * self._duration() + 3.0, lambda: self._start(node))

    def _rot(self) -> None:
        """Damage the log of a node, if the quorum can go on without it: the lost records must be on
        a majority of the other disks. Only one node is damaged at a time."""
        world = self._world
        node = self._some()
        if not all(node.whole for node in world.nodes) or not voting.may_lose(world, node):
            return
        if self._rng.random() < 0.5:
            node.kill()
            self._start_later(node)
        world.tell("rot", node.rot())

    def _forget(self) -> None:
        """Restart a node whose vote file was lost. If it is not a voter according to its own log,
        it starts as another replica, as if its disk were lost. So this needs a quorum that can go
        on without it."""
        node = self._some()
        if not node.alive:
            return
        node.kill()
        self._start_later(node)
        if node.is_voter or voting.may_lose(self._world, node):
            self._world.tell("forget", node.forget())

    def _new_disk(self) -> None:
        """Lose a disk: now, or after the next acknowledgement, or after an acknowledgement while
        few others have the record."""
        node = self._some()
        how = (self._lose_disk, self._lose_soon, self._lose_with_others_away)
        self._rng.choice(how)(node)

    def _lose_disk(self, node: Node) -> None:
        again = node.disk.directory_id is None or not node.is_voter
        if node.is_retired or not voting.may_lose(self._world, node):
            return
        if again and self._rng.random() < 0.7:
            return
        if node.alive:
            self._rng.choice((node.kill, node.cut_power))()
        node.lose_disk()
        # An administrator who formats a disk makes sure that the others' logs contain the ids of
        # theirs.
        others = [one_node for one_node in self._world.nodes if one_node is not node]
        node.disk.formats_itself = self._nobody_formats or not voting.all_know(others)
        delay_s = self._rng.choice((0.05, 0.05, self._duration()))
        self._later(delay_s, lambda: self._start(node))

    def wipe_most(self) -> list[Node]:
        """Wipe a majority of the disks, but not those of all nodes that know the voters. Nobody
        formats the new disks. Returns the nodes that have kept their disks."""
        nodes = self._rng.sample(self._world.nodes, self._world.size)
        nodes.sort(key=lambda node: not node.knows())
        kept = self._world.size - self._world.size // 2 - 1
        for node in nodes[kept:]:
            if node.alive:
                node.kill()
            node.lose_disk()
            node.disk.formats_itself = True
        return nodes[:kept]

    def _lose_soon(self, node: Node) -> None:
        self._when_acknowledged(lambda: self._lose_disk(node))

    def _lose_with_others_away(self, node: Node) -> None:
        """Lose a disk while others lag. With {A, B, C}, A and B acknowledge a record; then A's disk
        is lost, and B is down."""
        world = self._world
        others = [one_node for one_node in world.nodes if one_node is not node]
        late = self._rng.sample(others, (world.size - 1) // 2)
        links = [
            (node.host, peer.host) for node in late for peer in world.nodes if node is not peer
        ]
        links += [(to, at) for at, to in links]

        def strike() -> None:
            heal()
            self._lose_disk(node)
            for other in others:
                if other not in late and other.alive:
                    other.kill()
                    self._start_later(other)

        heal = self._cut(links)
        self._when_acknowledged(strike)

    def _resets(self) -> None:
        self._world.network.break_some(self._rng.choice((0.3, 1.0)))

    def _resign(self) -> None:
        """Let the leader resign, or transfer the leadership to the next node, which may be down."""
        nodes = self._world.nodes
        for node, after in zip(nodes, (*nodes[1:], nodes[0]), strict=True):
            if not node.claims or node.quorum is None:
                continue
            if self.counts["resign"] % 2:
                self._world.network.spawn(node.incarnation, node.quorum.resign, 500)
            else:
                self._world.network.spawn(node.incarnation, hand_over, node.quorum, after.id)

    def _clock_step(self) -> None:
        """Change the wall clock of a machine. Timeouts must depend only on its monotonic clock."""
        self._some().wall_ahead_ms += self._rng.choice(CLOCK_STEPS_MS)

    # Helpers.

    def _some(self) -> Node:
        """A random node; in half of all cases, the leader."""
        leaders = [node for node in self._world.nodes if node.claims]
        return self._rng.choice(
            leaders if leaders and self._rng.random() < 0.5 else self._world.nodes
        )

    def _duration(self) -> float:
        low_s, high_s = self._rng.choice(((0.001, 0.03), (0.05, 0.5), (0.5, 3.0)))
        return self._rng.uniform(low_s, high_s)

    def _cut_power(self, node: Node) -> None:
        if node.alive:
            node.cut_power(silently=self._rng.random() < 0.5)
            self._start_later(node)

    def _cut(self, links: list[tuple[int, int]], for_s: float | None = None) -> Callable[[], None]:
        """Cut these links, by default for a random time. Returns a function that heals them."""
        network = self._world.network
        still = [*links]
        for link in links:
            network.cut(*link)

        def heal() -> None:
            while still:
                network.heal(*still.pop())

        self._later(for_s or self._duration(), heal)
        return heal

    def _when_acknowledged(self, strike: Callable[[], None]) -> None:
        """Call a function at the next acknowledgement, or a moment later."""
        network = self._world.network
        delay_s = self._rng.uniform(0.0, self._rng.choice((0.0, 0.002, 0.02)))

        def do() -> None:
            if not self._over:
                strike()

        self._world.history.when_acknowledged = lambda: network.after(delay_s, do)

    def _start_later(self, node: Node) -> None:
        self._later(self._duration(), lambda: self._start(node))

    def _start(self, node: Node) -> None:
        if not node.alive and not node.is_retired:
            node.start()

    def _later(self, delay_s: float, what: Callable[[], object]) -> None:
        def do() -> None:
            if not self._over:
                what()

        self._world.loop.call_later(delay_s, do)
