"""Builds history entries from the metadata log, and remembers which decision set each value.

This module does not replay records into a `MetadataImage`. An image needs the complete metadata to
start from, but after the log has been compacted, the history starts with only the topics.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, Offset
from klamm.quorum_status.event_codec import cause_of
from klamm_tools.admin_client.history import changes, reasons
from klamm_tools.admin_client.history.entries import (
    Attribute,
    Change,
    Cluster,
    Controller,
    Decision,
    Election,
    Entry,
    Fact,
    Field,
    LogEndOf,
    Partition,
    Reason,
    ReasonKind,
    Requester,
    Subject,
    Topic,
)
from klamm_tools.admin_client.history.node_events import NodeEvent
from klamm_tools.admin_client.history.outages import Outages

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import metadata_pb2 as pb


class History:
    """Consumes the metadata log in order, and keeps a `Fact` for each current value.

    Args:
        controller_name: Maps a controller's id to the name that node events use for it.
        voters: The voters' names, used until a controller or the log provides the voter set.
    """

    def __init__(
        self,
        controller_name: Callable[[int], str] = "controller-{}".format,
        voters: Collection[str] = (),
    ) -> None:
        self.controller_name = controller_name
        self.outages = Outages(voters)
        self.log_start_offset = Offset(0)
        self._topics: dict[bytes, str] = {}
        self._facts: dict[Subject, dict[Field, Fact]] = {}
        self._replaced_configs: dict[Subject, dict[Field, Fact]] = {}
        self._epoch: int | None = None
        self._requester: Requester | None = None
        self._request = ""

    def start_at(self, offset: Offset, topics: "Iterable[pb.Topic]") -> None:
        """Start over at the first offset of a compacted log, given the topics at that offset."""
        self.log_start_offset = offset
        self.outages.on_compaction()
        self._topics = {}
        self._facts = {}
        self._replaced_configs = {}
        self._epoch = None
        for topic in topics:
            self._topics[topic.topic_id] = topic.name
            for update in changes.topic_values(topic):
                self._store(update, None)

    def set_voters(self, ids: Iterable[int]) -> None:
        self.outages.voters = [self.controller_name(voter_id) for voter_id in ids]

    def partition_count(self, topic: str) -> int:
        """Return a topic's number of partitions, or 0 if the topic is unknown."""
        fact = self._find_fact(Topic(topic), Attribute.PARTITION_COUNT)
        return fact.value if fact is not None and isinstance(fact.value, int) else 0

    def explain(self, topic: str, partition: int | None = None) -> list[Fact]:
        """Return the facts about one partition (by default, all partitions) and about its topic.

        Raises:
            ApiError: UNKNOWN_TOPIC_OR_PARTITION.
        """
        count = self.partition_count(topic)
        indexes = range(count) if partition is None else [partition]
        if not count or not 0 <= indexes[-1] < count:
            name = topic if partition is None else f"{topic}-{partition}"
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{name} does not exist")
        subjects: list[Subject] = [*(Partition(topic, index) for index in indexes), Topic(topic)]
        return [fact for subject in subjects for fact in self._facts[subject].values()]

    def replaced_configs(self, topic: str) -> list[Fact]:
        """Return the previous value of each of a topic's configs that has been changed or removed,
        with the decision that did so."""
        return list(self._replaced_configs.get(Topic(topic), {}).values())

    def explain_quorum(self) -> list[Fact]:
        """Return the active controller and the voters, if the log still shows who they are."""
        return list(self._facts.get(Cluster.QUORUM, {}).values())

    def merge(
        self, events: "Sequence[pb.WatchEvent]", node_events: Iterable[NodeEvent]
    ) -> list[Entry]:
        """Consume the next log records and node events, and return their entries, oldest first."""
        pending_node_events = deque(sorted(node_events, key=lambda event: event.at_ms))
        entries = list[Entry](pending_node_events)
        entries += self.decisions(event for event in events if not event.record.HasField("no_op"))
        for event in events:
            while pending_node_events and pending_node_events[0].at_ms <= event.timestamp_ms:
                entries += self.outages.on_node_event(pending_node_events.popleft())
            if event.HasField("voters"):
                self.set_voters(voter.voter_id for voter in event.voters.voters)
            entries += self.outages.on_record(
                event.timestamp_ms,
                is_election=event.HasField("leader_change"),
                is_no_op=event.record.HasField("no_op"),
            )
        for node_event in pending_node_events:
            entries += self.outages.on_node_event(node_event)
        if all(isinstance(entry, Decision) for entry in entries):
            return entries  # The log order is correct even if the leaders' clocks differ.
        return sorted(entries, key=lambda entry: entry.at_ms)

    def decisions(self, events: "Iterable[pb.WatchEvent]") -> Iterator[Decision]:
        """Consume the next log records, and yield each decision that changed something.

        A decision's records are consecutive, and only the first record names a principal.
        """
        records = list["pb.WatchEvent"]()
        for event in events:
            if records and (event.principal or not event.HasField("record")):
                yield from self._decision(records)
                records = []
            records.append(event)
        if records:
            yield from self._decision(records)

    def _decision(self, events: "list[pb.WatchEvent]") -> Iterator[Decision]:
        first = events[0]
        # A metadata record without a principal continues a decision from the previous response.
        if first.principal or not first.HasField("record"):
            self._requester = reasons.requester_of(first.principal) if first.principal else None
            self._request = first.request
        changed = tuple(change for event in events for change in self._changes(event))
        if not changed:
            return
        reason: Reason | Election
        if first.HasField("leader_change"):
            reason = self._election(first)
            self._epoch = first.epoch
        elif first.HasField("voters"):
            reason = Reason(ReasonKind.VOTERS_CHANGED)
        else:
            reason = reasons.reason_for(self._requester, self._request, changed)
        decision = Decision(
            offset=first.offset,
            at_ms=first.timestamp_ms,
            changes=changed,
            reason=reason,
            caveats=tuple(reasons.caveats_of(events)),
            requester=self._requester,
            request=self._request,
            after=self._latest_source(reason) if isinstance(reason, Reason) else None,
        )
        for subject, field, _, after in changed:
            self._store((subject, field, after), decision)
        yield decision

    def _election(self, event: "pb.WatchEvent") -> Election:
        record = event.leader_change
        return Election(
            leader=Controller(record.leader_id),
            epochs=range(event.epoch if self._epoch is None else self._epoch + 1, event.epoch + 1),
            cause=cause_of(record),
            granting_voters=tuple(map(Controller, record.granting_voters)),
        )

    def _changes(self, event: "pb.WatchEvent") -> Iterator[Change]:
        record = event.record
        if record.HasField("topic"):
            self._topics[record.topic.topic_id] = record.topic.name
        updates: Iterable[changes.Update]
        if event.HasField("leader_change"):
            leader = Controller(event.leader_change.leader_id)
            updates = [(Cluster.QUORUM, Attribute.LEADER, leader)]
        elif event.HasField("voters"):
            voters = tuple(voter.voter_id for voter in event.voters.voters)
            updates = [(Cluster.QUORUM, Attribute.VOTERS, voters)]
        else:
            updates = changes.updates(record, self._topics)
        for subject, field, value in updates:
            fact = self._find_fact(subject, field)
            before = None if fact is None else fact.value
            # Skip records that only bump a partition's leader epoch or change a voter's address.
            if before != value or not (isinstance(subject, Partition) or field is Attribute.VOTERS):
                yield Change(subject, field, before, value)

    def _latest_source(self, reason: Reason) -> Decision | None:
        facts = (self._find_fact(subject, field) for subject, field in reason.sources)
        decisions = (fact.decision for fact in facts if fact and fact.decision)
        latest = max(decisions, key=lambda decision: decision.offset, default=None)
        # Cut the chain, so that a long-running console does not keep old decisions in memory.
        return None if latest is None else replace(latest, after=None)

    def _find_fact(self, subject: Subject, field: Field) -> Fact | None:
        return self._facts.get(subject, {}).get(field)

    def _store(self, update: changes.Update, decision: Decision | None) -> None:
        subject, field, value = update
        facts = self._facts.setdefault(subject, {})
        old = facts.get(field)
        if isinstance(subject, Topic) and isinstance(field, str) and old and old.value != value:
            self._replaced_configs.setdefault(subject, {})[field] = old._replace(decision=decision)
        if value is not None:
            facts[field] = Fact(subject, field, value, decision)
        elif isinstance(subject, Topic) and field is Attribute.PARTITION_COUNT:
            for index in range(self.partition_count(subject.name)):
                self._facts.pop(Partition(subject.name, index), None)
            del self._facts[subject]
            self._replaced_configs.pop(subject, None)
        else:
            facts.pop(field, None)
        if field is Attribute.LEADER and value == NO_NODE:
            # The replicas will report their log ends again for the next election.
            for outdated in [known for known in facts if isinstance(known, LogEndOf)]:
                del facts[outdated]
