"""`--describe --all-groups` reports every group, whatever clients have stored in one of them."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.consumer_protocol import TopicPartitions, encode_assignment
from klamm_tools.admin_client import groups, share_groups
from klamm_tools.admin_client.kafka_client import KafkaClient, error_of
from klamm_tools.kafka_cli import consumer_groups as consumer_groups_tool
from klamm_tools.kafka_cli import share_groups as share_groups_tool
from klamm_tools.testing import Cluster
from tests.process.commands import kafka_command, klamm, run_kafka_command
from tests.process.raw_broker import RawBroker
from tests.unit.broker.api.asking import message

pytestmark = [pytest.mark.process, pytest.mark.klamm(controllers=1, brokers=1)]

RETRIED = (
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
)


def ask(
    kafka: Cluster,
    key: ApiKey,
    version: int,
    fields: dict[str, Any],
    result: Callable[[Any], Any] = lambda response: response,
) -> Any:
    """Send a request to the group's coordinator, and return the successful response."""
    responses: list[Any] = []

    def is_served() -> bool:
        broker.ask(ApiKey.FIND_COORDINATOR, 0, message(ApiKey.FIND_COORDINATOR, {"key": "any"}))
        responses.append(broker.ask(key, version, message(key, fields)))
        return result(responses[-1]).error_code not in RETRIED

    with RawBroker(kafka.bootstrap_servers) as broker:
        kafka.until(is_served, "the coordinator")
    assert result(responses[-1]).error_code == ErrorCode.NONE
    return responses[-1]


def commit(kafka: Cluster, group_id: str, offset: int) -> None:
    topics = [{"name": "orders", "partitions": [{"committed_offset": offset}]}]
    fields = {"group_id": group_id, "topics": topics}
    ask(kafka, ApiKey.OFFSET_COMMIT, 8, fields, lambda response: response.topics[0].partitions[0])


def set_start_offset(kafka: Cluster, group_id: str, offset: int) -> None:
    topics = [{"topic_name": "orders", "partitions": [{"start_offset": offset}]}]
    ask(kafka, ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, {"group_id": group_id, "topics": topics})


def describe_all(
    tool: Any, kafka: Cluster, capsys: pytest.CaptureFixture[str], *words: str
) -> list[str]:
    """Return the lines of the output, with single spaces."""
    servers = ["--bootstrap-server", kafka.bootstrap_servers]
    assert tool.run([*servers, "--describe", "--all-groups", *words]) == 0
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]


def test_a_group_with_an_empty_id(kafka: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "an apple", "a plum")
    commit(kafka, "", 1)
    commit(kafka, "shop", 2)
    lines = describe_all(consumer_groups_tool, kafka, capsys)
    assert "orders 0 1 2 1 - - -" in lines
    assert "shop orders 0 2 2 0 - - -" in lines


def test_a_member_with_partitions_that_do_not_exist(
    kafka: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    kafka.create_topic("orders")
    join = {
        "group_id": "shop",
        "session_timeout_ms": 60_000,
        "protocol_type": "consumer",
        "protocols": [{"name": "range"}],
    }
    joined = ask(kafka, ApiKey.JOIN_GROUP, 0, join)
    assignment = encode_assignment(
        TopicPartitions(topic=topic, partitions=indexes)
        for topic, indexes in {"orders": [0, 7], "missing": [0], "in/valid": [0]}.items()
    )
    member = {"group_id": "shop", "member_id": joined.member_id}
    assignments = [{"member_id": joined.member_id, "assignment": assignment}]
    sync = {**member, "generation_id": joined.generation_id, "assignments": assignments}
    ask(kafka, ApiKey.SYNC_GROUP, 0, sync)
    lines = describe_all(consumer_groups_tool, kafka, capsys)
    ask(kafka, ApiKey.LEAVE_GROUP, 0, member)
    assert [line.partition(" raw-")[0] for line in lines if line.startswith("shop")] == [
        "shop in/valid 0 - - -",
        "shop missing 0 - - -",
        "shop orders 0 - 0 -",
        "shop orders 7 - - -",
    ]


def test_a_share_group_with_a_negative_start_offset(
    kafka: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    kafka.create_topic("orders")
    set_start_offset(kafka, "odd", -(2**63))
    set_start_offset(kafka, "shop", 0)
    lines = describe_all(share_groups_tool, kafka, capsys)
    assert "odd orders 0 - -" in lines
    assert "shop orders 0 0 0" in lines


@pytest.mark.parametrize(
    ("tool", "module", "function", "create"),
    [
        (consumer_groups_tool, groups, "describe_all", commit),
        (share_groups_tool, share_groups, "describe_all", set_start_offset),
        (share_groups_tool, share_groups, "offsets_of_all", set_start_offset),
    ],
)
def test_an_error_for_one_group_does_not_hide_the_others(
    tool: Any,
    module: Any,
    function: str,
    create: Callable[[Cluster, str, int], None],
    kafka: Cluster,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real = getattr(module, function)

    async def fail_for_one(client: KafkaClient, names: list[str]) -> Any:
        error = error_of(ErrorCode.UNKNOWN_SERVER_ERROR, "out of order")
        return await real(client, names) | {"odd": error}

    kafka.create_topic("orders")
    create(kafka, "odd", 0)
    create(kafka, "shop", 0)
    monkeypatch.setattr(module, function, fail_for_one)
    lines = describe_all(tool, kafka, capsys)
    (error,) = (line for line in lines if line.startswith("Error"))
    assert error.startswith("Error: Group 'odd' could not be described due to: ")
    assert error.endswith("out of order")
    assert [line for line in lines if line.startswith("shop orders 0 0 0")]


HOSTILE = 'shop,"\x1b]0;title\x07\x9b0m\nforged'


def test_no_name_controls_the_terminal(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    commit(kafka, HOSTILE, 0)
    set_start_offset(kafka, f"{HOSTILE}-queue", 0)
    kafka.configure_group(HOSTILE, consumer_session_timeout_ms=50_000)
    servers = ("--bootstrap-server", kafka.bootstrap_servers)
    quota = ("--alter", "--add-config", "producer_byte_rate=1000000", "--client", HOSTILE)
    outputs = [kafka_command("kafka-configs", *servers, *quota)]
    for words in ("events", "events -o json", "metadata dump", "metadata dump -o json"):
        _, out, err = klamm(*words.split(), "--controller", kafka.controller_addresses[0])
        outputs.append(out + err)
    for line in (
        "kafka-groups --list",
        "kafka-configs --describe --entity-type groups",
        "kafka-configs --describe --entity-type clients",
        "kafka-consumer-groups --reset-offsets --all-groups --all-topics --to-latest --dry-run",
        *(
            f"kafka-{kind}-groups {words}"
            for kind in ("consumer", "share")
            for words in (
                "--list",
                "--list --state",
                "--describe --all-groups",
                "--describe --all-groups --state",
                "--describe --all-groups --members",
                "--delete --all-groups",
            )
        ),
    ):
        _, out, err = run_kafka_command(*line.split(), *servers)
        outputs.append(out + err)
    for output in outputs:
        assert "forged" in output
        assert not re.search("[\x1b\x07\x9b]|\nforged", output), output


def test_exported_offsets_keep_an_odd_name(kafka: Cluster, tmp_path: Path) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "an apple", "a plum")
    commit(kafka, HOSTILE, 1)
    reset = ["kafka-consumer-groups", "--bootstrap-server", kafka.bootstrap_servers]
    reset += ("--reset-offsets", "--all-groups")
    export = (*reset, "--all-topics", "--to-current", "--dry-run", "--export")
    exported = kafka_command(*export)
    (tmp_path / "offsets.csv").write_text(exported)
    commit(kafka, HOSTILE, 2)
    kafka_command(*reset, "--from-file", str(tmp_path / "offsets.csv"), "--execute")
    assert kafka_command(*export) == exported
    assert ",orders,0,1" in exported


def test_a_reset_that_stops_says_which_groups_it_has_reset(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    for name in ("a", "b", "c"):
        commit(kafka, name, 0)
    servers = ("--bootstrap-server", kafka.bootstrap_servers)
    reset = ("--reset-offsets", "--all-groups", "--all-topics", "--to-latest", "--execute")
    kafka.fault("OffsetCommit", then="GROUP_AUTHORIZATION_FAILED", group="b")
    status, out, err = run_kafka_command("kafka-consumer-groups", *servers, *reset)
    assert status == 1
    assert re.findall(r"^(\w) +orders", out, re.MULTILINE) == ["a", "c"]
    assert "2 of 3 are done. Done: a, c. Refused: b (GROUP_AUTHORIZATION_FAILED).\n" in err


def test_a_deletion_that_times_out_says_which_groups_are_gone(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    for name in ("a", "b", "c"):
        commit(kafka, name, 0)
    servers = ("--bootstrap-server", kafka.bootstrap_servers)
    delete = ("--delete", "--all-groups", "--timeout", "3000")
    with kafka.fault("DeleteGroups", then="COORDINATOR_NOT_AVAILABLE", group="b", times=None):
        status, _, err = run_kafka_command("kafka-consumer-groups", *servers, *delete)
    assert status == 1
    assert "2 of 3 are done. Done: a, c. Outcome unknown: b.\n" in err


def test_a_fault_delays_a_request_for_many_groups_only_once(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    for name in ("a", "b", "c"):
        commit(kafka, name, 0)
    late = kafka.fault("DescribeGroups", then="response late", delay_ms=1, times=2)
    describe = ("--describe", "--all-groups", "--bootstrap-server", kafka.bootstrap_servers)
    for count in (1, 2):
        kafka_command("kafka-consumer-groups", *describe)
        assert late.hits == count
