"""How a final read is judged, and how the result is reported."""

import pickle
from dataclasses import replace

import pytest

from klamm_tools.verify.availability import Interruption, LeaderChange, State
from klamm_tools.verify.incident_log import INCIDENTS_MAX, IncidentLog
from klamm_tools.verify.metadata_history import MetadataFindings, NotChecked
from klamm_tools.verify.number_set import NumberSet
from klamm_tools.verify.replicas import Replica, ReplicaFault, ReplicaState
from klamm_tools.verify.report import QUORUM, Incident, Report, as_json, describe_incidents, summary
from klamm_tools.verify.verdict import Acks, Audit, History, NotJudged, PartitionResult

METADATA = MetadataFindings(
    acknowledged=9, lost=NumberSet(), stale_reads=0, is_topic_lost=False, not_judged=None
)
METADATA_LINE = "9 metadata changes acknowledged, 0 lost, 0 stale reads."


def partition(acknowledged: str, consumed: str, log: str | None) -> PartitionResult:
    """Each digit is a record's number. A space in the log begins a new producer epoch. Without a
    log, the partition is not judged."""
    history = History(sent=10)
    for digit in acknowledged:
        history.acknowledged.add(int(digit))
    for digit in consumed:
        history.consumed.add(int(digit))
    audit = Audit(history)
    for epoch, digits in enumerate((log or "").split()):
        audit.read(map(int, digits), epoch)
    outcome = NotJudged("There is no leader") if log is None else audit.findings()
    return PartitionResult(
        partition=0, history=history, outcome=outcome, replicas=(), longest_pause_ms=1_500
    )


def report(*partitions: PartitionResult, acks: Acks = Acks.ALL) -> Report:
    return Report(
        topic="t",
        acks=acks,
        partitions=partitions,
        metadata=METADATA,
        incidents=[],
        longest_quorum_pause_ms=None,
    )


@pytest.mark.parametrize(
    ("acknowledged", "consumed", "log", "counts", "with_all", "with_one"),
    [
        ("012", "01", "012", (0, 0, 0), "passed", "passed"),
        # A write with an unknown outcome may be present, absent, or late.
        ("02", "0", "012", (0, 0, 0), "passed", "passed"),
        ("02", "0", "02", (0, 0, 0), "passed", "passed"),
        ("02", "0", "021", (0, 0, 0), "passed", "passed"),
        # Once it has been consumed, it has to stay.
        ("02", "01", "02", (1, 0, 0), "failed", "failed"),
        ("", "0", "", (1, 0, 0), "failed", "failed"),
        # Acknowledged records are missing at the start, in the middle, and at the end.
        ("01234", "", "13", (3, 0, 0), "failed", "failed"),
        # Only idempotence rules out duplicates and reordering.
        ("012", "", "01012", (0, 2, 0), "failed", "passed"),
        ("0", "", "011", (0, 1, 0), "failed", "passed"),
        ("012", "", "021", (0, 0, 1), "failed", "passed"),
        # But it does so only within one producer epoch.
        ("012", "", "01 12", (0, 0, 0), "passed", "passed"),
        ("012", "", "01 112", (0, 1, 0), "failed", "passed"),
        # These prove nothing.
        ("", "0", "0", (0, 0, 0), "inconclusive", "inconclusive"),
        ("012", "012", None, (None, None, None), "inconclusive", "inconclusive"),
    ],
)
def test_one_partition(
    acknowledged: str, consumed: str, log: str | None, counts: object, with_all: str, with_one: str
) -> None:
    result = partition(acknowledged, consumed, log)
    (shown,) = as_json(report(result))["partitions"]
    assert (shown["lost"], shown["duplicated"], shown["reordered"]) == counts
    assert report(result).verdict == with_all
    assert report(result, acks=Acks.LEADER).verdict == with_one


def test_the_worst_partition_decides() -> None:
    intact = partition("0", "0", "0")
    offline = partition("0", "0", None)
    truncated = partition("0", "0", "")
    assert report(offline, intact).verdict == "inconclusive"
    assert report(offline, truncated, offline, intact).verdict == "failed"


def test_the_summary_names_the_lost_records() -> None:
    assert summary(report(partition("0123456", "012", "046"))) == [
        "Partition 0: 4 lost (#1 to #3 and #5), of which 2 had already been consumed.",
        "Longest pause: 1.50 s for writes.",
        METADATA_LINE,
        "FAILED: 7 records acknowledged, 4 lost, 0 duplicated, 0 reordered.",
    ]


def test_an_unknown_loss_is_not_reported_as_zero() -> None:
    offline = partition("01", "", None)
    assert summary(report(offline)) == [
        "Could not judge partition 0: There is no leader.",
        "Longest pause: 1.50 s for writes.",
        METADATA_LINE,
        "INCONCLUSIVE: 2 records acknowledged, but no partition could be judged.",
    ]
    verdict = summary(report(offline, partition("0", "", "0")))[-1]
    assert verdict.endswith("only 1 of 2 partitions could be judged.")


def test_the_summary_says_which_pauses_never_ended() -> None:
    ongoing = Interruption(state=State.ONGOING, start_ms=0, duration_ms=1_500)
    incidents = [Incident(0, ongoing), Incident(QUORUM, ongoing)]
    assert summary(replace(report(partition("0", "", None)), incidents=incidents))[-4:-2] == [
        "Writes to partition 0 had not resumed when the check ended.",
        "The quorum was still not answering when the check ended.",
    ]


@pytest.mark.parametrize(
    ("metadata", "verdict", "line"),
    [
        (METADATA, "passed", METADATA_LINE),
        (NotChecked("No access"), "passed", "Metadata was not checked: No access."),
        (
            replace(METADATA, lost=NumberSet([range(5, 8)])),
            "failed",
            "The quorum lost these metadata changes: #5 to #7.",
        ),
        (
            replace(METADATA, stale_reads=2, not_judged="No majority"),
            "failed",
            "9 metadata changes acknowledged, 0 lost, 2 stale reads.",
        ),
        (
            replace(METADATA, is_topic_lost=True),
            "failed",
            "The controllers no longer have the topic: it was lost, or somebody deleted it.",
        ),
        (
            replace(METADATA, not_judged="No majority"),
            "inconclusive",
            "Could not read the metadata at the end: No majority.",
        ),
        (
            replace(METADATA, acknowledged=0),
            "inconclusive",
            "0 metadata changes acknowledged, 0 lost, 0 stale reads.",
        ),
    ],
)
def test_the_metadata_counts_toward_the_verdict(
    metadata: MetadataFindings | NotChecked, verdict: str, line: str
) -> None:
    result = replace(report(partition("0", "0", "0")), metadata=metadata)
    assert result.verdict == verdict
    assert line in summary(result)
    assert ("The metadata" in summary(result)[-1]) == (verdict != "passed")


@pytest.mark.parametrize(
    ("replica", "verdict", "line"),
    [
        (
            Replica(broker_id=2, state=ReplicaState.DOWN),
            "passed",
            "Did not read partition 0 on broker-2, which is down.",
        ),
        (
            Replica(broker_id=2, state=ReplicaState.OUT_OF_SYNC, fault=ReplicaFault.DAMAGED),
            "passed",
            (
                "In partition 0, broker-2 served damaged records. "
                "The cluster has removed it from the ISR."
            ),
        ),
        (
            Replica(broker_id=2, state=ReplicaState.INTACT, fault=ReplicaFault.DAMAGED),
            "passed",
            (
                "In partition 0, broker-2 served damaged records. "
                "Its copy was intact when it was read again."
            ),
        ),
        (
            Replica(broker_id=2, state=ReplicaState.UNREAD),
            "inconclusive",
            (
                "Did not read partition 0 on broker-2, "
                "which is in sync but could not be read up to the marker."
            ),
        ),
        (
            Replica(broker_id=2, state=ReplicaState.DAMAGED, fault=ReplicaFault.DAMAGED),
            "inconclusive",
            "In partition 0, broker-2 served damaged records.",
        ),
        (
            Replica(
                broker_id=2,
                state=ReplicaState.DIFFERENT,
                fault=ReplicaFault.DIFFERENT,
                violates=True,
            ),
            "failed",
            "In partition 0, broker-2 served other records than the leader, and stayed in the ISR.",
        ),
    ],
)
def test_each_replica_counts_toward_the_verdict(replica: Replica, verdict: str, line: str) -> None:
    result = report(replace(partition("0", "0", "0"), replicas=[replica]))
    assert result.verdict == verdict
    assert summary(result)[0] == line
    assert ("An in-sync replica" in summary(result)[-1]) == (verdict != "passed")


def test_the_replicas_of_a_partition_that_was_not_judged_are_counted_and_named() -> None:
    replicas = [
        Replica(broker_id=1, state=ReplicaState.DAMAGED, fault=ReplicaFault.DAMAGED),
        Replica(broker_id=2, state=ReplicaState.UNREAD),
        Replica(broker_id=3, state=ReplicaState.DOWN),
    ]
    lines = summary(report(replace(partition("0", "0", None), replicas=replicas)))
    assert "Did not read partition 0 on broker-2." in lines
    assert "Did not read partition 0 on broker-3, which is down." in lines
    assert "0 of 3 replicas read and found intact." in lines


def test_pauses_without_a_leader_change_share_a_sentence() -> None:
    pause = Interruption(state=State.ENDED, start_ms=0, duration_ms=600)
    incidents = [
        Incident(0, pause),
        Incident(1, replace(pause, leader_change=LeaderChange(1, 2))),
        Incident(2, replace(pause, duration_ms=800)),
    ]
    assert list(describe_incidents(incidents, str)) == [
        "Partition 1 accepted no writes for 0.60 s; broker-2 took over from broker-1.",
        "Partitions 0 and 2 accepted no writes for up to 0.80 s, and resumed with the same leader.",
    ]


def test_the_report_repeats_the_failovers_however_many_pauses_followed() -> None:
    pause = Interruption(state=State.ENDED, start_ms=0, duration_ms=600)
    log = IncidentLog()
    log.extend(
        [
            Incident(QUORUM, replace(pause, leader_change=LeaderChange(1, 3))),
            Incident(2, replace(pause, leader_change=LeaderChange(1, 2))),
            Incident(0, replace(pause, leader_change=LeaderChange(1, 3))),
            *[Incident(0, pause)] * (INCIDENTS_MAX + 7),
        ]
    )
    result = replace(
        report(partition("0", "0", "0")),
        incidents=log.kept,
        omitted_incident_count=log.omitted_count,
    )
    assert summary(result)[:2] == [
        "Failover: controller-3 took over from controller-1 in the quorum.",
        "Failover: broker-2 and broker-3 took over from broker-1 in partitions 0 and 2.",
    ]
    assert as_json(result)["omitted_interruptions"] == 7


def test_memory_does_not_grow_with_the_number_of_records() -> None:
    def size_after(count: int) -> int:
        history = History()
        for number in range(count):
            history.acknowledged.add(number)
            history.consumed.add(number)
        audit = Audit(history)
        audit.read(range(count), 0)
        return len(pickle.dumps(audit))

    assert size_after(3_000) == size_after(300)


def test_records_that_the_client_has_resent_in_a_new_epoch_are_reported() -> None:
    resent = report(partition("0123", "", "012 123"))
    assert as_json(resent)["resent"] == 2
    assert any(line.startswith("librdkafka resent 2 of") for line in summary(resent))
