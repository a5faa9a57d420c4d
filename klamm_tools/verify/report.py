"""The results of a check, as text and as JSON."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from klamm.common.formatting import format_count, join_names
from klamm_tools.verify.availability import Interruption, State
from klamm_tools.verify.metadata_history import MetadataFindings, NotChecked
from klamm_tools.verify.number_set import NumberSet
from klamm_tools.verify.replicas import Replica, ReplicaFault, ReplicaState
from klamm_tools.verify.verdict import (
    Acks,
    Findings,
    NotJudged,
    PartitionResult,
    Verdict,
    judge_metadata,
    judge_records,
    judge_replica,
    worst,
)

QUORUM: Final = "quorum"

Subject = int | Literal["quorum"]
"""A partition's index, or the controller quorum."""

RANGES_SHOWN_MAX = 3
"""How many ranges of lost records the text lists for a partition. The JSON lists all of them."""

_FAULTS = {
    ReplicaFault.DAMAGED: "served damaged records",
    ReplicaFault.DIFFERENT: "served other records than the leader",
    ReplicaFault.REFUSED: "refused to serve its copy, as a broker does when it finds damage or "
    "loses the controllers",
}

_WHY_NOT_READ = {
    ReplicaState.DOWN: "is down",
    ReplicaState.OUT_OF_SYNC: "is not in sync",
    ReplicaState.UNREAD: "is in sync but could not be read up to the marker",
}

_METADATA_REMARKS = {
    Verdict.FAILED: "The metadata check failed.",
    Verdict.INCONCLUSIVE: "The metadata could not be judged.",
}

_REPLICA_REMARKS = {
    Verdict.FAILED: "An in-sync replica is damaged or differs.",
    Verdict.INCONCLUSIVE: "An in-sync replica could not be verified.",
}


class Incident(NamedTuple):
    """An interruption, together with what was interrupted."""

    subject: Subject
    interruption: Interruption

    @property
    def is_failover(self) -> bool:
        return self.interruption.leader_change is not None

    @property
    def is_delay(self) -> bool:
        """Whether this is a pause in a partition's writes that ended without a leader change."""
        has_ended = self.interruption.state is State.ENDED
        return self.subject != QUORUM and has_ended and not self.is_failover


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    topic: str
    acks: Acks
    partitions: Sequence[PartitionResult]
    metadata: MetadataFindings | NotChecked
    incidents: Sequence[Incident]
    omitted_incident_count: int = 0
    """The number of earlier interruptions that `incidents` lacks."""
    longest_quorum_pause_ms: int | None
    """None if the quorum was not probed."""

    @property
    def verdict(self) -> Verdict:
        records = (judge_records(result, self.acks) for result in self.partitions)
        return worst([*records, self.replica_verdict, judge_metadata(self.metadata)])

    @property
    def replica_verdict(self) -> Verdict:
        # A partition that was not judged is inconclusive already, and not because of its followers.
        return worst(
            judge_replica(replica)
            for result, replica in _replicas(self.partitions)
            if isinstance(result.outcome, Findings) or replica.fault is not None
        )

    @property
    def is_topic_lost(self) -> bool:
        return isinstance(self.metadata, MetadataFindings) and self.metadata.is_topic_lost


class _Totals(NamedTuple):
    """The figures of some partitions. Only judged partitions contribute violations."""

    sent: int
    acknowledged: int
    consumed: int
    lost: int
    lost_after_consumed: int
    duplicated: int
    resent: int
    reordered: int
    longest_pause_ms: int


def _totals(results: Sequence[PartitionResult]) -> _Totals:
    judged = [result.outcome for result in results if isinstance(result.outcome, Findings)]
    return _Totals(
        sent=sum(result.history.sent for result in results),
        acknowledged=sum(len(result.history.acknowledged) for result in results),
        consumed=sum(len(result.history.consumed) for result in results),
        lost=sum(len(findings.lost) for findings in judged),
        lost_after_consumed=sum(findings.lost_after_consumed for findings in judged),
        duplicated=sum(findings.duplicated for findings in judged),
        resent=sum(findings.resent for findings in judged),
        reordered=sum(findings.reordered for findings in judged),
        longest_pause_ms=max(result.longest_pause_ms for result in results),
    )


def summary(
    report: Report, name_controller: Callable[[int], str] = "controller-{}".format
) -> list[str]:
    """The lines of the final report. The last one is the verdict."""
    totals = _totals(report.partitions)
    pauses = f"Longest pause: {_seconds(totals.longest_pause_ms)} for writes"
    if report.longest_quorum_pause_ms is not None:
        pauses += f", {_seconds(report.longest_quorum_pause_ms)} for the quorum"
    lines = [
        *_failovers(report.incidents, name_controller),
        *_problems(report.partitions),
        *_replica_problems(report.partitions),
    ]
    if totals.acknowledged:
        lines.append(f"{pauses}.")
    ongoing = [
        incident.subject
        for incident in report.incidents
        if incident.interruption.state is State.ONGOING
    ]
    if stalled := [subject for subject in ongoing if isinstance(subject, int)]:
        lines.append(f"Writes to {partition_names(stalled)} had not resumed when the check ended.")
    if QUORUM in ongoing:
        lines.append("The quorum was still not answering when the check ended.")
    if report.acks is Acks.LEADER and (totals.duplicated or totals.reordered):
        lines.append("With acks=1, duplicated and reordered records do not fail the check.")
    if totals.resent:
        lines.append(
            f"librdkafka resent {totals.resent:,} of the stored records in a new producer epoch, "
            "so they were stored again. No broker can detect that, and it does not fail the check."
        )
    if replicas := [replica for _, replica in _replicas(report.partitions)]:
        intact_count = sum(replica.state is ReplicaState.INTACT for replica in replicas)
        lines.append(
            f"{intact_count} of {format_count(len(replicas), 'replica')} read and found intact."
        )
    return [*lines, *_describe_metadata(report.metadata), _verdict_line(report, totals)]


def _failovers(
    incidents: Iterable[Incident], name_controller: Callable[[int], str]
) -> Iterator[str]:
    """One line for each node that was replaced as a leader, however often that happened."""
    successors = defaultdict[str, set[str]](set)
    subjects = defaultdict[str, set[Subject]](set)
    for subject, interruption in incidents:
        if (change := interruption.leader_change) is not None:
            name = name_controller if subject == QUORUM else "broker-{}".format
            successors[name(change.old_id)].add(name(change.new_id))
            subjects[name(change.old_id)].add(subject)
    for node, names in successors.items():
        new_leaders = join_names(sorted(names))
        yield f"Failover: {new_leaders} took over from {node} in {_subject_names(subjects[node])}."


def _verdict_line(report: Report, totals: _Totals) -> str:
    """The verdict with the counts of records, and its other causes, if it has any."""
    judged = sum(isinstance(result.outcome, Findings) for result in report.partitions)
    counts = (
        f"{totals.lost:,} lost, {totals.duplicated:,} duplicated, {totals.reordered:,} reordered"
    )
    if judged == 0:
        counts = "but no partition could be judged"
    elif judged < len(report.partitions):
        counts += f"; only {judged} of {len(report.partitions)} partitions could be judged"
    sentences = [
        (
            f"{report.verdict.name}: {format_count(totals.acknowledged, 'record')} acknowledged, "
            f"{counts}."
        ),
        _REPLICA_REMARKS.get(report.replica_verdict),
        _METADATA_REMARKS.get(judge_metadata(report.metadata)),
    ]
    return " ".join(filter(None, sentences))


def _describe_metadata(metadata: MetadataFindings | NotChecked) -> Iterator[str]:
    if isinstance(metadata, NotChecked):
        yield f"Metadata was not checked: {metadata.reason}."
        return
    if metadata.is_topic_lost:
        yield "The controllers no longer have the topic: it was lost, or somebody deleted it."
    elif metadata.lost:
        yield f"The quorum lost these metadata changes: {_ranges_text(metadata.lost)}."
    if metadata.not_judged is not None:
        yield f"Could not read the metadata at the end: {metadata.not_judged}."
    yield (
        f"{format_count(metadata.acknowledged, 'metadata change')} acknowledged, "
        f"{len(metadata.lost):,} lost, {format_count(metadata.stale_reads, 'stale read')}."
    )


def _replicas(results: Sequence[PartitionResult]) -> Iterator[tuple[PartitionResult, Replica]]:
    return ((result, replica) for result in results for replica in result.replicas)


def _replica_problems(results: Sequence[PartitionResult]) -> Iterator[str]:
    faults = []
    not_read = []
    for result, replica in _replicas(results):
        partition = result.partition
        broker = f"broker-{replica.broker_id}"
        if replica.fault is not None:
            faults.append(
                (partition, f"{broker} {_FAULTS[replica.fault]}{_fault_outcome(replica)}")
            )
        if replica.state is ReplicaState.UNREAD and isinstance(result.outcome, NotJudged):
            not_read.append((partition, broker))  # The partition's own line gives the reason.
        elif replica.state in _WHY_NOT_READ:
            not_read.append((partition, f"{broker}, which {_WHY_NOT_READ[replica.state]}"))
    for names, fault in by_reason(faults):
        yield f"In {names}, {fault}."
    for names, broker in by_reason(not_read):
        yield f"Did not read {names} on {broker}."


def _fault_outcome(replica: Replica) -> str:
    """What became of a replica after its fault."""
    if replica.violates:
        return ", and stayed in the ISR"
    if replica.state is ReplicaState.INTACT:
        return ". Its copy was intact when it was read again"
    if replica.state is ReplicaState.OUT_OF_SYNC:
        return ". The cluster has removed it from the ISR"
    return ""


def _problems(results: Sequence[PartitionResult]) -> Iterator[str]:
    not_judged = []
    for result in results:
        if isinstance(result.outcome, NotJudged):
            not_judged.append((result.partition, result.outcome.reason))
        elif anomalies := describe_findings(result.outcome):
            yield f"Partition {result.partition}: {anomalies}."
    for names, reason in by_reason(not_judged):
        yield f"Could not judge {names}: {reason}."
    if silent := [result.partition for result in results if not result.history.acknowledged]:
        yield f"No record was acknowledged in {partition_names(silent)}."


def describe_findings(findings: Findings) -> str:
    """List a partition's lost, duplicated and reordered records. Empty if it has none."""
    parts = []
    if findings.lost:
        parts.append(
            f"{len(findings.lost):,} lost ({_ranges_text(findings.lost)}), "
            f"of which {findings.lost_after_consumed:,} had already been consumed"
        )
    if findings.duplicated:
        parts.append(f"{findings.duplicated:,} duplicated")
    if findings.reordered:
        parts.append(f"{findings.reordered:,} reordered")
    return "; ".join(parts)


def _ranges_text(numbers: NumberSet) -> str:
    ranges = [
        f"#{span[0]}" if len(span) == 1 else f"#{span[0]} to #{span[-1]}" for span in numbers.ranges
    ]
    return join_names(ranges, at_most=RANGES_SHOWN_MAX)


def describe_incidents(
    incidents: Iterable[Incident], name_controller: Callable[[int], str]
) -> Iterator[str]:
    """One sentence for each incident. Partitions that have stopped share one, and so do partitions
    that have resumed with the same leader."""
    stopped = []
    delays = []
    for incident in incidents:
        subject, interruption = incident
        if incident.is_delay:
            delays.append(incident)
        elif interruption.state is State.ENDED:
            yield _describe_ended_interruption(subject, interruption, name_controller)
        elif isinstance(subject, int):
            stopped.append(subject)
        else:
            yield "The quorum stopped answering."
    if delays:
        partitions = sorted({int(incident.subject) for incident in delays})
        longest = _seconds(max(incident.interruption.duration_ms for incident in delays))
        duration = longest if len(delays) == 1 else f"up to {longest}"
        names = partition_names(partitions).capitalize()
        yield f"{names} accepted no writes for {duration}, and resumed with the same leader."
    if stopped:
        yield f"{partition_names(stopped).capitalize()} stopped accepting writes."


def sum_up_pauses(pauses: Sequence[Incident]) -> str:
    """One sentence for any number of pauses that ended without a leader change."""
    longest = _seconds(max(pause.interruption.duration_ms for pause in pauses))
    return (
        f"{format_count(len(pauses), 'more pause')} of up to {longest} ended without a leader "
        f"change, in {_subject_names({pause.subject for pause in pauses})}."
    )


def _subject_names(subjects: Collection[Subject]) -> str:
    partitions = sorted(subject for subject in subjects if isinstance(subject, int))
    names = ["the quorum"] if QUORUM in subjects else []
    if partitions:
        names.append(partition_names(partitions))
    return " and ".join(names)


def _describe_ended_interruption(
    subject: Subject, interruption: Interruption, name_controller: Callable[[int], str]
) -> str:
    duration = _seconds(interruption.duration_ms)
    if subject == QUORUM:
        sentence = f"The quorum did not answer for {duration}"
        name = name_controller
    else:
        sentence = f"Partition {subject} accepted no writes for {duration}"
        name = "broker-{}".format
    if (change := interruption.leader_change) is not None:
        sentence += f"; {name(change.new_id)} took over from {name(change.old_id)}"
    return f"{sentence}."


def by_reason(problems: Iterable[tuple[int, str]]) -> list[tuple[str, str]]:
    """Group (partition, reason) pairs into pairs such as ("partitions 0 and 3", reason)."""
    groups = defaultdict[str, list[int]](list)
    for partition, reason in problems:
        groups[reason].append(partition)
    return [(partition_names(partitions), reason) for reason, partitions in groups.items()]


def partition_names(partitions: Sequence[int]) -> str:
    """For example, "partition 0" or "partitions 0 and 3"."""
    noun = "partition" if len(partitions) == 1 else "partitions"
    return f"{noun} {join_names([str(partition) for partition in partitions])}"


def _seconds(duration_ms: int) -> str:
    return f"{duration_ms / 1_000:.2f} s"


def as_json(report: Report) -> dict[str, Any]:
    """The report with the keys that docs/how-to/verify-a-failover.md lists."""
    incidents = sorted(report.incidents, key=lambda incident: incident.interruption.start_ms)
    return {
        "verdict": report.verdict.value,
        "topic": report.topic,
        "acks": report.acks.value,
        **_totals(report.partitions)._asdict(),
        "longest_quorum_pause_ms": report.longest_quorum_pause_ms,
        "partitions": [_partition_json(result) for result in report.partitions],
        "metadata": _metadata_json(report.metadata),
        "interruptions": [
            {"partition": subject, **_interruption_json(interruption)}
            for subject, interruption in incidents
            if subject != QUORUM
        ],
        "quorum_outages": [
            _interruption_json(interruption)
            for subject, interruption in incidents
            if subject == QUORUM
        ],
        "omitted_interruptions": report.omitted_incident_count,
    }


def _metadata_json(metadata: MetadataFindings | NotChecked) -> dict[str, Any]:
    if isinstance(metadata, NotChecked):
        unknown = ("acknowledged", "lost", "lost_ranges", "stale_reads", "topic_lost", "not_judged")
        return {**dict.fromkeys(unknown), "not_checked": metadata.reason}
    return {
        "acknowledged": metadata.acknowledged,
        "lost": len(metadata.lost),
        "lost_ranges": _ranges_json(metadata.lost),
        "stale_reads": metadata.stale_reads,
        "topic_lost": metadata.is_topic_lost,
        "not_judged": metadata.not_judged,
        "not_checked": None,
    }


def _ranges_json(numbers: NumberSet) -> list[list[int]]:
    return [[span[0], span[-1]] for span in numbers.ranges]


def _partition_json(result: PartitionResult) -> dict[str, Any]:
    replicas = [
        {"broker": replica.broker_id, "state": replica.state, "fault": replica.fault}
        for replica in result.replicas
    ]
    fields = {"partition": result.partition, **_totals([result])._asdict(), "replicas": replicas}
    if isinstance(result.outcome, NotJudged):
        unknown = (
            "lost",
            "lost_after_consumed",
            "duplicated",
            "resent",
            "reordered",
            "lost_ranges",
        )
        return {**fields, **dict.fromkeys(unknown), "not_judged": result.outcome.reason}
    return {**fields, "lost_ranges": _ranges_json(result.outcome.lost), "not_judged": None}


def _interruption_json(interruption: Interruption) -> dict[str, Any]:
    change = interruption.leader_change
    return {
        "state": interruption.state.value,
        "start_ms": interruption.start_ms,
        "duration_ms": interruption.duration_ms,
        "leader_change": None if change is None else change._asdict(),
    }
