"""Lets Hypothesis choose the steps of a `World`."""

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule

from tests.sim.offsets.model import Key
from tests.sim.offsets.world import GROUPS, KEYS, TOPICS, TRANSACTION_VERSIONS, World

DAY_MS = 86_400_000

ANY_KEY = st.just(KEYS[0]) | st.sampled_from(KEYS)
"""Mostly the same one, since bugs need several writes for it."""
PRODUCERS = st.sampled_from(tuple(TRANSACTION_VERSIONS))
ORDERS = st.permutations(tuple(TRANSACTION_VERSIONS))


class OffsetsMachine(RuleBasedStateMachine):
    """Some rules take several steps, so that a short run gets far."""

    def __init__(self) -> None:
        super().__init__()
        self.world = World()

    def teardown(self) -> None:
        self.world.close()

    @rule(
        commits=st.lists(st.tuples(ANY_KEY, st.none() | PRODUCERS), min_size=1, max_size=3),
        is_replicated=st.booleans(),
    )
    def commit(self, commits: list[tuple[Key, int | None]], is_replicated: bool) -> None:
        for commit in commits:
            self.world.commit(*commit)
        if is_replicated:
            self.world.replicate()

    @rule(
        ends=st.lists(st.tuples(PRODUCERS, st.just(True) | st.booleans()), min_size=1, max_size=3),
        is_replicated=st.booleans(),
    )
    def end_transactions(self, ends: list[tuple[int, bool]], is_replicated: bool) -> None:
        for end in ends:
            self.world.end_transaction(*end)
        if is_replicated:
            self.world.replicate()

    @rule(key=ANY_KEY, begun=ORDERS, ended=ORDERS, commits=st.integers(0, 3))
    def use_a_pool(self, key: Key, begun: list[int], ended: list[int], commits: int) -> None:
        """All producers write the same offset. The last `commits` of the markers commit."""
        for producer_id in begun:
            self.world.commit(key, producer_id)
        for number, producer_id in enumerate(ended):
            self.world.end_transaction(producer_id, is_commit=number >= len(ended) - commits)
        self.world.replicate()

    @rule(producer_id=PRODUCERS)
    def repeat_marker(self, producer_id: int) -> None:
        self.world.repeat_marker(producer_id)

    @rule(key=ANY_KEY)
    def be_refused(self, key: Key) -> None:
        self.world.set_follower(False)
        self.world.commit(key)
        self.world.set_follower(True)

    @rule(key=ANY_KEY)
    def delete_offset(self, key: Key) -> None:
        self.world.delete_offset(key)

    @rule(group_id=st.sampled_from(GROUPS))
    def delete_group(self, group_id: str) -> None:
        self.world.delete_group(group_id)

    @rule(name=st.sampled_from(TOPICS), changes=st.integers(0, 4), first=st.none() | ANY_KEY)
    def create_again(self, name: str, changes: int, first: Key | None) -> None:
        self.world.create_again(name)
        self.world.hear(changes, first)

    @rule(name=st.sampled_from(TOPICS))
    def create_again_without_a_coordinator(self, name: str) -> None:
        self.world.create_again(name)
        self.world.new_coordinator()

    @rule(
        key=ANY_KEY,
        lag=st.integers(0, 3),
        writers=st.lists(st.none() | PRODUCERS, min_size=3, max_size=3),
    )
    def move_to_a_new_topic(self, key: Key, lag: int, writers: list[int | None]) -> None:
        """Commits for the former topic, for the new one, and at the next coordinator."""
        self.world.commit(key, writers[0])
        self.world.create_again(key.topic)
        self.world.hear()
        self.world.commit(key, writers[1])
        self.world.new_coordinator(lag)
        self.world.commit(key, writers[2])

    @rule(changes=st.sampled_from((1_000, 1)), first=st.none() | ANY_KEY)
    def hear(self, changes: int, first: Key | None) -> None:
        self.world.hear(changes, first)

    @rule(writes=st.sampled_from((1_000, 1, 2)))
    def replicate(self, writes: int) -> None:
        self.world.replicate(writes)

    @rule(is_in_sync=st.booleans())
    def set_follower(self, is_in_sync: bool) -> None:
        self.world.set_follower(is_in_sync)

    @rule()
    def time_out(self) -> None:
        self.world.time_out()

    @rule(after_ms=st.sampled_from((4 * DAY_MS, 8 * DAY_MS, 0)))
    def expire(self, after_ms: int) -> None:
        self.world.expire(after_ms)

    @rule(compacts=st.booleans())
    def reload(self, compacts: bool) -> None:
        if compacts:
            self.world.compact()
        self.world.reload()

    @rule(lag=st.integers(0, 3))
    def new_coordinator(self, lag: int) -> None:
        self.world.new_coordinator(lag)
