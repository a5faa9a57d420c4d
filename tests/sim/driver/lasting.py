"""Progress while faults last, as in TigerBeetle's "Simulation Testing For Liveness".

    any faults ─▶ a majority is healed; the other controllers get faults that never end ─▶ checks

The checks, again and again: a change of the metadata is committed, and each broker that reaches
the active controller applies it. A check that waits until the faults have ended would not notice
that one sick standby stops the cluster.
"""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from broker.control.metadata_subscription import MetadataFollower
from controller.quorum.wire.service import QuorumService
from controller.raft import disk, vote
from controller.raft.events import Moment
from controller.raft.state import Leader as RaftLeader
from controller.raft.state import RaftState
from klamm.common.ids import NO_EPOCH, NO_NODE
from klamm.controller_client.leader_search import Leader
from tests.sim.driver.fault_schedule import FaultSchedule
from tests.sim.driver.states import States, ended
from tests.sim.driver.subscribers import Subscriber
from tests.sim.driver.world import DriverWorld, Node
from tests.sim.planting import Mutant, Patch

LASTING = "lasting"
"""Name of the profile of `scenario.Run` that uses this module."""

BROKER_IDS = (101, 102, 103)
LINK_FAULTS = ("cut_link", "one_way_cut", "cut_off")
NODE_FAULTS = ("full_disk", "full_disk", "hanging_fsync", "hanging_fsync", "pause", "power")
LOSING_DATA = ("rot", "forget", "new_disk")
"""Kinds of faults that are left out, because a node needs its peers to recover from them."""

FAULTS_S = 4.0
"""The longest time with faults that come and go, before the lasting ones begin."""
LASTING_S = 14.0
"""Long enough that streams over a cut link are ended by their keepalive, and opened again."""
COMMIT_S = 5.0
APPLY_S = 3.0
FOR_EVER_S = 1e9


class LastingFaults:
    """Each method with the name of a kind of fault begins that fault at a controller."""

    def __init__(self, world: DriverWorld, rng: random.Random) -> None:
        self._world = world
        self._rng = rng

    def begin(self, subscribers: list[Subscriber]) -> None:
        """Give one or two faults to each controller of a minority, which often includes the
        leader, and cut some links of brokers."""
        world = self._world
        rng = self._rng
        nodes = rng.sample(world.nodes, world.size)
        if rng.random() < 0.5:
            nodes.sort(key=lambda node: not node.claims)
        for node in nodes[: (world.size - 1) // 2]:
            kinds = (rng.choice(LINK_FAULTS), rng.choice(NODE_FAULTS))
            for kind in rng.sample(kinds, rng.randint(1, 2)):
                world.tell("lasting", kind, node.id)
                getattr(self, f"_{kind}")(node)
        # The first broker reaches all controllers, so that a check always applies to one.
        for subscriber in subscribers[1:]:
            for node in rng.sample(world.nodes, rng.randrange(world.size)):
                self._cut(subscriber.id, node.host, both_ways=rng.random() < 0.5)

    def _cut_link(self, node: Node) -> None:
        self._cut(node.host, self._rng.choice(self._others(node)), both_ways=True)

    def _one_way_cut(self, node: Node) -> None:
        others = self._others(node)
        for other in self._rng.sample(others, self._rng.randint(1, len(others))):
            self._cut(node.host, other, both_ways=False)

    def _cut_off(self, node: Node) -> None:
        """From the other controllers only: brokers still reach it."""
        for other in self._others(node):
            self._cut(node.host, other, both_ways=True)

    def _full_disk(self, node: Node) -> None:
        used = sum(map(len, node.files.snapshot().values()))
        node.files.capacity = used + self._rng.choice((0, 100, 2_000))

    def _hanging_fsync(self, node: Node) -> None:
        self._world.loop.disk_s[str(node.id)] = (FOR_EVER_S, FOR_EVER_S)

    def _pause(self, node: Node) -> None:
        self._world.loop.pause(node.incarnation)

    def _power(self, node: Node) -> None:
        if node.alive:
            node.cut_power()

    def _others(self, node: Node) -> list[int]:
        return [other.host for other in self._world.nodes if other is not node]

    def _cut(self, one: int, other: int, *, both_ways: bool) -> None:
        links = [(one, other), (other, one)]
        for link in links if both_ways else [self._rng.choice(links)]:
            self._cut_one_way(*link)

    def _cut_one_way(self, sender: int, receiver: int) -> None:
        self._world.tell("cut", sender, receiver)
        self._world.network.cut(sender, receiver)


class SickLeader(LastingFaults):
    """The leader stays in touch with a majority, but its disk keeps it from committing."""

    def begin(self, subscribers: list[Subscriber]) -> None:
        leader, *followers = sorted(self._world.nodes, key=lambda node: not node.claims)
        if not followers:
            return  # Nobody could take over from a single voter.
        self._rng.choice((self._full_disk, self._hanging_fsync))(leader)
        for follower in followers[: len(followers) // 2]:
            self._cut_one_way(leader.host, follower.host)
            if self._rng.random() < 0.5:
                self._cut_one_way(follower.host, leader.host)


async def progress_while_faults_last(world: DriverWorld, lasting: type[LastingFaults]) -> None:
    """Begin the `lasting` faults, and check that changes are committed and reach the brokers."""
    rng = random.Random(f"lasting {world.seed}")
    states = States(world)
    subscribers = [Subscriber(world, broker_id) for broker_id in BROKER_IDS]
    faults = FaultSchedule(world, LOSING_DATA)
    for node in world.nodes:
        node.start()
    for subscriber in subscribers:
        subscriber.restart()
    # A new cluster needs all of its controllers.
    await world.until(lambda: _all_have_begun(world), COMMIT_S, "first leader")
    work = [
        world.loop.create_task(states.decide_for_ever(0.1)),
        world.loop.create_task(states.trim_for_ever()),
    ]
    troubling = world.loop.create_task(faults.go_on())
    await world.watch([*work, troubling], rng.uniform(0, FAULTS_S))
    await ended(troubling)
    faults.stop()
    await world.until(lambda: _are_all_started(world), COMMIT_S, "start of all controllers")
    await world.watch(work, rng.choice((0.0, 1.0)))
    lasting(world, rng).begin(subscribers)
    end_s = world.loop.time() + LASTING_S
    while world.loop.time() < end_s:
        await _check_progress(world, subscribers)
        for subscriber in subscribers:
            subscriber.check(states.truth)
        if rng.random() < 0.1:
            rng.choice(subscribers).restart()
        await world.watch(work, 0.2)
    world.tell("end", world.history.end, world.loop.steps)


def _all_have_begun(world: DriverWorld) -> bool:
    return all(node.whole and node.recorder.end > 0 for node in world.nodes)


def _are_all_started(world: DriverWorld) -> bool:
    world.start_all()
    return all(node.running and not node.is_stopping for node in world.nodes)


async def _check_progress(world: DriverWorld, subscribers: list[Subscriber]) -> None:
    history = world.history
    count = len(history.acknowledged)
    await world.until(lambda: len(history.acknowledged) > count, COMMIT_S, "commit under faults")
    for subscriber in subscribers:
        is_served = partial(_is_served, world, subscriber, history.end)
        await world.until(is_served, APPLY_S, f"change applied by broker {subscriber.id}")


def _is_served(world: DriverWorld, subscriber: Subscriber, end_offset: int) -> bool:
    """Whether a broker has the log up to `end_offset`, or cannot reach the active controller."""
    incarnation = world.history.claims[max(world.history.claims)]
    active = world.nodes_by_id[int(incarnation.partition(".")[0])]
    return subscriber.applied >= end_offset or not subscriber.reaches(active)


@contextmanager
def seeded_module_random(seed: int) -> Iterator[None]:
    """The brokers' pauses come from the module `random`, also within tenacity."""
    state = random.getstate()
    random.seed(seed)
    try:
        yield
    finally:
        random.setstate(state)


def _follows_any_controller() -> list[Patch]:
    async def follow(self: MetadataFollower, leader: Leader) -> None:
        address = random.choice(self._connections.addresses)
        await self._fetch(Leader(NO_NODE, NO_EPOCH, address))

    return [(MetadataFollower, "_follow", follow), (QuorumService, "_is_leader", lambda _: True)]


def _full_disk_is_ignored() -> list[Patch]:
    return [(disk, "on_disk_full", lambda state, _: (state, ()))]


def _stays_while_it_hears_a_majority() -> list[Patch]:
    def should_resign(state: RaftState, role: RaftLeader, moment: Moment) -> bool:
        return moment.now_ms >= role.progress_due_ms and state.high_watermark > state.flushed

    return [(disk, "should_resign", should_resign)]


def _pre_votes_are_ignored() -> list[Patch]:
    return [(vote, "_record_pre_vote", lambda state, *_: state)]


MUTANTS = (
    Mutant(
        "a leader that is not heard stays",
        "a leader with a hanging fsync stays, since a voter that does not hear it still fetches",
        _pre_votes_are_ignored,
        "sick-leader",
    ),
    Mutant(
        "a leader that cannot commit stays",
        "a leader with a hanging fsync and a cut link stays, since it still hears a majority",
        _stays_while_it_hears_a_majority,
        "sick-leader",
    ),
    Mutant(
        "brokers follow any controller",
        "a broker stays with a standby that responds, although its log does not advance",
        _follows_any_controller,
        LASTING,
    ),
    Mutant(
        "a leader with a full disk stays",
        "a leader whose disk is full does not resign, so nothing is committed while that lasts",
        _full_disk_is_ignored,
        "sick-leader",
    ),
)
