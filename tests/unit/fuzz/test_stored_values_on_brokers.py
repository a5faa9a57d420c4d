"""Replication, transactions, consumer groups and share groups work under odd config values.

Three simulated brokers run the scenarios of `tests/sim/brokers`. The smallest and largest numbers
are tried one at a time in `tests/process/clients/test_extreme_settings.py` instead, because most
of them would stop the clients before the other values are used.
"""

import asyncio
from collections.abc import Callable, Mapping

import pytest

from klamm.config.group_keys import GROUP_KEYS
from klamm.config.keys import Kind
from klamm.config.throttles import Side
from klamm.config.topic_keys import TOPIC_KEYS
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from tests.fuzz.odd_values import SPELLINGS
from tests.fuzz.stored_values import GROUP, RESOURCES, ROUNDS, TOPIC, stored_in_round
from tests.sim import loop
from tests.sim.brokers import copies, groups, shares
from tests.sim.brokers.applications import IN
from tests.sim.brokers.world import BROKERS, BrokersWorld, FaultProfile, ForgivingWorld, Scenario

pytestmark = pytest.mark.slow

RATES = {side.rate_key: "1000000" for side in Side}
IN_CI = 4
"""One in this many rounds is tested here, and all by `make test-long`."""


class OneRestart(FaultProfile):
    """Kills a broker, which then has to catch up under the replication throttles."""

    def shake(self) -> None:
        self.world.brokers[BROKERS[0]].end()


def respell(world: BrokersWorld, spell: Callable[[str], str]) -> None:
    """Set every key of every topic and group to its present value, in another spelling."""
    controllers = world.controllers
    image = controllers.image
    of_topics = {name: key.default for name, key in TOPIC_KEYS.items() if key.default is not None}
    of_topics |= {side.replicas_key: "0:1,1:1,0:2,1:2" for side in Side}
    settings = world.config(BROKERS[0]).settings.by_key
    of_groups = {
        name: (settings[f"group.{name}"].text if f"group.{name}" in settings else key.default) or ""
        for name, key in GROUP_KEYS.items()
    }
    resources: dict[tuple[ResourceType, str], Mapping[str, str]] = {
        (ResourceType.BROKER, ""): RATES | {"min.insync.replicas": "1"},
        **{(ResourceType.TOPIC, topic.name): of_topics for topic in image.topics},
        **{(ResourceType.GROUP, name): of_groups for name in (shares.GROUP, *groups.PROTOCOLS)},
    }
    for resource, defaults in resources.items():
        values = {**defaults, **image.config(*resource)}
        controllers.configure(*resource, {name: spell(text) for name, text in values.items()})


@pytest.mark.parametrize("clients", [copies.Copies, groups.Groups, shares.Shares])
@pytest.mark.parametrize(
    "spelling",
    [
        pytest.param(name, marks=[] if name == "separator" else pytest.mark.long)
        for name in SPELLINGS
    ],
)
def test_an_odd_spelling_keeps_its_meaning(spelling: str, clients: type[Scenario]) -> None:
    """The scenario's own checks show that, for example, rejected records become dead letters."""

    class Respelled(clients):  # type: ignore[valid-type,misc]  # one of three
        def create_topics(self) -> None:
            super().create_topics()
            respell(self.world, SPELLINGS[spelling])

    async def main(world: BrokersWorld) -> None:
        await world.run(Respelled(world), OneRestart, 1)

    loop.run(0, lambda made: main(BrokersWorld(made)))


def free_texts(image: MetadataImage, kind: ResourceType, name: str) -> dict[str, str]:
    """The stored configs of a resource that are neither numbers, nor booleans, nor choices."""
    keys = RESOURCES[kind, name]
    return {
        key: text
        for key, text in image.config(kind, name).items()
        if keys[key].kind in (Kind.STRING, Kind.LIST) and not keys[key].allowed
    }


@pytest.mark.parametrize(
    "index", [pytest.param(i, marks=pytest.mark.long if i % IN_CI != 1 else []) for i in ROUNDS]
)
def test_an_accepted_text_does_not_crash_a_broker(index: int) -> None:
    """The share group's scenario also has transactions, and rejects records."""
    image = stored_in_round(index).image
    of_topic = free_texts(image, ResourceType.TOPIC, TOPIC)
    of_group = free_texts(image, ResourceType.GROUP, GROUP)

    class Briefly(shares.Shares):
        def create_topics(self) -> None:
            super().create_topics()
            self._begin_s = 0
            self.world.controllers.configure(ResourceType.BROKER, "", RATES)
            self.world.controllers.configure(ResourceType.TOPIC, IN, of_topic)
            self.world.controllers.configure(ResourceType.GROUP, shares.GROUP, of_group)

        async def judge(self) -> None:
            await asyncio.sleep(4)
            self.world.check()
            assert all(broker.is_up for broker in self.world.brokers.values())

    async def main(world: ForgivingWorld) -> None:
        await world.run(Briefly(world), OneRestart, 1)

    loop.run(0, lambda made: main(ForgivingWorld(made)))
