"""The events of a history, when each is possible, and the states in which histories begin.

Besides single steps there are events that make several in a row, such as a whole start. They add no
state that the single steps could not reach, but they let a short history go further.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from controller.plan.election import Outcome
from klamm.common.ids import NO_NODE, NodeId
from tests.sim.promise import BrokenPromiseError, Promise
from tests.sim.replication import advice
from tests.sim.replication.world import BROKERS, Settings, World

ONE, TWO, THREE, FOUR = BROKERS
TARGETS = ((FOUR,), (TWO,), (TWO, THREE, FOUR))
"""Of moves."""
FETCHES_MAX = 20
"""Enough to truncate and to copy any log of a history."""
ROUNDS_MAX = 8
"""In so many rounds of starts, fetches and reports, a partition has to settle."""


class Event(NamedTuple):
    name: str
    """A key of KINDS."""
    nodes: tuple[NodeId, ...] = ()

    def __str__(self) -> str:
        return KINDS[self.name].words.format(", ".join(map(str, self.nodes)))


History = tuple[Event, ...]


def parse(text: str) -> History:
    """The events of a text such as "commit, stop 1, move 2 3"."""
    parts = (part.split() for part in text.split(",") if part.strip())
    return tuple(Event(name, tuple(NodeId(int(node)) for node in nodes)) for name, *nodes in parts)


def apply(world: World, event: Event) -> None:
    KINDS[event.name].act(world, *event.nodes)
    if world.partition.leader == NO_NODE:
        advice.check(world)


def is_possible(world: World, event: Event) -> bool:
    return bool(KINDS[event.name].is_possible(world, *event.nodes))


def possible(world: World) -> Iterator[Event]:
    """All events that can happen now. Nothing happens to a broker without a replica."""
    for name, kind in KINDS.items():
        choices: Sequence[tuple[NodeId, ...]] = [()]
        if name == "move":
            choices = TARGETS
        elif "{}" in kind.words:
            choices = [(node,) for node in world.partition.replicas]
        for nodes in choices:
            if kind.is_possible(world, *nodes):
                yield Event(name, nodes)


# Events of several steps.


def _catch_up(world: World, node: NodeId) -> None:
    for _ in range(FETCHES_MAX):
        if world.proposal is not None:
            world.change_isr()
        if not _follows(world, node):
            return
        disk = world.disks[node]
        before = disk.log
        world.fetch(node)
        if disk.log == before:
            break
    if world.proposal is not None:
        world.change_isr()


def replicate(world: World) -> None:
    """The leader flushes, unless it runs the released version, and all followers catch up."""
    if world.leader is not None and not world.leader.is_released_version:
        world.flush(world.leader.me)
    followers = [node for node in world.partition.replicas if _follows(world, node)]
    for node in followers:
        _catch_up(world, node)
    for node in followers[:-1]:  # They learn the high watermark that the last one has raised.
        if world.can_fetch(node):
            world.fetch(node)


def _commit(world: World) -> None:
    world.append()
    replicate(world)


def _die(world: World, node: NodeId) -> None:
    world.kill(node)
    world.fence(node)


def _follows(world: World, node: NodeId) -> bool:
    process = world.running.get(node)
    if world.leader is None or process is None:
        return False
    return process.following is not None and process.are_losses_reported


def _leads(world: World) -> bool:
    return world.leader is not None


def _runs(world: World, node: NodeId) -> bool:
    return node in world.running


def _has_started(world: World, node: NodeId) -> bool:
    return _runs(world, node) and world.running[node].are_losses_reported


def _may_fail_disk(world: World, node: NodeId) -> bool:
    """The released version reported a failed disk, which this model leaves out."""
    return _has_started(world, node) and node not in world.released


def _may_forget(world: World, node: NodeId) -> bool:
    disk = world.disks[node]
    return bool(disk.saved_high_watermark) and not disk.is_clean


def _may_replace(world: World, _: NodeId) -> bool:
    return not world.has_replaced_disk


def _has_older_copy(world: World, node: NodeId) -> bool:
    """A copy from the broker's last registration is an exception of the promise."""
    backup = world.backups.get(node)
    return backup is not None and backup.broker_epoch != world.disks[node].broker_epoch


class Kind(NamedTuple):
    words: str
    act: Callable[..., None]
    is_possible: Callable[..., object]
    cost: int = 1
    """How much of an exhaustive search's depth the event uses up."""


KINDS = {
    "append": Kind("the leader appends a record", World.append, _leads),
    "fetch": Kind("broker {} fetches once", World.fetch, World.can_fetch),
    "catch-up": Kind("broker {} catches up", _catch_up, _follows),
    "commit": Kind("a record is appended and replicated", _commit, _leads),
    "flush": Kind(
        "broker {} flushes its log",
        World.flush,
        lambda world, node: world.disks[node].flushed < world.disks[node].end_offset,
    ),
    "checkpoint": Kind("broker {} saves its high watermark", World.checkpoint, _has_started),
    "wait": Kind("a minute passes", World.wait, World.can_wait),
    "lag": Kind("replica.lag.time.max.ms passes without a fetch", World.lag, _leads),
    "resign": Kind("the leader proposes to resign", World.resign, _leads),
    "isr": Kind("the leader's change of the ISR arrives", World.change_isr, World.proposal.__get__),
    "kill": Kind("broker {} is killed", World.kill, _runs),
    "fence": Kind("broker {} is fenced", World.fence, lambda world, node: node in world.active),
    "die": Kind("broker {} is killed, and fenced", _die, _runs),
    "stop": Kind("broker {} is stopped", World.stop, _runs),
    "power": Kind(
        "broker {} loses power",
        World.lose_power,
        lambda world, node: not world.disks[node].is_clean,
    ),
    "blackout": Kind(
        "all brokers lose power", lambda world: world.lose_power(*BROKERS), lambda _: True
    ),
    "fail-log": Kind(
        "the log of broker {} fails",
        World.fail_log,
        lambda world, node: _has_started(world, node) and not world.running[node].has_log_failed,
        cost=2,
    ),
    "fail-disk": Kind("the disk of broker {} fails", World.fail_disk, _may_fail_disk, cost=2),
    "forget": Kind(
        "broker {} loses power, and its disk has lied about fsync",
        World.forget,
        _may_forget,
        cost=2,
    ),
    "upgrade": Kind(
        "broker {} is upgraded, starts, and registers",
        World.upgrade,
        lambda world, node: node in world.released and not _runs(world, node),
    ),
    "start": Kind(
        "broker {} starts, and registers", World.start, lambda world, node: not _runs(world, node)
    ),
    "report": Kind("the reports of broker {} arrive", World.report, World.has_report),
    "unfence": Kind("broker {} is unfenced", World.unfence, World.can_unfence),
    "serve": Kind(
        "broker {} comes back",
        World.serve,
        lambda world, node: not _runs(world, node) or node not in world.active,
    ),
    "back-up": Kind(
        "the disk of broker {} is backed up",
        World.back_up,
        lambda world, node: world.disks[node].is_clean and _may_replace(world, node),
    ),
    "restore": Kind("broker {} gets the backup of its disk", World.restore, _has_older_copy),
    "empty": Kind("the disk of broker {} is emptied", World.empty_disk, _may_replace),
    "new-disk": Kind("broker {} gets a new disk", World.new_disk, _may_replace),
    "move": Kind(
        "a move to broker {} begins",
        World.move,
        lambda world, *_: not world.partition.is_reassigning,
    ),
    "cancel": Kind(
        "the move is cancelled", World.move, lambda world: world.partition.is_reassigning
    ),
    "elect": Kind("a person asks for an unclean election", World.elect, World.can_elect),
}


# The end of each history.


def settle(world: World, is_known: Callable[[World], bool] = lambda _: False) -> None:
    """End a history: all brokers come back and catch up, and those with a failed log are restarted.
    If the partition has no leader then, and the promise allows that, a person elects one.

    Args:
        is_known: Whether a state in which all brokers are back is known to settle.

    Raises:
        BrokenPromiseError: Also if the partition does not settle, or its reason is not true.
    """
    for node in [node for node, process in world.running.items() if process.has_log_failed]:
        world.stop(node)
    for _ in range(ROUNDS_MAX):
        before = None
        while world.metadata is not before:
            before = world.metadata
            for node in BROKERS:
                world.serve(node)
        if is_known(world):
            return
        if world.leader is None:
            reason = world.metadata.offline_reason
            if not world.may_wait_for_person:
                raise BrokenPromiseError(Promise.SETTLING, reason)
            if world.metadata.election.outcome is not Outcome.WAITS_FOR_OPERATOR:
                raise BrokenPromiseError(Promise.ADVICE, reason)
            world.elect()
        replicate(world)
        replicas = world.partition.replicas
        logs = {world.disks[node].log for node in replicas}
        if set(world.partition.isr) == set(replicas) and len(logs) == 1:
            return
    raise BrokenPromiseError(Promise.SETTLING, f"not in {ROUNDS_MAX} rounds")


# The beginnings.

BACKED_UP = (
    "commit, stop 3, back-up 3, serve 3, catch-up 3, stop 2, back-up 2, serve 2, catch-up 2, "
    "stop 1, back-up 1, serve 1, catch-up 1, commit, wait"
)
"""Each broker has two flushed records, and a backup with the first. Broker 2 or 3 leads."""

FOLLOWERS_AWAY = f"{BACKED_UP}, stop 1, commit, wait, stop 2, commit, wait"
"""Broker 3 leads with four records. The others are down, with two and three."""

PREPARED = {
    "backed up": BACKED_UP,
    "followers away": FOLLOWERS_AWAY,
    "offline": f"{FOLLOWERS_AWAY}, die 3, serve 1",
    "after an unclean election": f"{FOLLOWERS_AWAY}, die 3, serve 1, elect, serve 3, catch-up 3",
    "catching up": (f"{FOLLOWERS_AWAY}, serve 1, fetch 1, fetch 1, power 3, serve 3, report 1"),
    "recovering": f"{FOLLOWERS_AWAY}, serve 2, commit, checkpoint 3, blackout, fence 2, serve 3",
    "moving": "commit, wait, commit, move 4",
    "after a blackout": "commit, wait, commit, commit, stop 1, blackout, fence 3, serve 2",
    "proposing": "commit, stop 3, serve 3, fetch 3, append, lag, fetch 2",
    "longest log down": "stop 3, commit, stop 1, power 2, fence 2, serve 1, stop 1, serve 2",
    "diverged": (
        "commit, wait, stop 3, append, kill 2, die 1, fence 2, serve 2, append, flush 2, die 2, "
        "serve 1, serve 3, catch-up 3"
    ),
}
"""The histories that lead to the states in which the search begins. An event that is impossible
with some settings is left out."""


def prepare(settings: Settings, history: History) -> tuple[World, History]:
    """The state after those of these events that are possible, and these events."""
    world = World(settings)
    happened = []
    for event in history:
        has_replicas = event.name == "move" or set(event.nodes) <= set(world.partition.replicas)
        if has_replicas and is_possible(world, event):
            happened.append(event)
            apply(world, event)
    return world, tuple(happened)
