"""The commands that use librdkafka behave as Java's clients, and the newer commands print what
those of Apache Kafka 4.4 have printed."""

import io
import json
import pkgutil
import re
import shlex
import sys
import time
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

import pytest
from confluent_kafka import Producer

from klamm_tools import kafka_cli
from klamm_tools.kafka_cli import command
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S, until

pytestmark = [pytest.mark.process, pytest.mark.klamm(controllers=1, brokers=1)]

# pytest parses Klamm's modules when they are imported. In Python 3.11 that can fail while a
# cluster's thread formats a traceback (https://github.com/python/cpython/issues/106905).
for module in pkgutil.iter_modules(kafka_cli.__path__):
    import_module(f"klamm_tools.kafka_cli.{module.name}")

Run = Callable[..., str]
READ = f"console-consumer --timeout-ms {PROCESSES_S * 1_000:.0f}"


@pytest.fixture
def run(kafka: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs `kafka-…` in this process. Returns its output, and then its log."""

    def run(line: str, stdin: str = "", status: int = 0) -> str:
        name, *words = shlex.split(line)
        if not any(word.startswith("--bootstrap") for word in words):
            words += ["--bootstrap-server", kafka.bootstrap_servers]
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
        found = command.run_tool(
            import_module(f"klamm_tools.kafka_cli.{name.replace('-', '_')}").run, words
        )
        said = "".join(capsys.readouterr())
        assert found == status, said
        return said

    return run


def test_small_records_fit_into_a_topic_with_a_low_limit(kafka: Cluster, run: Run) -> None:
    kafka.create_topic("small", max_message_bytes=20_000)
    lines = ["x" * 100] * 500
    said = run("console-producer --topic small", "\n".join([*lines, "x" * 21_000, *lines]))
    assert said.count("RecordTooLargeException") == 1
    kafka.produce("small", *lines)
    assert run("get-offsets --topic small") == "small:0:1500\n"


def test_a_producer_waits_for_a_topic_as_long_as_it_is_told(run: Run) -> None:
    line = "console-producer --bootstrap-server :1 --topic t --max-block-ms 50 --sync"
    assert "Topic t not present in metadata after 50 ms." in run(line, "a", status=1)


def test_a_producer_with_little_memory_loses_only_what_never_fits(kafka: Cluster, run: Run) -> None:
    kafka.create_topic("tight")
    lines = "\n".join(["x" * 2_000, *["x" * 1_000] * 20])
    said = run("console-producer --topic tight --max-memory-bytes 1024 --timeout 0", lines)
    assert said.count("larger than buffer.memory") == 1
    assert run("get-offsets --topic tight") == "tight:0:20\n"


def test_a_consumer_sees_open_transactions_by_default(kafka: Cluster, run: Run) -> None:
    kafka.create_topic("open")
    producer = Producer({**kafka.client_settings, "transactional.id": "till"})
    producer.init_transactions(PROCESSES_S)
    producer.begin_transaction()
    producer.produce("open", "unfinished")
    producer.flush(PROCESSES_S)
    said = run(f"{READ} --topic open --partition 0 --offset 0 --max-messages 1")
    assert said.startswith("unfinished\n")


@pytest.mark.parametrize("assignor", ["RangeAssignor", "CooperativeStickyAssignor"])
def test_a_group_begins_by_duration_and_then_at_its_commit(
    assignor: str, kafka: Cluster, run: Run
) -> None:
    kafka.create_topic("aged", retention_ms=-1)
    producer = Producer(kafka.client_settings)
    for value, age_s in (("old", 7_200), ("new", 60), ("newer", 0)):
        producer.produce("aged", value, timestamp=round((time.time() - age_s) * 1_000))
    producer.flush(PROCESSES_S)
    read = (
        f"{READ} --topic aged --group g --max-messages 1 "
        "--command-property auto.offset.reset=by_duration:PT1H "
        f"--command-property partition.assignment.strategy={assignor}"
    )
    assert [run(read).split()[0] for _ in range(2)] == ["new", "newer"]


def test_commits_are_formatted(kafka: Cluster, run: Run) -> None:
    kafka.create_topic("done")
    run("consumer-groups --group g --topic done --reset-offsets --to-offset 0 --execute")
    formatter = "--formatter org.apache.kafka.tools.consumer.OffsetsMessageFormatter"
    ends = [line.split(":")[1:] for line in run("get-offsets --topic __consumer_offsets").split()]
    ((partition, count),) = (row for row in ends if row[1] != "0")
    place = f"--topic __consumer_offsets --partition {partition} --offset 0"
    said = run(f"{READ} {place} --max-messages {count} {formatter}")
    row = json.loads(said.splitlines()[0])
    assert row["key"] == {"type": 1, "data": {"group": "g", "topic": "done", "partition": 0}}
    assert list(row["value"]["data"]) == ["offset", "leaderEpoch", "metadata", "commitTimestamp"]


def test_only_the_throttle_of_log_directories_has_no_effect(
    kafka: Cluster, run: Run, tmp_path: Path
) -> None:
    kafka.create_topic("moved")
    plan = {"version": 1, "partitions": [{"topic": "moved", "partition": 0, "replicas": [1]}]}
    (tmp_path / "plan").write_text(json.dumps(plan))
    line = f"reassign-partitions --execute --reassignment-json-file {tmp_path}/plan"
    assert "no effect" not in run(f"{line} --throttle 0")
    said = run(f"{line} --replica-alter-log-dirs-throttle 0")
    assert "WARN --replica-alter-log-dirs-throttle has no effect: Klamm's brokers" in said


def test_the_cluster_and_its_nodes_are_shown(kafka: Cluster, run: Run) -> None:
    said = run("cluster cluster-id")
    assert re.fullmatch(r"Cluster ID: \S+\n", said)
    by_controller = f"--bootstrap-controller {kafka.layout.controllers[0].address}"
    assert run(f"cluster cluster-id {by_controller}") == said
    port = kafka.bootstrap_servers.rpartition(":")[2]
    assert run("cluster list-endpoints --include-fenced-brokers") == (
        "ID         HOST      PORT       RACK   STATE      ENDPOINT_TYPE  \n"
        f"1          127.0.0.1 {port:10} rack-1 unfenced   broker         \n"
    )
    assert run(f"cluster list-endpoints {by_controller}").split()[-2:] == ["null", "controller"]
    assert "Produce(0): " in run("cluster api-versions")
    assert "BrokerIdNotRegisteredException" in run("cluster unregister --id 0", status=1)


def test_a_config_is_changed_at_the_controller(kafka: Cluster, run: Run) -> None:
    by_controller = f"--bootstrap-controller {kafka.layout.controllers[0].address}"
    alter = f"configs {by_controller} --alter --broker-defaults"
    describe = "configs --describe --broker-defaults"
    assert "only if" in run(f"{alter} --add-config max.connections.per.ip=0", status=1)
    assert "Completed updating default" in run(f"{alter} --add-config max.connections=5000")
    until(lambda: "max.connections=5000" in run(describe), "the broker to have the key")
    run(f"{alter} --delete-config max.connections")
    until(lambda: "max.connections" not in run(describe), "the key to be deleted")
    assert "use --bootstrap-server" in run(f"{describe} {by_controller}", status=1)


@pytest.mark.parametrize("node", ["server", "controller"])
def test_features_are_shown_and_upgraded(kafka: Cluster, run: Run, node: str) -> None:
    controller = kafka.layout.controllers[0].address
    address = kafka.bootstrap_servers if node == "server" else controller
    tool = f"features --bootstrap-{node} {address}"
    described = run(f"{tool} describe")
    levels = dict(re.findall(r"Feature: (\S+)\t.*FinalizedVersionLevel: (\S+)", described))
    assert levels["metadata.version"] == "4.0-IV3"
    assert levels["kraft.version"] == "1"
    assert run(f"{tool} upgrade --feature share.version=1") == "share.version was upgraded to 1.\n"
    assert "metadata.version can be" in run(f"{tool} upgrade --release-version 4.0 --dry-run")
    refusal = run(f"{tool} disable --feature group.version", status=1)
    assert "Could not disable group.version. group.version is always 1" in refusal
    assert "must be NAME=LEVEL" in run(f"{tool} upgrade --feature share.version", status=1)


def test_the_performance_tests_count_what_they_move(kafka: Cluster, run: Run) -> None:
    kafka.create_topic("load", partitions=2)
    sent = run(
        "producer-perf-test --topic load --num-records 1024 --record-size 1024 --throughput 5000 "
        "--warmup-records 24 --transaction-duration-ms 100 --reporting-interval 50"
    )
    assert re.search(r"(?m)^\d+ records sent, [\d.]+ records/sec .* ms max latency\.$", sent)
    total = re.search(r"(?m)^1024 records sent, ([\d.]+) records/sec .* ms 99\.9th\.$", sent)
    assert total is not None
    assert float(total[1]) <= 5_005
    assert "\n1000 steady state records sent, " in sent
    read = (
        "consumer-perf-test --include 'lo.d' --num-records 1024 --date-format yyyy-MM-dd "
        f"--timeout {PROCESSES_S * 1_000:.0f} --command-property isolation.level=read_committed"
    )
    titles, cells = (line.split(", ") for line in run(read).splitlines())
    row = dict(zip(titles, cells, strict=True))
    assert (row["data.consumed.in.nMsg"], row["data.consumed.in.MB"]) == ("1024", "1.0000")
    assert re.fullmatch(r"\d{4}-\d\d-\d\d", row["end.time"])
    late = "consumer-perf-test --topic load --messages 1 --from-latest --timeout 0 --hide-header"
    assert "WARNING: Exiting before consuming the expected number of records" in run(late)


def test_the_producer_of_the_performance_test_makes_keys_and_values(
    kafka: Cluster, run: Run, tmp_path: Path
) -> None:
    kafka.create_topic("made")
    (tmp_path / "values").write_text("same;same;")
    send = "producer-perf-test --topic made --throughput -1 --num-records"
    run(f"{send} 3 --payload-monotonic --key-distribution range --record-key-range 2")
    run(f"{send} 1 --payload-file {tmp_path}/values --payload-delimiter ;")
    keys = "--formatter-property print.key=true"
    said = run(f"{READ} --topic made --partition 0 --offset 0 --max-messages 4 {keys}")
    assert said.startswith("0\t0\n1\t1\n0\t2\nnull\tsame\n")
