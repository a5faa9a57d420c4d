"""Commands from their arguments to their output, with fake controllers."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from uuid import UUID

import pytest

from klamm.common.data_format import FORMAT
from klamm.common.errors import ApiError, CommitUnknownError, ErrorCode
from klamm.common.ids import format_uuid
from klamm.quorum_status.survey import Survey
from klamm.telemetry import build
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import quorum_pb2 as quorum
from klamm.v1 import records_pb2 as records
from klamm_tools.cli import output
from klamm_tools.cli.app import COMMANDS, SECTIONS, run
from tests.unit.klamm.quorum_status.views import leaderless
from tests.unit.klamm_tools.cli.cluster_json import write_cluster_json
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers

TOPIC_ID = UUID(int=7)
HERE = ("--controller", "c1:9093,c2:9093")


@pytest.fixture(autouse=True)
def state_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path))


@pytest.fixture
def controllers() -> FakeControllers:
    partitions = [
        metadata.Partition(partition=0, leader_id=1, leader_epoch=4, replicas=[1, 2], isr=[1]),
        metadata.Partition(partition=1, leader_id=-1, leader_epoch=5, replicas=[2, 3], isr=[2, 3]),
    ]
    topic = metadata.Topic(
        topic_id=TOPIC_ID.bytes, name="orders", partitions=partitions, configs={"a.b": "c"}
    )
    broker = metadata.Broker(
        broker_id=1,
        broker_epoch=12,
        state=metadata.BROKER_STATE_ACTIVE,
        rack="r1",
        endpoints=[records.Endpoint(name="PLAINTEXT", host="::1", port=9092)],
        leader_count=2,
        replica_count=4,
    )
    return FakeControllers(topics=[topic], brokers=[broker])


def succeed(controllers: FakeControllers, *arguments: str) -> None:
    assert run([*arguments, *HERE], controllers.network()) == 0


def test_help_lists_every_command_without_importing_it(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    listed = capsys.readouterr().out.partition(next(iter(SECTIONS)))[2]
    for name, (_, sentence) in COMMANDS.items():
        assert f"{name} " in listed
        assert sentence in listed
        assert run([name, "--help"]) == 0, "a listed command does not exist"


@pytest.mark.slow
@pytest.mark.parametrize("module", ["cli.app", "local_cluster.lifecycle", "http.thread"])
def test_help_and_up_import_no_large_libraries(module: str) -> None:
    """gRPC, clients and tables are imported only when a command needs them. `klamm up` forks, which
    gRPC does not survive."""
    script = (
        f"import sys, klamm_tools.{module}\n"
        "heavy = {'grpc', 'google.protobuf', 'confluent_kafka', 'rich', 'asyncio.subprocess',"
        " 'prometheus_client', 'klamm.v1'}\n"
        "print(sorted(heavy & set(sys.modules)))"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() in {"[]", "['asyncio.subprocess']"}


@pytest.mark.parametrize(
    "command",
    [
        "", "up", "down", "status", "kill", "stop", "pause", "resume", "start", "produce",
        "consume", "console", "tour", "verify",
        "topics", "topics create", "topics list", "topics describe",
        "topics alter",
        "topics delete", "reassign",
        "brokers list", "quorum describe", "quorum transfer",
        "metadata dump", "metadata backup", "metadata restore", "quorum recover",
        "config check", "config reference",
    ],
)  # fmt: skip
def test_the_help_of_each_command_has_an_example(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([*command.split(), "--help"]) == 0
    said = capsys.readouterr().out
    assert said.startswith("Usage: klamm")
    example = re.compile(rf"^  (.+ \| )?klamm {command}", re.MULTILINE)
    assert command == "topics" or example.search(said), "each example must have a line of its own"


@pytest.mark.parametrize(
    "arguments",
    [
        ["nonsense"],
        ["topics", "create"],
        ["topics", "create", "a", "--partitions", "six"],
        ["topics", "create", "a", "--config", "novalue"],
        ["status", "--controller", "nowhere"],
        ["status", "--controller", ""],
        ["status", "--controller", "a:1", "--bootstrap-server", "b:2"],
        ["status", "-o", "xml"],
        ["up", "--override", "novalue"],
        ["up", "--base-port", "-1"],
        ["produce", "t", "--acks", "2", *HERE],
    ],
)
def test_invalid_arguments_exit_with_2(
    arguments: list[str], controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(arguments, controllers.network()) == 2
    said = capsys.readouterr()
    assert said.out == ""
    assert "Traceback" not in said.err


def test_unreachable_controllers_exit_with_3(
    controllers: FakeControllers, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["status"], controllers.network()) == 3
    assert "--dir, --controller or --bootstrap-server" in capsys.readouterr().err
    assert run(["kill", "broker-1"], controllers.network()) == 3  # It has no --controller.
    assert "select one with --dir. For containers, use Docker" in capsys.readouterr().err
    assert run(["status", "--dir", str(tmp_path)], controllers.network()) == 3
    assert "does not hold a cluster" in capsys.readouterr().err
    controllers.down = True
    assert run(["brokers", "list", *HERE, "--timeout", "0.5"], controllers.network()) == 3
    assert capsys.readouterr().err.startswith(
        "klamm: No controller responded: c1:9093: timed out; c2:9093: "
    )


def test_the_version_includes_the_data_format(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--version"]) == 0
    assert capsys.readouterr().out == (
        f"klamm {build.VERSION} (build {build.DIGEST}), data format {FORMAT}\n"
    )


def test_how_a_command_finds_the_controllers(controllers: FakeControllers, tmp_path: Path) -> None:
    succeed(controllers, "brokers", "list")
    assert controllers.addresses == ["c1:9093", "c2:9093"]
    assert run(["brokers", "list", "--bootstrap-server", "b:1,[::1]:2"], controllers.network()) == 0
    assert controllers.addresses == ["controller-of-b:1,[::1]:2"]
    write_cluster_json(tmp_path, [{"id": 1, "pid": os.getpid(), "grpc": "127.0.0.1:9093"}])
    assert run(["brokers", "list", "--dir", str(tmp_path)], controllers.network()) == 0
    assert controllers.addresses == ["127.0.0.1:9093"]
    (tmp_path / "last-cluster").write_text(f"{tmp_path}\n")
    controllers.addresses = []
    assert run(["brokers", "list"], controllers.network()) == 0
    assert controllers.addresses == ["127.0.0.1:9093"]
    assert controllers.asked[-1] == "close"


def test_describe_topics(controllers: FakeControllers, capsys: pytest.CaptureFixture[str]) -> None:
    succeed(controllers, "topics", "describe", "orders", "-o", "json")
    topic = json.loads(capsys.readouterr().out)[0]
    assert topic["topic_id"] == format_uuid(TOPIC_ID)
    assert topic["configs"] == {"a.b": "c"}
    assert topic["metadata_offset"] == 42
    assert topic["partitions"][1] == {
        "partition": 1,
        "leader_id": -1,
        "leader_epoch": 5,
        "partition_epoch": 0,
        "replicas": [2, 3],
        "isr": [2, 3],
        "eligible_leader_replicas": [],
        "offline_reason": "",
        "adding_replicas": [],
        "removing_replicas": [],
        "min_insync_replicas": 0,
    }
    succeed(controllers, "topics", "describe", "--unavailable-partitions")
    said = capsys.readouterr()
    assert said.err == "As of metadata offset 42.\n"
    rows = said.out.splitlines()
    assert rows[1].split() == ["orders", "1", "none", "5", "2,3", "2,3"]
    succeed(controllers, "topics", "describe", "--under-replicated-partitions")
    assert capsys.readouterr().out.splitlines()[1].split()[:2] == ["orders", "0"]
    controllers.topics[0].min_insync_replicas = 1
    succeed(controllers, "topics", "describe", "--at-min-isr-partitions")
    assert capsys.readouterr().out.splitlines()[1].split()[:2] == ["orders", "0"]
    controllers.topics[0].min_insync_replicas = 2
    succeed(controllers, "topics", "describe", "--under-min-isr-partitions")
    assert capsys.readouterr().out.splitlines()[1].split()[:2] == ["orders", "0"]
    controllers.topics[0].min_insync_replicas = 9  # Partition 1 has all replicas in sync.
    succeed(controllers, "topics", "describe", "--under-min-isr-partitions")
    assert [row.split()[1] for row in capsys.readouterr().out.splitlines()[1:]] == ["0"]
    controllers.topics[0].partitions[0].min_insync_replicas = 1  # It overrides the topic's.
    succeed(controllers, "topics", "describe", "--at-min-isr-partitions")
    assert [row.split()[1] for row in capsys.readouterr().out.splitlines()[1:]] == ["0", "1"]
    assert run(["topics", "describe", "nope", *HERE], controllers.network()) == 1
    said = capsys.readouterr()
    assert said.out == "", "an empty table was printed"
    assert "Unknown topic: nope." in said.err


@pytest.mark.parametrize(
    "command",
    [
        "topics delete orders --bootstrap-server b:1",
        "topics alter orders -p 2 --bootstrap-server b:1",
        "reassign orders --to 1 --bootstrap-server b:1",
        "reassign orders --to 1 --throttle 1MB --controller c:1",
        "reassign orders --to 1 --dry-run --controller c:1",
        "reassign --to 1 --controller c:1",
    ],
)
def test_a_condition_is_never_ignored(
    command: str, controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([*command.split(), "--if-unchanged-since", "0"], controllers.network()) == 2
    assert "cannot be combined" in capsys.readouterr().err
    assert controllers.asked == []


def test_brokers(controllers: FakeControllers, capsys: pytest.CaptureFixture[str]) -> None:
    succeed(controllers, "brokers", "list", "-o", "json")
    assert json.loads(capsys.readouterr().out) == [
        {
            "id": 1,
            "state": "active",
            "rack": "r1",
            "listeners": {"PLAINTEXT": "[::1]:9092"},
            "leaders": 2,
            "replicas": 4,
            "broker_epoch": 12,
        }
    ]
    succeed(controllers, "brokers", "list")
    assert "PLAINTEXT://[::1]:9092" in capsys.readouterr().out


def test_topics_are_listed_without_any_broker(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    """A broker that is cut off from the controllers would leave out new topics."""
    controllers.brokers = []
    succeed(controllers, "topics", "list")
    assert "orders" in capsys.readouterr().out


def test_status(controllers: FakeControllers, capsys: pytest.CaptureFixture[str]) -> None:
    succeed(controllers, "status", "-o", "json")
    told = json.loads(capsys.readouterr().out)
    assert (told["leader_id"], told["epoch"], told["offset"]) == (2, 3, 42)
    succeed(controllers, "status")
    said = capsys.readouterr().out
    assert "The active controller is controller-2, in epoch 3." in said
    assert "controller-2" in said


def test_status_names_a_failing_task_even_if_the_cluster_cannot_be_described(
    controllers: FakeControllers,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def describe_cluster(*_: object, **__: object) -> None:
        raise ApiError(ErrorCode.UNKNOWN_SERVER_ERROR, "the handler has a bug")

    monkeypatch.setattr(controllers, "describe_cluster", describe_cluster)
    controllers.quorum.responder_failing_tasks.append("FenceBroker")
    assert run(["status", "--controller", "c2:9093"], controllers.network()) == 0
    output = capsys.readouterr().out
    assert "its periodic task FenceBroker keeps failing" in output
    assert "The list of brokers is unavailable." in output


@pytest.mark.parametrize("command", [("events",), ("metadata", "dump")])
def test_the_log_can_be_read_even_if_the_cluster_cannot_be_described(
    command: tuple[str, ...],
    controllers: FakeControllers,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """These commands help to find the value that breaks a periodic task."""

    async def describe_cluster(*_: object, **__: object) -> None:
        raise ApiError(ErrorCode.UNKNOWN_SERVER_ERROR, "the handler has a bug")

    monkeypatch.setattr(controllers, "describe_cluster", describe_cluster)
    config = records.ConfigRecord(
        resource_type=records.CONFIG_RESOURCE_TYPE_BROKER, key="log.retention.ms", value="5"
    )
    record = records.MetadataRecord(config=config)
    request = "IncrementalAlterConfigs"
    controllers.events = [metadata.WatchEvent(offset=41, request=request, record=record)]
    succeed(controllers, *command)
    assert "log.retention.ms" in capsys.readouterr().out


def test_status_does_not_show_controllers_of_other_machines_as_down(
    controllers: FakeControllers, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A controller that has joined a local cluster from elsewhere is none of its processes. Its
    id may be the number in another controller's name."""
    write_cluster_json(tmp_path, [{"id": 102, "pid": None, "grpc": "127.0.0.1:9093"}])
    assert run(["status", "--dir", str(tmp_path)], controllers.network()) == 0
    said = capsys.readouterr().out
    assert f" in {tmp_path} has " in said, "another directory must be named"
    (line,) = (line for line in said.splitlines() if "c2:9093" in line)
    assert " ".join(line.split()) == "controller 2 2 active c2:9093 - -"


def the_quorum() -> quorum.DescribeQuorumResponse:
    def replica(node_id: int, end: int, caught_up_ms: int) -> quorum.ReplicaState:
        return quorum.ReplicaState(
            node_id=node_id,
            directory_id=UUID(int=node_id).bytes,
            log_end_offset=end,
            last_fetch_timestamp_ms=caught_up_ms,
            last_caught_up_timestamp_ms=caught_up_ms,
        )

    return quorum.DescribeQuorumResponse(
        cluster_id="the-cluster",
        leader_id=2,
        responder_id=2,
        leader_epoch=3,
        high_watermark=99,
        current_voters=[replica(1, 100, 1_000), replica(2, 100, 1_000), replica(3, 90, 400)],
        observers=[replica(1, 99, 900)],
        voters=[
            records.Voter(
                voter_id=node_id,
                endpoint=records.Endpoint(name="CONTROLLER", host=f"c{node_id}", port=9093),
            )
            for node_id in (1, 2, 3)
        ],
    )


def test_leadership_is_transferred(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    succeed(controllers, "quorum", "transfer", "--to", "3")
    assert capsys.readouterr().out == (
        "Leadership moved from controller-2 to controller-3 in epoch 4, after 7 ms.\n"
    )
    succeed(controllers, "quorum", "transfer", "--to", "2")
    assert capsys.readouterr().out == "controller-2 is already the leader, in epoch 4.\n"
    succeed(controllers, "quorum", "transfer", "--to", "3", "-o", "json")
    assert json.loads(capsys.readouterr().out) == {
        "former_leader_id": 2,
        "leader_id": 3,
        "leader_epoch": 4,
        "took_ms": 7,
    }


def test_a_transfer_that_fails_says_why(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    transfer = ["quorum", "transfer", "--to", "9", *HERE]
    controllers.refusal = ApiError(
        ErrorCode.VOTER_NOT_FOUND, "controller 9 is not a voter; the voters are 1, 2"
    )
    assert run(transfer, controllers.network()) == 1
    assert "controller 9 is not a voter; the voters are 1, 2" in capsys.readouterr().err
    controllers.refusal = CommitUnknownError("it is not known who leads")
    assert run(transfer, controllers.network()) == 1
    controllers.down = True
    assert run(transfer, controllers.network()) == 3
    assert run(["quorum", "transfer", *HERE], controllers.network()) == 2


def test_quorum_status_as_kafka_prints_it(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    controllers.quorum = the_quorum()
    succeed(controllers, "quorum", "describe", "--status")
    ids = [format_uuid(UUID(int=node_id)) for node_id in (1, 2, 3)]
    voters = ", ".join(
        f'{{"id": {node}, "directoryId": "{directory}", "endpoints": ["CONTROLLER://c{node}:9093"]}}'
        for node, directory in zip((1, 2, 3), ids, strict=True)
    )
    assert capsys.readouterr().out == (
        "ClusterId:              the-cluster\n"
        "LeaderId:               2\n"
        "LeaderEpoch:            3\n"
        "HighWatermark:          99\n"
        "MaxFollowerLag:         10\n"
        "MaxFollowerLagTimeMs:   600\n"
        f"CurrentVoters:          [{voters}]\n"
        f'CurrentObservers:       [{{"id": 1, "directoryId": "{ids[0]}"}}]\n'
    )


def test_quorum_replication_as_kafka_prints_it(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    controllers.quorum = the_quorum()
    succeed(controllers, "quorum", "describe", "--replication")
    rows = [row.split("\t") for row in capsys.readouterr().out.splitlines()]
    assert [cell.strip() for cell in rows[0]] == [
        "NodeId", "DirectoryId", "LogEndOffset", "Lag", "LastFetchTimestamp",
        "LastCaughtUpTimestamp", "Status", "",
    ]  # fmt: skip
    assert [(row[0].strip(), row[3].strip(), row[6].strip()) for row in rows[1:]] == [
        ("2", "0", "Leader"),
        ("1", "0", "Follower"),
        ("3", "10", "Follower"),
        ("1", "1", "Observer"),
    ]
    assert len({len(row) for row in rows}) == 1


def test_quorum_as_json(controllers: FakeControllers, capsys: pytest.CaptureFixture[str]) -> None:
    controllers.quorum = the_quorum()
    succeed(controllers, "quorum", "describe", "-o", "json")
    told = json.loads(capsys.readouterr().out)
    assert list(told) == [
        "cluster_id", "leader_id", "leader_epoch", "high_watermark", "max_follower_lag",
        "max_follower_lag_time_ms", "current_voters", "current_observers", "replicas",
        "controllers",
    ]  # fmt: skip
    assert told["leader_id"] == 2
    assert told["replicas"][0]["status"] == "Leader"


def test_a_quorum_without_a_leader_exits_with_3(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    controllers.survey = Survey((leaderless(1, 2, 3),))
    assert run(["quorum", "describe", "--status", *HERE], controllers.network()) == 3
    assert "MaxFollowerLag:         -1" in capsys.readouterr().out


def test_dump_the_log(controllers: FakeControllers, capsys: pytest.CaptureFixture[str]) -> None:
    topic = records.TopicRecord(topic_id=TOPIC_ID.bytes, name="orders")
    change = records.LeaderChangeRecord(leader_id=2, voters=[1, 2, 3])
    controllers.events = [
        metadata.WatchEvent(offset=0, epoch=3, leader_change=change),
        metadata.WatchEvent(
            offset=41,
            epoch=3,
            timestamp_ms=1_700_000_000_000,
            principal="User:ANONYMOUS",
            record=records.MetadataRecord(topic=topic),
        ),
    ]
    succeed(controllers, "metadata", "dump")
    first, second = (json.loads(line) for line in capsys.readouterr().out.splitlines())
    assert first["leader_change"]["voters"] == [1, 2, 3]
    assert second["record"] == {"topic": {"topic_id": format_uuid(TOPIC_ID), "name": "orders"}}
    assert (second["offset"], second["timestamp_ms"]) == (41, 1_700_000_000_000)
    succeed(controllers, "metadata", "dump", "--from-offset", "1", "-o", "table")
    assert capsys.readouterr().out.splitlines() == [
        f"        41 epoch 3     topic topic_id={format_uuid(TOPIC_ID)} name=orders"
    ]
    succeed(controllers, "metadata", "dump", "--image")
    assert json.loads(capsys.readouterr().out)["topics"][0]["name"] == "orders"


def test_dump_a_directory_without_a_log(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["metadata", "dump", "--log-dir", str(tmp_path)]) == 1
    assert "nor log segments" in capsys.readouterr().err


def test_tables_are_not_cut_in_narrow_terminals(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Because addresses are copied from them."""
    monkeypatch.setenv("COLUMNS", "40")
    address = "PLAINTEXT://kafka-1.example.com:9092"
    output.write_table(["BROKER", "LISTENERS", "RACK"], [(1, address, "rack-1")])
    assert capsys.readouterr().out.splitlines() == [
        "BROKER  LISTENERS                             RACK",
        f"1       {address}  rack-1",
    ]


def test_tables_align_wide_characters_and_escape_control_characters(
    capsys: pytest.CaptureFixture[str],
) -> None:
    output.write_table(["GROUP", "STATE"], [("日本", "Empty"), ("\x1b[2Ja", "Empty")])
    assert capsys.readouterr().out.splitlines() == [
        "GROUP     STATE",
        "日本      Empty",
        r"\x1b[2Ja  Empty",
    ]


@pytest.mark.parametrize("command", sorted(COMMANDS))
def test_help_texts_are_not_cut(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([command, "--help"]) == 0
    assert not re.search(r"\w(\.\.\.|…)$", capsys.readouterr().out, re.MULTILINE)


def test_stored_credentials_are_not_shown() -> None:
    """They could be used to guess the password, or to act as a broker."""
    kept = {"salt": b"salt", "stored_key": b"stored", "server_key": b"server"}
    record = records.UserScramCredentialRecord(user="alice", mechanism=1, iterations=4_096, **kept)
    shown = output.message_json(records.MetadataRecord(user_scram_credential=record))
    assert shown["user_scram_credential"] == {
        "user": "alice",
        "mechanism": 1,
        "iterations": 4_096,
        **dict.fromkeys(kept, "[hidden]"),
    }
