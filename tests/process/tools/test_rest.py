"""The REST API of `klamm up --http` has Confluent's paths and bodies."""

import base64
import json
import time
from collections.abc import Iterator
from contextlib import closing
from urllib.parse import quote

import httpx
import pytest
from confluent_kafka import Consumer, ShareConsumer

from klamm.common.ids import Offset
from klamm.storage.records import Record
from klamm_tools.admin_client import producer_consumer
from tests.deadline import PROCESSES_S
from tests.process.commands import klamm

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def rest(tmp_path_factory: pytest.TempPathFactory) -> Iterator[httpx.Client]:
    directory = str(tmp_path_factory.mktemp("rest"))
    status, said, complaint = klamm(
        *("up", "--detach", "--http-listen", "127.0.0.1:0", "--controllers", "1"),
        *("--brokers", "1", "--dir", directory, "--base-port", "0", "--topics", "first:2:1"),
    )
    assert status == 0, complaint
    address = said.split()[-1]
    try:
        clusters = httpx.get(f"{address}v3/clusters", timeout=PROCESSES_S).json()["data"]
        base = f"{address}v3/clusters/{clusters[0]['cluster_id']}"
        with httpx.Client(base_url=base, timeout=PROCESSES_S) as client:
            yield client
    finally:
        assert klamm("down", "--dir", directory)[0] == 0


def create(rest: httpx.Client, name: str, **more: object) -> dict[str, object]:
    made = rest.post("/topics", json={"topic_name": name, **more})
    assert made.status_code == 201, made.text
    topic: dict[str, object] = made.json()
    return topic


def produce(rest: httpx.Client, topic: str, *records: object) -> list[dict[str, object]]:
    """Records are concatenated, and so are the receipts."""
    body = "\n".join(map(json.dumps, records))
    answer = rest.post(f"/topics/{topic}/records", content=body)
    assert answer.status_code == 200, answer.text
    return [json.loads(line) for line in answer.text.splitlines()]


def follow_links(rest: httpx.Client, start: str) -> set[str]:
    """Get all that the links of a resource lead to, and so on, but each kind of link only once.
    Checks that `self` names the resource itself. Returns the kinds of the resources."""

    def links(value: object, owner: str = "", field: str = "") -> Iterator[tuple[str, str, str]]:
        if isinstance(value, list):
            for row in value:
                yield from links(row, owner, field)
        elif isinstance(value, dict):
            for name, inner in value.items():
                if name in ("self", "related", "next") and inner is not None:
                    yield owner, f"{field}.{name}", inner
                yield from links(inner, value.get("kind", owner), name)

    waiting = [("", "", start)]
    followed = set()
    while waiting:
        owner, field, address = waiting.pop()
        if (owner, field) not in followed:
            followed.add((owner, field))
            answer = rest.get(address)
            assert answer.status_code == 200, f"{field} of {owner}: {address}"
            assert field != "metadata.self" or answer.json()["kind"] == owner, address
            waiting += links(answer.json())
    return {owner for owner, _ in followed}


def test_every_link_leads_somewhere(rest: httpx.Client) -> None:
    """The tests of groups follow the links of members."""
    create(rest, "linked")
    rest.put("/consumer-groups/linked/lags/linked/partitions/0", json={"current_offset": 0})
    assert rest.put("/broker-configs/max.connections", json={"value": "100000"}).is_success
    kinds = follow_links(rest, str(rest.base_url.join("/v3/clusters")))
    assert {"KafkaBroker", "KafkaPartition", "KafkaConsumerLag", "KafkaClusterConfig"} <= kinds


def test_records_are_produced_as_with_version_2(rest: httpx.Client) -> None:
    def post(path: str, kind: str, *records: object) -> httpx.Response:
        headers = {"content-type": f"application/vnd.kafka.{kind}.v2+json; charset=utf-8"}
        address = rest.base_url.join(f"/topics/{path}")
        return rest.post(address, json={"records": records}, headers=headers)

    stored = {"partition": 0, "offset": 0, "error_code": None, "error": None}
    assert post("second", "json", {"key": "ada", "value": {"a": 1}}).json() == {
        "offsets": [stored],
        "key_schema_id": None,
        "value_schema_id": None,
    }
    large = {"value": "AAAA" * 400_000}
    offsets = post("second/partitions/0", "binary", large, {"value": "S2Fma2E="}).json()["offsets"]
    assert [(row["error_code"], row["offset"]) for row in offsets] == [(50002, None), (None, 1)]
    for answer, code in (
        (post("second/partitions/7", "json", {"value": 1}), 40402),
        (post("second", "binary", {"value": "AAAA"}, {"value": "no base64!"}), 40002),
        (post("second", "json"), 422),
        (post("second", "avro", {"value": 1}), 415),
    ):
        assert answer.json()["error_code"] == code
    rows = rest.get("/topics/second/records").json()["data"]
    assert [row["value"]["data"] for row in rows] == ['{"a":1}', "Kafka"]
    assert (rows[0]["key"]["data"], rows[1]["key"]) == ('"ada"', None)
    assert "second" in rest.get(rest.base_url.join("/topics")).json()


def test_small_records_fit_into_a_topic_with_a_low_limit(rest: httpx.Client) -> None:
    create(rest, "low", configs=[{"name": "max.message.bytes", "value": "20000"}])
    receipts = produce(rest, "low", *[{"value": {"type": "STRING", "data": "x" * 1_000}}] * 300)
    assert [row.get("offset") for row in receipts] == list(range(300))


def test_a_topic_from_creation_to_deletion(rest: httpx.Client) -> None:
    configs = [{"name": "retention.ms", "value": "5000"}]
    made = create(rest, "life", partitions_count=2, replication_factor=1, configs=configs)
    assert (made["kind"], made["partitions_count"]) == ("KafkaTopic", 2)
    assert "life" in [topic["topic_name"] for topic in rest.get("/topics").json()["data"]]
    again = rest.post("/topics", json={"topic_name": "life"})
    assert (again.status_code, again.json()) == (
        400,
        {"error_code": 40002, "message": "Topic 'life' already exists."},
    )
    grown = rest.patch("/topics/life", json={"partitions_count": 3})
    assert grown.status_code == 200, grown.text
    config = rest.get("/topics/life/configs/retention.ms").json()
    assert (config["value"], config["source"]) == ("5000", "DYNAMIC_TOPIC_CONFIG")
    assert rest.put("/topics/life/configs/retention.ms", json={"value": "7"}).status_code == 204
    assert rest.get("/topics/life/configs/retention.ms").json()["value"] == "7"
    assert rest.delete("/topics/life/configs/retention.ms").status_code == 204
    assert rest.get("/topics/life/configs/retention.ms").json()["is_default"]
    assert rest.delete("/topics/life").status_code == 204
    gone = rest.delete("/topics/life")
    assert (gone.status_code, gone.json()["error_code"]) == (404, 40403)


@pytest.mark.smoke
def test_records_are_produced_and_read_page_by_page(rest: httpx.Client) -> None:
    create(rest, "paged")
    records = [{"value": {"type": "STRING", "data": f"v{number}"}} for number in range(5)]
    receipts = produce(rest, "paged", *records)
    assert [(row["error_code"], row["offset"]) for row in receipts] == [(200, n) for n in range(5)]
    page = rest.get("/topics/paged/records", params={"limit": 3}).json()
    assert [row["value"]["data"] for row in page["data"]] == ["v0", "v1", "v2"]
    rest_of_it = httpx.get(page["metadata"]["next"], timeout=PROCESSES_S).json()
    assert [row["offset"] for row in rest_of_it["data"]] == [3, 4]
    assert httpx.get(rest_of_it["metadata"]["next"], timeout=PROCESSES_S).json()["data"] == []
    for start, first in (("-2", "v3"), ("1", "v1"), ("0:4", "v4"), ("2020-01-01T00:00Z", "v0")):
        found = rest.get("/topics/paged/records", params={"from": start}).json()["data"]
        assert found[0]["value"]["data"] == first, start


def test_header_name_that_is_not_utf_8_can_be_copied(rest: httpx.Client) -> None:
    """The record is sent the way `klamm produce --from-log` sends it."""
    create(rest, "latin-1")
    (broker,) = rest.get("/brokers").json()["data"]
    config = producer_consumer.client_config(f"{broker['host']}:{broker['port']}")
    name = b"caf\xe9".decode(errors="surrogateescape")
    record = Record(Offset(0), 0, None, b"value", ((name, None),))
    assert producer_consumer.produce(config, "latin-1", [record], 0, PROCESSES_S).acknowledged == 1
    (row,) = rest.get("/topics/latin-1/records").json()["data"]
    assert row["headers"] == [{"name": "caf\ufffd", "value": None}]


def test_every_kind_of_data_comes_back(rest: httpx.Client) -> None:
    create(rest, "kinds")
    binary = base64.b64encode(b"\xff\x00").decode()
    (receipt,) = produce(
        rest,
        "kinds",
        {
            "key": {"type": "BINARY", "data": binary},
            "value": {"type": "JSON", "data": {"a": [1]}},
            "headers": [{"name": "h", "value": binary}],
            "timestamp": "2021-02-05T19:14:42Z",
        },
    )
    assert receipt["value"] == {"type": "JSON", "size": 9}
    (row,) = rest.get("/topics/kinds/records").json()["data"]
    assert row["key"] == {"type": "BINARY", "data": binary}
    assert row["value"] == {"type": "STRING", "data": '{"a":[1]}'}
    assert row["headers"] == [{"name": "h", "value": binary}]
    assert row["timestamp"] == "2021-02-05T19:14:42.000Z"
    (cut,) = rest.get("/topics/kinds/records", params={"cut": 2}).json()["data"]
    assert cut["value"] == {"type": "STRING", "data": '{"', "cut": True}


def test_numbers_are_stored_as_they_were_sent(rest: httpx.Client) -> None:
    create(rest, "exact")
    data = '{"price":19.90,"ids":[9007199254740993,0.12345678901234567890,1E+999],"ü":null}'
    rest.post("/topics/exact/records", content=f'{{"value": {{"type": "JSON", "data": {data}}}}}')
    (row,) = rest.get("/topics/exact/records").json()["data"]
    assert row["value"]["data"] == data


def test_a_new_partition_takes_records_at_once(rest: httpx.Client) -> None:
    create(rest, "growing")
    for partition in (0, 7):
        record = {"partition_id": partition, "value": {"type": "STRING", "data": "a"}}
        assert rest.post("/topics/growing/records", json=record).json()["error_code"] == 200
        rest.patch("/topics/growing", json={"partitions_count": 8})


def test_a_wrong_record_gets_an_error_and_others_are_stored(rest: httpx.Client) -> None:
    create(rest, "wrong")
    value = {"type": "STRING", "data": "a"}
    wrong: list[object] = [
        {"value": {"type": "BINARY", "data": "no base64!"}},
        {"value": {"type": "AVRO", "data": 1}},
        {"value": value, "partition_id": 99},
        {"value": value, "partition_id": -5},
        {"value": value, "partition_id": 2**40},
        {"value": {"type": "STRING", "data": "\ud800"}},
        {"value": value, "headers": [{"name": "\ud800"}]},
        {"value": {"type": "STRING", "data": "x" * 2_000_000}},
        [value],
    ]
    receipts = produce(rest, "wrong", *wrong, *[{"value": value}] * 3_000)
    assert [row["error_code"] for row in receipts[:2]] == [40002, 40002]
    assert "is not valid base64" in str(receipts[0]["message"])
    assert all(row["error_code"] != 200 and row["message"] for row in receipts[: len(wrong)])
    assert [row["offset"] for row in receipts[len(wrong) :]] == list(range(3_000))


def test_a_body_that_is_no_json_stores_nothing(rest: httpx.Client) -> None:
    create(rest, "cut-off")
    deep = "[" * 100_000
    for body in ('{"value": {"type": "STRING", "data": "a"}} {"val', deep, "", b"\xff"):
        answer = rest.post("/topics/cut-off/records", content=body)
        assert (answer.status_code, answer.json()["error_code"]) == (400, 40002), answer.text
    assert rest.get("/topics/cut-off/records").json()["data"] == []


def test_a_group_is_seen_and_moved(rest: httpx.Client) -> None:
    create(rest, "work")
    produce(rest, "work", {"value": {"type": "STRING", "data": "a"}})
    broker = rest.get("/brokers").json()["data"][0]
    servers = f"{broker['host']}:{broker['port']}"
    consumer = Consumer(
        {"bootstrap.servers": servers, "group.id": "crew", "auto.offset.reset": "earliest"}
    )
    with closing(consumer):
        consumer.subscribe(["work"])
        assert consumer.poll(PROCESSES_S) is not None
        consumer.commit(asynchronous=False)
        (member,) = rest.get("/consumer-groups/crew/consumers").json()["data"]
        assert member["assignments"] == [{"topic_name": "work", "partition_id": 0}]
        (lag,) = rest.get("/consumer-groups/crew/lags").json()["data"]
        assert (lag["current_offset"], lag["lag"]) == (1, 0)
        assert "KafkaConsumer" in follow_links(rest, "/consumer-groups/crew")
    position = "/consumer-groups/crew/lags/work/partitions/0"
    assert rest.put(position, json={"current_offset": 0}).status_code == 204
    assert rest.get("/consumer-groups/crew/lag-summary").json()["total_lag"] == 1
    assert rest.delete("/consumer-groups/crew").status_code == 204
    assert rest.get("/consumer-groups/crew").status_code == 404


def test_a_share_group_is_seen_and_deleted(rest: httpx.Client) -> None:
    create(rest, "jobs")
    broker = rest.get("/brokers").json()["data"][0]
    servers = f"{broker['host']}:{broker['port']}"
    consumer = ShareConsumer({"bootstrap.servers": servers, "group.id": "workers", "log_level": 0})
    with closing(consumer):
        consumer.subscribe(["jobs"])
        deadline_s = time.monotonic() + PROCESSES_S
        while not rest.get("/share-groups/workers/lags").json().get("data"):
            consumer.poll(0.1)
            assert time.monotonic() < deadline_s, rest.get("/share-groups/workers/lags").text
        (group,) = rest.get("/share-groups").json()["data"]
        assert (group["share_group_id"], group["state"]) == ("workers", "STABLE")
        assert (group["consumer_count"], group["partition_count"]) == (1, 1)
        (member,) = rest.get("/share-groups/workers/consumers").json()["data"]
        assert member["assignments"] == [{"topic_name": "jobs", "partition_id": 0}]
        assert "KafkaShareGroupConsumer" in follow_links(rest, "/share-groups")
        assert rest.delete("/share-groups/workers").status_code == 400
    start = "/share-groups/workers/lags/jobs/partitions/0"
    assert rest.put(start, json={"start_offset": 0}).status_code == 204
    (lag,) = rest.get("/share-groups/workers/lags").json()["data"]
    assert (lag["start_offset"], lag["log_end_offset"], lag["lag"]) == (0, 0, 0)
    assert rest.delete("/share-groups/workers").status_code == 204
    assert rest.get("/share-groups/workers").status_code == 404
    assert rest.delete("/share-groups/workers").status_code == 404


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "message"),
    [
        ("GET", "/topics/none", None, 404, "does not host this topic-partition"),
        ("GET", "/topics/none/records", None, 404, "does not host this topic-partition"),
        ("GET", "/topics/known/records?from=soon", None, 400, "from must be earliest, latest"),
        ("GET", "/topics/known/records?limit=0", None, 422, "limit"),
        ("GET", "/topics/known/records?partition=7", None, 404, "no partition 7"),
        ("POST", "/topics", "{}", 422, "topic_name: Field required"),
        ("POST", "/topics", '{"topic_name": "x", "size": 1}', 422, "size: Extra inputs"),
        ("POST", "/topics/known/records", "", 400, "no record"),
        ("POST", "/topics/known/records", "{", 400, "Expecting"),
    ],
)
def test_mistakes_are_named(
    rest: httpx.Client, method: str, path: str, body: str | None, status: int, message: str
) -> None:
    rest.post("/topics", json={"topic_name": "known"})
    headers = {"content-type": "application/json"}
    answer = rest.request(method, path, content=body, headers=headers)
    assert (answer.status_code, message in answer.json()["message"]) == (status, True), answer.text


@pytest.mark.parametrize("group", ["team/shop", "shop/lags", "100%2F ü?"])
def test_the_id_of_a_group_can_have_any_characters(rest: httpx.Client, group: str) -> None:
    rest.post("/topics", json={"topic_name": "slashed"})
    path = f"/consumer-groups/{quote(group, safe='')}"
    committed = rest.put(f"{path}/lags/slashed/partitions/0", json={"current_offset": 0})
    assert committed.status_code == 204, committed.text
    found = rest.get(path).json()
    assert found["consumer_group_id"] == group
    (lag,) = rest.get(found["lags"]["related"]).json()["data"]
    assert lag["consumer_group_id"] == group
    of_api = rest.get(rest.base_url.join(f"/api/groups/{quote(group, safe='')}"))
    assert of_api.json()["state"] == "empty"
    assert rest.delete(path).status_code == 204


def test_a_negative_partition_is_not_found(rest: httpx.Client) -> None:
    create(rest, "explained")
    assert rest.get(rest.base_url.join("/api/why/explained/-1")).status_code == 404


def test_a_fault_with_a_lone_surrogate_is_refused_and_not_set(rest: httpx.Client) -> None:
    faults, cluster = map(rest.base_url.join, ("/api/faults", "/api/cluster"))
    fault = json.dumps({"client_id": "\ud800", "then": "request lost"})
    refused = rest.post(faults, content=fault, headers={"content-type": "application/json"})
    assert refused.status_code == 422
    assert "client_id: must not contain a lone surrogate" in refused.text
    assert rest.get(faults).json() == []
    assert rest.get(cluster).status_code == 200


def test_a_reset_creates_the_initial_topics_again(rest: httpx.Client) -> None:
    produce(rest, "first", {"value": {"type": "STRING", "data": "a"}})
    assert rest.post(rest.base_url.join("/api/reset")).is_success
    assert rest.get("/topics/first").json()["partitions_count"] == 2
    assert rest.get("/topics/first/records").json()["data"] == []


def test_partitions_are_not_renumbered(rest: httpx.Client) -> None:
    body = {"topic_name": "gaps", "replicas_assignments": {"1": [1], "5": [1]}}
    refusal = rest.post("/topics", json=body)
    assert (refusal.status_code, "without gaps" in refusal.text) == (400, True)
    assert rest.get("/topics/gaps").status_code == 404
