"""Klamm's own producers: the fixture, `klamm produce`, `kafka-console-producer` and REST."""

import json
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from confluent_kafka import Producer
from kafka.partitioner import murmur2

from klamm_tools.http.thread import start_server
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S
from tests.process.commands import klamm

pytestmark = [pytest.mark.process, pytest.mark.klamm(controllers=1, brokers=1)]

KEYS = ("alice", "bob", "carol", "dave", "erin", "frank")
PARTITIONS = 12


def test_a_key_goes_to_javas_partition_by_every_way_in(kafka: Cluster) -> None:
    kafka.create_topic("orders", partitions=PARTITIONS)
    servers = ("--bootstrap-server", kafka.bootstrap_servers)
    for key in KEYS:
        kafka.produce("orders", "fixture", key=key)
    lines = "".join(f"{key}:klamm produce\n" for key in KEYS)
    assert klamm("produce", "orders", "-K", ":", *servers, typed=lines)[0] == 0
    console_producer = Path(sys.executable).with_name("kafka-console-producer")
    subprocess.run(
        [console_producer, *servers, "--topic", "orders", "--reader-property", "parse.key=true"],
        input="".join(f"{key}\tconsole\n" for key in KEYS).encode(),
        timeout=PROCESSES_S,
        check=True,
    )
    url = kafka.remote.run(start_server, 0)
    with httpx.Client(base_url=f"{url}v3", timeout=PROCESSES_S) as rest:
        cluster_id = rest.get("/clusters").json()["data"][0]["cluster_id"]
        value = {"type": "STRING", "data": "REST"}
        rows = (json.dumps({"key": {**value, "data": key}, "value": value}) for key in KEYS)
        rest.post(f"/clusters/{cluster_id}/topics/orders/records", content="".join(rows))
    as_in_the_docs = Producer({**kafka.client_settings, "partitioner": "murmur2_random"})
    for key in KEYS:
        as_in_the_docs.produce("orders", "librdkafka", key)
    as_in_the_docs.flush(PROCESSES_S)

    assert set(kafka.records("orders", "value", "key", "partition")) == {
        (way, key, (murmur2(key.encode()) & 0x7FFFFFFF) % PARTITIONS)
        for way in ("fixture", "klamm produce", "console", "REST", "librdkafka")
        for key in KEYS
    }


def test_the_fixture_waits_while_the_producers_queue_is_full(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    values = [str(number) for number in range(100)]
    kafka.produce("orders", *values, queue_buffering_max_messages=10)
    assert kafka.records("orders") == values
