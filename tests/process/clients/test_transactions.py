"""Consume, transform and produce exactly once, while all nodes and applications involved are
killed.

in ─▶ application: doubles each number ─▶ out      a transaction has results and offsets

A consumer of committed records must find each result once.
"""

import json
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka import Producer

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from tests.child_process import child_process
from tests.deadline import PROCESSES_S
from tests.process.kill_scenarios import EXACTLY_ONCE
from tests.process.running import Running
from tests.process.workload import read_to_the_end

pytestmark = [pytest.mark.process, pytest.mark.kills]

PARTITIONS = 2
RECORDS = 200
"""Records that are sent at a time."""


def coordinator(cluster: Running, topic: str, key: str) -> str:
    partitions = cluster.topics(topic)[0].partitions
    return f"broker-{partitions[partition_of(key, len(partitions))].leader_id}"


def results(cluster: Running, topic: str) -> list[int]:
    """All results that are committed by now."""
    read = read_to_the_end(cluster.client_settings, topic, PARTITIONS)
    return [int(message.value() or b"") for message in read]


def test_each_record_is_processed_exactly_once(own_cluster: Running, tmp_path: Path) -> None:
    source = "exactly-in"
    target = "exactly-out"
    for topic in (source, target):
        own_cluster.fresh_topic(topic, PARTITIONS, min_insync_replicas="2")
    # With an idempotent producer. Otherwise, the input may have duplicates when a broker is killed.
    producer = Producer({**own_cluster.client_settings, "enable.idempotence": True})
    settings = json.dumps(own_cluster.client_settings)
    command = [sys.executable, "-c", EXACTLY_ONCE, settings, source, target, "classic", "10"]
    sent = 0

    def send_more() -> None:
        nonlocal sent
        for value in range(sent, sent + RECORDS):
            producer.produce(source, str(value), partition=value % PARTITIONS)
        sent += RECORDS

    def wait_for_results() -> None:
        deadline_s = time.monotonic() + PROCESSES_S
        assert producer.flush(PROCESSES_S) == 0
        while len(found := results(own_cluster, target)) < sent:
            assert time.monotonic() < deadline_s, f"{len(found)} of {sent} results"
        assert not sorted({2 * number for number in range(sent)} ^ set(found))
        assert len(found) == sent

    killed: tuple[Callable[[], str], ...] = (
        lambda: coordinator(own_cluster, TRANSACTIONS_TOPIC, source),
        lambda: coordinator(own_cluster, OFFSETS_TOPIC, source),
        lambda: f"broker-{own_cluster.topics(target)[0].partitions[0].leader_id}",
    )
    with (tmp_path / "application.log").open("w") as log, ExitStack() as applications:
        application = applications.enter_context(child_process(command, stderr=log))
        send_more()
        wait_for_results()
        for victim in killed:
            names = victim(), own_cluster.active_controller()
            send_more()
            for name in names:
                own_cluster.kill(name)
            send_more()
            application.kill()
            application.wait()
            application = applications.enter_context(child_process(command, stderr=log))
            wait_for_results()
            for name in names:
                own_cluster.start_node(name)
            own_cluster.wait_in_sync()
