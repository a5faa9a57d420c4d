"""The API of `klamm up --http`: a test in any language can do what the pytest fixture can."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from confluent_kafka.admin import AdminClient

from tests.deadline import PROCESSES_S
from tests.process.commands import kafka_command, klamm

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> str:
    return str(tmp_path_factory.mktemp("http"))


@pytest.fixture(scope="module")
def http(directory: str) -> Iterator[httpx.Client]:
    status, said, complaint = klamm(
        *("up", "--detach", "--http-listen", "127.0.0.1:0", "--controllers", "1"),
        *("--dir", directory, "--base-port", "0", "--advertised-host", "localhost"),
    )
    assert status == 0, complaint
    address = said.split()[-1]
    with httpx.Client(base_url=f"{address}api", timeout=PROCESSES_S) as client:
        yield client
    assert klamm("down", "--dir", directory)[0] == 0
    with pytest.raises(httpx.TransportError):
        httpx.get(address)


@pytest.fixture
def api(http: httpx.Client, directory: str) -> httpx.Client:
    assert http.post("/reset").status_code == 204
    status, _, complaint = klamm("topics", "create", "orders", "--dir", directory)
    assert status == 0, complaint
    return http


def values(directory: str) -> list[str]:
    """The records of `orders`. Its offsets say how many to wait for."""
    servers = json.loads(Path(directory, "cluster.json").read_text())["brokers"][0]["kafka"]
    offsets = ("kafka-get-offsets", "--bootstrap-server", servers, "--topic", "orders", "--time")
    start, end = (
        sum(int(line.rpartition(":")[2]) for line in kafka_command(*offsets, which).split())
        for which in ("earliest", "latest")
    )
    if start == end:
        return []
    words = ("consume", "orders", "--from-beginning", "-n", str(end - start), "--dir", directory)
    return klamm(*words)[1].split()


@pytest.mark.smoke
def test_a_lost_response_does_not_store_a_record_twice(api: httpx.Client, directory: str) -> None:
    fault = {"api": "Produce", "topic": "orders", "then": "response lost"}
    made = api.post("/faults", json=fault)
    assert (made.status_code, made.json()["hits"]) == (201, 0)
    number = made.json()["id"]
    assert klamm("produce", "orders", "--dir", directory, typed="apples\n")[0] == 0
    assert api.post("/wait", json={"fault": number}).status_code == 204
    assert api.get(f"/faults/{number}").json() == {"id": number, "fault": fault, "hits": 1}
    assert values(directory) == ["apples"]
    assert api.delete(f"/faults/{number}").status_code == 200
    assert api.get("/faults").json() == []


def test_a_killed_leader_is_replaced(api: httpx.Client) -> None:
    leader = api.get("/topics/orders").json()[0]["leader"]
    assert api.post(f"/nodes/{leader}/kill").json() == {"name": leader, "state": "down"}
    assert api.post("/wait", json={"topic": "orders", "leader_not": leader}).status_code == 204
    assert api.get("/topics/orders").json()[0]["leader"] != leader
    assert any(f"{leader} killed" in line for line in api.get("/timeline").json())
    lost = f"{leader} disconnected"
    why = {fact["field"]: fact["decision"] for fact in api.get("/why/orders/0").json()}
    assert (why["leader"]["what"], why["replicas"]["request"]) == (lost, "CreateTopics")
    assert api.get("/why/orders/1").status_code == 404
    events = api.get("/events", params={"since": why["replicas"]["at_ms"] / 1_000}).json()
    steps = [event["what"] for event in events]
    assert steps.index(f"{leader} was killed") < steps.index(lost)
    assert api.post(f"/nodes/{leader}/start").json()["state"] == "running"


def test_the_timeline_has_what_commands_do_to_nodes(api: httpx.Client, directory: str) -> None:
    began_s = time.time()
    for command in ("kill", "start", "pause", "resume", "stop"):
        assert klamm(command, "broker-2", "--dir", directory)[0] == 0
    lines = api.get("/timeline", params={"since": began_s}).json()
    expected = ["killed", "started", "paused", "resumed", "stopped"]
    events = [line.split()[-1] for line in lines if line.split()[1] == "broker-2"]
    # The other events are the controller's reactions, such as "disconnected".
    assert [event for event in events if event in expected] == expected


def test_a_node_is_cut_off_until_the_cut_is_deleted(api: httpx.Client) -> None:
    leader = api.get("/topics/orders").json()[0]["leader"]
    cut = api.post("/cuts", json={"node": leader})
    assert cut.status_code == 201, cut.text
    assert api.post("/wait", json={"topic": "orders", "leader_not": leader}).status_code == 204
    assert api.get("/cuts").json() == [cut.json()]
    assert api.delete(f"/cuts/{cut.json()['id']}").status_code == 204
    assert api.post("/wait", json={"topic": "orders", "in_sync": True}).status_code == 204


def test_clients_find_brokers_by_the_advertised_host(api: httpx.Client) -> None:
    servers = api.get("/cluster").json()["bootstrap_servers"]
    brokers = AdminClient({"bootstrap.servers": servers}).list_topics(timeout=PROCESSES_S).brokers
    assert {broker.host for broker in brokers.values()} == {"localhost"}


def test_time_passes(api: httpx.Client, directory: str) -> None:
    assert klamm("produce", "orders", "--dir", directory, typed="apples\n")[0] == 0
    assert api.post("/advance", json={"days": 8, "clients": True}).status_code == 204
    assert values(directory) == []
    assert any("passed for clients and stored" in line for line in api.get("/timeline").json())
    refused = api.post("/advance", json={"clients": True})
    assert (refused.status_code, "between 1 ms and 36,500 days" in refused.text) == (422, True)


def test_errors_say_what_there_is(api: httpx.Client) -> None:
    unknown = api.post("/nodes/broker-9/kill")
    assert (unknown.status_code, "broker-1" in unknown.json()["detail"]) == (404, True)
    wrong = {"api": "Produc", "then": "request lost"}
    refused = api.post("/faults", json=wrong)
    assert (refused.status_code, "Produce" in refused.text) == (422, True)
    refused = api.post("/faults", json={"api": "Produce", "topic": "order", "then": "request lost"})
    assert (refused.status_code, "orders" in refused.text) == (422, True)
    misspelt = api.post("/faults", json={"api": "Produce", "topc": "o", "then": "request lost"})
    assert (misspelt.status_code, "topc" in misspelt.text) == (422, True)
    assert api.get("/faults").json() == []
    assert api.post("/faults/77/release").status_code == 404
    late = api.post("/wait", json={"topic": "none", "timeout_s": 0.1})
    assert (late.status_code, "timed out" in late.json()["detail"]) == (504, True)
    assert api.post("/faults", content="{}").status_code == 415, "without a content-type"


@pytest.mark.parametrize(
    "condition",
    [
        {},
        {"topics": ["orders"]},
        {"leader_not": "broker-1"},
        {"members": 1},
        {"topic": "orders", "leader_not": "broker-9"},
    ],
)
def test_half_a_condition_is_refused(api: httpx.Client, condition: dict[str, object]) -> None:
    """It would be true at once, and the test would pass wrongly."""
    assert api.post("/wait", json=condition).status_code == 422


def test_a_node_is_started_once(api: httpx.Client) -> None:
    api.post("/nodes/broker-2/kill")
    with ThreadPoolExecutor() as threads:
        starts = list(threads.map(lambda _: api.post("/nodes/broker-2/start"), range(3)))
    assert {start.status_code for start in starts} == {200}
    assert api.post("/nodes/broker-2/kill").json()["state"] == "down"
    assert api.post("/nodes/broker-2/pause").status_code == 409
    assert api.post("/nodes/broker-2/start").json()["state"] == "running"


def test_who_was_cut_off_twice_is_joined_twice(api: httpx.Client) -> None:
    leader = api.get("/topics/orders").json()[0]["leader"]
    others = [node["name"] for node in api.get("/nodes").json() if node["name"] != leader]
    from_all = {"node": leader}
    from_nodes = {"node": leader, "others": others}
    cuts = [api.post("/cuts", json=cut).json()["id"] for cut in (from_all, from_nodes)]
    assert api.post("/cuts", json=from_all).status_code == 409, "this very cut exists already"
    assert api.post("/wait", json={"topic": "orders", "leader_not": leader}).status_code == 204
    api.delete(f"/cuts/{cuts[0]}")
    late = api.post("/wait", json={"topic": "orders", "in_sync": True, "timeout_s": 1})
    assert late.status_code == 504, "it is still cut off"
    api.delete(f"/cuts/{cuts[1]}")
    assert api.post("/wait", json={"topic": "orders", "in_sync": True}).status_code == 204
    assert api.post("/cuts", json={"node": leader, "others": [leader]}).status_code == 422
