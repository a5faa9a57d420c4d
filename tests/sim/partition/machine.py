"""Lets Hypothesis choose the settings of a topic, and the steps of a `World`."""

from typing import Any, get_args

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from klamm.config.keys import LONG_MAX, ConfigKey, Kind
from klamm.config.topic import value_violation
from klamm.config.topic_keys import TOPIC_KEYS
from tests.sim.partition import deadlines
from tests.sim.partition.model import NO_PRODUCER
from tests.sim.partition.node import BROKER_WITH_STALE_SNAPSHOTS
from tests.sim.partition.world import IDEMPOTENT, TRANSACTIONAL, End, Stamp, World

DAY_MS = 86_400_000

USUAL: dict[str, tuple[Any, ...]] = {
    "cleanup.policy": ("compact", "compact", "compact,delete", "delete"),
    "delete.retention.ms": (0, 0, 500, 500, 30_000, LONG_MAX),
    "min.cleanable.dirty.ratio": (0, 0, 0.5),
    "segment.ms": (5, 500, 7 * DAY_MS),
    "retention.ms": (7 * DAY_MS, -1, 30_000, 500),
}
OCCASIONAL: dict[str, tuple[Any, ...]] = {
    "compression.type": ("producer", "gzip", "lz4", "zstd"),
    "index.interval.bytes": (0, 100),
    "internal.segment.bytes": (150, 400),
    "max.compaction.lag.ms": (500, 30_000),
    "message.timestamp.type": ("CreateTime", "CreateTime", "LogAppendTime"),
    "min.compaction.lag.ms": (0, 5, 500),
    "retention.bytes": (-1, 600, 2_000),
    "segment.jitter.ms": (LONG_MAX, 3),
}
"""Values at which much happens within a few steps. Some keys then get any value."""

NUMERIC = [
    key
    for key in TOPIC_KEYS.values()
    if key.effect
    and key.kind in (Kind.INT, Kind.LONG, Kind.DOUBLE)
    and key.name != "min.insync.replicas"  # The simulation of whole brokers has that.
]


def _any_value(key: ConfigKey) -> st.SearchStrategy[tuple[str, str]]:
    low, high = key.bounds
    within = st.floats(low, high) if key.kind is Kind.DOUBLE else st.integers(int(low), int(high))
    texts = (st.sampled_from((low, high)) | within).map(str)
    return st.tuples(st.just(key.name), texts.filter(lambda text: not value_violation(key, text)))


def _choices(values: dict[str, tuple[Any, ...]]) -> dict[str, st.SearchStrategy[str]]:
    return {name: st.sampled_from(choices).map(str) for name, choices in values.items()}


ANY_VALUE = st.one_of([_any_value(key) for key in NUMERIC])
LIKELY_VALUE = st.one_of(
    [st.tuples(st.just(name), texts) for name, texts in _choices(USUAL | OCCASIONAL).items()]
)
SETTINGS = st.fixed_dictionaries(_choices(USUAL), optional=_choices(OCCASIONAL))

BROKERS = st.integers(1, 3)
KEYS = st.lists(st.sampled_from("abcABCabcABd-"), min_size=1, max_size=3).map("".join)
STAMPS = st.sampled_from(("now", "now", "now", "none", *get_args(Stamp)))
BATCHES = st.tuples(
    KEYS,
    st.just(["now"]) | st.lists(STAMPS, min_size=1, max_size=2),
    st.sampled_from((NO_PRODUCER, NO_PRODUCER, IDEMPOTENT, *TRANSACTIONAL)),
)
PRODUCERS = st.sampled_from((NO_PRODUCER, NO_PRODUCER, *TRANSACTIONAL))
FEW_KEYS = st.tuples(st.sampled_from(("a", "ab", "b")), PRODUCERS)
ENDING_KEYS = st.lists(st.sampled_from("AABbc"), min_size=1, max_size=2).map("".join)
TRANSACTION_ENDS = st.tuples(st.sampled_from(TRANSACTIONAL), st.booleans())
LATER_BATCHES = st.tuples(st.sampled_from("ddb"), PRODUCERS)
"""Few keys, because later batches must often delete what earlier ones have set."""
WAITS = st.sampled_from((1_000, 60_000, 0, 10, 8 * DAY_MS))
LONG_WAITS = st.sampled_from((8 * DAY_MS, 60_000, 1_000))
Batch = tuple[str, list[Stamp], int]


class PartitionMachine(RuleBasedStateMachine):
    """Some rules take several steps, so that a short run gets far."""

    world: World

    @initialize(
        settings=SETTINGS,
        unusual=st.lists(ANY_VALUE, max_size=2),
        keys_max=st.sampled_from((1, 2, 3, 1_000, 1_000)),
        has_third=st.booleans(),
        batches=st.lists(BATCHES, max_size=4),
    )
    def begin(
        self,
        settings: dict[str, str],
        unusual: list[tuple[str, str]],
        keys_max: int,
        has_third: bool,
        batches: list[Batch],
    ) -> None:
        self.world = World(settings | dict(unusual), keys_max)
        if has_third:
            self.world.add_replica(3)
        self.produce(batches, is_replicated=True)

    def teardown(self) -> None:
        if hasattr(self, "world"):
            self.world.close()

    @rule(batches=st.lists(BATCHES, min_size=1, max_size=4), is_replicated=st.booleans())
    def produce(self, batches: list[Batch], is_replicated: bool) -> None:
        for batch in batches:
            self.world.produce(*batch)
        if is_replicated:
            self.world.replicate()

    @rule(producer=st.sampled_from(TRANSACTIONAL), keys=st.just("") | KEYS, commits=st.booleans())
    def end_transaction(self, producer: int, keys: str, commits: bool) -> None:
        if keys:
            self.world.produce(keys, producer=producer)
        self.world.end_transaction(producer, commits)

    @rule(before=st.integers(0, 30), is_awaited=st.booleans())
    def delete_records(self, before: int, is_awaited: bool) -> None:
        self.world.delete_records(before, is_awaited)
        self.world.read()

    @rule(start=st.integers(0, 20), max_bytes=st.sampled_from((1, 150, 400, 10_000)))
    def read(self, start: int, max_bytes: int) -> None:
        self.world.read(start, max_bytes)
        self.world.send_again()

    @rule(change=LIKELY_VALUE | ANY_VALUE)
    def configure(self, change: tuple[str, str]) -> None:
        self.world.configure(dict([change]))

    @rule(ms=WAITS)
    def wait(self, ms: int) -> None:
        self.world.wait(ms)

    @rule(ms=WAITS, batches=st.lists(BATCHES, min_size=1, max_size=3))
    def go_on(self, ms: int, batches: list[Batch]) -> None:
        for batch in batches:
            self.world.wait(ms)
            self.produce([batch], is_replicated=True)
            self.world.keep_up()
        self.world.read()

    @rule(broker=BROKERS, ms=WAITS, steps=st.just(1_000) | st.integers(1, 60))
    def compact(self, broker: int, ms: int, steps: int) -> None:
        self.world.wait(ms)
        self.world.compact(broker, steps)

    @rule(broker=BROKERS)
    def expire(self, broker: int) -> None:
        self.world.expire(broker)

    @rule(broker=BROKERS)
    def checkpoint(self, broker: int) -> None:
        self.world.checkpoint(broker)

    @rule(broker=BROKERS, times=st.integers(1, 4), max_bytes=st.sampled_from((1, 200, 10_000)))
    def fetch(self, broker: int, times: int, max_bytes: int) -> None:
        self.world.fetch(broker, times, max_bytes)

    @rule(broker=BROKERS)
    def elect(self, broker: int) -> None:
        self.world.elect(broker)

    @rule(broker=BROKERS)
    def leave_or_return(self, broker: int) -> None:
        if self.world.is_away(broker):
            self.world.come_back(broker)
        else:
            self.world.go_away(broker)

    @rule(
        broker=BROKERS,
        absence=st.sampled_from(("away", "away", "new", "power")),
        had=st.lists(FEW_KEYS, min_size=1, max_size=3),
        pass_steps=st.none() | st.integers(1, 12),
        missed=st.lists(ENDING_KEYS | TRANSACTION_ENDS, min_size=1, max_size=3),
        later=st.lists(LATER_BATCHES, min_size=3, max_size=4),
        ms=LONG_WAITS,
        successor=st.sampled_from((1, 1, 2, 0)),
        fetches=st.integers(0, 3),
    )
    def miss_the_end(
        self,
        broker: int,
        absence: str,
        had: list[tuple[str, int]],
        pass_steps: int | None,
        missed: list[str | tuple[int, bool]],
        later: list[tuple[str, int]],
        ms: int,
        successor: int,
        fetches: int,
    ) -> None:
        """A replica, or its snapshot of producers, has the batches `had`, and lacks the tombstones
        or markers `missed`, which the others may purge while they get the `later` batches.

        Args:
            pass_steps: The replica has begun a pass, and goes on with it only when it is back.
            successor: See `World.elect_next`.
            fetches: After so many, there is one more election.
        """
        world = self.world
        for other in (1, 2, 3):
            world.add_replica(other)
        if absence == "new":
            world.remove_replica(broker)
            world.add_replica(broker)
        for keys, producer in had:
            world.wait(ms)
            world.produce(keys, producer=producer)
        world.replicate()
        if pass_steps is not None:
            world.compact(broker, pass_steps)
        if absence == "power":
            world.checkpoint(broker)
        else:
            world.go_away(broker)
        for end in missed:
            if isinstance(end, str):
                world.produce(end)
            else:
                world.end_transaction(*end)
        self._commit_and_compact(later, ms, but=None if pass_steps is None else broker)
        if absence == "power":
            world.restart(broker, "power")
        world.elect_next(successor)
        world.come_back(broker)
        if fetches:
            world.fetch(broker, fetches)
            world.elect_next(successor)
        world.replicate()
        world.compact(broker)

    @rule(broker=BROKERS, fetches=st.integers(0, 4))
    def reassign(self, broker: int, fetches: int) -> None:
        if broker in self.world.cluster.image.replicas:
            self.world.remove_replica(broker)
        else:
            self.world.add_replica(broker)
            self.world.fetch(broker, fetches)

    @rule(
        broker=BROKERS,
        end=st.sampled_from(get_args(End)),
        seed=st.integers(0, 99),
        after=st.none() | st.integers(0, 80),
    )
    def restart(self, broker: int, end: End, seed: int, after: int | None) -> None:
        self.world.restart(broker, end, seed, after)

    @rule(
        producer=st.sampled_from(TRANSACTIONAL),
        is_commit=st.booleans(),
        snapshot_has_marker=st.booleans(),
        later=st.lists(LATER_BATCHES, min_size=3, max_size=4),
        ms=LONG_WAITS,
    )
    def restart_from_a_stale_snapshot(
        self,
        producer: int,
        is_commit: bool,
        snapshot_has_marker: bool,
        later: list[tuple[str, int]],
        ms: int,
    ) -> None:
        """Kill a broker whose producer snapshot lists a transaction that compaction may have
        removed while the `later` batches arrived."""
        world = self.world
        world.produce("b", producer=producer)
        if snapshot_has_marker:
            world.end_transaction(producer, is_commit)
        world.replicate()
        world.checkpoint(BROKER_WITH_STALE_SNAPSHOTS)
        if not snapshot_has_marker:
            world.end_transaction(producer, is_commit)
        self._commit_and_compact(later, ms)
        world.restart(BROKER_WITH_STALE_SNAPSHOTS, "kill")
        world.replicate()

    @rule(stamp=STAMPS, is_alone=st.booleans())
    def check_progress(self, stamp: Stamp, is_alone: bool) -> None:
        """`is_alone`: Only records with this kind of timestamp remain, if others can be deleted."""
        if is_alone:
            self.world.replicate()
            self.world.delete_records(len(self.world.model.entries))
            self.world.keep_up()
            self.world.produce("aB", [stamp])
        deadlines.check_rolls(self.world, stamp)
        deadlines.check_deadlines(self.world, stamp)
        self.world.read()

    def _commit_and_compact(
        self, batches: list[tuple[str, int]], ms: int, but: int | None = None
    ) -> None:
        """Commit a batch every `ms`, each followed by upkeep on all brokers except `but`."""
        for keys, producer in batches:
            self.world.wait(ms)
            self.world.produce(keys, producer=producer)
            for open_producer in TRANSACTIONAL:
                self.world.end_transaction(open_producer, is_commit=True)
            self.world.replicate()
            self.world.keep_up(but)
