"""How the console's timeline marks nodes, draws their lanes, and groups rows into episodes."""

import pytest

from klamm.quorum_status.event_codec import loss_to_wire
from klamm.quorum_status.events import LossReason
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2 as records
from klamm_tools.admin_client.history.entries import Entry
from klamm_tools.admin_client.history.node_events import NodeEvent, NodeEventKind
from klamm_tools.admin_client.history.outages import Duration, Notice, Phase, Precision
from klamm_tools.admin_client.history.state import History
from klamm_tools.admin_client.history.wording import Wording
from klamm_tools.http.timeline import GAP_MS, ROWS_MAX, WAITING_GAP_MS, Json, Lane, Mark, Timeline
from tests.unit.klamm_tools.admin_client.events import (
    ID,
    altered,
    broker,
    changed,
    created,
    log,
    told,
)

VOTERS = [f"controller-{number}" for number in range(1, 6)]


def entries_of(story: str) -> list[Entry]:
    """Elect controller-1, then parse a story such as "100 broker-1 killed, 750 broker-1 fenced".

    An election may name a `LossReason`, which says how controller-1 was lost 142 ms earlier.
    """
    history = History()
    entries = list[Entry]()
    for offset, step in enumerate(f"-9 controller-1 elected, {story}".split(",")):
        at, node, verb, *cause = step.split()
        event = pb.WatchEvent(offset=offset, epoch=2 * offset + 1, timestamp_ms=int(at))
        if node == "quorum":
            entries.append(Notice(int(at), Phase[verb]))
        elif verb == "elected":
            event.leader_change.leader_id = int(node[-1])
            if cause:
                event.leader_change.cause = loss_to_wire(LossReason[cause[0]])
                event.leader_change.previous_leader_id = 1
                event.leader_change.last_heard_ms_ago = 142
        elif verb in ("fenced", "unfenced"):
            event.record.CopyFrom(broker(int(node[-1]), fenced=verb == "fenced"))
        else:
            entries.append(NodeEvent(int(at), node, NodeEventKind(verb)))
        entries += history.decisions([event])
    return entries


def draw(*entries: Entry) -> list[Json]:
    timeline = Timeline(Wording(), started_ms=1_000_000)
    for entry in entries:
        timeline.add(entry, VOTERS)
    return timeline.draw()


def test_a_fencing_marks_the_new_partition_leaders() -> None:
    orders = "User:alice", "CreateTopics", created("orders", ID, 2, 2, 2)
    moves = [
        records.PartitionChange(partition=index, leader=leader)
        for index, leader in enumerate((1, 1, -1))
    ]
    fencing = "Controller:1", "FenceBroker", [changed(*moves), broker(2, fenced=True)]
    (row,) = draw(told(History(), orders, fencing))[0]["rows"]
    assert row["marks"] == {"broker-1": Mark.LEADERS, "broker-2": Mark.FENCING}
    assert (row["new_leader_count"], row["offline_count"]) == (2, 1)
    assert draw(told(History(), orders))[0]["rows"][0]["marks"] == {}


def test_a_broker_that_rejoins_several_isrs_takes_one_row() -> None:
    history = History()
    told(history, ("User:alice", "CreateTopics", created("orders", ID, 1, 2)))
    isr = records.BrokerList(broker_ids=[1, 2, 3, 4])
    joins = [changed(records.PartitionChange(partition=index, isr=isr)) for index in (0, 1)]
    (episode,) = draw(*(told(history, ("Broker:1", "AlterPartition", [join])) for join in joins))
    (row,) = episode["rows"]
    assert (row["what"], len(row["changes"])) == ("broker-4 caught up", 2)
    assert (row["id"], len(row["offsets"])) == (0, 2)


def test_repeated_config_changes_neither_push_out_a_failover_nor_prolong_it() -> None:
    changes = [altered(topic, number) for number in range(ROWS_MAX) for topic in ("a", "b")]
    fencing = "Controller:1", "FenceBroker", [broker(2, fenced=True)]
    unfencing = "Broker:2", "UnfenceBroker", [broker(2, fenced=False)]
    decisions = log(fencing, *changes[:3], unfencing, *changes[3:])
    episodes = draw(*History().decisions(decisions))
    assert [[row["what"] for row in episode["rows"]] for episode in episodes] == [
        [
            "broker-2 disconnected",
            "alice altered the configs of a 200 times in 399.0 s",
            "alice altered the configs of b 200 times in 399.0 s",
        ],
        ["broker-2 became ready"],
    ]


def test_config_changes_get_a_new_row_once_theirs_has_been_dropped() -> None:
    first, second = History().decisions(log(altered("a", 0), altered("a", 1)))
    starts = [NodeEvent(at, "broker-1", NodeEventKind.STARTED) for at in range(1, ROWS_MAX + 1)]
    last = draw(first, *starts, second)[-1]["rows"][-1]
    assert (last["at_ms"], last["what"]) == (second.at_ms, "alice altered the configs of a")


def test_without_the_log_an_outage_is_drawn_only_while_the_majority_is_lost() -> None:
    (episode,) = draw(Notice(0, Phase.MAJORITY_LOST), Notice(9_000, Phase.MAJORITY_BACK))
    assert [row["is_outage"] for row in episode["rows"]] == [True, False]


STORIES = {
    "startup is not a failover": ("0 broker-1 unfenced", {}),
    "a broker fails": (
        "100 broker-1 killed, 750 broker-1 fenced",
        {100: ["broker-1 fenced after 650 ms"]},
    ),
    "entries arrive out of order, and the known failure time wins": (
        "160 controller-2 elected CONNECTION_CLOSED, 100 controller-1 killed",
        {100: ["controller-1 replaced after 60 ms"]},
    ),
    "only the log is known": (
        "100 controller-2 elected PINGS_ENDED, 800 broker-1 fenced",
        {100: ["controller-1 replaced after 142 ms", "broker-1 fenced"]},
    ),
    "a transfer is not a failure": (
        "0 controller-2 elected TRANSFER",
        {0: ["controller-1 replaced"]},
    ),
    "the cause is about a different leader": (
        "0 controller-2 elected, 9000 controller-3 elected PINGS_ENDED",
        {0: ["controller-1 replaced"], 9000: ["controller-2 replaced"]},
    ),
    "the next failure starts an episode": (
        "0 controller-1 killed, 60 controller-2 elected, 90 broker-1 killed",
        {0: ["controller-1 replaced after 60 ms"], 90: []},
    ),
    "failures overlap, and fencing takes a session timeout": (
        "0 broker-1 paused, 2 controller-1 killed, 8 controller-2 elected, 9008 broker-1 fenced",
        {0: ["controller-1 replaced after 6 ms", "broker-1 fenced after 9008 ms"]},
    ),
    "an election does not replace a standby": (
        "0 controller-3 killed, 500 controller-2 elected",
        {0: ["controller-1 replaced"]},
    ),
    "a short pause does not explain a later fencing": (
        "0 broker-1 paused, 100 broker-1 resumed, 9000 broker-1 fenced",
        {0: [], 9000: ["broker-1 fenced"]},
    ),
    "a broker exits after its controlled shutdown": (
        "0 broker-1 fenced, 200 broker-1 ended",
        {0: ["broker-1 fenced"]},
    ),
    "a gap starts an episode": (
        f"0 broker-1 fenced, {GAP_MS + 1} broker-1 unfenced",
        {0: ["broker-1 fenced"], GAP_MS + 1: []},
    ),
    "a very long gap does so even before the replacement": (
        f"0 controller-1 killed, {WAITING_GAP_MS + 1} controller-2 elected",
        {0: [], WAITING_GAP_MS + 1: ["controller-1 replaced after 60.0 s"]},
    ),
    "a replacement during an outage is not timed": (
        "0 quorum MAJORITY_LOST, 31000 controller-1 killed, 49500 controller-2 elected",
        {0: ["controller-1 replaced"]},
    ),
}


@pytest.mark.parametrize(("story", "titles"), STORIES.values(), ids=STORIES)
def test_rows_are_grouped_into_episodes(story: str, titles: dict[int, list[str]]) -> None:
    _startup, *episodes = draw(*entries_of(story))
    assert {episode["at_ms"]: episode["titles"] for episode in episodes} == titles


def test_lanes_show_the_state_after_each_row() -> None:
    story = (
        "0 broker-1 killed, 1 controller-1 killed, 2 controller-2 elected, 3 broker-1 fenced, "
        "4 controller-1 started, 4 broker-1 started, 5 broker-1 unfenced"
    )
    assert [row["lanes"] for row in draw(*entries_of(story))[-1]["rows"]] == [
        {"controller-1": Lane.ACTIVE, "broker-1": Lane.FAILED},
        {"controller-1": Lane.FAILED, "broker-1": Lane.FAILED},
        {"controller-1": Lane.OUT, "controller-2": Lane.ACTIVE, "broker-1": Lane.FAILED},
        {"controller-1": Lane.OUT, "controller-2": Lane.ACTIVE, "broker-1": Lane.OUT},
        {"controller-2": Lane.ACTIVE, "broker-1": Lane.OUT},
        {"controller-2": Lane.ACTIVE, "broker-1": Lane.OUT},
        {"controller-2": Lane.ACTIVE},
    ]


def test_a_lost_leader_has_a_blank_lane_if_only_the_log_is_known() -> None:
    (row,) = draw(*entries_of("0 controller-2 elected CONNECTION_CLOSED"))[-1]["rows"]
    assert row["marks"] == {"controller-1": Mark.LOST, "controller-2": Mark.ELECTION}
    assert row["lanes"] == {"controller-2": Lane.ACTIVE}
    assert row["epochs"] == (2, 3)


def test_a_failure_before_the_log_starts_does_not_look_unhandled() -> None:
    (row,) = draw(NodeEvent(0, "broker-1", NodeEventKind.KILLED))[0]["rows"]
    assert row["lanes"] == {"broker-1": Lane.OUT}


@pytest.mark.parametrize(
    ("phase", "title"),
    [
        ("MAJORITY_LOST", "quorum outage"),
        ("STALLED", "quorum outage"),
        ("UNREACHABLE", "no active controller reachable"),
    ],
)
def test_no_controller_is_active_during_an_outage(phase: str, title: str) -> None:
    entries = entries_of(f"0 quorum {phase}, 90000 controller-2 started")
    _, episode = draw(*entries)
    assert episode["outage"] == title
    assert [(row["lanes"], row["is_outage"]) for row in episode["rows"]] == 2 * [({}, True)]
    _, episode = draw(*entries, Notice(99_000, Phase.ENDED, Duration(99_000, Precision.EXACT)))
    assert episode["outage"] == "quorum outage: 99.0 s"
    assert episode["rows"][-1]["lanes"] == {"controller-1": Lane.ACTIVE}


@pytest.mark.parametrize(
    ("side", "others", "failed"),
    [
        (VOTERS[:1], VOTERS[1:], VOTERS[:1]),
        (VOTERS[:1], ["broker-1"], []),
        (VOTERS[:1], VOTERS[1:4], []),  # It still hears a controller that can be elected.
        ([*VOTERS[:2], "broker-1"], [*VOTERS[2:], "clients"], [*VOTERS[:2], "broker-1"]),
        (VOTERS[2:], VOTERS[:2], VOTERS[:2]),  # The named side has the majority.
    ],
)
def test_a_node_that_is_cut_off_from_the_majority_has_failed(
    side: list[str], others: list[str], failed: list[str]
) -> None:
    _, episode = draw(
        *(NodeEvent(0, node, NodeEventKind.CUT_OFF, tuple(others)) for node in side),
        *entries_of("700 controller-5 elected, 800 broker-1 fenced, 900 broker-1 unfenced"),
        *(NodeEvent(1_000, node, NodeEventKind.RECONNECTED, tuple(others)) for node in side),
    )
    assert ("controller-1 replaced after 700 ms" in episode["titles"]) == ("controller-1" in failed)
    lanes = {row["at_ms"]: row["lanes"] for row in episode["rows"]}
    assert lanes[900] == {"controller-5": Lane.ACTIVE, **dict.fromkeys(failed, Lane.OUT)}
    assert lanes[1_000] == {"controller-5": Lane.ACTIVE}


def test_dropped_rows_still_determine_the_lanes_and_times() -> None:
    later = ", ".join(f"{ms} broker-2 unfenced" for ms in range(1, ROWS_MAX + 1))
    (episode,) = draw(*entries_of(f"0 broker-1 fenced, {later}"))
    assert len(episode["rows"]) == ROWS_MAX
    assert episode["rows"][0]["elapsed"] == "1 ms"
    assert episode["rows"][0]["lanes"] == {"controller-1": Lane.ACTIVE, "broker-1": Lane.OUT}
