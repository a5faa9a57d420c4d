"""Turns history entries and facts into sentences and JSON. No code reads these sentences back."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple, assert_never
from uuid import UUID

from klamm.common.formatting import join_names
from klamm.common.ids import NO_NODE, format_uuid
from klamm.metadata.access import AccessControlEntry, Permission, ScramMechanism
from klamm.metadata.records import LogEnd
from klamm.quorum_status.event_wording import describe_cause
from klamm_tools.admin_client.history import entries
from klamm_tools.admin_client.history.entries import (
    Attribute,
    Caveat,
    Change,
    Cluster,
    Decision,
    Election,
    Entry,
    Partition,
    ReasonKind,
    Subject,
)
from klamm_tools.admin_client.history.node_events import NodeEvent, NodeEventKind, is_broker
from klamm_tools.admin_client.history.outages import Duration, Notice, Phase, Precision

NAMES_MAX = 3
"""A sentence names at most this many topics or nodes."""

LINES_MAX = 20
"""The most changes listed for one decision. Fencing a broker can change thousands of partitions."""

NOT_SET = "not set"

FAILOVER = "docs/explanation/failover.md"
OUTAGE = "docs/explanation/guarantees.md#without-a-majority"
BROKER_DEATH_LINK = f"{FAILOVER}#a-broker-dies"
BROKER_RETURN_LINK = f"{FAILOVER}#it-comes-back"
SHUTDOWN_LINK = f"{FAILOVER}#a-broker-shuts-down-gracefully"
LAGGING_REPLICA_LINK = f"{FAILOVER}#a-replica-falls-behind"
UNREACHABLE = f"{FAILOVER}#no-follower-reaches-a-leader"
ELECTION = "docs/explanation/quorum.md#one-leader-per-epoch"
RECOVERY = "docs/decisions/033-eligible-leader-replicas.md#after-a-power-failure"
NEW_DISK = "docs/how-to/manage-partitions.md#the-only-replica-gets-a-new-disk"
OFFLINE = "docs/how-to/manage-partitions.md#recover-an-offline-partition"


class Sentence(NamedTuple):
    text: str
    link: str = ""
    """The repository path of the page that explains the event, if there is such a page."""


SENTENCES = {
    "AllocateProducerIds": Sentence("{who} requested producer ids"),
    "AlterAcls": Sentence("{who} altered ACLs"),
    "AlterClientQuotas": Sentence("{who} altered quotas"),
    "AlterPartitionReassignments": Sentence("{who} reassigned partitions of {names}"),
    "AlterUserScramCredentials": Sentence("{who} altered the password of {names}"),
    "Bootstrap": Sentence("the cluster was created"),
    "ChangeReplicationFactor": Sentence("{who} changed the replication factor of {names}"),
    "ContinueFailover": Sentence(
        "more partitions were updated after a broker changed state", BROKER_DEATH_LINK
    ),
    "ControlledShutdown": Sentence("{who} was asked to shut down", SHUTDOWN_LINK),
    "CreatePartitions": Sentence("{who} added partitions to {names}"),
    "CreateTopics": Sentence("{who} created {names}"),
    "DeleteTopics": Sentence("{who} deleted {names}"),
    "ElectLeaders": Sentence("{who} elected leaders"),
    "FenceBroker": Sentence("{brokers} disconnected", BROKER_DEATH_LINK),
    "FenceSilentBroker": Sentence("{brokers} stopped sending heartbeats", BROKER_DEATH_LINK),
    "IncrementalAlterConfigs": Sentence("{who} altered the configs of {names}"),
    "RegisterBroker": Sentence("{who} registered", BROKER_RETURN_LINK),
    "ReportLostReplicas": Sentence("{who} reported lost records", OFFLINE),
    "UnfenceBroker": Sentence("{who} became ready", BROKER_RETURN_LINK),
    "UnregisterBroker": Sentence("{who} unregistered {brokers}"),
    "UpdateFeatures": Sentence("{who} changed feature levels"),
}
"""The sentence for each request name. `who` is the requester, `names` lists the subjects that
changed, and `brokers` lists `Reason.brokers`."""

_REASONS = {
    ReasonKind.REQUESTED: Sentence("{who} sent {request}"),
    ReasonKind.VOTERS_CHANGED: Sentence("the voter set changed"),
    ReasonKind.NOT_READY: Sentence("{who} was not ready"),
    ReasonKind.SHUT_DOWN: Sentence("{brokers} shut down", SHUTDOWN_LINK),
    ReasonKind.RESTARTED: Sentence("{who} restarted", BROKER_RETURN_LINK),
    ReasonKind.LOG_ENDS_REPORTED: Sentence("{who} reported its log end offsets", RECOVERY),
    ReasonKind.PREFERRED_REPLICA_IN_SYNC: Sentence(
        "the preferred replica was back in sync", BROKER_RETURN_LINK
    ),
    ReasonKind.REASSIGNMENT_COMPLETED: Sentence("all new replicas were in sync"),
    ReasonKind.LEADER_RESIGNED: Sentence(
        "{who} resigned because no follower could reach it", UNREACHABLE
    ),
    ReasonKind.LEADER_LEFT_ALONE: Sentence(
        "{brokers} fell behind or cannot reach {who}", UNREACHABLE
    ),
    ReasonKind.FELL_BEHIND: Sentence("{brokers} fell behind", LAGGING_REPLICA_LINK),
    ReasonKind.CAUGHT_UP: Sentence("{brokers} caught up", BROKER_RETURN_LINK),
}
_CAVEATS = {
    Caveat.NEW_LOG_DIRECTORY: Sentence(" with a different log directory", NEW_DISK),
    Caveat.LONGEST_LOG: Sentence(
        "; the replica with the longest log was elected after a power failure", RECOVERY
    ),
    Caveat.UNCLEAN: Sentence("; records may be lost"),
}
_NODE_EVENTS = {
    NodeEventKind.STARTED: "{node} started",
    NodeEventKind.ENDED: "{node} exited",
    NodeEventKind.KILLED: "{node} was killed",
    NodeEventKind.PAUSED: "{node} was paused",
    NodeEventKind.RESUMED: "{node} was resumed",
    NodeEventKind.CUT_OFF: "{node} was cut off from {peers}",
    NodeEventKind.RECONNECTED: "{node} was reconnected to {peers}",
}
_PHASES = {
    Phase.MAJORITY_LOST: "the quorum lost its majority",
    Phase.MAJORITY_BACK: "a majority of the controllers is back",
    Phase.STALLED: "the quorum stopped committing: it had no majority, or no working leader",
    Phase.ENDED: "the quorum recovered",
    Phase.UNREACHABLE: "no active controller can be reached",
    Phase.REACHABLE: "an active controller can be reached again",
}
_PRECISIONS = {Precision.EXACT: "", Precision.ESTIMATE: "about ", Precision.UPPER_BOUND: "at most "}
_CLUSTER_SUBJECTS = {
    Cluster.IDENTITY: "the cluster",
    Cluster.QUORUM: "quorum",
    Cluster.FEATURES: "features",
    Cluster.BROKER_DEFAULTS: "all brokers",
}
_ATTRIBUTES = {
    Attribute.ISR: "ISR",
    Attribute.PARTITION_COUNT: "partitions",
    Attribute.NEXT_PRODUCER_ID: "producer ids below",
}


@dataclass(frozen=True, slots=True)
class Wording:
    """Describes one cluster's history. `controller_name` maps a controller's id to its name."""

    controller_name: Callable[[int], str] = "controller-{}".format

    def sentence(self, entry: Entry) -> Sentence:
        """Say what happened, for example "broker-2 disconnected"."""
        if isinstance(entry, Notice):
            return Sentence(_notice_text(entry), OUTAGE)
        if isinstance(entry, NodeEvent):
            text = _NODE_EVENTS[entry.kind].format(node=entry.node, peers=entry.other_side)
            link = BROKER_DEATH_LINK if is_broker(entry.node) else ELECTION
            return Sentence(text, "" if entry.kind.ends_failure else link)
        reason = entry.reason
        if isinstance(reason, Election):
            text = f"{self.subject(reason.leader)} became the active controller"
            cause = describe_cause(reason.cause, self.controller_name)
            return Sentence(f"{text}: {cause}" if cause else text, ELECTION)
        template = _template(reason, entry.request)
        text = template.text.format(
            who=self.requester(entry) or "someone",
            request=entry.request or "a request",
            names=self._join_subjects(change.subject for change in entry.changes),
            brokers=self._join_subjects(reason.brokers),
        )
        if entry.repeats is not None:
            text += f" {entry.times:,} times in {_seconds(entry.last_ms - entry.at_ms)}"
        link = template.link
        for caveat in entry.caveats:
            text += _CAVEATS[caveat].text
            link = _CAVEATS[caveat].link or link
        return Sentence(text, link)

    def requester(self, decision: Decision) -> str:
        """Name the node or user that requested a decision. The result is empty if nobody did."""
        if isinstance(decision.requester, entries.User):
            return "a client" if decision.requester.name == "ANONYMOUS" else decision.requester.name
        return "" if decision.requester is None else self.subject(decision.requester)

    def request(self, decision: Decision) -> str:
        """Name a decision's request, and its requester too unless `sentence` already does."""
        if isinstance(decision.reason, Election) or decision.requester is None:
            return ""
        if "{who}" in _template(decision.reason, decision.request).text:
            return decision.request
        return f"{decision.request} by {self.requester(decision)}"

    def changes(self, entry: Entry, *, internal: bool = False, full: bool = False) -> list[str]:
        """List what an entry changed, with one line per subject. New partitions are only counted.

        Args:
            internal: Include internal topics and producer id allocations.
            full: List every subject. Otherwise, a last line counts those beyond LINES_MAX.
        """
        if not isinstance(entry, Decision):
            return []
        groups = _changes_by_subject(entry, internal=internal)
        if len(groups) > LINES_MAX:  # Leader changes matter most, so omit other lines first.
            groups.sort(key=lambda group: not group[0].is_partition_leader_change)
        groups.sort(key=lambda group: isinstance(group[0].subject, Partition))
        lines = [
            f"{self.subject(group[0].subject)}: "
            + ", ".join(self._change(each) + _values_between(entry, each.field) for each in group)
            for group in (groups if full else groups[:LINES_MAX])
        ]
        if len(groups) > len(lines):
            lines.append(f"… and {len(groups) - len(lines)} more")
        return lines

    def subject(self, subject: Subject) -> str:
        match subject:
            case entries.Topic(name) | entries.AclPrincipal(name):
                return name
            case Partition(topic, index):
                return f"{topic}-{index}"
            case entries.Broker(node_id):
                return f"broker-{node_id}"
            case entries.Controller(node_id):
                return self.controller_name(node_id)
            case entries.User(name):
                return f"user {name}"
            case entries.QuotaOwner(entity):
                return ", ".join(f"{kind} {name or 'default'}" for kind, name in entity)
            case entries.ConfigResource(resource_type, name):
                return f"{resource_type.name.lower().replace('_', ' ')} {name}"
            case Cluster():
                return _CLUSTER_SUBJECTS[subject]
        assert_never(subject)

    def field(self, field: entries.Field) -> str:
        match field:
            case Attribute():
                return _ATTRIBUTES.get(field, field.name.lower())
            case entries.LogEndOf(broker):
                return f"log end of {self.subject(broker)}"
            case AccessControlEntry():
                return f"{field.operation.name} {field.resource_type.name} {field.resource_name}"
            case ScramMechanism():
                return f"{field.name} password"
        return field

    def value(self, field: entries.Field, value: entries.Value) -> str:
        match value:
            case entries.Controller():
                return self.subject(value)
            case entries.BrokerState():
                return value.name.lower()
            case Permission():
                return value.name
            case LogEnd():
                return _log_end_text(value)
            case UUID():
                return format_uuid(value)
            case tuple():
                return ",".join(map(str, value)) or "none"
            case True:
                return "set"
            case float():
                return f"{value:.15g}"
        return "none" if field is Attribute.LEADER and value == NO_NODE else str(value)

    def entry_json(
        self, entry: Entry, *, internal: bool = False, full: bool = False
    ) -> dict[str, Any]:
        """Convert an entry to the JSON of `klamm events -o json` and `GET /api/events`. The options
        are those of `changes`."""
        sentence = self.sentence(entry)
        decision = entry if isinstance(entry, Decision) else None
        after = decision.after if decision else None
        reason = decision.reason if decision else None
        return {
            "offset": decision.offset if decision else None,
            "at_ms": entry.at_ms,
            "what": sentence.text,
            "changes": self.changes(entry, internal=internal, full=full),
            "times": decision.times if decision else 1,
            "who": self.requester(decision) if decision else "",
            "request": decision.request if decision else "",
            "after": after
            and {"offset": after.offset, "at_ms": after.at_ms, "what": self.sentence(after).text},
            "link": sentence.link,
            "election": self._election_json(reason) if isinstance(reason, Election) else None,
        }

    def facts_json(self, facts: list[entries.Fact]) -> list[dict[str, Any]]:
        """Convert facts to the JSON of `klamm why -o json` and `GET /api/why`."""
        # Thousands of facts can share one large decision, so convert each decision only once.
        decisions = {fact.decision.offset: fact.decision for fact in facts if fact.decision}
        converted = {
            offset: self.entry_json(decision, internal=True)
            for offset, decision in decisions.items()
        }
        return [
            {
                "topic": self._topic_or_subject(subject),
                "partition": subject.index if isinstance(subject, Partition) else None,
                "field": self.field(field),
                "value": self.value(field, value),
                "decision": None if decision is None else converted[decision.offset],
            }
            for subject, field, value, decision in facts
        ]

    def _election_json(self, election: Election) -> dict[str, Any]:
        cause = election.cause
        previous = cause.previous_leader
        return {
            "cause": cause.reason.name.lower() if cause.reason else None,
            "previous_leader": None if previous == NO_NODE else self.controller_name(previous),
            "last_heard_ms_ago": cause.last_heard_ms_ago,
            "granting_voters": [self.subject(voter) for voter in election.granting_voters],
        }

    def _change(self, change: Change) -> str:
        _, field, before, after = change
        name = self.field(field)
        if after is None and isinstance(field, AccessControlEntry):
            return f"{name} {field.permission.name} removed"
        if after is None:
            return "deleted" if field is Attribute.PARTITION_COUNT else f"{name} is no longer set"
        if before is None or before == after or isinstance(after, LogEnd):
            return f"{name} {self.value(field, after)}"
        return f"{name} {self.value(field, before)} -> {self.value(field, after)}"

    def _topic_or_subject(self, subject: Subject) -> str:
        """Name a subject, or the topic if the subject is a partition."""
        return subject.topic if isinstance(subject, Partition) else self.subject(subject)

    def _join_subjects(self, subjects: Iterable[Subject]) -> str:
        names = list(dict.fromkeys(map(self._topic_or_subject, subjects)))
        return join_names(names, at_most=NAMES_MAX) or "nothing"


def is_cut(entry: Entry, *, internal: bool = False) -> bool:
    """Return whether `Wording.changes` omits some of an entry's changes unless `full` is set."""
    if not isinstance(entry, Decision):
        return False
    return len(_changes_by_subject(entry, internal=internal)) > LINES_MAX


def interval_text(ms: int) -> str:
    """Format the time between two steps of a failover, for example "650 ms" or "12.7 s"."""
    return f"{ms} ms" if ms < 10_000 else _seconds(ms)


def duration_text(duration: Duration) -> str:
    """Format an outage's duration, for example "4.2 s", "about 4.2 s" or "at most 4.2 s"."""
    return _PRECISIONS[duration.precision] + _seconds(duration.ms)


def replacement_title(node: str, took_ms: int | None) -> str:
    """Summarize a failover. `took_ms` is the time since the node failed, or None if unknown."""
    title = f"{node} {'fenced' if is_broker(node) else 'replaced'}"
    return title if took_ms is None else f"{title} after {interval_text(took_ms)}"


def outage_title(notice: Notice) -> str:
    """Summarize an outage, given the notice that started or ended it."""
    if notice.phase is Phase.UNREACHABLE:  # The quorum may be fine, and only the reader cut off.
        return "no active controller reachable"
    if notice.duration is None:
        return "quorum outage"
    return f"quorum outage: {duration_text(notice.duration)}"


def _changes_by_subject(decision: Decision, *, internal: bool) -> list[list[Change]]:
    by_subject: dict[Subject, list[Change]] = {}
    for change in decision.changes:
        is_initial = change.before is None and isinstance(change.field, Attribute)
        is_new_partition = is_initial and isinstance(change.subject, Partition)
        if not is_new_partition and (internal or not change.is_internal):
            by_subject.setdefault(change.subject, []).append(change)
    return list(by_subject.values())


def _values_between(decision: Decision, field: entries.Field) -> str:
    values = () if decision.repeats is None else decision.repeats.values_between.get(field, ())
    return f" (in between: {', '.join(map(_value_between, values))})" if values else ""


def _value_between(value: entries.Value | range | None) -> str:
    if isinstance(value, range):
        return f"{value[0]} to {value[-1]} in steps of {abs(value.step)}"
    return NOT_SET if value is None else str(value)


def _template(reason: entries.Reason, request: str) -> Sentence:
    if reason.kind is ReasonKind.REQUESTED and request in SENTENCES:
        return SENTENCES[request]
    return _REASONS[reason.kind]


def _notice_text(notice: Notice) -> str:
    text = _PHASES[notice.phase]
    if notice.duration is None:
        return text
    if notice.phase is Phase.ENDED:
        return f"{text}: the outage lasted {duration_text(notice.duration)}"
    is_exact = notice.duration.precision is Precision.EXACT
    start = "the majority was lost" if is_exact else "the last known commit was"
    return f"{text}; {start} {_seconds(notice.duration.ms)} earlier"


def _log_end_text(end: LogEnd) -> str:
    text = f"offset {end.offset}"
    if end.last_epoch >= 0:
        text += f" in epoch {end.last_epoch}"
    if end.high_watermark > end.offset:
        text += f" (high watermark {end.high_watermark})"
    # Past tense, because the broker's intact disk may have been restored since.
    return f"{text} (its log was damaged or its disk was empty)" if end.is_damaged else text


def _seconds(ms: int) -> str:
    return f"{max(0, ms) / 1_000:,.1f} s"
