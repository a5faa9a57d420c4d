"""`klamm events` and `klamm why`."""

import json
import re
from datetime import datetime, timedelta

import pytest
import typer

from klamm.common.errors import HandshakeError, NoMetadataError, UnreachableError
from klamm.common.ids import Offset
from klamm.quorum_status.survey import Survey
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2 as records
from klamm_tools.admin_client.history.wording import LINES_MAX
from klamm_tools.cli.app import run
from klamm_tools.cli.history import parse_since
from tests.unit.klamm.quorum_status.views import leaderless
from tests.unit.klamm_tools.admin_client.events import altered, broker, configured, created, log
from tests.unit.klamm_tools.cli.fake_controllers import HEADER, FakeControllers

ID = bytes(range(16))
NOW = datetime.fromisoformat("2026-12-24T18:03:00").astimezone()
TOPIC = pb.Topic(
    topic_id=ID,
    name="orders",
    configs={"retention.ms": "1"},
    partitions=[pb.Partition(partition=0, leader_id=2, isr=[2, 1], replicas=[2, 1])],
)
FENCED = records.BrokerRegistrationChangeRecord(broker_id=2, fenced=True)
MOVED = records.PartitionChange(partition=0, leader=1, isr=records.BrokerList(broker_ids=[1]))
ELECTED = (
    "controller-3 became the active controller: the connection to controller-1 closed (last heard "
    "142 ms before the election)"
)
EVENTS = [
    pb.WatchEvent(
        offset=HEADER.offset,
        timestamp_ms=1_000,
        leader_change=records.LeaderChangeRecord(
            leader_id=3,
            granting_voters=[2, 3],
            cause=records.LOSS_REASON_CONNECTION_CLOSED,
            previous_leader_id=1,
            last_heard_ms_ago=142,
        ),
    ),
    pb.WatchEvent(
        offset=HEADER.offset + 1,
        timestamp_ms=1_052,
        principal="Controller:3",
        request="FenceBroker",
        record=records.MetadataRecord(
            partition_change=records.PartitionChangeRecord(topic_id=ID, changes=[MOVED])
        ),
    ),
    pb.WatchEvent(
        offset=HEADER.offset + 2,
        timestamp_ms=1_052,
        record=records.MetadataRecord(broker_registration_change=FENCED),
    ),
]


@pytest.fixture
def controllers() -> FakeControllers:
    """Their log begins after the topic was created."""
    return FakeControllers(topics=[TOPIC], events=EVENTS, begins_at=Offset(41))


def test_events_have_the_time_since_the_one_before(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["events", "--controller", "c:1"], controllers.network()) == 0
    out, notes = capsys.readouterr()
    lines = [line.partition("  ")[2].strip() for line in out.splitlines()]
    assert lines == [
        ELECTED,
        "quorum: leader controller-3",
        "+52 ms  broker-2 disconnected (FenceBroker by controller-3)",
        "broker-2: state fenced",
        "orders-0: leader 2 -> 1, ISR 2,1 -> 1",
    ]
    assert "starts at offset 41" in notes


def test_an_event_that_is_printed_late_does_not_lengthen_the_next_gap(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The repeats of a config change are printed like this: later than events that followed."""
    events = list(log(*(altered(topic, 0) for topic in ("first", "late", "next"))))
    for event, at_ms in zip(events, (60_000, 10_000, 61_300), strict=True):
        event.timestamp_ms = at_ms
    controllers = FakeControllers(events=events, watch_ends=HandshakeError("ended"))
    run(["events", "--follow", "--controller", "c:1"], controllers.network())
    assert "+1300 ms" in capsys.readouterr().out


def test_only_events_since_a_time_are_shown(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["events", "--since", "1970-01-01T00:00:01.010+00:00", "-o", "json"]
    assert run([*words, "--controller", "c:1"], controllers.network()) == 0
    (line,) = capsys.readouterr().out.splitlines()
    assert json.loads(line) == {
        "offset": 43,
        "at_ms": 1_052,
        "what": "broker-2 disconnected",
        "changes": ["broker-2: state fenced", "orders-0: leader 2 -> 1, ISR 2,1 -> 1"],
        "times": 1,
        "who": "controller-3",
        "request": "FenceBroker",
        "after": None,
        "link": "docs/explanation/failover.md#a-broker-dies",
        "election": None,
    }


@pytest.mark.parametrize(
    ("options", "first_times"),
    [([], 20), (["--follow"], 20), (["--since", "1970-01-01T00:00:05Z"], 15)],
)
def test_repeated_config_changes_are_one_event(
    options: list[str], first_times: int, capsys: pytest.CaptureFixture[str]
) -> None:
    decisions = [altered("orders", number) for number in range(20)]
    decisions.insert(10, ("Controller:1", "FenceBroker", [broker(2, fenced=True)]))
    controllers = FakeControllers(events=list(log(*decisions)), watch_ends=HandshakeError("ended"))
    run(["events", *options, "-o", "json", "--controller", "c:1"], controllers.network())
    events = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [(event["request"], event["times"]) for event in events] == [
        ("IncrementalAlterConfigs", first_times),
        ("FenceBroker", 1),
    ]


def history_of(*settings: tuple[str, object], user: str = "ann") -> FakeControllers:
    """Controllers whose log creates `orders`, and then sets each config. None removes one."""
    changes = [
        (f"User:{user}", "IncrementalAlterConfigs", [configured("orders", key, value)])
        for key, value in settings
    ]
    creation = "User:bob", "CreateTopics", created("orders", ID, 1)
    return FakeControllers(events=list(log(creation, *changes, begin=HEADER.offset)))


def test_a_value_that_was_quickly_reverted_is_shown(capsys: pytest.CaptureFixture[str]) -> None:
    retention = [("retention.ms", value) for value in (7, 1000, 7, 7)]
    network = history_of(*retention, ("flush.ms", 5), ("flush.ms", None)).network()
    assert run(["events", "--controller", "c:1"], network) == 0
    assert "retention.ms 7 (in between: 7, 1000)" in capsys.readouterr().out
    assert run(["why", "orders", "--controller", "c:1"], network) == 0
    table = capsys.readouterr().out
    assert re.search(r"retention.ms +7 \(was 1000\) .*ann altered", table)
    assert re.search(r"flush.ms +not set \(was 5\) .*ann altered", table)
    assert run(["events", "--full", "--controller", "c:1"], network) == 0
    assert capsys.readouterr().out.count("ann altered the configs of orders (") == 6


@pytest.mark.parametrize("format_", ["table", "json"])
def test_a_list_that_is_cut_can_be_shown_in_full(
    format_: str, capsys: pytest.CaptureFixture[str]
) -> None:
    fencings = [broker(number, fenced=True) for number in range(LINES_MAX + 5)]
    events = log(("Controller:1", "FenceSilentBroker", fencings), begin=HEADER.offset)
    network = FakeControllers(events=list(events)).network()
    words = ["events", "-o", format_, "--controller", "c:1"]
    assert run(words, network) == 0
    out, notes = capsys.readouterr()
    assert "… and 5 more" in out
    assert "--full" in notes
    assert run([*words, "--full"], network) == 0
    out, notes = capsys.readouterr()
    assert out.count("state fenced") == LINES_MAX + 5
    assert not notes


@pytest.mark.parametrize("command", ["events", "why orders"])
def test_names_and_values_stay_text(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    network = history_of(("flush.ms", "1\nforged\x1b[2J"), user="eve\rforged").network()
    assert run([*command.split(), "--controller", "c:1"], network) == 0
    out = capsys.readouterr().out
    assert r"1\nforged\x1b[2J" in out
    assert r"eve\rforged" in out


def test_why_has_the_decision_behind_each_value(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["why", "orders", "0", "--controller", "c:1"]
    assert run([*words, "-o", "json"], controllers.network()) == 0
    facts = {fact["field"]: fact for fact in json.loads(capsys.readouterr().out)}
    assert {field: fact["value"] for field, fact in facts.items()} == {
        "leader": "1",
        "ISR": "1",
        "replicas": "2,1",
        "partitions": "1",
        "retention.ms": "1",
    }
    assert facts["leader"]["decision"]["what"] == "broker-2 disconnected"
    assert facts["replicas"]["decision"] is None
    assert run(words, controllers.network()) == 0
    out, notes = capsys.readouterr()
    assert "set before the oldest record in the log" in out
    assert "starts at offset 41" in notes
    assert run(["why", "orders", "1", "--controller", "c:1"], controllers.network()) == 1
    assert "orders-1 does not exist (UNKNOWN_TOPIC_OR_PARTITION)" in capsys.readouterr().err


def test_why_without_a_topic_explains_the_active_controller(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["why", "--controller", "c:1"], controllers.network()) == 0
    assert ELECTED in capsys.readouterr().out
    assert run(["why", "--controller", "c:1", "-o", "json"], controllers.network()) == 0
    (fact,) = json.loads(capsys.readouterr().out)
    assert fact["decision"]["election"] == {
        "cause": "connection_closed",
        "previous_leader": "controller-1",
        "last_heard_ms_ago": 142,
        "granting_voters": ["controller-2", "controller-3"],
    }
    assert run(["why", "quorum", "--controller", "c:1"], controllers.network()) == 1
    assert "quorum does not exist" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["events", "why"])
def test_a_stale_log_is_marked_as_last_known(
    command: str,
    controllers: FakeControllers,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def describe_locally(
        request: pb.DescribeFeaturesRequest, _: int
    ) -> pb.DescribeFeaturesResponse:
        if not request.HasField("consistency"):
            raise UnreachableError("no leader")
        return pb.DescribeFeaturesResponse(header=HEADER)

    monkeypatch.setattr(controllers, "describe_features", describe_locally)
    assert run([command, "--controller", "c:1"], controllers.network()) == 0
    assert "last known" in capsys.readouterr().err


def test_a_log_that_no_controller_has_applied_does_not_pass_for_empty(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object, **__: object) -> pb.DescribeFeaturesResponse:
        raise NoMetadataError("it has applied no metadata")

    monkeypatch.setattr(FakeControllers, "describe_features", refuse)
    network = FakeControllers(survey=Survey((leaderless(1, 2, 3),))).network()
    assert run(["events", "--controller", "c:1"], network) == 0
    assert "The metadata log is unavailable" in capsys.readouterr().err
    assert run(["why", "--controller", "c:1"], network) == 3
    out, error = capsys.readouterr()
    assert not out
    assert "The quorum has no majority" in error


@pytest.mark.parametrize(
    ("since", "ago"),
    [
        ("10m", timedelta(minutes=10)),
        ("2d", timedelta(days=2)),
        ("18:00", timedelta(minutes=3)),
        ("18:04", timedelta(hours=23, minutes=59)),
        ("2026-12-24T17:03", timedelta(hours=1)),
    ],
)
def test_the_beginning_may_be_a_duration_or_a_time(since: str, ago: timedelta) -> None:
    assert NOW - parse_since(since, NOW) == ago


@pytest.mark.parametrize("since", ["", "10", "10x", "25:00", "yesterday", "999999999d"])
def test_other_beginnings_are_refused(since: str) -> None:
    with pytest.raises(typer.BadParameter, match="10m, 18:03 or 2026-12-31T18:03"):
        parse_since(since, NOW)
