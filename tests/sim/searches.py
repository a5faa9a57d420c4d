"""The table of everything that `make sim` runs with fresh seeds.

Profiles come from each simulator's own table, so a new profile appears here automatically. A new
simulator needs a line in `SEARCHES`, and test_budget.py fails until it has one.
"""

from collections.abc import Iterable

from tests.sim.brokers.replay import PROFILES as BROKERS_PROFILES
from tests.sim.brokers.stories import STORIES
from tests.sim.budget import Search
from tests.sim.driver.scenario import PROFILES as DRIVER_PROFILES
from tests.sim.quorum.faults import PROFILES as QUORUM_PROFILES


def _each_profile(simulator: str, profiles: Iterable[str]) -> list[Search]:
    module = f"tests.sim.{simulator}.replay"
    return [
        Search(f"{simulator}/{profile or 'default'}", module, ("--profile", profile))
        for profile in profiles
    ]


_OF_CONTROLLERS = (
    *_each_profile("quorum", QUORUM_PROFILES),
    Search("rollbacks", "tests.sim.quorum.rollbacks"),
    *_each_profile("driver", DRIVER_PROFILES),
)
_OF_BROKERS = (
    *_each_profile("brokers", BROKERS_PROFILES),
    Search("partition", "tests.sim.partition.search"),
    Search("offsets", "tests.sim.offsets.search"),
    Search("loading", "tests.sim.loading.search"),
    Search("replication", "tests.sim.replication.search", ("--seed",)),
    Search("flips", "tests.sim.brokers.flips", ("--seed",)),
    *(
        Search(f"stragglers/{story}", "tests.sim.brokers.stragglers", (story, "--seed"))
        for story in STORIES
    ),
)

_CONTROLLER_SHARES = len(_OF_BROKERS) / len(_OF_CONTROLLERS)
"""The controllers get half of the time, although they have fewer profiles. Everything else relies
on consensus, and its bugs need rare orders of events."""

SEARCHES = (
    *(search._replace(shares=_CONTROLLER_SHARES) for search in _OF_CONTROLLERS),
    *_OF_BROKERS,
)
