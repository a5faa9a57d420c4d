"""The three answers of `klamm status` and the console, with their severities and their words."""

from dataclasses import replace
from typing import Any

import pytest

from klamm.quorum_status.status import combine
from klamm.quorum_status.survey import OwnView, Survey
from klamm.v1 import metadata_pb2 as pb
from klamm_tools.admin_client import health_wording
from klamm_tools.admin_client.health import assess
from tests.unit.klamm.quorum_status.views import VOTERS, follower, leader, leaderless


def cluster(*fenced: int, partition_count: int = 6, **counts: Any) -> pb.DescribeClusterResponse:
    """A cluster with the brokers 4, 5 and 6."""
    response = pb.DescribeClusterResponse(partition_count=partition_count, **counts)
    for broker_id in (4, 5, 6):
        state = pb.BROKER_STATE_FENCED if broker_id in fenced else pb.BROKER_STATE_ACTIVE
        response.brokers.add(broker_id=broker_id, state=state, replica_count=partition_count)
    return response


HEALTHY = cluster(writable_partition_counts={1: 5, 2: 1})


def answers(description: pb.DescribeClusterResponse | None, *views: OwnView) -> list[str]:
    quorum = combine(Survey(views))
    verdict = health_wording.to_json(assess(quorum, description), quorum)
    return [f"{row['severity']}: {row['headline']}. {row['detail']}" for row in verdict.values()]


@pytest.mark.parametrize(
    ("description", "writes", "tolerance"),
    [
        pytest.param(
            HEALTHY,
            "ok: Yes. Writes with acks=all should work on all 6 partitions.",
            "ok: Yes: 1 controller and 1 broker. All replicas are in sync.",
            id="healthy",
        ),
        pytest.param(
            cluster(4, writable_partition_counts={0: 6}, under_replicated_partition_count=6),
            "ok: Yes. Writes with acks=all should work on all 6 partitions.",
            "warning: It can lose only 1 controller. 6 partitions have no in-sync replica to "
            "spare. Bring back broker-4.",
            id="one dead broker",
        ),
        pytest.param(
            cluster(4, under_min_isr_partition_count=6, missing_broker_ids=[4, 5]),
            "outage: No. Writes with acks=all are expected to fail on all 6 partitions: 6 have "
            "too few in-sync replicas. Bring back broker-4. Replicas on broker-5 have yet to catch "
            "up.",
            "warning: No. Writes are already unavailable.",
            id="below the minimum ISR",
        ),
        pytest.param(
            cluster(
                offline_partition_count=1, missing_broker_ids=[9], writable_partition_counts={1: 5}
            ),
            "outage: Partly. Writes with acks=all are expected to fail on 1 of 6 partitions: 1 has "
            "no leader. Bring back broker-9. See `klamm topics describe --unavailable-partitions`.",
            "warning: It can lose only 1 controller. ",
            id="the only replica is on an unregistered broker",
        ),
        pytest.param(
            cluster(4, 5, 6, partition_count=0),
            "outage: No. No broker is active. Bring back broker-4, broker-5 and broker-6.",
            "warning: No. Writes are already unavailable.",
            id="no topics and no brokers",
        ),
        pytest.param(
            None,
            "unknown: Unknown. The active controller has not described the partitions.",
            "unknown: Unknown. ",
            id="no description",
        ),
    ],
)
def test_failed_brokers(
    description: pb.DescribeClusterResponse | None, writes: str, tolerance: str
) -> None:
    metadata = "ok: Yes. The active controller is controller-1, in epoch 2."
    assert answers(description, leader(1)) == [metadata, writes, tolerance]


@pytest.mark.parametrize(
    ("task", "severity", "writes"),
    [
        ("ElectLeaders", "warning", "ok: Yes."),
        ("FenceBroker", "outage", "unknown: Unknown. The active controller cannot fail over"),
        ("ContinueFailover", "outage", "unknown: Unknown. The active controller cannot fail over"),
    ],
)
def test_a_failing_task_is_reported(task: str, severity: str, writes: str) -> None:
    view = leader(1)
    assert view.description is not None
    view.description.responder_failing_tasks.append(task)
    verdict = answers(HEALTHY, view)
    assert verdict[0].startswith(f"{severity}: Yes.")
    assert f"But its periodic task {task} keeps failing." in verdict[0]
    assert verdict[1].startswith(writes)


@pytest.mark.parametrize(
    ("description", "writes", "tolerance"),
    [
        pytest.param(
            HEALTHY,
            "unknown: Unknown. broker-5 and broker-6 have stopped responding, and will be fenced "
            "unless they return. Writes may stall until then.",
            "unknown: Unknown.",
            id="the metadata looks healthy",
        ),
        pytest.param(
            cluster(5, under_min_isr_partition_count=1, missing_broker_ids=[5]),
            "outage: Partly. Writes with acks=all are expected to fail on 1 of 6 partitions: 1 has "
            "too few in-sync replicas. broker-6 has stopped responding, and will be fenced unless "
            "it returns. Bring back broker-5.",
            "warning: It can lose only 1 controller.",
            id="a known outage stays one",
        ),
        pytest.param(
            cluster(5, 6, writable_partition_counts={0: 6}),
            "ok: Yes. Writes with acks=all should work on all 6 partitions.",
            "warning: It can lose only 1 controller.",
            id="they were fenced in the meantime",
        ),
    ],
)
def test_unresponsive_brokers(
    description: pb.DescribeClusterResponse, writes: str, tolerance: str
) -> None:
    view = leader(1)
    assert view.description is not None
    view.description.responder_unresponsive_broker_ids.extend([5, 6])
    verdict = answers(description, view)
    assert verdict[1] == writes
    assert verdict[2].startswith(tolerance)


@pytest.mark.parametrize(
    ("description", "stuck_ids", "writes"),
    [
        pytest.param(
            cluster(),
            [5, 6],
            "unknown: Unknown. The metadata of broker-5 is stuck, so writes to the partitions that "
            "it leads may fail. Look for the reason in its log.",
            id="a leader",
        ),
        pytest.param(
            cluster(offline_partition_count=6),
            [4, 5],
            "The metadata of broker-4 and broker-5 is stuck, so writes to the partitions that they",
            id="during an outage",
        ),
        pytest.param(cluster(), [6], "ok: Yes.", id="it leads nothing"),
        pytest.param(cluster(5), [5], "ok: Yes.", id="it was fenced in the meantime"),
    ],
)
def test_brokers_whose_metadata_is_stuck(
    description: pb.DescribeClusterResponse, stuck_ids: list[int], writes: str
) -> None:
    for broker in description.brokers[:2]:
        broker.leader_count = 3
    view = leader(1)
    assert view.description is not None
    view.description.responder_stuck_broker_ids.extend(stuck_ids)
    assert writes in answers(description, view)[1]


def test_a_failed_standby_is_a_warning() -> None:
    *_, tolerance = answers(HEALTHY, leader(1, hears=(2,)))
    assert tolerance.startswith("warning: It can lose only 1 broker.")
    assert tolerance.endswith("Bring back controller-3.")


@pytest.mark.parametrize(
    "view", [leaderless(3), follower(3, 2, is_confirmed=False), follower(3, 1)]
)
def test_a_running_voter_is_not_to_be_brought_back(view: OwnView) -> None:
    """After an election, it takes a moment to find the new leader and to fetch from it."""
    *_, tolerance = answers(HEALTHY, leader(1, hears=(2,)), view)
    assert tolerance.startswith("warning")
    assert "controller-3 is running, but is not in contact" in tolerance
    assert "Bring back" not in tolerance


def test_the_broker_to_bring_back_is_the_one_that_the_partitions_lack() -> None:
    description = cluster(
        4,
        writable_partition_counts={0: 1, 1: 5},
        under_replicated_partition_count=1,
        unregistered_replica_counts={3: 1},
    )
    description.brokers[0].replica_count = 0
    assert answers(description, leader(1))[2] == (
        "warning: It can lose only 1 controller. 1 partition has no in-sync replica to spare. "
        "Bring back broker-3. broker-3 has replicas, but is not registered: restart it, or run "
        "`klamm reassign --away-from 3`. broker-4 is not active, but no partition needs it. If a "
        "broker is gone for good, see `kafka-cluster unregister --help`."
    )


def test_an_unknown_number_of_spare_controllers_is_not_zero() -> None:
    *_, tolerance = answers(HEALTHY, follower(2, 1), follower(3, 1))
    assert tolerance.startswith("unknown: It can lose 1 broker. How many controllers may fail is")


def test_a_voter_whose_address_is_reused_should_be_removed() -> None:
    successor = replace(follower(4, leader_id=1), address=VOTERS[3])
    *_, tolerance = answers(HEALTHY, leader(1, hears=(2,)), successor)
    assert tolerance.startswith("warning")
    assert tolerance.endswith("run `klamm quorum remove --id 3`.")
    assert "Bring back" not in tolerance


@pytest.mark.parametrize(
    ("views", "expected"),
    [
        (
            [leaderless(1, 2, 3)],
            (
                "outage: No. The controllers that respond cannot reach a majority. "
                "Bring back controller-2 or controller-3."
            ),
        ),
        ([leaderless(1, 3), leaderless(2, 3)], "outage: No. The quorum has not elected a leader"),
        ([leader(1, is_confirmed=False)], "unknown: Unknown. No majority confirms"),
        ([], "unknown: Unknown. No active controller can be reached."),
    ],
)
def test_stale_isrs_never_count_as_writable(views: list[OwnView], expected: str) -> None:
    metadata, writes, tolerance = answers(HEALTHY, *views)
    assert metadata.startswith(expected)
    assert writes.startswith("unknown: Unknown.")
    assert not tolerance.startswith("ok")


def test_uneven_leadership_is_mentioned_once_all_replicas_are_back() -> None:
    uneven = cluster(non_preferred_leader_count=4)
    quorum = combine(Survey((leader(1),)))
    (note,) = health_wording.imbalance(uneven, quorum)
    assert note.startswith("4 partitions have a leader other than")
    assert "leadership is rebalanced every 5 minutes" in note
    uneven.under_replicated_partition_count = 1
    assert health_wording.imbalance(uneven, quorum) == []
    assert health_wording.imbalance(HEALTHY, quorum) == []


def test_no_rebalance_is_promised_to_a_broker_that_has_resigned() -> None:
    view = leader(1)
    assert view.description is not None
    view.description.responder_resigned_broker_ids.extend([4, 6])
    uneven = cluster(non_preferred_leader_count=4)
    assert health_wording.imbalance(uneven, combine(Survey((view,)))) == [
        (
            "4 partitions have a leader other than the preferred replica. Automatic rebalancing "
            "skips broker-4 and broker-6, which resigned after being cut off from other brokers. "
            "Once the network is repaired, see `kafka-leader-election --help`."
        )
    ]


@pytest.mark.parametrize(
    ("out_of_sync_count", "ending"),
    [
        (0, "All replicas are in sync. But pair has no more replicas than min.insync.replicas."),
        (1, "1 partition has no in-sync replica to spare."),
    ],
)
def test_a_topic_with_too_few_replicas_is_named(out_of_sync_count: int, ending: str) -> None:
    topics = [
        pb.Topic(name=name, min_insync_replicas=2, partitions=[pb.Partition(replicas=replicas)])
        for name, replicas in (("pair", [4, 5]), ("triple", [4, 5, 6]))
    ]
    description = cluster(
        writable_partition_counts={0: 1, 1: 5}, under_replicated_partition_count=out_of_sync_count
    )
    quorum = combine(Survey((leader(1),)))
    verdict = health_wording.to_json(assess(quorum, description, topics), quorum)
    assert verdict["tolerance"]["detail"].endswith(ending)


@pytest.mark.parametrize(
    ("examined_count", "ending"),
    [
        (0, "All replicas are in sync. To list those partitions, run {}."),
        (1, "min.insync.replicas. Other topics have 4 more such partitions; see {}."),
    ],
)
def test_a_partial_list_of_fragile_topics_says_so(examined_count: int, ending: str) -> None:
    pair = pb.Topic(name="pair", min_insync_replicas=2, partitions=[pb.Partition(replicas=[4, 5])])
    description = cluster(writable_partition_counts={0: 5, 1: 1})
    quorum = combine(Survey((leader(1),)))
    verdict = health_wording.to_json(assess(quorum, description, [pair] * examined_count), quorum)
    command = "`klamm topics describe --at-min-isr-partitions`"
    assert verdict["tolerance"]["detail"].endswith(ending.format(command))
    assert verdict["tolerance"]["unlisted_fragile_partitions"] == 5 - examined_count
