"""Puts the metadata log into words: decisions, and the reason of each present value.

    WatchEvents ──▶ decisions  "broker 2 disconnected", and what has changed
                └─▶ facts      the leader of orders-0 is 1, because broker 2 disconnected

The records of a decision follow each other; the first has the principal and the request that caused
it. `History` is pure; `read` gets the events from a cluster.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from klamm.admin_client import changes, reasons
from klamm.admin_client.changes import INTERNAL, Change, Key, NodeEvent, Value
from klamm.admin_client.controllers import Controllers, all_pages
from klamm.admin_client.reasons import Reason, reason
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, Offset

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import metadata_pb2 as pb

READ_INTERVAL_MS = 100
FOLLOW_INTERVAL_MS = 1_000
"""A controller reports so often how far it is in the log, even if there is nothing new. If it is
silent for the timeout, another is used."""

LINES_MAX = 20
"""Limit for a decision. A broker may have thousands of partitions."""

QUORUM = Key("quorum")


class Earlier(NamedTuple):
    """A decision that led to another one."""

    offset: int
    at_ms: int
    what: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """A change of the metadata, or of the process of a node."""

    offset: int | None
    """That of its first record; None for processes."""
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
        }


class Fact(NamedTuple):
    """A present value, and the decision that has set it; None if that is no longer in the log."""

    key: Key
    field: str
    value: str
    decision: Decision | None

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

    def __init__(self, controller: Callable[[int], str] = "controller-{}".format) -> None:
        """`controller` returns the name of a controller."""
        self.begins_at = Offset(0)
        """The log has nothing before this offset."""
        self._controller = controller
        self._topics: dict[bytes, str] = {}
        self._facts: dict[Key, dict[str, Fact]] = {}
        self._cause = "", ""

    def begin(self, offset: Offset, topics: "Iterable[pb.Topic]") -> None:
        """Begin at an offset, with the topics that were there."""
        self.begins_at = offset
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

    def explain(self, topic: str, partition: int | None = None) -> list[Fact]:
        """The leader, ISR, replicas and reported log ends of a partition, or of all; the number of
        partitions; and the configs of the topic.

        Raises:
            ApiError: UNKNOWN_TOPIC_OR_PARTITION.
        """
        of_topic = self._facts.get(Key(topic), {})
        count = int(of_topic[changes.PARTITIONS].value) if of_topic else 0
        numbers = range(count) if partition is None else [partition]
        if not count or not 0 <= numbers[-1] < count:
            name = Key(topic, partition)
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{name} does not exist")
        rows = [self._facts[Key(topic, number)] for number in numbers]
        return [fact for row in (*rows, of_topic) for fact in row.values()]

    def decisions(self, events: "Iterable[pb.WatchEvent]") -> Iterator[Decision]:
        """The decisions of the events that follow the former ones."""
        records = list["pb.WatchEvent"]()
        for event in events:
            if records and (event.principal or not event.HasField("record")):
                yield from self._decide(records)
                records = []
            records.append(event)
        if records:
            yield from self._decide(records)

    def _decide(self, events: "list[pb.WatchEvent]") -> Iterator[Decision]:
        """The decision of these records, if it has changed anything."""
        changed = [change for event in events for change in self._changes(event)]
        if not changed:
            return
        first = events[0]
        if first.HasField("leader_change"):
            what = f"{changed[0].after} became the active controller"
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
        decision = Decision(
            offset=first.offset,
            at_ms=first.timestamp_ms,
            what=why.what,
            changes=tuple(changed),
            who=who,
            request=self._cause[1] if who else "",
            after=self._earlier(why),
            link=why.link,
        )
        for key, field, _, after in changed:
            self._keep(Value(key, field, after), decision)
        yield decision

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

    def _keep(self, new: Value, decision: Decision | None) -> None:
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
    controllers: Controllers,
    history: History,
    timeout_ms: int,
    *,
    node_events: Callable[[], Iterable[NodeEvent]] = tuple,
    follow: bool = False,
) -> AsyncIterator[Decision]:
    """Read the decisions of the whole log.

    Long because one loop merges two sources by time, and starts again after a compaction.

    Args:
        history: A new one. It has all present values at the end.
        timeout_ms: How long to wait for a response.
        node_events: Returns what has happened to the processes of a local cluster so far.
        follow: Continue with new decisions, without end.

    Raises:
        UnreachableError: No controller responds in time.
    """
    from klamm.common.rpc.status import CompactedError
    from klamm.v1 import metadata_pb2 as pb
    from klamm.v1 import records_pb2

    kinds = {"leader_change", "voters", *records_pb2.MetadataRecord.DESCRIPTOR.fields_by_name}
    kinds.remove("no_op")
    cluster = await controllers.describe_cluster(pb.DescribeClusterRequest(), timeout_ms=timeout_ms)
    at = Offset(0)
    shown = set[NodeEvent]()
    while True:
        try:
            if at:
                history.begin(at, await _topics_at(at, controllers, timeout_ms))
            async for answer in controllers.watch(
                at,
                progress_interval_ms=FOLLOW_INTERVAL_MS if follow else READ_INTERVAL_MS,
                timeout_ms=timeout_ms,
                kinds=sorted(kinds),
                allow_stale=True,  # Without a majority, there are still events of nodes to show.
            ):
                at = Offset(answer.header.offset)
                found = list(history.decisions(answer.events))
                is_last = at >= cluster.header.offset
                until_ms = (
                    None if is_last else max((decision.at_ms for decision in found), default=0)
                )
                new = [
                    event
                    for event in node_events()
                    if event not in shown and (until_ms is None or event.at_ms <= until_ms)
                ]
                if new:
                    shown.update(new)
                    found = sorted(
                        (*map(_of_node, new), *found), key=lambda decision: decision.at_ms
                    )
                for decision in found:
                    yield decision
                if is_last and not follow:
                    return
        except CompactedError as error:
            at = error.first_offset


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


def _of_node(event: NodeEvent) -> Decision:
    link = reasons.DIES if event.node.startswith("broker") else reasons.ELECTION
    return Decision(
        offset=None,
        at_ms=event.at_ms,
        what=f"the process of {event.node} {event.what}",
        link="" if event.what in ("started", "was resumed") else link,
    )


async def _topics_at(offset: Offset, controllers: Controllers, timeout_ms: int) -> "list[pb.Topic]":
    """The topics as they were at an offset."""
    from klamm.v1 import metadata_pb2 as pb

    consistency = pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=offset)
    request = pb.DescribeTopicsRequest(consistency=consistency)
    return list((await all_pages(controllers.describe_topics, request, timeout_ms)).topics)


def _is_internal(change: Change) -> bool:
    return change.key.name.startswith(INTERNAL)
