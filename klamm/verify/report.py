"""The results of a check, as text and as JSON."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from klamm.common.prose import listed
from klamm.verify.availability import Interruption, State
from klamm.verify.verdict import Acks, Findings, NotJudged, PartitionResult, Verdict, decide

QUORUM: Final = "quorum"

Subject = int | Literal["quorum"]
"""A partition's index, or the controller quorum."""

RANGES_SHOWN_MAX = 3
"""How many ranges of lost records the text lists for a partition. The JSON lists all of them."""


class Incident(NamedTuple):
    """An interruption, together with what was interrupted."""

    subject: Subject
    interruption: Interruption


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    topic: str
    acks: Acks
    partitions: Sequence[PartitionResult]
    incidents: Sequence[Incident]
    longest_quorum_pause_ms: int | None
    """None if the quorum was not probed."""

    @property
    def verdict(self) -> Verdict:
        return decide(self.partitions, self.acks)


class _Totals(NamedTuple):
    """The figures of some partitions. Only judged partitions contribute violations."""

    sent: int
    acknowledged: int
    consumed: int
    lost: int
    lost_after_consumed: int
    duplicated: int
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
        reordered=sum(findings.reordered for findings in judged),
        longest_pause_ms=max(result.longest_pause_ms for result in results),
    )


def summary(report: Report) -> list[str]:
    """The lines of the final report. The last one is the verdict."""
    totals = _totals(report.partitions)
    pauses = f"Longest pause: {_seconds(totals.longest_pause_ms)} for writes"
    if report.longest_quorum_pause_ms is not None:
        pauses += f", {_seconds(report.longest_quorum_pause_ms)} for the quorum"
    lines = list(_problems(report.partitions))
    if totals.acknowledged:
        lines.append(f"{pauses}.")
    ongoing = [
        each.subject for each in report.incidents if each.interruption.state is State.ONGOING
    ]
    if stalled := [subject for subject in ongoing if isinstance(subject, int)]:
        lines.append(f"Writes to {partition_names(stalled)} had not resumed when the check ended.")
    if QUORUM in ongoing:
        lines.append("The quorum was still not answering when the check ended.")
    if report.acks is Acks.LEADER and (totals.duplicated or totals.reordered):
        lines.append("With acks=1, duplicated and reordered records do not fail the check.")

    judged = sum(isinstance(result.outcome, Findings) for result in report.partitions)
    counts = (
        f"{totals.lost:,} lost, {totals.duplicated:,} duplicated, {totals.reordered:,} reordered"
    )
    if judged == 0:
        counts = "but no partition could be judged"
    elif judged < len(report.partitions):
        counts += f"; only {judged} of {len(report.partitions)} partitions could be judged"
    verdict = report.verdict.name
    return [*lines, f"{verdict}: {totals.acknowledged:,} records acknowledged, {counts}."]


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
        ranges = [
            f"#{span[0]}" if len(span) == 1 else f"#{span[0]} to #{span[-1]}"
            for span in findings.lost.ranges
        ]
        parts.append(
            f"{len(findings.lost):,} lost ({listed(ranges, at_most=RANGES_SHOWN_MAX)}), "
            f"of which {findings.lost_after_consumed:,} had already been consumed"
        )
    if findings.duplicated:
        parts.append(f"{findings.duplicated:,} duplicated")
    if findings.reordered:
        parts.append(f"{findings.reordered:,} reordered")
    return "; ".join(parts)


def describe_incidents(incidents: Iterable[Incident]) -> Iterator[str]:
    """One sentence for each incident, except that partitions that have stopped share one."""
    stopped = []
    for subject, interruption in incidents:
        if interruption.state is State.ENDED:
            yield _describe_ended(subject, interruption)
        elif isinstance(subject, int):
            stopped.append(subject)
        else:
            yield "The quorum stopped answering."
    if stopped:
        yield f"{partition_names(stopped).capitalize()} stopped accepting writes."


def _describe_ended(subject: Subject, interruption: Interruption) -> str:
    duration = _seconds(interruption.duration_ms)
    if subject == QUORUM:
        sentence = f"The quorum did not answer for {duration}"
        role = "controller"
    else:
        sentence = f"Partition {subject} accepted no writes for {duration}"
        role = "broker"
    if (change := interruption.leader_change) is not None:
        sentence += f"; {role} {change.new_id} took over from {role} {change.old_id}"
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
    return f"{noun} {listed([str(partition) for partition in partitions])}"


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
    }


def _partition_json(result: PartitionResult) -> dict[str, Any]:
    shown = {"partition": result.partition, **_totals([result])._asdict()}
    if isinstance(result.outcome, NotJudged):
        unknown = ("lost", "lost_after_consumed", "duplicated", "reordered", "lost_ranges")
        return {**shown, **dict.fromkeys(unknown), "not_judged": result.outcome.reason}
    ranges = [[span[0], span[-1]] for span in result.outcome.lost.ranges]
    return {**shown, "lost_ranges": ranges, "not_judged": None}


def _interruption_json(interruption: Interruption) -> dict[str, Any]:
    change = interruption.leader_change
    return {
        "state": interruption.state.value,
        "start_ms": interruption.start_ms,
        "duration_ms": interruption.duration_ms,
        "leader_change": None if change is None else change._asdict(),
    }
