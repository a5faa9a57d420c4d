"""The time line of the page: failures of nodes, and how the cluster reacted to them. Pure.

    events of processes ─┐                       0 ms       +650 ms
                         ├─▶ marks ─▶ broker-1   paused ─── fenced
    the metadata log ────┘            broker-2   ────────── leads orders-0

Only a local cluster has events of processes. In other clusters, the failover of a controller begins
when its successor last heard it, and that of a broker with its fencing. Outages have a lane of
their own, `quorum`; no controller is active during one.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import groupby
from typing import NamedTuple

from klamm.admin_client.changes import LEADER, STATE, Key, NodeEvent, NodeEventKind
from klamm.admin_client.history import QUORUM, Election, HistoryEntry
from klamm.admin_client.outages import Phase
from klamm.common.quorum.event_wording import describe_loss
from klamm.common.quorum.events import LossReason
from klamm.common.quorum.status import electable

GAP_MS = 3_000
"""A mark that comes later than this after the previous mark begins a new failover."""

WAITING_GAP_MS = 60_000
"""The same limit while a failed node has not been replaced: that can take a session timeout."""

STEPS_MAX = 100
"""The time line has so many of the latest steps."""

NAMES_MAX = 2
"""A mark names so many partitions. More are only counted."""


class Kind(StrEnum):
    """What a mark says about its node. The page has a symbol for each kind."""

    FAILURE = "failure"
    """The process has ended, or was paused."""
    START = "start"
    """The process has started or was resumed, or the broker has registered."""
    LAST_HEARD = "last-heard"
    """The active controller's successor has had no message from it since."""
    FIRST_ELECTION = "first-election"
    ELECTION = "election"
    FENCING = "fencing"
    """The broker may not lead any more."""
    UNFENCING = "unfencing"
    LEADERS = "leaders"
    """The broker has become the leader of partitions."""
    OFFLINE = "offline"
    """Partitions that the broker led have no leader."""
    CUT = "cut"
    RECONNECTION = "reconnection"
    MAJORITY_LOST = "majority-lost"
    MAJORITY_BACK = "majority-back"
    OUTAGE = "outage"
    """The quorum commits nothing, for an unknown reason."""
    UNKNOWN = "unknown"
    """No active controller can be reached."""
    RECOVERY = "recovery"


class Lane(StrEnum):
    """The state of a node between two steps, if it is not an ordinary one."""

    ACTIVE = "active"
    """The active controller."""
    FAILED = "failed"
    """Has failed, but is still the active controller, or an unfenced broker; or the quorum
    during an outage."""
    UNHEARD = "unheard"
    """A former active controller that was lost. The log does not say whether it is back."""
    OUT = "out"
    """Down, paused, fenced, or cut off from the majority of the controllers."""


class Mark(NamedTuple):
    """Something that happened to a node."""

    at_ms: int
    """In ms since the Unix epoch."""
    node: str
    """Its name on the page, such as `broker-1`."""
    kind: Kind
    text: str
    length: str = ""
    """For the end of an outage: its length in words."""
    voters: tuple[str, ...] = ()
    """For an election: the controllers that have voted for the node, and so were running."""
    links: tuple[frozenset[str], ...] = ()
    """For a cut and its end: see `NodeEvent.links`."""


@dataclass(frozen=True, slots=True)
class Step:
    """The marks of one millisecond: a column of the time line."""

    after_ms: int
    """Since the first step of the failover."""
    marks: dict[str, list[tuple[Kind, str]]]
    """The kind and text of each mark, by the name of the node."""
    lanes: dict[str, Lane]
    """The state of nodes after the step, by their names."""


@dataclass(slots=True)
class Failover:
    """Steps that belong together: a failure and the reaction to it, or the return of a node."""

    at_ms: int
    """The time of the first step, in ms since the Unix epoch."""
    steps: list[Step] = field(default_factory=list)
    replaced_ms: dict[str, int] = field(default_factory=dict)
    """For each node whose failure has a mark: the time from there to the election or fencing."""
    outage: str = ""
    """The length of the quorum's outage in words, or NOT_OVER; empty if there was none."""


NOT_OVER = "no end known"

OUTAGE_PHASES = {
    Phase.MAJORITY_LOST: (Kind.MAJORITY_LOST, "majority lost"),
    Phase.MAJORITY_BACK: (Kind.MAJORITY_BACK, "majority back"),
    Phase.STALLED: (Kind.OUTAGE, "last commit"),
    Phase.ENDED: (Kind.RECOVERY, "works again"),
    Phase.UNREACHABLE: (Kind.UNKNOWN, "no leader reachable"),
    Phase.REACHABLE: (Kind.RECOVERY, "leader reachable"),
}

OUTAGE_BEGINNINGS = {Kind.MAJORITY_LOST, Kind.OUTAGE, Kind.UNKNOWN}
TROUBLES = {
    Kind.FAILURE,
    Kind.LAST_HEARD,
    Kind.CUT,
    Kind.FENCING,
    Kind.ELECTION,
    *OUTAGE_BEGINNINGS,
}


NODE_EVENTS = {
    NodeEventKind.STARTED: Kind.START,
    NodeEventKind.RESUMED: Kind.START,
    NodeEventKind.ENDED: Kind.FAILURE,
    NodeEventKind.KILLED: Kind.FAILURE,
    NodeEventKind.PAUSED: Kind.FAILURE,
    NodeEventKind.CUT_OFF: Kind.CUT,
    NodeEventKind.RECONNECTED: Kind.RECONNECTION,
}

BROKER_STATES = {
    "registered": (Kind.START, "registered"),
    "active": (Kind.UNFENCING, "unfenced"),
    "stopping": (Kind.FENCING, "shuts down"),
    "fenced": (Kind.FENCING, "fenced"),
    "unregistered": (Kind.FENCING, "unregistered"),
}

LEADER_IS_GONE = {
    LossReason.CONNECTION_CLOSED,
    LossReason.PINGS_ENDED,
    LossReason.FETCH_TIMEOUT,
    LossReason.SHUTDOWN,
}
"""After the other causes of an election, the previous leader usually goes on as a follower."""

FENCING_CAUSES = {"FenceBroker": "connection lost", "FenceSilentBroker": "no heartbeats"}
"""By the name of the request, if a controller has made it."""


def of_process(event: NodeEvent) -> Mark:
    """The mark for an event of a node's process or links."""
    return Mark(event.at_ms, event.node, NODE_EVENTS[event.kind], event.label, links=event.links)


def of_decision(decision: HistoryEntry) -> Iterator[Mark]:
    """The marks for the outage, elections, brokers' states and partition leaders in a decision."""
    at_ms = decision.at_ms
    if decision.outage is not None:
        kind, text = OUTAGE_PHASES[decision.outage.phase]
        yield Mark(at_ms, QUORUM.name, kind, text, decision.outage.length)
    partitions: dict[tuple[str, Kind], list[Key]] = {}
    for key, name, before, after in decision.changes:
        if key == QUORUM and name == LEADER and after is not None and decision.election:
            kind = Kind.ELECTION if decision.offset else Kind.FIRST_ELECTION
            yield from _of_election(at_ms, kind, before, after, decision.election)
        elif name == STATE and after in BROKER_STATES:
            kind, text = BROKER_STATES[after]
            if decision.who != key.name and decision.request in FENCING_CAUSES:
                text += f": {FENCING_CAUSES[decision.request]}"
            yield Mark(at_ms, _node(key.name), kind, text)
        elif name == LEADER and before is not None:  # Otherwise, the partition is new.
            broker, kind = (before, Kind.OFFLINE) if after == "none" else (after, Kind.LEADERS)
            partitions.setdefault((f"broker-{broker}", kind), []).append(key)
    for (node, kind), keys in partitions.items():
        names = ", ".join(map(str, keys)) if len(keys) <= NAMES_MAX else f"{len(keys)} partitions"
        text = f"takes over {names}" if kind is Kind.LEADERS else f"no leader for {names}"
        yield Mark(at_ms, node, kind, text)


def _of_election(
    at_ms: int, kind: Kind, before: str | None, after: str, election: Election
) -> Iterator[Mark]:
    """`before` is the previous leader in the log, if that has one; `after` is the new leader."""
    previous = before or election.previous_leader
    text = "elected"
    if previous is not None and previous != after:
        text += f" in place of {_node(previous)}"
        if previous == election.previous_leader:  # Otherwise, the cause is about another leader.
            text += f": {describe_loss(election.cause, 'it')}"
            if election.cause in LEADER_IS_GONE and election.last_heard_ms_ago is not None:
                heard_ms = at_ms - election.last_heard_ms_ago  # Both are the new leader's times.
                yield Mark(heard_ms, _node(previous), Kind.LAST_HEARD, "last heard")
    yield Mark(at_ms, _node(after), kind, text, voters=tuple(map(_node, election.granting_voters)))


def group(marks: Iterable[Mark], voters: Collection[str] = ()) -> list[Failover]:
    """Group marks, in any order, into failovers with the latest `STEPS_MAX` steps, oldest first.

    A failover ends before the next failure, or before a gap without marks; but it goes on while a
    failed node has not been replaced, and through an outage. The start of the cluster is left out.
    `voters` has the names of the controllers, by which a cut is judged.
    """
    found = list[Failover]()
    nodes = _Nodes(voters)
    previous_ms = 0
    ordered = sorted(_without_explained_losses(list(marks)), key=lambda mark: mark.at_ms)
    for at_ms, same_time in groupby(ordered, key=lambda mark: mark.at_ms):
        now = list(same_time)
        is_trouble = any(mark.kind in TROUBLES for mark in now)
        if not found:
            is_new = is_trouble
        elif nodes.is_outage:
            is_new = False
        elif nodes.failed_ms:
            is_new = at_ms - previous_ms > WAITING_GAP_MS
        else:
            is_new = at_ms - previous_ms > GAP_MS or bool(nodes.new_failures(now))
        if found and found[-1].outage and not nodes.is_outage:  # Each outage has its own title.
            is_new = is_new or any(mark.kind in OUTAGE_BEGINNINGS for mark in now)
        if is_new:
            found.append(Failover(at_ms))
        replaced_ms = nodes.apply(now)
        if found:
            by_node: dict[str, list[tuple[Kind, str]]] = {}
            for mark in now:
                by_node.setdefault(mark.node, []).append((mark.kind, mark.text))
                if mark.kind in OUTAGE_BEGINNINGS:
                    found[-1].outage = NOT_OVER
                elif mark.kind is Kind.RECOVERY and found[-1].outage == NOT_OVER:
                    found[-1].outage = mark.length
            found[-1].steps.append(Step(at_ms - found[-1].at_ms, by_node, nodes.lanes()))
            found[-1].replaced_ms |= replaced_ms
        previous_ms = at_ms
    room = STEPS_MAX
    for failover in reversed(found):
        failover.steps = failover.steps[-room:] if room else []
        room -= len(failover.steps)
    return [failover for failover in found if failover.steps]


def _without_explained_losses(marks: list[Mark]) -> list[Mark]:
    """Leave out when a leader was last heard, if a local cluster knows when it has failed."""
    failures = [mark for mark in marks if mark.kind in (Kind.FAILURE, Kind.CUT)]

    def is_explained(loss: Mark) -> bool:
        near = (failure for failure in failures if abs(failure.at_ms - loss.at_ms) <= GAP_MS)
        return any(failure.node == loss.node or failure.kind is Kind.CUT for failure in near)

    return [mark for mark in marks if mark.kind is not Kind.LAST_HEARD or not is_explained(mark)]


def _node(name: str) -> str:
    """The page's name of a node: `broker-1` for the history's `broker 1`."""
    return name.replace(" ", "-")


def _isolated(voters: Collection[str], cuts: Collection[frozenset[str]]) -> set[str]:
    """The nodes that these cuts separate from the majority. Other cuts may do no harm."""
    candidates = electable(voters, (), cuts)
    reachable = candidates or voters
    return {
        node
        for node in set[str]().union(*cuts)
        if (node in voters and not candidates)
        or (reachable and all(frozenset((node, voter)) in cuts for voter in reachable))
    }


class _Nodes:
    """What the marks so far say about the nodes."""

    def __init__(self, voters: Collection[str]) -> None:
        self._voters = voters
        self.failed_ms: dict[str, int] = {}
        """When the nodes failed that have not been replaced yet."""
        self.is_outage = False
        self._is_majority_lost = False
        self._cuts = Counter[frozenset[str]]()
        self._isolated = set[str]()
        self._active: str | None = None
        self._down = set[str]()
        self._fenced = set[str]()
        self._unheard = set[str]()

    def new_failures(self, marks: Sequence[Mark]) -> list[str]:
        """The nodes that fail by these marks of one step, and were working until then."""
        failed = {mark.node for mark in marks if mark.kind is Kind.FAILURE}
        if any(mark.kind is Kind.CUT for mark in marks):
            failed |= _isolated(self._voters, self._cuts_after(marks))
        return sorted(failed - self._out())

    def apply(self, marks: Sequence[Mark]) -> dict[str, int]:
        """Returns the failed nodes that these marks replace, with the ms since their failure."""
        for node in self.new_failures(marks):
            if node == self._active or node.startswith("broker"):
                self.failed_ms[node] = marks[0].at_ms
        self._apply_cuts(marks)
        replaced_ms = {}
        for mark in marks:
            node = mark.node
            replaced = None
            self._apply_to_quorum(mark)
            match mark.kind:
                case Kind.FAILURE:
                    self._down.add(node)
                case Kind.LAST_HEARD:
                    self._active = node  # The log may be compacted, and not have its election.
                    self._unheard.add(node)
                    self.failed_ms[node] = mark.at_ms
                case Kind.START:
                    self._down.discard(node)
                    self._unheard.discard(node)
                    self.failed_ms.pop(node, None)
                case Kind.ELECTION | Kind.FIRST_ELECTION:
                    replaced = self._active
                    self._unheard -= {node, *mark.voters}
                    self._active = node
                case Kind.FENCING:
                    replaced = node
                    self._fenced.add(node)
                case Kind.UNFENCING:
                    self._fenced.discard(node)
            if replaced in self.failed_ms:
                replaced_ms[replaced] = mark.at_ms - self.failed_ms.pop(replaced)
        return replaced_ms

    def lanes(self) -> dict[str, Lane]:
        """The state of each node that is not an ordinary one."""
        lanes = {} if self._active is None else {self._active: Lane.ACTIVE}
        if self.is_outage:
            lanes = {QUORUM.name: Lane.FAILED}
        lanes |= dict.fromkeys(sorted(self._unheard), Lane.UNHEARD)
        lanes |= dict.fromkeys(sorted(self._out()), Lane.OUT)
        return lanes | dict.fromkeys(self.failed_ms, Lane.FAILED)

    def _out(self) -> set[str]:
        return {*self._down, *self._fenced, *self._isolated}

    def _cuts_after(self, marks: Sequence[Mark]) -> Counter[frozenset[str]]:
        cuts = self._cuts.copy()
        for mark in marks:
            if mark.kind is Kind.CUT:
                cuts += Counter(mark.links)
            elif mark.kind is Kind.RECONNECTION:
                cuts -= Counter(mark.links)
        return cuts

    def _apply_cuts(self, marks: Sequence[Mark]) -> None:
        if not any(mark.links for mark in marks):
            return
        was_out = self._out()
        self._cuts = self._cuts_after(marks)
        self._isolated = _isolated(self._voters, self._cuts)
        for node in was_out - self._out():
            self.failed_ms.pop(node, None)

    def _apply_to_quorum(self, mark: Mark) -> None:
        if mark.kind in OUTAGE_BEGINNINGS:
            self.is_outage = True
            self._is_majority_lost |= mark.kind is Kind.MAJORITY_LOST
        elif mark.kind is Kind.RECOVERY:
            self.is_outage = False
            self._is_majority_lost = False
        if self._is_majority_lost and self._active is not None:
            # The time until it is replaced would be mistaken for the length of the outage.
            self.failed_ms.pop(self._active, None)
