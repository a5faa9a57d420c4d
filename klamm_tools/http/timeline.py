"""Lays out the console's history as a timeline, with a row per entry and a lane per node. Pure.

    broker-1  broker-2
                                      broker-1 fenced after 650 ms
       ✕                14:02:07.113  broker-1 was paused
       F         L           +650 ms  broker-1 stopped sending heartbeats

Related rows, such as a failure and the cluster's reaction, form an *episode* with a title. A lane
stays blank unless an entry shows its node's state. For example, the metadata log does not record
when a standby controller fails or returns, so only a local cluster's timeline draws that.
"""

from bisect import insort
from collections.abc import Collection
from copy import deepcopy
from dataclasses import dataclass, field, replace
from enum import StrEnum
from itertools import count
from typing import Any, NamedTuple

from klamm.common.ids import NO_NODE
from klamm.quorum_status.events import LossReason
from klamm_tools.admin_client.history import folding
from klamm_tools.admin_client.history.entries import (
    Broker,
    BrokerState,
    Decision,
    Election,
    Entry,
    Reason,
    ReasonKind,
    Topic,
    Value,
)
from klamm_tools.admin_client.history.node_events import (
    NodeEvent,
    NodeEventKind,
    NodeFailures,
    is_broker,
)
from klamm_tools.admin_client.history.outages import Notice, Phase
from klamm_tools.admin_client.history.wording import (
    Wording,
    interval_text,
    is_cut,
    outage_title,
    replacement_title,
)

GAP_MS = 3_000
"""A longer pause between two rows starts a new episode."""

WAITING_GAP_MS = 60_000
"""Replaces GAP_MS while a failed node awaits its replacement, which can take a session timeout."""

ROWS_MAX = 200
"""The timeline keeps this many of the latest rows."""

FOLDED_CHANGES_MAX = 200
"""A row stops absorbing later decisions at this many changes, since each one rewords the row."""


class Mark(StrEnum):
    """What happened to a node in one row. style.css has a symbol for each mark."""

    FAILURE = "failure"
    CUT = "cut"
    START = "start"
    """The node started, was resumed or reconnected, or registered as a broker."""
    LOST = "lost"
    """The new active controller had lost contact with this node, its predecessor."""
    ELECTION = "election"
    FENCING = "fencing"
    UNFENCING = "unfencing"
    LEADERS = "leaders"
    """The broker became the leader of some partitions."""


class Lane(StrEnum):
    """The known state of a node after a row."""

    ACTIVE = "active"
    """The node is the active controller."""
    FAILED = "failed"
    """The node has failed, and the cluster has not yet replaced or fenced it."""
    OUT = "out"
    """The node is stopped, fenced, or cut off from the majority of the controllers."""


BROKER_MARKS: dict[Value | None, Mark] = {
    BrokerState.REGISTERED: Mark.START,
    BrokerState.ACTIVE: Mark.UNFENCING,
    BrokerState.FENCED: Mark.FENCING,
    BrokerState.UNREGISTERED: Mark.FENCING,
}

LEADER_IS_GONE = {
    LossReason.CONNECTION_CLOSED,
    LossReason.PINGS_ENDED,
    LossReason.FETCH_TIMEOUT,
    LossReason.SHUTDOWN,
}
"""After an election with any other cause, the previous leader usually continues as a follower."""

OUTAGE_STARTS = {Phase.MAJORITY_LOST, Phase.STALLED, Phase.UNREACHABLE}

Json = dict[str, Any]


class _Row(NamedTuple):
    entry: Entry
    marks: dict[str, Mark]
    """Keyed by node name."""
    json: Json
    topics: frozenset[Topic]
    """See `folding.changed_topics`."""


@dataclass(slots=True)
class _Episode:
    at_ms: int
    """The time of the first row, in ms since the Unix epoch."""
    has_incident: bool = False
    """Whether the episode includes a failure, an election, a fencing or an outage."""
    replaced_ms: dict[str, int | None] = field(default_factory=dict)
    """How long after its failure each node was replaced or fenced. None if that is unknown."""
    outage: Notice | None = None
    """The notice that started the episode's outage, or the ENDED notice once it is over."""


class Timeline:
    """The latest entries of a history. The entries may be added out of order.

    Args:
        started_ms: When the console started following the log, in ms since the Unix epoch.
    """

    def __init__(self, wording: Wording, started_ms: int) -> None:
        self._wording = wording
        self._rows = list[_Row]()
        self._row_ids = count()
        self._start = _Cursor(started_ms)
        """The state before the oldest row that is still kept."""

    @property
    def is_truncated(self) -> bool:
        return self._start.episode is not None

    def add(self, entry: Entry, voters: Collection[str]) -> None:
        """Add an entry. `voters` names the current voters, to decide whom a cut isolates."""
        if isinstance(entry, Decision) and self._extend_run(entry):
            return
        row_id = next(self._row_ids)
        offsets = [entry.offset] if isinstance(entry, Decision) else []
        if isinstance(entry, Decision) and (earlier := self._take_row_to_fold(entry)):
            assert isinstance(earlier.entry, Decision)
            changes = earlier.entry.changes + entry.changes
            entry = replace(earlier.entry, changes=changes, requester=None)
            row_id = earlier.json["id"]  # The page keeps a row open only while it keeps its id.
            offsets = earlier.json["offsets"] + offsets
        marks = self._marks(entry)
        json = self._wording.entry_json(entry) | {"are_changes_cut": is_cut(entry)}
        json |= {"id": row_id, "marks": marks, "offsets": offsets}
        if isinstance(entry, Decision):
            leaders = _new_leaders(entry)
            json["offline_count"] = leaders.count(NO_NODE)
            json["new_leader_count"] = len(leaders) - leaders.count(NO_NODE)
            if isinstance(entry.reason, Election):
                json["epochs"] = entry.reason.epochs.start, entry.reason.epochs.stop - 1
        added = _Row(entry, marks, json, folding.changed_topics(entry))
        insort(self._rows, added, key=lambda row: row.entry.at_ms)
        self._start.voters = voters
        if len(self._rows) > ROWS_MAX:
            self._start.advance(self._rows.pop(0))

    def draw(self) -> list[Json]:
        """Return the episodes and their rows as JSON for history.js, oldest first."""
        cursor = deepcopy(self._start)
        episodes = list[tuple[_Episode, list[Json]]]()
        for row in self._rows:
            episode = cursor.advance(row)
            if not episodes or episodes[-1][0] is not episode:
                episodes.append((episode, []))
            elapsed = interval_text(row.entry.at_ms - episode.at_ms)
            state = {"elapsed": elapsed, "lanes": cursor.lanes(), "is_outage": cursor.is_outage}
            episodes[-1][1].append(row.json | state)
        return [
            {
                "at_ms": episode.at_ms,
                "outage": episode.outage and outage_title(episode.outage),
                "titles": [replacement_title(node, ms) for node, ms in episode.replaced_ms.items()],
                "rows": rows,
            }
            for episode, rows in episodes
        ]

    def _extend_run(self, decision: Decision) -> bool:
        """Merge a repeated config change into its run's row. Returns whether there is such a row.

        The row keeps its id and its time, so it neither moves nor prolongs an episode.
        """
        topic = folding.configured_topic(decision)
        indexes = [index for index, row in enumerate(self._rows) if topic in row.topics]
        if not indexes:
            return False
        row = self._rows[indexes[-1]]
        if not isinstance(row.entry, Decision) or not folding.continues(row.entry, decision):
            return False
        run = folding.merged(row.entry, decision)
        json = row.json | self._wording.entry_json(run)
        self._rows[indexes[-1]] = row._replace(entry=run, json=json)
        return True

    def _take_row_to_fold(self, catch_up: Decision) -> _Row | None:
        """If a decision and a recent row say that the same brokers caught up, remove that row.

        A returning broker rejoins its ISRs a few at a time. A row for each of those decisions would
        push the failover itself off the timeline.
        """
        for row in reversed(self._rows):
            earlier = row.entry
            if not isinstance(earlier, Decision) or not _is_catch_up(earlier):
                break
            is_repeat = (
                earlier.reason == catch_up.reason and catch_up.at_ms - earlier.at_ms <= GAP_MS
            )
            if is_repeat and len(earlier.changes) < FOLDED_CHANGES_MAX:
                self._rows.remove(row)
                return row
        return None

    def _marks(self, entry: Entry) -> dict[str, Mark]:
        if isinstance(entry, Notice):
            return {}
        if isinstance(entry, NodeEvent):
            failure = Mark.CUT if entry.kind is NodeEventKind.CUT_OFF else Mark.FAILURE
            return {entry.node: Mark.START if entry.kind.ends_failure else failure}
        marks = {f"broker-{node}": Mark.LEADERS for node in _new_leaders(entry) if node != NO_NODE}
        for subject, _, _, after in entry.changes:
            if isinstance(subject, Broker) and after in BROKER_MARKS:
                marks[f"broker-{subject.id}"] = BROKER_MARKS[after]
        if isinstance(entry.reason, Election):
            cause = entry.reason.cause
            if cause.reason in LEADER_IS_GONE and cause.previous_leader != NO_NODE:
                marks[self._wording.controller_name(cause.previous_leader)] = Mark.LOST
            marks[self._wording.controller_name(entry.reason.leader.id)] = Mark.ELECTION
        return marks


class _Cursor:
    """Walks through the rows in time order, tracking the nodes' states and the current episode."""

    def __init__(self, log_known_since_ms: int) -> None:
        self.voters: Collection[str] = ()
        self.episode: _Episode | None = None
        self.is_outage = False
        self._log_known_since_ms = log_known_since_ms
        """The cluster's reaction to an earlier failure may have been compacted out of the log."""
        self._previous_ms = 0
        self._failures = NodeFailures()
        self._active: str | None = None
        self._fenced = set[str]()
        self._failed_at_ms: dict[str, int] = {}
        """The failure time of each node that the cluster has not yet replaced or fenced."""

    def advance(self, row: _Row) -> _Episode:
        """Apply a row, and return the episode that it belongs to."""
        entry = row.entry
        if self.episode is None or self._is_episode_over(self.episode, row):
            self.episode = _Episode(entry.at_ms)
            self._previous_ms = entry.at_ms
        elif folding.configured_topic(entry) is None:  # A config change is no part of a failover.
            self._previous_ms = entry.at_ms
        self.episode.has_incident |= _is_incident(row)
        if isinstance(entry, NodeEvent):
            self._on_node_event(entry)
        elif isinstance(entry, Notice):
            self._on_notice(entry, self.episode)
        else:
            self._on_decision(entry, row.marks, self.episode)
        return self.episode

    def lanes(self) -> dict[str, Lane]:
        lanes = {} if self._active is None or self.is_outage else {self._active: Lane.ACTIVE}
        lanes |= dict.fromkeys(sorted(self._unavailable_nodes()), Lane.OUT)
        return lanes | dict.fromkeys(self._failed_at_ms, Lane.FAILED)

    def _is_episode_over(self, episode: _Episode, row: _Row) -> bool:
        """Return whether an episode ends before this row."""
        entry = row.entry
        gap_ms = entry.at_ms - self._previous_ms
        if self.is_outage:
            return False
        if isinstance(entry, Notice) and entry.phase in OUTAGE_STARTS and episode.outage:
            return True  # Each outage gets its own title.
        if self._failed_at_ms:
            return gap_ms > WAITING_GAP_MS
        is_new_failure = (
            isinstance(entry, NodeEvent) and entry.node not in self._unavailable_nodes()
        )
        if _is_incident(row) and (is_new_failure or not episode.has_incident):
            return gap_ms > 0  # A cut has one event per node, all with the same time.
        return gap_ms > GAP_MS

    def _on_node_event(self, event: NodeEvent) -> None:
        previously_unavailable = self._unavailable_nodes()
        self._failures.apply(event)
        for node in previously_unavailable - self._unavailable_nodes():
            self._failed_at_ms.pop(node, None)
        for node in sorted(self._unavailable_nodes() - previously_unavailable):
            needs_replacement = node == self._active or is_broker(node)
            if needs_replacement and event.at_ms >= self._log_known_since_ms:
                self._failed_at_ms[node] = event.at_ms

    def _on_notice(self, notice: Notice, episode: _Episode) -> None:
        if notice.phase is Phase.ENDED or (notice.phase in OUTAGE_STARTS and not self.is_outage):
            episode.outage = notice
        # An outage lasts until the next commit, but without the log that time is unknown.
        if notice.phase is not Phase.MAJORITY_BACK or notice.at_ms < self._log_known_since_ms:
            self.is_outage = notice.phase in OUTAGE_STARTS

    def _on_decision(self, decision: Decision, marks: dict[str, Mark], episode: _Episode) -> None:
        self._log_known_since_ms = min(self._log_known_since_ms, decision.at_ms)
        for node, mark in marks.items():
            if mark is Mark.FENCING and node not in self._fenced:
                self._fenced.add(node)
                episode.replaced_ms[node] = self._end_failure(node, decision.at_ms)
            elif mark is Mark.UNFENCING:
                self._fenced.discard(node)
        if not isinstance(decision.reason, Election):
            return
        nodes = {mark: node for node, mark in marks.items()}
        previous = self._active or nodes.get(Mark.LOST)
        self._active = nodes[Mark.ELECTION]
        if previous is None:
            return
        took_ms = self._end_failure(previous, decision.at_ms)
        if took_ms is None and previous == nodes.get(Mark.LOST):
            took_ms = decision.reason.cause.last_heard_ms_ago
        if previous != self._active:
            # During an outage, this time would be mistaken for the outage's duration.
            episode.replaced_ms[previous] = None if self.is_outage else took_ms

    def _end_failure(self, node: str, at_ms: int) -> int | None:
        """Stop waiting for a node's replacement, and return the ms since it failed, if known."""
        return at_ms - self._failed_at_ms.pop(node) if node in self._failed_at_ms else None

    def _unavailable_nodes(self) -> frozenset[str]:
        return self._failures.failed_nodes(self.voters) | self._fenced


def _new_leaders(decision: Decision) -> list[Value | None]:
    """Return the new leader's id for each user partition whose leader changed."""
    changes = (change for change in decision.changes if not change.is_internal)
    return [change.after for change in changes if change.is_partition_leader_change]


def _is_catch_up(decision: Decision) -> bool:
    return isinstance(decision.reason, Reason) and decision.reason.kind is ReasonKind.CAUGHT_UP


def _is_incident(row: _Row) -> bool:
    if isinstance(row.entry, Notice):
        return row.entry.phase in OUTAGE_STARTS
    if isinstance(row.entry, Decision) and row.entry.offset == 0:
        return False  # This is the cluster's first election.
    return not {Mark.FAILURE, Mark.CUT, Mark.FENCING, Mark.ELECTION}.isdisjoint(row.marks.values())
