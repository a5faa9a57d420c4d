"""The replicas of a partition agree with the model, and the model finds planted bugs."""

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from functools import partial
from typing import NamedTuple

import pytest

from tests.sim.finding import finds
from tests.sim.partition.deadlines import check_deadlines, check_rolls
from tests.sim.partition.machine import PartitionMachine
from tests.sim.partition.mutants import MUTANTS
from tests.sim.partition.node import PRODUCER_EXPIRATION_MS
from tests.sim.partition.world import World
from tests.sim.planting import Mutant
from tests.sim.stateful import run_machine

pytestmark = pytest.mark.slow

LONG_MAX = str(2**63 - 1)
COMPACTED = {
    "cleanup.policy": "compact",
    "segment.ms": "500",
    "delete.retention.ms": "500",
    "min.cleanable.dirty.ratio": "0",
}
SEEDS_MAX = 150
"""Within so many, Hypothesis must find each planted bug."""
JITTER_BUG = "jitter beyond the segment's time"
JITTER_SEEDS_MAX = 10
"""A seed takes about half a minute. The search once needed 140 seeds for this bug."""


@pytest.fixture(autouse=True)
def no_logs() -> Iterator[None]:
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


def test_a_short_search_finds_nothing() -> None:
    run_machine(PartitionMachine, 0, examples=12)


def go_on(world: World, rounds: int = 3, producer: int = -1, but: int | None = None) -> None:
    """Long enough for tombstones and markers to expire."""
    for _ in range(rounds):
        world.wait(1_000)
        world.produce("z", producer=producer)
        world.end_transaction(producer, is_commit=True)
        world.replicate()
        world.keep_up(but)


def move_a_compacted_log(world: World) -> None:
    world.produce("a")
    world.produce("a")
    go_on(world, 1)
    world.add_replica(3)
    check_deadlines(world, "now")


def append_in_quick_succession(world: World) -> None:
    check_rolls(world, "now")


def compact_two_epochs(world: World) -> None:
    for keys in ("b", "a", "a", "a"):
        world.produce(keys)
        world.replicate()
        world.elect(1)
    go_on(world, 1)


def delete_a_key_after_others(world: World) -> None:
    for keys in ("a", "b", "c", "d", "D"):
        world.produce(keys)
    go_on(world, 6)


def delete_a_key(world: World) -> None:
    world.produce("aA")
    check_deadlines(world, "now")


def miss_a_tombstone(world: World) -> None:
    world.produce("a")
    world.replicate()
    world.go_away(2)
    world.produce("A")
    go_on(world)
    world.come_back(2)
    world.replicate()


def miss_an_abort_that_a_follower_purges(world: World) -> None:
    world.add_replica(3)
    world.produce("a", producer=1)
    world.replicate()
    world.go_away(3)
    world.end_transaction(1, is_commit=False)
    go_on(world, producer=1)
    world.elect(2)
    world.come_back(3)
    world.replicate()


def miss_a_tombstone_beside_a_record(world: World) -> None:
    world.add_replica(3)
    world.produce("a")
    world.replicate()
    world.go_away(3)
    world.produce("Ab")
    for keys in "cde":
        world.wait(1_000)
        world.produce(keys)
        world.replicate()
        world.keep_up()
    world.elect(2)
    world.come_back(3)
    world.replicate()


def copy_anew_during_a_pass(world: World) -> None:
    world.add_replica(3)
    for _ in range(3):
        world.wait(1_000)
        world.produce("a")
    world.replicate()
    world.compact(3, steps=5)
    world.go_away(3)
    world.produce("A")
    go_on(world, but=3)
    world.elect(2)
    world.come_back(3)
    world.replicate()
    world.compact(3)


def copy_slowly(world: World) -> None:
    world.produce("a")
    world.add_replica(3)
    world.fetch(3)
    world.go_away(3)
    world.produce("A")
    go_on(world)
    world.come_back(3)
    world.replicate()


def restart_with_an_old_abort(world: World) -> None:
    """The snapshot of the producer state is older than compaction."""
    world.remove_replica(2)
    world.produce("a", producer=1)
    world.end_transaction(1, is_commit=False)
    world.checkpoint(1)
    world.produce("b", producer=1)
    world.end_transaction(1, is_commit=True)
    go_on(world)
    world.restart(1, "kill")


def restart_with_an_old_transaction(world: World) -> None:
    world.remove_replica(2)
    world.produce("a", producer=1)
    world.checkpoint(1)
    world.end_transaction(1, is_commit=False)
    world.wait(PRODUCER_EXPIRATION_MS)
    go_on(world)
    world.restart(1, "kill")


def compact_records_without_timestamps(world: World) -> None:
    world.produce("a", ["none"])
    world.configure({"min.compaction.lag.ms": "10000"})
    check_deadlines(world, "none")


def delete_within_a_batch(world: World) -> None:
    world.produce("abc", ["future", "now", "now"])
    world.replicate()
    world.delete_records(1)
    world.read()


class Scenario(NamedTuple):
    """Steps with which a planted bug shows at once."""

    steps: Callable[[World], None]
    settings: Mapping[str, str] = COMPACTED
    keys_max: int = 1_000

    def run(self) -> None:
        with closing(World(self.settings, self.keys_max)) as world:
            self.steps(world)


SCENARIOS = {
    "segment stays open": Scenario(move_a_compacted_log),
    JITTER_BUG: Scenario(append_in_quick_succession, {}),
    "fillers show": Scenario(compact_two_epochs),
    "compaction beyond its keys": Scenario(delete_a_key_after_others, keys_max=1),
    "horizon overflows": Scenario(delete_a_key, COMPACTED | {"delete.retention.ms": LONG_MAX}),
    "tombstones wait for new records": Scenario(delete_a_key),
    "purge by time alone": Scenario(miss_a_tombstone),
    "follower ignores a purge": Scenario(miss_an_abort_that_a_follower_purges),
    "purge without a sign": Scenario(miss_a_tombstone_beside_a_record),
    "pass outlives its log": Scenario(copy_anew_during_a_pass),
    "leader purges during a copy": Scenario(copy_slowly),
    "abort without its marker": Scenario(restart_with_an_old_abort),
    "transaction open for ever": Scenario(restart_with_an_old_transaction),
    "compaction renews the age": Scenario(
        compact_records_without_timestamps,
        COMPACTED | {"cleanup.policy": "compact,delete", "retention.ms": "30000"},
    ),
    "lookup before the log start": Scenario(delete_within_a_batch, {}),
    "largest timestamp was deleted": Scenario(delete_within_a_batch, {}),
}

each_mutant = pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)


@each_mutant
def test_steps_fail_only_with_their_planted_bug(mutant: Mutant) -> None:
    scenario = SCENARIOS[mutant.name]
    assert finds(mutant, scenario.run)


@pytest.mark.long
@pytest.mark.timeout(3_600)
@each_mutant
def test_a_search_finds_the_planted_bug(mutant: Mutant) -> None:
    seeds = range(JITTER_SEEDS_MAX if mutant.name == JITTER_BUG else SEEDS_MAX)
    assert any(finds(mutant, partial(run_machine, PartitionMachine, seed)) for seed in seeds)
