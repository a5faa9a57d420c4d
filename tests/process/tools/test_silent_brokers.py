"""Commands, the fixture and the REST API when a broker does not respond."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import httpx
import pytest
from fastapi import APIRouter

from klamm.config.security import PLAIN_TEXT
from klamm_tools.admin_client.same_cluster import Brokers
from klamm_tools.http.listening import listen
from klamm_tools.http.server import application
from klamm_tools.testing import Cluster
from tests.process.commands import kafka_command, klamm, run_kafka_command

pytestmark = pytest.mark.process

UNKNOWN = "may have been applied"

CREATE_GROUP = "--group shop --topic orders --reset-offsets --to-earliest --execute"


@contextmanager
def three_brokers() -> Iterator[Cluster]:
    with Cluster(controllers=1, brokers=3) as cluster:
        cluster.create_topic("orders")
        servers = ("--bootstrap-server", cluster.bootstrap_servers)
        kafka_command("kafka-consumer-groups", *servers, *CREATE_GROUP.split())
        yield cluster


@pytest.fixture(scope="module")
def three() -> Iterator[Cluster]:
    with three_brokers() as cluster:
        yield cluster


@pytest.fixture
def own_three() -> Iterator[Cluster]:
    with three_brokers() as cluster:
        yield cluster


@pytest.mark.parametrize("silence", ["paused", "cut"])
def test_a_silent_first_bootstrap_server_stops_nothing(own_three: Cluster, silence: str) -> None:
    servers = ("--bootstrap-server", own_three.bootstrap_servers)
    with getattr(own_three, silence)("broker-1"):
        # These two ask every broker, and begin while broker-1 is not fenced yet.
        if silence == "paused":
            kafka_command("kafka-consumer-groups", *servers, "--list")
        else:
            kafka_command("kafka-transactions", *servers, "list")
        assert "orders" in kafka_command("kafka-topics", *servers, "--list")
        assert "orders:0:0" in kafka_command("kafka-get-offsets", *servers, "--topic", "orders")
        status, _, complaint = klamm(
            "topics", "create", silence, "--replication-factor", "1", *servers, "--timeout", "30"
        )
        assert status == 0, complaint
        assert own_three.coordinator("shop") != "broker-1"
        assert "orders" in over_rest(own_three, "GET", "/topics").text
    own_three.until(own_three.in_sync, "broker-1 to be back")


def over_rest(kafka: Cluster, method: str, path: str, body: object = None) -> httpx.Response:
    """Send a request to the REST API, which runs in this process."""
    view = Mock(brokers=Brokers(kafka.bootstrap_servers, PLAIN_TEXT))
    listener = listen(port=0)
    with listener.socket:
        app = application(view, APIRouter(), listener)

    async def send() -> httpx.Response:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            return await client.request(method, f"http://localhost/v3/clusters/-{path}", json=body)

    return asyncio.run(send())


@pytest.mark.parametrize("then", ["response held", "response lost", "REQUEST_TIMED_OUT"])
def test_klamm_says_that_a_change_may_have_happened(three: Cluster, then: str) -> None:
    name = then.replace(" ", "-")
    with three.fault("CreateTopics", then=then):
        status, _, complaint = klamm(
            "topics",
            "create",
            name,
            "--bootstrap-server",
            three.bootstrap_servers,
            "--timeout",
            "3",
        )
    assert status == 1
    assert UNKNOWN in complaint


def test_a_query_without_a_response_has_changed_nothing(three: Cluster) -> None:
    with three.fault("ListPartitionReassignments", then="response held", times=None):
        status, _, complaint = klamm(
            *("reassign", "--list", "--timeout", "1"),
            *("--bootstrap-server", three.bootstrap_servers),
        )
    assert status == 3
    assert UNKNOWN not in complaint


def test_records_without_an_acknowledgement_may_be_stored(three: Cluster) -> None:
    three.create_topic("held")
    with three.fault("Produce", then="response held", times=None):
        status, _, complaint = klamm(
            *("produce", "held", "--bootstrap-server", three.bootstrap_servers, "--timeout", "3"),
            typed="one\n",
        )
    assert status == 1
    assert UNKNOWN in complaint


@pytest.mark.parametrize("then", ["response held", "REQUEST_TIMED_OUT"])
@pytest.mark.parametrize(
    ("api", "command"),
    [
        ("DeleteTopics", "kafka-topics --delete --topic doomed"),
        ("DeleteGroups", "kafka-consumer-groups --delete --group shop --timeout 3000"),
    ],
)
def test_kafkas_commands_say_that_a_change_may_have_happened(
    three: Cluster, tmp_path: Path, then: str, api: str, command: str
) -> None:
    if not three.topics("doomed"):
        three.create_topic("doomed")
    config = tmp_path / "client.properties"
    config.write_text("default.api.timeout.ms=3000")
    options = ("--bootstrap-server", three.bootstrap_servers, "--command-config", str(config))
    with three.fault(api, then=then):
        status, said, complaint = run_kafka_command(*command.split(), *options)
    assert (status, said) == (1, "")
    assert UNKNOWN in complaint


@pytest.mark.parametrize(
    ("api", "then"),
    [("CreatePartitions", "REQUEST_TIMED_OUT"), ("DescribeTopicPartitions", "request lost")],
)
def test_rest_has_status_504_if_a_change_may_have_happened(
    three: Cluster, monkeypatch: pytest.MonkeyPatch, api: str, then: str
) -> None:
    """Also if the change is made, and then no broker responds to the query for the result."""
    monkeypatch.setattr("klamm_tools.http.rest.cluster.OBSERVER", "rest")  # Faults spare observers.
    three.create_topic(api, partitions=1)
    with three.fault(api, then=then, times=None):
        response = over_rest(three, "PATCH", f"/topics/{api}", {"partitions_count": 2})
    assert response.status_code == 504, response.text
