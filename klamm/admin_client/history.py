"""Puts the metadata log into words: decisions, and the reason of each present value.

    WatchEvents ──▶ decisions  "broker 2 disconnected", and what has changed
                └─▶ facts      the leader of orders-0 is 1, because broker 2 disconnected

The records of a decision follow each other; the first has the principal and the request that caused
it. `History` is pure; `read` gets the events from a cluster, also from one without a majority.
"""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from klamm.admin_client import changes, reasons
from klamm.admin_client.changes import INTERNAL, Change, Key, NodeEvent, Value
from klamm.admin_client.controllers import ControllerApi, all_pages
from klamm.admin_client.outages import Notice, Outages
from klamm.admin_client.reasons import Reason, reason
from klamm.common.errors import (
    ApiError,
    ErrorCode,
    HandshakeError,
    NoMetadataError,
    UnreachableError,
)
from klamm.common.ids import NO_NODE, Offset
from klamm.common.quorum.event_codec import cause_of
from klamm.common.quorum.event_wording import describe_cause
from klamm.common.quorum.events import LossReason

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import metadata_pb2 as pb
    from klamm.v1.records_pb2 import LeaderChangeRecord

READ_INTERVAL_MS = 100
FOLLOW_INTERVAL_MS = 1_000
"""A controller reports so often how far it is in the log, even if there is nothing new. If it is
silent for the timeout, another is used."""

LEADER_WAIT_MS = 4_000
"""How long to wait for an active controller, before the log is read from any controller."""

HOPELESS_WAIT_MS = 500
"""The timeout of a request that is expected to fail."""

SURVIVOR_WAIT_MS = 3_000
"""How long to wait for any controller if the events of nodes show that there is no majority: enough
to get past two paused ones."""

COPIES_MAX = 4
"""How often to ask for a longer copy of the log."""

POLL_INTERVAL_S = 0.25
"""How often the events of nodes are read while the controllers are silent."""

LINES_MAX = 20
"""Limit for a decision. A broker may have thousands of partitions."""

QUORUM = Key("quorum")


class Earlier(NamedTuple):
    """A decision that led to another one."""

    offset: int
    at_ms: int
    what: str


class Election(NamedTuple):
    """What a new leader has recorded about its election; see `ElectionCause`. Controllers are given
    by their names."""

    cause: LossReason
    previous_leader: str | None
    last_heard_ms_ago: int | None
    granting_voters: tuple[str, ...]

    def to_json(self) -> dict[str, Any]:
        return self._asdict() | {"cause": self.cause.name.lower() if self.cause else None}


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryEntry:
    """A change of the metadata, an event of a node, or a step of an outage."""

    offset: int | None
    """That of its first record; None if it is not in the log."""
    at_ms: int
    """When it was written, in ms since the Unix epoch."""
    what: str
    """Why, in words."""
    changes: tuple[Change, ...] = ()
    who: str = ""
    """The node or user that asked for it."""
    request: str = ""
    """The name of the request."""
    after: Earlier | None = None
    """The decision that led to this one, if it is known."""
    link: str = ""
    """The page that explains it: a path in the repository."""
    outage: Notice | None = None
    election: Election | None = None

    @property
    def is_internal(self) -> bool:
        """Whether it concerns only internal topics, or numbers for producers."""
        return self.request == "AllocateProducerIds" or (
            bool(self.changes) and all(map(_is_internal, self.changes))
        )

    def lines(self, *, internal: bool = False) -> list[str]:
        """What has changed, in one line for each node, topic and partition. New partitions are only
        counted.

        Args:
            internal: Include internal topics.
        """
        texts: dict[Key, list[str]] = {}
        for change in sorted(self.changes, key=lambda change: change.key.partition is not None):
            is_first = change.key.partition is not None and change.before is None
            is_new = is_first and not change.field.startswith(changes.END)
            if not is_new and (internal or not _is_internal(change)):
                texts.setdefault(change.key, []).append(str(change))
        lines = [f"{key}: {', '.join(parts)}" for key, parts in texts.items()]
        if len(lines) > LINES_MAX:
            lines[LINES_MAX:] = [f"… and {len(lines) - LINES_MAX} more"]
        return lines

    def to_json(self, *, internal: bool = False) -> dict[str, Any]:
        return {
            "offset": self.offset,
            "at_ms": self.at_ms,
            "what": self.what,
            "changes": self.lines(internal=internal),
            "who": self.who,
            "request": self.request,
            "after": None if self.after is None else self.after._asdict(),
            "link": self.link,
            "election": None if self.election is None else self.election.to_json(),
        }


class Fact(NamedTuple):
    """A present value, and the decision that has set it; None if that is no longer in the log."""

    key: Key
    field: str
    value: str
    decision: HistoryEntry | None

    def to_json(self) -> dict[str, Any]:
        return {
            "topic": self.key.name,
            "partition": self.key.partition,
            "field": self.field,
            "value": self.value,
            "decision": None if self.decision is None else self.decision.to_json(internal=True),
        }


class History:
    """Follows the metadata log, and keeps all present values."""

    def __init__(
        self,
        controller: Callable[[int], str] = "controller-{}".format,
        voters: Collection[str] = (),
    ) -> None:
        """`controller` returns the name of a controller. `voters` has the names of the voters,
        for as long as neither a controller nor the log has named them."""
        self.outages = Outages(voters)
        self.is_current = False
        """Whether an active controller has confirmed that no decision is missing."""
        self.is_log_unknown = False
        """Whether the controllers that respond have applied none of the log since they started."""
        self.begins_at = Offset(0)
        """The log has nothing before this offset."""
        self._controller = controller
        self._topics: dict[bytes, str] = {}
        self._facts: dict[Key, dict[str, Fact]] = {}
        self._cause = "", ""

    def begin(self, offset: Offset, topics: "Iterable[pb.Topic]") -> None:
        """Begin at an offset, with the topics that were there."""
        self.begins_at = offset
        self.outages.on_compaction()
        self._topics = {}
        self._facts = {}
        for topic in topics:
            name = self._topics[topic.topic_id] = topic.name
            self._keep(Value(Key(name), changes.PARTITIONS, str(len(topic.partitions))), None)
            for key, value in topic.configs.items():
                self._keep(Value(Key(name), key, value), None)
            for row in topic.partitions:
                for part in changes.partition_values(
                    name, row.partition, row.leader_id, row.isr, row.replicas
                ):
                    self._keep(part, None)

    def has_topic(self, topic: str) -> bool:
        return self._find(Key(topic), changes.PARTITIONS) is not None

    def explain(self, topic: str, partition: int | None = None) -> list[Fact]:
        """The leader, ISR, replicas and reported log ends of a partition, or of all; the number of
        partitions; and the configs of the topic.

        Raises:
            ApiError: UNKNOWN_TOPIC_OR_PARTITION.
        """
        of_topic = self._facts.get(Key(topic), {})
        count = int(of_topic[changes.PARTITIONS].value) if self.has_topic(topic) else 0
        numbers = range(count) if partition is None else [partition]
        if not count or not 0 <= numbers[-1] < count:
            name = Key(topic, partition)
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{name} does not exist")
        rows = [self._facts[Key(topic, number)] for number in numbers]
        return [fact for row in (*rows, of_topic) for fact in row.values()]

    def explain_quorum(self) -> list[Fact]:
        """The active controller and the voters, unless they were set before the log begins."""
        found = (self._find(QUORUM, field) for field in (changes.LEADER, "voters"))
        return [fact for fact in found if fact is not None]

    def set_voters(self, ids: Iterable[int]) -> None:
        self.outages.voters = [self._controller(voter_id) for voter_id in ids]

    def merge(
        self, events: "Sequence[pb.WatchEvent]", node_events: Iterable[NodeEvent]
    ) -> list[HistoryEntry]:
        """The decisions of the next events of the log, the next events of nodes, and the steps of
        outages that follow from both, ordered by time."""
        waiting = deque(sorted(node_events, key=lambda event: event.at_ms))
        found = [*map(_of_node, waiting)]
        found += self.decisions(event for event in events if not event.record.HasField("no_op"))
        notices = list[Notice]()
        for event in events:
            while waiting and waiting[0].at_ms <= event.timestamp_ms:
                notices += self.outages.on_node_event(waiting.popleft())
            if event.HasField("voters"):
                self.set_voters(voter.voter_id for voter in event.voters.voters)
            notices += self.outages.on_record(
                event.timestamp_ms,
                is_election=event.HasField("leader_change"),
                is_no_op=event.record.HasField("no_op"),
            )
        for node_event in waiting:
            notices += self.outages.on_node_event(node_event)
        found += map(_of_outage, notices)
        if all(decision.offset is not None for decision in found):
            return found  # The log's order holds even if the leaders' clocks differ.
        return sorted(found, key=lambda decision: decision.at_ms)

    def decisions(self, events: "Iterable[pb.WatchEvent]") -> Iterator[HistoryEntry]:
        """The decisions of the events that follow the former ones."""
        records = list["pb.WatchEvent"]()
        for event in events:
            if records and (event.principal or not event.HasField("record")):
                yield from self._decide(records)
                records = []
            records.append(event)
        if records:
            yield from self._decide(records)

    def _decide(self, events: "list[pb.WatchEvent]") -> Iterator[HistoryEntry]:
        """The decision of these records, if it has changed anything."""
        changed = [change for event in events for change in self._changes(event)]
        if not changed:
            return
        first = events[0]
        election = None
        if first.HasField("leader_change"):
            what = f"{changed[0].after} became the active controller"
            if cause := describe_cause(cause_of(first.leader_change), self._controller):
                what += f": {cause}"
            election = self._election(first.leader_change)
            who = ""
            why = Reason(what, reasons.ELECTION)
        elif first.HasField("voters"):
            who = ""
            why = Reason("the voter set changed")
        else:
            if first.principal:  # Otherwise, the decision began in the response before.
                self._cause = first.principal, first.request
            who, why = reason(*self._cause, changed, self._controller)
        why = _with_elections(why, events)
        decision = HistoryEntry(
            offset=first.offset,
            at_ms=first.timestamp_ms,
            what=why.what,
            changes=tuple(changed),
            who=who,
            request=self._cause[1] if who else "",
            after=self._earlier(why),
            link=why.link,
            election=election,
        )
        for key, field, _, after in changed:
            self._keep(Value(key, field, after), decision)
        yield decision

    def _election(self, record: "LeaderChangeRecord") -> Election:
        cause = cause_of(record)
        previous = cause.previous_leader
        return Election(
            cause=cause.reason,
            previous_leader=None if previous == NO_NODE else self._controller(previous),
            last_heard_ms_ago=cause.last_heard_ms_ago,
            granting_voters=tuple(map(self._controller, record.granting_voters)),
        )

    def _changes(self, event: "pb.WatchEvent") -> Iterator[Change]:
        record = event.record
        if record.HasField("topic"):
            self._topics[record.topic.topic_id] = record.topic.name
        if event.HasField("leader_change"):
            name = self._controller(event.leader_change.leader_id)
            new: Iterable[Value] = [Value(QUORUM, changes.LEADER, name)]
        elif event.HasField("voters"):
            voters = changes.nodes_text(voter.voter_id for voter in event.voters.voters)
            new = [Value(QUORUM, "voters", voters)]
        else:
            new = changes.values(record, self._topics)
        for key, field, value in new:
            fact = self._find(key, field)
            before = None if fact is None else fact.value
            # A leader may get a new epoch, and voters a new address.
            if before != value or not (key.partition is not None or field == "voters"):
                yield Change(key, field, before, value)

    def _earlier(self, why: Reason) -> Earlier | None:
        """The last decision that led to this one."""
        found = [self._find(key, field) for key, field in why.sources]
        causes = [fact.decision for fact in found if fact is not None and fact.decision is not None]
        return max((Earlier(by.offset or 0, by.at_ms, by.what) for by in causes), default=None)

    def _find(self, key: Key, field: str) -> Fact | None:
        return self._facts.get(key, {}).get(field)

    def _keep(self, new: Value, decision: HistoryEntry | None) -> None:
        key, field, value = new
        if (field, value) == (changes.PARTITIONS, "0"):  # The topic is deleted.
            former = self._find(key, field)
            count = 0 if former is None else int(former.value)
            for gone in (key, *(Key(key.name, number) for number in range(count))):
                self._facts.pop(gone, None)
        elif value is None:
            self._facts.get(key, {}).pop(field, None)
        else:
            facts = self._facts.setdefault(key, {})
            facts[field] = Fact(key, field, value, decision)
            if (field, value) == (changes.LEADER, changes.node_text(NO_NODE)):
                for outdated in [name for name in facts if name.startswith(changes.END)]:
                    del facts[outdated]


async def read(
    controllers: ControllerApi,
    history: History,
    timeout_ms: int,
    *,
    node_events: Callable[[], Iterable[NodeEvent]] = tuple,
    follow: bool = False,
) -> AsyncIterator[HistoryEntry]:
    """Read the decisions of the whole log. Without an active controller, read what any controller
    has; the last decision then says so.

    Args:
        history: A new one. It has all present values at the end.
        timeout_ms: How long to wait for a response.
        node_events: Returns what has happened to the nodes of a local cluster so far.
        follow: Continue with new decisions, without end, also through outages.

    Raises:
        UnreachableError: No controller responds in time. The events of nodes come before it.
    """
    present = Outages(history.outages.voters)
    had_outage = [notice for event in node_events() for notice in present.on_node_event(event)]
    is_hopeless = bool(had_outage) and not present.has_majority
    parts = _parts(controllers, history, timeout_ms, follow=follow, is_hopeless=is_hopeless)
    shown = set[NodeEvent]()
    is_at_end = False

    async def receive() -> _Part | None:
        return await anext(parts, None)

    receiving = asyncio.create_task(receive())
    try:
        while True:
            await asyncio.wait([receiving], timeout=POLL_INTERVAL_S if is_at_end else None)
            has_part = receiving.done()
            part = receiving.result() if has_part else _Part((), is_at_end=True)
            if part is None:
                return
            is_at_end = part.is_at_end
            until_ms = part.events[-1].timestamp_ms if part.events else 0
            due = [event for event in node_events() if is_at_end or event.at_ms <= until_ms]
            found = history.merge(part.events, [event for event in due if event not in shown])
            shown.update(due)
            if has_part and is_at_end:
                now_ms = round(1_000 * time.time())
                notices = history.outages.on_read(now_ms, is_confirmed=history.is_current)
                found += map(_of_outage, notices)
            for decision in found:
                yield decision
            if has_part:
                receiving = asyncio.create_task(receive())
    finally:
        receiving.cancel()


class _Part(NamedTuple):
    """Consecutive events of the log."""

    events: "Sequence[pb.WatchEvent]"
    is_at_end: bool
    """Whether nothing more can be read for now."""


async def _parts(
    controllers: ControllerApi,
    history: History,
    timeout_ms: int,
    *,
    follow: bool,
    is_hopeless: bool,
) -> AsyncIterator[_Part]:
    """The log from its beginning; see `read`. `is_hopeless`: the majority seems to be missing.

    Raises:
        UnreachableError: No controller responds in time; with `follow`, only if TLS fails.
    """
    from klamm.common.rpc.status import CompactedError

    at = Offset(0)
    begins_at = Offset(0)
    while True:
        try:
            if follow and at:  # No controller has much more than what was read already.
                end = await _confirmed_end(controllers, history, min(timeout_ms, LEADER_WAIT_MS))
            else:
                end = await _find_end(controllers, history, timeout_ms, is_hopeless=is_hopeless)
            if begins_at > at:
                history.begin(begins_at, await _topics_at(begins_at, controllers, timeout_ms))
                at = begins_at
            stays = follow and history.is_current
            async for response in controllers.watch(
                at,
                progress_interval_ms=FOLLOW_INTERVAL_MS if stays else READ_INTERVAL_MS,
                timeout_ms=min(timeout_ms, FOLLOW_INTERVAL_MS) if stays else timeout_ms,
                # A watch that allows stale records would stay with a controller that is cut off.
                allow_stale=not history.is_current,
            ):
                at = Offset(response.header.offset)
                events: Sequence[pb.WatchEvent] = response.events
                is_at_end = at >= end
                if not history.is_current:  # Later records would be from after the outage.
                    at = min(at, end)
                    events = [event for event in events if event.offset < end]
                    is_at_end = is_at_end or not events
                yield _Part(events, is_at_end)
                if is_at_end and not stays:
                    break
            if not follow:
                return
        except CompactedError as error:
            begins_at = error.first_offset
            continue
        except HandshakeError:
            raise
        except UnreachableError as error:
            if not history.is_current:
                yield _Part((), is_at_end=True)
            if not follow and isinstance(error, NoMetadataError):
                history.is_log_unknown = not at
                return
            if not follow:
                raise
        is_hopeless = False
        await asyncio.sleep(POLL_INTERVAL_S)


async def _confirmed_end(controllers: ControllerApi, history: History, timeout_ms: int) -> Offset:
    """The end of the committed log. Sets `history.is_current`.

    Raises:
        UnreachableError: No active controller confirms it in time.
    """
    from klamm.v1 import metadata_pb2 as pb

    history.is_current = False
    cluster = await controllers.describe_cluster(pb.DescribeClusterRequest(), timeout_ms)
    history.is_current = True
    history.set_voters(controller.node_id for controller in cluster.controllers)
    return Offset(cluster.header.offset)


async def _find_end(
    controllers: ControllerApi, history: History, timeout_ms: int, *, is_hopeless: bool
) -> Offset:
    """The end of the committed log, or else of its longest copy. Sets `history.is_current`.

    Raises:
        NoMetadataError: The controllers that respond have applied nothing.
        UnreachableError: No controller responds in time.
    """
    from klamm.v1 import metadata_pb2 as pb

    async def end_of_copy(min_offset: int, wait_ms: int) -> Offset:
        level = pb.CONSISTENCY_LEVEL_BOUNDED if min_offset else pb.CONSISTENCY_LEVEL_LOCAL
        consistency = pb.Consistency(level=level, min_offset=min_offset, timeout_ms=1)
        request = pb.DescribeClusterRequest(consistency=consistency)
        return Offset((await controllers.describe_cluster(request, wait_ms)).header.offset)

    if not is_hopeless:
        with suppress(UnreachableError):
            return await _confirmed_end(controllers, history, min(timeout_ms, LEADER_WAIT_MS))
    end = await end_of_copy(0, SURVIVOR_WAIT_MS if is_hopeless else timeout_ms)
    with suppress(UnreachableError):  # That controller may have been cut off before the others.
        for _ in range(COPIES_MAX):
            end = await end_of_copy(end + 1, HOPELESS_WAIT_MS)
    with suppress(UnreachableError):
        return await _confirmed_end(controllers, history, HOPELESS_WAIT_MS)
    await end_of_copy(end, timeout_ms)  # The client stays with the controller that responds.
    return end


def _with_elections(why: Reason, events: "list[pb.WatchEvent]") -> Reason:
    """Add to a reason what is special about the leaders that these events have elected."""
    rows = [change for event in events for change in event.record.partition_change.changes]
    unclean_leaders = {change.leader for change in rows if change.unclean}
    if NO_NODE in unclean_leaders:
        return Reason(f"{why.what} with a different log directory", reasons.NEW_DISK, why.sources)
    if any(change.recovered for change in rows):
        what = f"{why.what}; the longest log leads after a power failure"
        why = Reason(what, reasons.RECOVERY, why.sources)
    return why._replace(what=f"{why.what}; records may be lost") if unclean_leaders else why


def _of_node(event: NodeEvent) -> HistoryEntry:
    link = reasons.DIES if event.node.startswith("broker") else reasons.ELECTION
    return HistoryEntry(
        offset=None,
        at_ms=event.at_ms,
        what=str(event),
        link="" if event.kind.ends_failure else link,
    )


def _of_outage(notice: Notice) -> HistoryEntry:
    return HistoryEntry(
        offset=None, at_ms=notice.at_ms, what=notice.what, link=reasons.OUTAGE, outage=notice
    )


async def _topics_at(
    offset: Offset, controllers: ControllerApi, timeout_ms: int
) -> "list[pb.Topic]":
    """The topics as they were at an offset."""
    from klamm.v1 import metadata_pb2 as pb

    consistency = pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=offset)
    request = pb.DescribeTopicsRequest(consistency=consistency)
    return list((await all_pages(controllers.describe_topics, request, timeout_ms)).topics)


def _is_internal(change: Change) -> bool:
    return change.key.name.startswith(INTERNAL)
