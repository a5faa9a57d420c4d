"""The console tools in processes of their own: signals, pipes, and errors after the start."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from klamm_tools.testing import Cluster
from tests.child_process import child_process

pytestmark = [pytest.mark.process, pytest.mark.klamm(controllers=1, brokers=1)]

BINARIES = Path(sys.executable).parent
TIMEOUT_S = 60


def command(tool: str, kafka: Cluster, *options: str) -> list[str]:
    return [str(BINARIES / tool), "--bootstrap-server", kafka.bootstrap_servers, *options]


def produce(kafka: Cluster, topic: str, lines: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command("kafka-console-producer", kafka, "--topic", topic),
        input=lines,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def test_a_terminated_consumer_commits_what_it_has_printed(kafka: Cluster) -> None:
    produce(kafka, "terminated", "one\n")
    consume = command(
        "kafka-console-consumer", kafka, "--topic", "terminated", "--group", "g", "--from-beginning"
    )
    with child_process(consume, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as first:
        assert first.stdout is not None
        assert first.stdout.readline() == b"one\n"
        first.send_signal(signal.SIGTERM)
        _, log = first.communicate(timeout=TIMEOUT_S)
    assert first.returncode == 128 + signal.SIGTERM
    assert log.endswith(b"Processed a total of 1 messages\n")

    produce(kafka, "terminated", "two\n")
    second = subprocess.run(
        [*consume, "--max-messages", "1"], capture_output=True, timeout=TIMEOUT_S, check=True
    )
    assert second.stdout == b"two\n"


def test_a_consumer_ends_with_the_reader_of_its_output(kafka: Cluster) -> None:
    produce(kafka, "pipe", "x\n" * 100_000)
    consume = command(
        "kafka-console-consumer", kafka, "--topic", "pipe", "--partition", "0", "--from-beginning"
    )
    with child_process(consume, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as consumer:
        assert consumer.stdout is not None
        assert consumer.stderr is not None
        consumer.stdout.close()
        log = consumer.stderr.read().decode()
        assert consumer.wait(TIMEOUT_S) == 0
    assert "Unable to write to standard out, closing consumer." in log


def test_a_record_that_a_broker_refuses_is_logged(kafka: Cluster) -> None:
    produced = produce(kafka, "large", f"{'x' * 1_100_000}\nsmall\n")

    assert produced.returncode == 0  # as Apache Kafka's, unless --sync is set
    assert "value: 1100000 bytes with error" in produced.stderr
    assert "RecordTooLargeException" in produced.stderr


def test_a_share_consumer_needs_a_share_group(kafka: Cluster) -> None:
    produce(kafka, "shared", "one\n")
    options = "--topic", "shared", "--group", "consumers"
    consume = command("kafka-console-consumer", kafka, *options, "--from-beginning")
    subprocess.run([*consume, "--max-messages", "1"], timeout=TIMEOUT_S, check=True)

    share = command("kafka-console-share-consumer", kafka, *options)
    shared = subprocess.run(share, capture_output=True, timeout=TIMEOUT_S, check=True)
    assert b"GroupIdNotFoundException" in shared.stderr
    assert shared.stderr.endswith(b"Processed a total of 0 messages\n")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(
    "tool", ["kafka-console-consumer", "kafka-console-producer", "kafka-console-share-consumer"]
)
def test_a_signal_ends_a_tool_that_waits_for_a_broker(tool: str, number: int) -> None:
    start = [str(BINARIES / tool), "--bootstrap-server", "127.0.0.1:1", "--topic", "orders"]
    with child_process(
        start, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as waiting:
        assert waiting.stdin is not None
        assert waiting.stderr is not None
        waiting.stdin.write(b"one\n")
        waiting.stdin.flush()
        while b"Waiting for a broker." not in waiting.stderr.readline():
            assert waiting.poll() is None
        waiting.send_signal(number)
        assert waiting.wait(TIMEOUT_S) == 128 + number
        log = waiting.stderr.read()
    assert b"Traceback" not in log


def test_a_tool_runs_without_standard_streams() -> None:
    for options in (["kafka-storage", "random-uuid"], ["kafka-topics", "--version"]):
        start = [
            "sh",
            "-c",
            'exec "$0" "$@" <&- >&- 2>&-',
            str(BINARIES / options[0]),
            *options[1:],
        ]
        assert subprocess.run(start, timeout=TIMEOUT_S, check=False).returncode == 0
