"""The time line of the page: which marks there are, and how they are grouped into failovers."""

import pytest

from klamm.admin_client.changes import NodeEvent, NodeEventKind
from klamm.admin_client.history import History
from klamm.common.quorum.event_codec import loss_to_wire
from klamm.common.quorum.events import LossReason
from klamm.http import failovers
from klamm.http.failovers import GAP_MS, STEPS_MAX, WAITING_GAP_MS, Kind, Lane, Mark
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2 as records
from tests.unit.klamm.admin_client.events import ID, broker, changed, created, started, told


def leaders(leader: int, *partitions: int) -> records.MetadataRecord:
    return changed(*(records.PartitionChange(partition=n, leader=leader) for n in partitions))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("principal", "name", "written", "expected"),
    [
        (
            "Controller:7",
            "FenceBroker",
            [leaders(1, 0), leaders(3, 1, 2, 3), broker(2, fenced=True)],
            [
                ("broker-2", Kind.FENCING, "fenced: connection lost"),
                ("broker-1", Kind.LEADERS, "takes over orders-0"),
                ("broker-3", Kind.LEADERS, "takes over 3 partitions"),
            ],
        ),
        (
            "Controller:7",
            "FenceSilentBroker",
            [leaders(-1, 0, 1), broker(2, fenced=True)],
            [
                ("broker-2", Kind.FENCING, "fenced: no heartbeats"),
                ("broker-2", Kind.OFFLINE, "no leader for orders-0, orders-1"),
            ],
        ),
        (
            "Broker:2",
            "FenceBroker",
            [broker(2, fenced=True)],
            [("broker-2", Kind.FENCING, "fenced")],
        ),
        ("Broker:2", "RegisterBroker", [started(2)], [("broker-2", Kind.START, "registered")]),
        (
            "Broker:2",
            "UnfenceBroker",
            [broker(2, fenced=False)],
            [("broker-2", Kind.UNFENCING, "unfenced")],
        ),
        ("User:alice", "CreateTopics", created("audit", bytes(16), 1), []),
    ],
)
def test_the_marks_of_a_decision(
    principal: str,
    name: str,
    written: list[records.MetadataRecord],
    expected: list[tuple[str, Kind, str]],
) -> None:
    orders = "User:alice", "CreateTopics", created("orders", ID, 2, 2, 2, 2)
    decision = told(History(), orders, (principal, name, written))
    assert list(failovers.of_decision(decision)) == [Mark(2_000, *mark) for mark in expected]


@pytest.mark.parametrize(
    ("leader_by_offset", "kind", "text"),
    [
        ({0: 3}, Kind.FIRST_ELECTION, "elected"),
        ({90: 3}, Kind.ELECTION, "elected"),  # The log before it is compacted.
        ({0: 3, 90: 3}, Kind.ELECTION, "elected"),
        ({0: 1, 90: 3}, Kind.ELECTION, "elected in place of controller-1"),
    ],
)
def test_the_mark_of_an_election(leader_by_offset: dict[int, int], kind: Kind, text: str) -> None:
    *_, decision = History().decisions(
        pb.WatchEvent(offset=offset, leader_change=records.LeaderChangeRecord(leader_id=leader))
        for offset, leader in leader_by_offset.items()
    )
    assert list(failovers.of_decision(decision)) == [Mark(0, "controller-3", kind, text)]


def elections(*changes: records.LeaderChangeRecord) -> list[Mark]:
    """The marks of a log in which controller-1 is the first leader, and these follow every 10 s."""
    decisions = History().decisions(
        pb.WatchEvent(offset=at, timestamp_ms=10_000 * at, leader_change=change)
        for at, change in enumerate([records.LeaderChangeRecord(leader_id=1), *changes])
    )
    return [mark for decision in decisions for mark in failovers.of_decision(decision)]


def succession(
    previous: int, leader: int, cause: LossReason, voter: int = 3
) -> records.LeaderChangeRecord:
    return records.LeaderChangeRecord(
        leader_id=leader,
        granting_voters=[leader, voter],
        cause=loss_to_wire(cause),
        previous_leader_id=previous,
        last_heard_ms_ago=142,
    )


@pytest.mark.parametrize(
    ("cause", "words", "is_gone"),
    [
        (LossReason.CONNECTION_CLOSED, "the connection to it closed", True),
        (LossReason.PINGS_ENDED, "it fell silent, and its pings ended", True),
        (LossReason.TRANSFER, "it transferred its leadership", False),
    ],
)
def test_the_log_alone_tells_failovers_apart(cause: LossReason, words: str, is_gone: bool) -> None:
    (failover,) = failovers.group(elections(succession(1, 2, cause)))
    election = failover.steps[-1]
    text = f"elected in place of controller-1: {words}"
    assert election.marks == {"controller-2": [(Kind.ELECTION, text)]}
    assert failover.replaced_ms == ({"controller-1": 142} if is_gone else {})
    assert election.lanes.get("controller-1") == (Lane.UNHEARD if is_gone else None)


def test_a_lost_leader_is_back_when_it_votes() -> None:
    marks = elections(
        succession(1, 2, LossReason.CONNECTION_CLOSED),
        succession(2, 3, LossReason.TRANSFER, voter=2),
        succession(3, 2, LossReason.TRANSFER, voter=1),
    )
    lanes = [failover.steps[-1].lanes.get("controller-1") for failover in failovers.group(marks)]
    assert lanes == [Lane.UNHEARD, Lane.UNHEARD, None]


def test_the_time_of_a_known_failure_is_preferred() -> None:
    killed = Mark(9_950, "controller-1", Kind.FAILURE, "killed")
    marks = [killed, *elections(succession(1, 2, LossReason.CONNECTION_CLOSED))]
    (failover,) = failovers.group(marks)
    assert (failover.at_ms, failover.replaced_ms) == (9_950, {"controller-1": 50})


def test_a_cause_is_not_given_to_another_leader() -> None:
    *_, mark = elections(succession(3, 2, LossReason.CONNECTION_CLOSED))
    assert mark.text == "elected in place of controller-1"


@pytest.mark.parametrize(
    ("what", "kind", "text"),
    [
        (NodeEventKind.KILLED, Kind.FAILURE, "killed"),
        (NodeEventKind.PAUSED, Kind.FAILURE, "paused"),
        (NodeEventKind.ENDED, Kind.FAILURE, "ended"),
        (NodeEventKind.STARTED, Kind.START, "started"),
        (NodeEventKind.RESUMED, Kind.START, "resumed"),
    ],
)
def test_the_mark_of_a_process(what: NodeEventKind, kind: Kind, text: str) -> None:
    assert failovers.of_process(NodeEvent(5, "broker-1", what)) == Mark(5, "broker-1", kind, text)


def after_start(story: str) -> list[Mark]:
    """The start of a cluster, whose active controller is controller-1, and then the marks of a text
    such as "100 broker-1 failure, 750 broker-1 fencing"."""
    start = "-9 broker-1 start, -8 controller-1 first-election, -7 broker-1 unfencing"
    parts = [part.split() for part in f"{start}, {story}".split(",") if part.strip()]
    return [Mark(int(at_ms), node, Kind(kind), kind) for at_ms, node, kind in parts]


STORIES = {
    "the start is no failover": ("", []),
    "a broker fails": (
        "100 broker-1 failure, 750 broker-1 fencing, 750 broker-2 leaders",
        [(100, [0, 650], {"broker-1": 650})],
    ),
    "marks come in any order": (
        "160 controller-2 election, 100 controller-1 failure",
        [(100, [0, 60], {"controller-1": 60})],
    ),
    "the log alone has no time of a failure": (
        "100 controller-2 election, 800 broker-1 fencing",
        [(100, [0, 700], {})],
    ),
    "the next failure begins a failover": (
        "0 controller-1 failure, 60 controller-2 election, 90 broker-1 failure",
        [(0, [0, 60], {"controller-1": 60}), (90, [0], {})],
    ),
    "failures overlap, and the fencing takes a session timeout": (
        (
            "0 broker-1 failure, 2 controller-1 failure, 8 controller-2 election, "
            "9008 broker-1 fencing"
        ),
        [(0, [0, 2, 8, 9008], {"controller-1": 6, "broker-1": 9008})],
    ),
    "an election does not replace a standby": (
        "0 controller-3 failure, 500 controller-2 election",
        [(0, [0, 500], {})],
    ),
    "a short pause is not the cause of a later fencing": (
        "0 broker-1 failure, 100 broker-1 start, 9000 broker-1 fencing",
        [(0, [0, 100], {}), (9000, [0], {})],
    ),
    "a broker ends after its controlled shutdown": (
        "0 broker-1 fencing, 200 broker-1 failure",
        [(0, [0, 200], {})],
    ),
    "a gap begins a failover": (
        f"0 broker-1 fencing, {GAP_MS + 1} broker-1 unfencing",
        [(0, [0], {}), (GAP_MS + 1, [0], {})],
    ),
    "a very long gap does so while a node is not replaced": (
        f"0 controller-1 failure, {WAITING_GAP_MS + 1} controller-2 election",
        [(0, [0], {}), (WAITING_GAP_MS + 1, [0], {"controller-1": WAITING_GAP_MS + 1})],
    ),
}


@pytest.mark.parametrize(("story", "expected"), STORIES.values(), ids=STORIES)
def test_marks_are_grouped(story: str, expected: list[object]) -> None:
    assert [
        (failover.at_ms, [step.after_ms for step in failover.steps], failover.replaced_ms)
        for failover in failovers.group(after_start(story))
    ] == expected


def test_lanes_have_the_state_of_nodes_after_each_step() -> None:
    story = (
        "0 broker-1 failure, 1 controller-1 failure, 2 controller-2 election, 3 broker-1 fencing, "
        "4 broker-1 start, 4 controller-1 start, 5 broker-1 unfencing"
    )
    (failover,) = failovers.group(after_start(story))
    assert [step.lanes for step in failover.steps] == [
        {"controller-1": Lane.ACTIVE, "broker-1": Lane.FAILED},
        {"controller-1": Lane.FAILED, "broker-1": Lane.FAILED},
        {"controller-1": Lane.OUT, "controller-2": Lane.ACTIVE, "broker-1": Lane.FAILED},
        {"controller-1": Lane.OUT, "controller-2": Lane.ACTIVE, "broker-1": Lane.OUT},
        {"controller-2": Lane.ACTIVE, "broker-1": Lane.OUT},
        {"controller-2": Lane.ACTIVE},
    ]


@pytest.mark.parametrize("beginning", ["majority-lost", "outage", "unknown"])
def test_no_controller_is_active_during_an_outage(beginning: str) -> None:
    marks = after_start(f"0 quorum {beginning}, 90000 controller-2 start")
    (failover,) = failovers.group(marks)
    assert failover.outage == failovers.NOT_OVER
    assert [step.lanes for step in failover.steps] == 2 * [{"quorum": Lane.FAILED}]
    (failover,) = failovers.group([*marks, Mark(99_000, "quorum", Kind.RECOVERY, "", "99.0 s")])
    assert failover.outage == "99.0 s"
    assert failover.steps[-1].lanes == {"controller-1": Lane.ACTIVE}


def test_a_failure_during_an_outage_has_no_time_of_replacement() -> None:
    story = "0 quorum majority-lost, 31000 controller-1 failure, 49500 controller-2 election"
    (failover,) = failovers.group(after_start(story))
    assert failover.replaced_ms == {}


FIVE = [f"controller-{number}" for number in range(1, 6)]


def cut_marks(at_ms: int, kind: NodeEventKind, side: list[str], others: list[str]) -> list[Mark]:
    return [failovers.of_process(NodeEvent(at_ms, node, kind, tuple(others))) for node in side]


@pytest.mark.parametrize(
    ("side", "others", "out"),
    [
        (FIVE[:1], FIVE[1:], FIVE[:1]),
        (FIVE[:1], ["broker-1"], []),
        (FIVE[:1], FIVE[1:4], []),  # It still hears a controller that may be elected.
        ([*FIVE[:2], "broker-1"], [*FIVE[2:], "clients"], [*FIVE[:2], "broker-1"]),
        (FIVE[2:], FIVE[:2], FIVE[:2]),  # The side that is named has the majority.
    ],
)
def test_a_node_that_is_cut_off_from_the_majority_has_failed(
    side: list[str], others: list[str], out: list[str]
) -> None:
    marks = [
        *cut_marks(0, NodeEventKind.CUT_OFF, side, others),
        *after_start("700 controller-5 election, 800 broker-1 fencing, 900 broker-1 unfencing"),
        *cut_marks(1_000, NodeEventKind.RECONNECTED, side, others),
    ]
    (failover,) = failovers.group(marks, FIVE)
    replaced_ms = {"controller-1": 700, "broker-1": 800}
    assert failover.replaced_ms == {node: replaced_ms[node] for node in out if node in replaced_ms}
    *_, during, healed = failover.steps
    assert during.lanes == {"controller-5": Lane.ACTIVE, **dict.fromkeys(out, Lane.OUT)}
    assert healed.lanes == {"controller-5": Lane.ACTIVE}


def test_a_long_history_keeps_its_latest_steps_with_their_times() -> None:
    moves = ", ".join(f"{10_000 + ms} broker-2 leaders" for ms in range(1, STEPS_MAX + 1))
    story = f"0 controller-2 election, 10000 broker-1 fencing, {moves}"
    (failover,) = failovers.group(after_start(story))
    assert [step.after_ms for step in failover.steps] == list(range(1, STEPS_MAX + 1))
