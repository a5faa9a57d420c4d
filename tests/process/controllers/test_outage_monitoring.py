"""Holds "Without a majority" of docs/how-to/monitor-a-cluster.md, on one real cluster."""

import asyncio
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import httpx
import pytest

from controller.server import readiness
from klamm.rpc.standard_messages import message_class
from klamm_tools.container.own_controller import OwnController
from klamm_tools.local_cluster.processes.layout import NodeLayout
from klamm_tools.testing import Cluster
from tests.deadline import DEADLINE_S, until
from tests.process.commands import klamm

pytestmark = pytest.mark.process

CLUSTER_GAUGES = re.compile(
    r"^(controller_brokers|controller_offline_partitions|\w+_offlinepartitionscount"
    r"|controller_broker_fenced|raft_voter_lost)\b",
    re.MULTILINE,
)
SERVICES = (
    readiness.NODE,
    readiness.QUORUM,
    readiness.METADATA,
    readiness.ADMIN,
    readiness.CONTROLLER,
)


def get(node: NodeLayout, path: str) -> httpx.Response:
    return httpx.get(f"http://127.0.0.1:{node.http_port}{path}", timeout=DEADLINE_S)


def is_serving(node: NodeLayout, service: str) -> bool:
    request = message_class("grpc.health.v1.HealthCheckRequest")(service=service)
    responses = message_class("grpc.health.v1.HealthCheckResponse")
    with grpc.insecure_channel(node.address) as channel:
        check: grpc.UnaryUnaryMultiCallable[bytes, bytes]
        check = channel.unary_unary("/grpc.health.v1.Health/Check")
        response = responses.FromString(check(request.SerializeToString(), timeout=DEADLINE_S))
    return bool(response.status == responses.SERVING)


async def has_lost_leader(node: NodeLayout) -> bool:
    controller = OwnController(node.port)
    try:
        return await controller.has_lost_leader()
    finally:
        await controller.close()


def check_former_leader(node: NodeLayout) -> None:
    alive = [readiness.QUORUM, readiness.METADATA]
    until(lambda: [name for name in SERVICES if is_serving(node, name)] == alive, "the resignation")
    assert [get(node, path).status_code for path in ("/livez", "/healthz", "/readyz")] == [
        200,
        200,
        503,
    ]
    page = get(node, "/metrics").text
    assert {"controller_active 0.0", "raft_current_leader -1.0"} <= set(page.splitlines())
    assert not CLUSTER_GAUGES.findall(page)
    assert asyncio.run(has_lost_leader(node))


def check_restarted_alone(kafka: Cluster, controller: str) -> None:
    """It has no metadata, but commands know that it responds."""
    local = ("--dir", str(kafka.layout.directory))
    kafka.start_node(controller)
    (address,) = (node.address for node in kafka.layout.controllers if node.name == controller)
    for where in (local, ("--controller", address)):
        status, events, _ = klamm("events", *where)
        assert status == 0
        assert "no active controller can be reached" in events.splitlines()[-1]
    status, table, problem = klamm("status", *local)
    assert status == 3
    assert "broker-1" in table
    assert "no majority" in problem


@contextmanager
def following(kafka: Cluster, path: Path) -> Iterator[None]:
    """Run `klamm events --follow --controller`, with its output in a file."""
    addresses = ",".join(node.address for node in kafka.layout.controllers)
    command = [
        sys.executable,
        "-u",
        "-m",
        "klamm_tools.cli",
        "events",
        "-f",
        "--controller",
        addresses,
    ]
    with path.open("w") as output, subprocess.Popen(command, stdout=output) as process:
        try:
            until(path.read_text, "the first event")
            yield
        finally:
            process.kill()


def test_an_outage_is_shown_while_it_lasts_and_afterwards(tmp_path: Path) -> None:
    followed = tmp_path / "events"
    with Cluster(controllers=3, brokers=1) as kafka, following(kafka, followed):
        nodes = {node.name: node for node in kafka.layout.nodes}
        local = ("--dir", str(kafka.layout.directory))
        first = kafka.active_controller()
        assert CLUSTER_GAUGES.findall(get(nodes[first], "/metrics").text)
        with kafka.cut(first):
            kafka.until(lambda: kafka.active_controller() != first)
            kafka.create_topic("orders")
            second = kafka.active_controller()
            (standby,) = set(kafka.controllers) - {first, second}
            before_s = time.time()
            kafka.kill(standby)
            lost_s = time.time()
            check_former_leader(nodes[first])
            check_former_leader(nodes[second])
            assert get(nodes["broker-1"], "/livez").is_success
            assert get(nodes["broker-1"], "/readyz").is_success

            status, events, _ = klamm("events", *local)
            assert status == 0
            assert events.index(f"{first} was cut off") < events.index("lost its majority")
            assert "no active controller can be reached" in events.splitlines()[-1]
            until(lambda: "last known values" in klamm("why", "orders", *local)[2], "klamm why")
            until(lambda: "no active controller" in followed.read_text(), "the outage")
            shortest_s = time.time() - lost_s
        kafka.create_topic("later")
        longest_s = time.time() - before_s
        (length,) = re.findall(
            r"lost its majority.*?lasted \D*([\d.]+) s", kafka.timeline(), re.DOTALL
        )
        assert shortest_s - 0.1 <= float(length) <= longest_s + 0.1
        until(lambda: "the outage lasted a" in followed.read_text(), "its length, from the log")

        kafka.kill(first)
        kafka.kill(second)
        status, events, _ = klamm("events", *local)
        assert (status, events.count("lost its majority")) == (3, 2)

        check_restarted_alone(kafka, first)
