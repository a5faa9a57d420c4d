"""A scenario of two consumer groups, one for each protocol, whose members join, leave and are
killed. Every record must be processed, and no partition may have two owners at a time."""

import asyncio
from abc import abstractmethod
from collections.abc import Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar

from broker.groups.coordinator import OFFSETS_TOPIC
from tests.sim.brokers.applications import IN, Writer
from tests.sim.brokers.copies import COMPACTED, IN_SYNC
from tests.sim.brokers.members import ClassicMember, ConsumerProtocolMember, Member, Progress
from tests.sim.brokers.world import END_S, PARTITIONS, Scenario

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

SHARED = 4
"""Partitions of `in`, which both groups read."""
COUNT = 12
"""Records in each partition."""
MEMBERS = 3
"""Members of each group."""

PROTOCOLS: dict[str, type[Member]] = {"classic": ClassicMember, "modern": ConsumerProtocolMember}


class GroupScenario(Scenario):
    """A scenario with members of groups, whose processes can be killed and replaced."""

    def __init__(self, world: "BrokersWorld", groups: Iterable[str]) -> None:
        super().__init__(world)
        self.places = [(group, number) for group in groups for number in range(MEMBERS)]
        self._lives = dict.fromkeys(self.places, 0)

    @abstractmethod
    def run_member(self, group: str, number: int) -> Coroutine[Any, Any, None]:
        """Run a new member of the group."""

    def start(self) -> None:
        for place in self.places:
            self.begin(*place)

    def name(self, group: str, number: int) -> str:
        """Name of the process that runs this member now."""
        return f"{group}-{number}.{self._lives[group, number]}"

    def begin(self, group: str, number: int) -> None:
        """Start a new process for this member, whether or not the last one is still running."""
        self._lives[group, number] += 1
        member = self.run_member(group, number)
        self.world.loop.spawn(self.name(group, number), self.world.watched(member))

    def kill(self, group: str, number: int) -> None:
        self.world.loop.kill(self.name(group, number))


class Groups(GroupScenario):
    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {
        IN: IN_SYNC,
        # Room for what is kept of three members.
        OFFSETS_TOPIC: {**COMPACTED, "internal.segment.bytes": "3000"},
    }

    def __init__(self, world: "BrokersWorld") -> None:
        super().__init__(world, PROTOCOLS)
        self.progress = {group: Progress(group, SHARED) for group in PROTOCOLS}

    def create_topics(self) -> None:
        for name, configs in self.topics.items():
            count = SHARED if name == IN else PARTITIONS
            self.world.controllers.create_topic(name, count, configs)

    def start(self) -> None:
        for index in range(SHARED):
            self.world.go_on(Writer(self.world, index, COUNT).run())
        super().start()

    def run_member(self, group: str, number: int) -> Coroutine[Any, Any, None]:
        return PROTOCOLS[group](self.world, self.progress[group]).run()

    def describe(self) -> str:
        counts = {
            group: sum(map(len, progress.processed)) for group, progress in self.progress.items()
        }
        return f"{counts} of {SHARED * COUNT} records processed"

    async def judge(self) -> None:
        end_s = self.world.loop.time() + END_S
        expected = {b"%d" % number for number in range(COUNT)}
        while any(
            partition != expected
            for progress in self.progress.values()
            for partition in progress.processed
        ):
            self.world.check()
            assert self.world.loop.time() < end_s, f"it does not go on: {self.describe()}"
            await asyncio.sleep(0.3)
        self.world.check()
