"""All short histories of one partition keep the promise of replication; see tests/sim/replication.

`make test-long` searches deeper, and `make sim` tries long histories at random.
"""

from collections.abc import Callable
from dataclasses import replace

import pytest

from controller.plan import brokers
from klamm.common.ids import NO_NODE, NodeId
from tests.sim.planting import planted
from tests.sim.promise import Ledger
from tests.sim.replication import histories, search
from tests.sim.replication.histories import ONE, PREPARED, THREE, TWO
from tests.sim.replication.mutants import BY_EPOCH_FIRST, PLANTED, UNFLUSHED, Planted
from tests.sim.replication.world import Settings, World, records_of

pytestmark = pytest.mark.slow

DEFAULTS = Settings((ONE, TWO, THREE), 2)
ALONE = Settings((ONE, TWO, THREE), 1)
"""The leader may commit records alone."""
RELEASED = Settings((ONE, TWO, THREE), 1, is_released=True)
SEEDS = 50

CATCHING_UP = "stop 3, stop 1, commit, wait, serve 1, fetch 1, power 2, fence 2, report 1"
"""Broker 1 has a committed record only in memory, and will be elected when broker 2 is back."""

LATE_REPORT = "commit, stop 3, serve 3, fence 2, fail-log 1, fence 1"
"""The last leader is fenced before the report of its failed log arrives."""


def assert_no_finding(result: search.Result) -> None:
    findings = [str(search.shorten(finding)) for finding in result.findings.values()]
    assert not findings, "\n".join(findings)


@pytest.mark.parametrize("start", PREPARED)
def test_no_short_history_breaks_the_promise(start: str) -> None:
    """Two events with one of the settings, and one with all others."""
    deeper = RELEASED if start in search.RECOVERIES else ALONE
    for depth, settings in ((2, [deeper]), (1, search.SETTINGS)):
        for _, _, result in search.search_all(depth, [start], settings):
            assert result.states > 5
            assert_no_finding(result)


@pytest.mark.long
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("settings", search.SETTINGS)
@pytest.mark.parametrize("start", PREPARED)
def test_no_history_breaks_the_promise_at_full_depth(start: str, settings: Settings) -> None:
    ((_, _, result),) = search.search_all(search.DEPTH, [start], [settings])
    assert_no_finding(result)


@pytest.mark.parametrize(
    ("settings", "history"),
    [
        (RELEASED, "commit, stop 2, power 3, empty 1"),
        (RELEASED, f"{PREPARED['proposing']}, fetch 2, isr, die 1, die 2"),
        (RELEASED, f"{PREPARED['proposing']}, empty 3, serve 3, isr, die 1, die 2"),
        (DEFAULTS, "commit, wait, stop 1, stop 2, stop 3, new-disk 3, start 3"),
        (ALONE, f"{LATE_REPORT}, fail-disk 1"),
        (RELEASED, f"{LATE_REPORT}, report 1, power 1"),
        (RELEASED, f"{PREPARED['followers away']}, fail-log 3, fence 3, report 3, restore 3"),
        (RELEASED, "commit, wait, move 2 3 4, catch-up 4, new-disk 4, move 4"),
        (RELEASED, "commit, stop 2, flush 1, power 3, empty 1, serve 1, serve 3"),
        (RELEASED, "commit, wait, blackout, new-disk 2, move 2, start 2, move 2 3 4"),
        (RELEASED, f"{PREPARED['after an unclean election']}, commit, fence 1, serve 2, power 3"),
        (RELEASED, f"{CATCHING_UP}, kill 1, serve 2, blackout, fence 2"),
        (RELEASED, f"{CATCHING_UP}, kill 1, serve 2, fence 1, blackout, fence 2"),
        (RELEASED, "stop 1, commit, wait, stop 3, serve 1, fetch 1, die 2, kill 1, elect, power 1"),
        (RELEASED, f"{PREPARED['diverged']}, elect, append, checkpoint 1, power 1"),
        (
            RELEASED._replace(min_insync=2),
            f"{PREPARED['diverged']}, wait, commit, checkpoint 1, blackout",
        ),
        (
            RELEASED._replace(min_insync=2),
            f"{PREPARED['after an unclean election']}, stop 1, start 2, commit, blackout",
        ),
        (
            RELEASED._replace(replicas=(ONE,)),
            "stop 1, blackout, move 2 3 4, elect, serve 2, cancel",
        ),
        (
            Settings((ONE,), 1),
            "move 2 3 4, die 3, fence 4, commit, fence 1, new-disk 2, serve 2, cancel, move 2 3 4",
        ),
    ],
)
def test_histories_that_a_deeper_search_has_found(settings: Settings, history: str) -> None:
    for is_released in (False, True):
        either = settings._replace(is_released=is_released)
        assert search.run(either, histories.parse(history)) is None


@pytest.mark.smoke
def test_no_long_history_breaks_the_promise() -> None:
    result = search.Result()
    for seed in range(SEEDS):
        search.walk(seed, result)
    assert_no_finding(result)


@pytest.mark.parametrize(
    "bug",
    [PLANTED[0], *(pytest.param(bug, marks=pytest.mark.long) for bug in PLANTED[1:])],
    ids=lambda bug: bug.mutant.name.replace(" ", "-"),
)
def test_the_search_finds_a_planted_bug(bug: Planted) -> None:
    start = histories.parse(f"{PREPARED[bug.start]}, {bug.first_events}")
    with_bug = search.Result()
    with planted(bug.mutant):
        search.exhaust(bug.settings, start, bug.depth, with_bug)
    assert bug.promise in with_bug.findings
    without_bug = search.Result()
    search.exhaust(bug.settings, start, bug.depth, without_bug)
    assert_no_finding(without_bug)


@pytest.mark.parametrize("bug", UNFLUSHED, ids=lambda bug: bug.mutant.name.replace(" ", "-"))
def test_long_histories_find_a_record_that_is_acknowledged_from_memory(bug: Planted) -> None:
    result = search.Result()
    with planted(bug.mutant):
        for seed in range(search.WALKS):
            search.walk(seed, result)
            if bug.promise in result.findings:
                break
    assert bug.promise in result.findings


def test_a_finding_is_shortened_and_told_in_words() -> None:
    bug = PLANTED[0]
    history = histories.parse("commit, stop 2, wait, stop 3, append, power 1")
    with planted(bug.mutant):
        error = search.run(bug.settings, history)
        assert error is not None
        lines = str(search.shorten(search.Finding(bug.settings, history, error))).splitlines()
    assert [line.strip() for line in lines[1:]] == [
        "1. broker 2 is stopped",
        "2. broker 3 is stopped",
        "3. the leader appends a record",
        "4. broker 1 loses power",
        "Then all brokers come back.",
    ]


def loses_records(settings: Settings, text: str) -> bool:
    """Whether a committed record is missing at the end of a history that keeps the promise."""
    world = World(settings)
    committed = set()
    for event in histories.parse(text):
        assert histories.is_possible(world, event), event
        histories.apply(world, event)
        committed |= {debt.record for debt in world.ledger.debts}
    histories.settle(world)
    return not committed <= set(records_of(world.disks[world.partition.leader].log))


TWO_LEADERS_DIE = (
    "stop 3, append, flush 1, die 1, append, flush 2, die 2, serve 1, serve 3, catch-up 3"
)
"""Figure 8 of Raft."""

RECOVERED = "stop 3, stop 1, commit, wait, serve 1, fetch 1, forget 2, fence 2, report 1"
"""As CATCHING_UP, but broker 2's disk has lied, so that only broker 1 has the record."""


@pytest.mark.parametrize(
    ("settings", "exception", "without_it"),
    [
        pytest.param(
            RELEASED,
            "commit, flush 1, move 2, power 2",
            "commit, flush 1, power 2",
            id="fewer replicas",
        ),
        pytest.param(
            RELEASED,
            "commit, stop 1, stop 3, checkpoint 2, power 2, serve 2",
            "commit, flush 1, stop 3, checkpoint 2, blackout, serve 2",
            id="a broker that was down",
        ),
        pytest.param(
            ALONE,
            "commit, stop 1, stop 3, checkpoint 2, forget 2, serve 2",
            "commit, stop 3, checkpoint 2, forget 2, serve 2",
            id="a broker that was down, and a disk that lies",
        ),
        pytest.param(
            RELEASED,
            "commit, flush 1, power 1, fence 1, blackout, serve 2, serve 3, report 2, commit",
            "commit, flush 1, blackout, fence 1, serve 2, serve 3",
            id="a broker that lost power a few seconds before the others",
        ),
        pytest.param(
            RELEASED._replace(min_insync=2),
            f"{TWO_LEADERS_DIE}, wait, commit, serve 2, blackout",
            f"{TWO_LEADERS_DIE}, wait, commit, flush 1, serve 2, blackout",
            id="a deposed leader beside new records that are not flushed",
        ),
        pytest.param(
            RELEASED,
            "commit, stop 2, stop 3, kill 1, serve 2, blackout, fence 2, serve 1, commit",
            "commit, stop 2, stop 3, serve 2, kill 1, blackout, fence 2, serve 1",
            id="a broker that was down when the leader was killed",
        ),
        pytest.param(
            ALONE,
            f"{RECOVERED}, kill 1, serve 2, power 1",
            f"{RECOVERED}, serve 2, power 1",
            id="a recovered leader that is still flushing",
        ),
        pytest.param(
            RELEASED._replace(min_insync=2),
            f"{TWO_LEADERS_DIE}, flush 3, serve 2, blackout",
            f"{TWO_LEADERS_DIE}, flush 3, blackout, serve 2",
            id="a deposed leader that has just returned",
        ),
        pytest.param(
            RELEASED._replace(min_insync=2),
            f"{TWO_LEADERS_DIE}, flush 3, serve 2, kill 3, fence 2, blackout",
            f"{TWO_LEADERS_DIE}, flush 3, serve 2, fence 2, kill 3, blackout",
            id="a deposed leader that had just returned when a follower was killed",
        ),
    ],
)
def test_each_exception_of_the_promise_is_needed(
    settings: Settings, exception: str, without_it: str
) -> None:
    """These are the histories of docs/development/replication-promise.md."""
    assert loses_records(settings, exception)
    assert not loses_records(settings, without_it)


@pytest.mark.parametrize(
    ("settings", "history"),
    [
        (ALONE, "commit, move 2, power 2"),
        (ALONE, "commit, move 4, catch-up 4, power 4"),
        (ALONE, "commit, stop 1, stop 3, checkpoint 2, power 2, serve 2, commit"),
        (ALONE, "commit, power 1, fence 1, blackout, serve 2, serve 3, commit"),
        (ALONE, "commit, stop 2, stop 3, fail-disk 1, serve 1, commit"),
        (DEFAULTS, f"{TWO_LEADERS_DIE}, serve 2, blackout"),
        (DEFAULTS, f"{TWO_LEADERS_DIE}, commit, serve 2, blackout"),
    ],
)
def test_power_failures_alone_lose_no_record(settings: Settings, history: str) -> None:
    assert not loses_records(settings, history)


def test_an_upgrade_protects_the_records_of_the_released_version() -> None:
    released = RELEASED._replace(replicas=(ONE,))
    assert loses_records(released, "commit, die 1, serve 1, power 1")
    assert not loses_records(released, "commit, die 1, upgrade 1, serve 1, power 1")


def test_lost_records_that_come_back_displace_those_that_were_committed_since() -> None:
    """Broker 1's record of epoch 0 is committed in the place of broker 3's, until that is back."""
    history = "append, die 1, commit, stop 3, serve 1, power 2, serve 2, report 1, catch-up 2"
    world, _ = histories.prepare(RELEASED, histories.parse(history))
    assert [debt.record for debt in world.ledger.debts] == [(0, 0)]
    histories.settle(world)
    assert records_of(world.disks[world.partition.leader].log) == ((0, 1),)


def _take_snapshot(world: World, node: NodeId) -> None:
    """A broker that starts from it finds what a power failure leaves."""
    disk = world.disks[node]
    world.backups = {node: replace(disk, flushed=disk.end_offset, has_old_boot_id=True)}


UNSEARCHED: dict[str, Callable[[World, NodeId], object]] = {
    "snapshot": _take_snapshot,
    "restore": World.restore,
    "unregister": lambda world, node: world._decide(brokers.unregister, node),
}
"""Events that the search leaves out, or has only where they are no exception."""

BACKED_UP = "stop 1, back-up 1, serve 1, catch-up 1, stop 3, commit, wait, stop 2, stop 1"
"""Broker 1 was the last leader, and its backup lacks a record that broker 2 has."""
SNAPSHOT = "stop 2, stop 3, snapshot 1, serve 2, catch-up 2, commit, wait, stop 2"


@pytest.mark.parametrize(
    ("replicas", "history", "leader"),
    [
        pytest.param(3, f"{SNAPSHOT}, restore 1", 1, id="a snapshot of a running broker"),
        pytest.param(3, f"{SNAPSHOT}, stop 1, serve 1, restore 1", NO_NODE, id="started since"),
        pytest.param(3, f"{BACKED_UP}, unregister 1, restore 1", 1, id="an unregistered broker"),
        pytest.param(3, f"{BACKED_UP}, restore 1", NO_NODE, id="a registered broker"),
        pytest.param(1, "commit, wait, new-disk 1", 1, id="the only replica, on a new disk"),
        pytest.param(
            1,
            "stop 1, back-up 1, serve 1, commit, wait, restore 1",
            1,
            id="the only replica, on an older disk",
        ),
    ],
)
def test_a_disk_that_lacks_records_leads_only_by_an_exception(
    replicas: int, history: str, leader: NodeId
) -> None:
    """The histories are in docs/development/replication-promise.md. Broker 1 comes back first."""
    world = World(ALONE._replace(replicas=ALONE.replicas[:replicas]))
    committed = set()
    for event in histories.parse(history):
        if event.name in UNSEARCHED:
            UNSEARCHED[event.name](world, *event.nodes)
        else:
            assert histories.is_possible(world, event), event
            histories.apply(world, event)
        committed |= {debt.record for debt in world.ledger.debts}
    world.ledger = Ledger()  # The predicates do not have these exceptions.
    world.serve(ONE)
    assert committed - set(records_of(world.disks[ONE].log))
    assert world.partition.leader == leader


def test_among_diverged_logs_a_persons_election_keeps_the_committed_records() -> None:
    history = f"{TWO_LEADERS_DIE}, flush 3, catch-up 3, checkpoint 3, blackout, fence 3, new-disk 1"
    settings = RELEASED._replace(min_insync=2)
    assert not loses_records(settings, history)
    with planted(BY_EPOCH_FIRST):
        assert loses_records(settings, history)
