"""`pytest --klamm-sweep`, as other projects use it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process

SETTINGS = "[pytest]\nklamm_controllers = 1\nklamm_brokers = 1\n"

SHOP = """
import uuid

import pytest
from confluent_kafka import Producer

from klamm_tools.sweep import search, watch

search.RUN_S = watch.SWEEP_READ_S = 300.0  # No run here is meant to reach a time limit.


def order(kafka, what, topic="orders", **config):
    producer = Producer({"bootstrap.servers": kafka.bootstrap_servers, **config})
    producer.produce(topic, what)
    producer.flush()
"""

TWICE = """
def write(kafka):
    topic = f"orders-{uuid.uuid4()}"
    kafka.create_topic(topic)
    kafka.produce(topic, "three apples")
    order(kafka, "two pears", topic)
    assert kafka.records(topic) == ["three apples", "two pears"]


@pytest.mark.klamm(sweep=True)
def test_an_order_is_written_once(kafka):
    write(kafka)


def test_the_line_of_the_report(kafka):
    LINE
    with pytest.raises(AssertionError, match="two pears"):
        write(kafka)
"""

LINE = 'kafka.fault("Produce", client_id="rdkafka", then="response lost")'

INTERRUPTED = """
RUNS = []

def test_it_is_interrupted(kafka):
    kafka.create_topic("orders")
    RUNS.append(kafka)
    if len(RUNS) == 4:
        raise KeyboardInterrupt
    order(kafka, "two pears")
    assert kafka.records("orders") == ["two pears"]
"""

OF_THE_SESSION = """
import shop
from confluent_kafka import Consumer


@pytest.fixture(scope="session")
def servers(kafka_session):
    kafka_session.create_topic("kept")
    return kafka_session.bootstrap_servers


def test_with_a_topic_of_its_own(servers, kafka_session):
    kafka_session.create_topic("orders")
    kafka_session.produce("orders", "two pears")
    config = {"bootstrap.servers": servers, "group.id": "shop", "auto.offset.reset": "earliest"}
    consumer = Consumer({**config, "fetch.wait.max.ms": 10})
    consumer.subscribe(["orders"])
    try:
        assert shop.read(consumer) == "two pears"
    finally:
        consumer.close()
    kafka_session.produce("kept", "one")
    assert kafka_session.records("kept") == ["one"]
"""


def run(directory: Path, tests: str, *options: str) -> subprocess.CompletedProcess[str]:
    (directory / "pytest.ini").write_text(SETTINGS)
    (directory / "test_shop.py").write_text(SHOP + tests)
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *options],
        cwd=directory,
        env={**os.environ, "TMPDIR": str(directory)},
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )


@pytest.mark.smoke
def test_it_finds_the_lost_response_and_how_to_repeat_it(tmp_path: Path) -> None:
    options = ("--klamm-sweep-only=response lost", "--klamm-sweep-exactly-once", "-q")
    done = run(tmp_path, TWICE.replace("LINE", LINE), *options)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout + done.stderr
    assert "1 failed, 1 passed" in done.stdout.splitlines()[-1]
    told = done.stdout.partition("what breaks if Kafka fails")[2]
    assert "written twice if the response to the 1st Produce for orders-* is lost" in told
    assert 'has duplicate records, "two pears" at offsets 1 and 2' in told
    assert "test_the_line" not in told
    assert LINE in told


@pytest.mark.parametrize("workers", [(), ("-n", "1")], ids=["alone", "worker"])
def test_an_interrupted_sweep_tells_what_it_has_found(
    tmp_path: Path, workers: tuple[str, ...]
) -> None:
    done = run(tmp_path, INTERRUPTED, "--klamm-sweep", *workers)
    assert done.returncode == pytest.ExitCode.INTERRUPTED, done.stdout + done.stderr
    assert "NOT FINISHED because it was interrupted" in done.stdout
    assert "Not confirmed: Records are lost if the 1st Produce for orders gets" in done.stdout
    assert [path.name for path in tmp_path.glob("klamm-*")] == [], "the cluster is closed"


def test_a_cluster_of_the_session_is_swept(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("def read(it):\n    return it.poll(60).value().decode()")
    done = run(tmp_path, OF_THE_SESSION, "--klamm-sweep", "--klamm-sweep-only=tombstone")
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout + done.stderr
    assert "The sweep: 1 finding in 1 fault" in done.stdout
    assert (
        "The consumer is stuck if a tombstone arrives before the 1st Produce for orders."
        in done.stdout
    )
    assert "shop.py:2: AttributeError: 'NoneType'" in done.stdout
