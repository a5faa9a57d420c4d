"""Older clients produce, consume and make their admin calls, without SASL and with each mechanism.

A step may fail only if it fails on Apache Kafka. To check these failures, after `make kafka-jars`:

    pytest tests/process/clients/test_older_clients.py -m long
"""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.deadline import DEADLINE_S, until
from tests.process.older_clients.installation import GoClient, PythonClient
from tests.process.older_clients.server import MECHANISMS, SCRAM, SaslNode, serving
from tests.process.older_clients.steps import NO_SASL, OK
from tests.process.server import KLAMM_COMMANDS, QUICK_JVM_START, kafka_commands
from tests.process.toolchains import needs_java, run

pytestmark = [pytest.mark.process, pytest.mark.system]

CLIENTS: dict[str, PythonClient | GoClient] = {
    "confluent-kafka-2.0.2": PythonClient("confluent-kafka==2.0.2", "confluent_steps"),
    "confluent-kafka-2.2.0": PythonClient("confluent-kafka==2.2.0", "confluent_steps"),
    "kafka-python-2.0.2": PythonClient("kafka-python==2.0.2", "kafka_python_steps"),
    "aiokafka-0.12.0": PythonClient("aiokafka==0.12.0", "aiokafka_steps"),
    "sarama-1.38.1": GoClient("sarama"),
}


def failures_on_kafka(client: str, mechanism: str) -> dict[str, str]:
    """The steps that fail on Apache Kafka 4.4, each with a part of its error. Users find them in
    docs/how-to/connect-a-client.md."""
    if client.startswith("confluent-kafka") and mechanism in SCRAM:
        # librdkafka repeats its nonce in the last message.
        return {"connect": "SASL authentication error: Authentication failed"}
    if client.startswith("sarama"):
        # Kafka 4.0 has removed OffsetCommit 1 and DescribeLogDirs 0 (KIP-896).
        return {"commit_without_retention": "disconnected", "describe_log_dirs": "disconnected"}
    return {}


@pytest.fixture(scope="module")
def shared_klamm_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SaslNode]:
    with serving(KLAMM_COMMANDS, tmp_path_factory.mktemp("klamm")) as node:
        yield node
    assert node.traceback_check.new_tracebacks() == []


@pytest.fixture
def klamm_node(shared_klamm_node: SaslNode) -> Iterator[SaslNode]:
    """The shared node. The test fails if the node logs a traceback in the meantime."""
    yield shared_klamm_node
    assert shared_klamm_node.traceback_check.new_tracebacks() == []


@pytest.fixture(scope="module")
def kafka_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SaslNode]:
    with serving(kafka_commands(QUICK_JVM_START), tmp_path_factory.mktemp("kafka")) as node:
        yield node


def unexpected_results(client: str, node: SaslNode, directory: Path) -> list[str]:
    """Install a client, and run its steps with all mechanisms at once: they mostly wait."""
    program = CLIENTS[client].install(directory)

    def run_steps(mechanism: str) -> list[str]:
        arguments = node.address(mechanism), mechanism, f"{client}-{mechanism}"
        done = run(directory, [*program, *arguments])
        print(f"{mechanism}\n{done.stdout}{done.stderr[-2_000:]}")
        assert done.returncode == 0
        results = dict(line.split(": ", 1) for line in done.stdout.splitlines())
        failures = failures_on_kafka(client, mechanism)
        assert "connect" in results
        return [
            f"{mechanism}, {step}: {result}"
            for step, result in results.items()
            if not (failures[step] in result if step in failures else result == OK)
        ]

    with ThreadPoolExecutor() as pool:
        return [line for lines in pool.map(run_steps, (NO_SASL, *MECHANISMS)) for line in lines]


@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_does_all_that_it_does_on_kafka(
    klamm_node: SaslNode, client: str, tmp_path: Path
) -> None:
    """Clients may hide a closed connection by trying again, so the broker is asked, too."""
    before = klamm_node.malformed_requests()
    unexpected = unexpected_results(client, klamm_node, tmp_path)
    assert klamm_node.malformed_requests() == before, klamm_node.log()
    assert not unexpected, "\n".join(unexpected)


def test_a_malformed_request_is_noticed(klamm_node: SaslNode) -> None:
    before = klamm_node.malformed_requests()
    host, port = klamm_node.address(NO_SASL).split(":")
    metadata_without_body = bytes.fromhex("0000000a 0003 0001 00000001 0000")
    with socket.create_connection((host, int(port)), DEADLINE_S) as connection:
        connection.sendall(metadata_without_body)
        assert connection.recv(1) == b""
    until(lambda: klamm_node.malformed_requests() == before + 1, "the request to be counted")


@needs_java
@pytest.mark.long
@pytest.mark.parametrize("client", CLIENTS)
def test_exactly_the_listed_steps_fail_on_kafka(
    kafka_node: SaslNode, client: str, tmp_path: Path
) -> None:
    unexpected = unexpected_results(client, kafka_node, tmp_path)
    assert not unexpected, "\n".join(unexpected)
