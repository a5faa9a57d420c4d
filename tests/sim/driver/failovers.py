"""Brokers that come and go in the simulated quorum, whose failovers take many parts.

The brokers are imitated: they call the real `ActiveController` of whichever node leads. The limits
of a part are tiny, so elections and other decisions fall between the parts. Every committed batch
is checked, and at the end no failover may be left incomplete.
"""

import asyncio
import random
from contextlib import AbstractContextManager, suppress
from itertools import pairwise
from typing import TYPE_CHECKING
from uuid import UUID

from controller.active.controller import ActiveController
from controller.plan import brokers, failover
from controller.plan.decision import Decision
from controller.plan.isr import IsrChange, IsrMember
from controller.plan.partition_leaders import active_brokers
from controller.plan.topics import NewTopic
from controller.plan.view import View
from klamm.common.errors import KlammError
from klamm.common.ids import NO_NODE, NodeId, Offset
from klamm.metadata.features import supported
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import Cause
from tests.sim.chance import exponential
from tests.sim.driver.world import DriverWorld
from tests.sim.planting import Mutant, Patch, patched

if TYPE_CHECKING:
    from tests.sim.driver.states import States

FAILOVERS = "failovers"
"""Name of the profile of `scenario.Run` that uses this module."""

BROKERS = tuple(map(NodeId, range(101, 105)))
TOPICS = tuple(NewTopic(name=name, num_partitions=6, replication_factor=3) for name in "abc")
CAUSE = Cause(principal="Simulated", request="CreateTopics")
WAIT_MS = 1_500
PEACE_S = 20.0


def small_parts() -> AbstractContextManager[None]:
    limits: list[Patch] = [(failover, "CHANGES_MAX", 2), (failover, "PARTITION_COST", 1 / 8)]
    return patched(limits)


class Brokers:
    def __init__(self, world: DriverWorld, states: "States") -> None:
        self._world = world
        self._states = states
        self._rng = random.Random(f"brokers {world.seed}")

    async def come_and_go(self) -> None:
        while True:
            await asyncio.sleep(exponential(self._rng, 0.02))
            for node in self._world.nodes:
                if node.running and node.claims:
                    active = self._states.replica(node).active
                    self._world.network.spawn(node.incarnation, self._act, active)

    async def lose_one_with_the_leader(self) -> None:
        """Fence a broker, and kill the quorum's leader right after the first part."""
        world = self._world
        await world.until(lambda: any(node.claims for node in world.nodes), PEACE_S, "leader")
        node = next(node for node in world.nodes if node.claims)
        log = self._states.replica(node).active.metadata

        async def fence() -> None:
            def decide(view: View, _: Offset) -> Decision[None]:
                return brokers.fence(view, sorted(active_brokers(view))[:1])

            with suppress(KlammError):
                await log.decide(decide, CAUSE, WAIT_MS)
            world.loop.call_soon(node.kill)

        world.network.spawn(node.incarnation, fence)
        await world.until(lambda: not node.alive, PEACE_S, "end of the leader")

    async def _act(self, active: ActiveController) -> None:
        rng = self._rng
        image = active.metadata.image
        broker_id = rng.choice(BROKERS)
        chance = rng.random()
        broker = image.brokers.get(broker_id)
        with suppress(KlammError):
            if broker is None or (chance < 0.1 and not broker.active):
                incarnation = UUID(int=rng.getrandbits(128))
                asked = brokers.Registration(
                    broker_id=broker_id,
                    incarnation_id=incarnation,
                    endpoints=(),
                    features=supported(),
                )
                await active.register_broker(active._quorum.cluster_id, asked, WAIT_MS)
            elif chance > 0.99:
                await active.unregister_broker(broker_id, CAUSE, WAIT_MS)
            elif not image.topics.by_id and broker.active:
                await active.create_topics(TOPICS, CAUSE, WAIT_MS)
            elif chance > 0.4 and broker.active:
                asked_isrs = _full_isrs(image, broker_id)
                await active.alter_partition(broker_id, broker.broker_epoch, asked_isrs, WAIT_MS)
            else:
                await active.heartbeat(
                    broker_id,
                    broker.broker_epoch,
                    image.provenance.offset,
                    want_fence=chance < 0.06,
                    want_shut_down=0.06 < chance < 0.08,
                    timeout_ms=WAIT_MS,
                )


def _full_isrs(image: MetadataImage, leader: NodeId) -> tuple[IsrChange, ...]:
    """Ask for all replicas in each ISR, or every other time for the active ones."""
    active = active_brokers(View(image)) if image.provenance.offset % 2 else BROKERS
    return tuple(
        IsrChange(
            topic_id=topic.topic_id,
            partition=it.partition,
            leader_epoch=it.leader_epoch,
            partition_epoch=it.partition_epoch,
            new_isr=tuple(IsrMember(broker_id=one) for one in it.replicas if one in active),
        )
        for topic in image.topics
        for it in topic.partitions
        if it.leader == leader
    )


def _in_isrs(image: MetadataImage) -> set[NodeId]:
    return {one for topic in image.topics for it in topic.partitions for one in it.isr}


def is_complete(image: MetadataImage) -> bool:
    """Whether only active brokers are in ISRs, and each partition that can have a leader has."""
    active = active_brokers(View(image))
    offline = (it for topic in image.topics for it in topic.partitions if it.leader == NO_NODE)
    return _in_isrs(image) <= active and all(active.isdisjoint(it.elr) for it in offline)


def check(images: list[MetadataImage]) -> int:
    """Check the images after consecutive batches. Returns how often a new leader of the quorum has
    found a failover incomplete."""
    inherited = 0
    for before, after in pairwise(images):
        was_active = active_brokers(View(before))
        active = active_brokers(View(after))
        assert not (active - was_active) & _in_isrs(before), "unfenced before its last part"
        for broker in after.brokers.values():
            is_new = broker.broker_epoch >= before.provenance.offset
            assert not (is_new and broker.broker_id in _in_isrs(after)), "a new process is in sync"
        for topic in before.topics:
            now = after.topics.by_id[topic.topic_id].partitions
            for old, new in zip(topic.partitions, now, strict=True):
                assert set(new.isr) - set(old.isr) <= active, "an inactive broker has joined"
                assert new.leader in (old.leader, NO_NODE, *active), "an inactive one is elected"
        if after.provenance.epoch > before.provenance.epoch and not is_complete(after):
            inherited += 1
    return inherited


def _only_by_its_author() -> list[Patch]:
    honest = ActiveController._on_leading

    def on_leading(self: ActiveController, leading: bool) -> None:
        honest(self, leading)
        self._background_tasks.failover = failover.Progress(self.metadata.image.brokers)

    return [(ActiveController, "_on_leading", on_leading)]


def _first_part_is_the_last() -> list[Patch]:
    honest = brokers._remove_from_isrs
    return [(brokers, "_remove_from_isrs", lambda *of, **named: (honest(*of, **named)[0], True))]


MUTANTS = (
    Mutant(
        "unfenced during its failover",
        "a broker is unfenced although it has not left all ISRs yet",
        lambda: [(failover, "is_in_an_isr", lambda *_: False)],
        FAILOVERS,
    ),
    Mutant(
        "registered during its failover",
        "a new process inherits places in ISRs from the former one",
        _first_part_is_the_last,
        FAILOVERS,
    ),
    Mutant(
        "failover ends with its controller",
        "a new active controller does not complete the failover of its predecessor",
        _only_by_its_author,
        FAILOVERS,
    ),
)
