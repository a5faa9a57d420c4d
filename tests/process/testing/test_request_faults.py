"""Faults of requests, as clients with default settings see them."""

import asyncio
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import aiokafka
import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from klamm_tools.testing import AsyncCluster, Cluster
from tests.deadline import PROCESSES_S, until
from tests.process.toolchains import kafka_tool, needs_java
from tests.process.workload import Workload

pytestmark = pytest.mark.process


def produce(kafka: Cluster, topic: str, value: str, partition: int = 0, **keys: Any) -> None:
    errors: list[object] = []
    settings = {name.replace("_", "."): value for name, value in keys.items()}
    producer = Producer({**kafka.client_settings, **settings})
    producer.produce(
        topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error)
    )
    assert producer.flush(PROCESSES_S) == 0
    assert errors == [None]


def consumer(kafka: Cluster, group: str, **keys: Any) -> Consumer:
    settings = {name.replace("_", "."): value for name, value in keys.items()}
    first = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return Consumer({**kafka.client_settings, **first, **settings})


@pytest.mark.parametrize(("idempotent", "count"), [(True, 1), (False, 2)])
def test_a_record_whose_response_is_lost(kafka: Cluster, idempotent: bool, count: int) -> None:
    """The producer sends it again, and only an idempotent one does not write it twice."""
    kafka.create_topic("orders", partitions=2)
    fault = kafka.fault("Produce", topic="orders", partition=0, then="response lost")
    produce(kafka, "orders", "two pears", partition=1, enable_idempotence=idempotent)
    assert fault.hits == 0
    produce(kafka, "orders", "three apples", enable_idempotence=idempotent)
    assert fault.hits == 1
    assert sorted(kafka.records("orders")) == [*count * ["three apples"], "two pears"]


def test_the_refused_first_batch_of_a_producer_is_not_overtaken(kafka: Cluster) -> None:
    """librdkafka would take the acknowledgement of a later batch for one of the first, too."""
    kafka.create_topic("orders")
    kafka.produce("orders", "of another producer")
    kafka.fault("Produce", topic="orders", then="request late", delay_ms=200)
    fault = kafka.fault("Produce", topic="orders", then="KAFKA_STORAGE_ERROR")
    settings = {"enable.idempotence": True, "batch.num.messages": 1}
    producer = Producer({**kafka.client_settings, **settings})
    for value in "abc":
        producer.produce("orders", value)
    assert producer.flush(PROCESSES_S) == 0
    assert fault.hits == 1
    assert kafka.records("orders") == ["of another producer", *"abc"]


def test_a_batch_that_is_acknowledged_only_by_the_next_one_is_stored(kafka: Cluster) -> None:
    """A batch is stored, its retry is rejected, and the next batch succeeds, as can happen when a
    leader changes. librdkafka then reports the first batch as delivered, without an offset."""
    kafka.create_topic("orders")
    with Workload(kafka.client_settings, "orders", 1, {"batch.num.messages": 1}) as workload:

        def reject_a_retry() -> bool:
            kafka.fault("Produce", topic="orders", then="response lost")
            kafka.fault("Produce", topic="orders", then="KAFKA_STORAGE_ERROR").wait()
            workload.wait_acknowledged(20)
            return any(record.offset is None for record in workload.acknowledged)

        workload.wait_acknowledged(1)
        until(reject_a_retry, "an acknowledgement without an offset")
    report = workload.report()
    assert report.clean, report
    assert report.read == report.acknowledged == workload.sent


def test_a_record_whose_broker_is_killed(kafka: Cluster) -> None:
    """Another one has the record, and recognizes it when the client sends it again."""
    kafka.create_topic("orders")
    leader = kafka.leader("orders")
    kafka.fault("Produce", topic="orders", then="broker killed")
    produce(kafka, "orders", "three apples", enable_idempotence=True)
    assert kafka.nodes[leader] == "down"
    assert kafka.records("orders") == ["three apples"]


async def test_a_commit_whose_response_is_lost(async_kafka: AsyncCluster) -> None:
    """librdkafka sometimes commits again only after its session has expired."""
    kafka = async_kafka
    await kafka.create_topic("orders")
    await kafka.produce("orders", "three apples")
    fault = await kafka.fault("OffsetCommit", group="shop", then="response lost")
    async with aiokafka.AIOKafkaConsumer(
        "orders",
        bootstrap_servers=kafka.bootstrap_servers,
        group_id="shop",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    ) as shop:
        await shop.getone()
        await shop.commit()
        assert fault.hits == 1
        assert (await kafka.group("shop")).lag == 0


def test_held_requests_go_on_in_the_order_of_their_release(
    kafka: Cluster, cleanup: ExitStack
) -> None:
    kafka.create_topic("orders")
    names = ("alice", "bob")
    holds = {
        name: kafka.fault(
            "JoinGroup", group="shop", client_id=name, then="request held", times=None
        )
        for name in names
    }
    members = {
        name: cleanup.enter_context(closing(consumer(kafka, "shop", client_id=name)))
        for name in names
    }
    for member in members.values():
        member.subscribe(["orders"])
        member.poll(0)

    def owner() -> list[str]:
        for member in members.values():
            member.poll(0.05)
        return [name for name, member in members.items() if member.assignment()]

    kafka.until(lambda: owner() or all(hold.hits for hold in holds.values()), "both to join")
    assert owner() == []
    holds["bob"].release()
    kafka.until(lambda: owner() == ["bob"], "bob to own the partition")
    holds["alice"].release()
    kafka.until(lambda: owner() and kafka.group("shop").members == 2, "both to be members")


def test_counts_are_those_of_the_cluster(kafka: Cluster) -> None:
    """One request is affected, though three brokers get some, and one of them is killed."""
    kafka.create_topic("orders", partitions=3)
    leaders = {kafka.leader("orders", partition) for partition in range(3)}
    assert len(leaders) == 3
    fault = kafka.fault("Produce", topic="orders", then="response lost")
    for partition in range(3):
        produce(kafka, "orders", f"{partition}", partition=partition, enable_idempotence=True)
    assert fault.hits == 1
    former = kafka.leader("orders", 0)
    later = kafka.fault("Produce", topic="orders", partition=0, after=1, then="REQUEST_TIMED_OUT")
    produce(kafka, "orders", "3")
    with kafka.killed(former):
        produce(kafka, "orders", "4")
        assert kafka.leader("orders", 0) != former
    produce(kafka, "orders", "5")
    assert (fault.hits, later.hits) == (1, 1)
    assert sorted(kafka.records("orders")) == ["0", "1", "2", "3", "4", "5"]


def test_a_broker_that_is_restarted_has_the_same_faults(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    fault = kafka.fault("Metadata", node="broker-1", then="request lost", times=None)
    kafka.restart("broker-1")
    address = kafka.bootstrap_servers.split(",")[0]
    # librdkafka reconnects until its deadline. It reports _TRANSPORT if the deadline falls between
    # two connections, and _TIMED_OUT if a request is in flight at that moment.
    with pytest.raises(KafkaException, match=r"_TRANSPORT|_TIMED_OUT"):
        AdminClient({"bootstrap.servers": address}).list_topics(timeout=1)
    assert fault.hits


@pytest.mark.smoke
def test_transactions_survive_lost_responses(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    kafka.create_topic("bills")
    kafka.produce("orders", "three apples")
    apis = ("InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn")
    faults = [kafka.fault(api, transactional_id="billing", then="response lost") for api in apis]
    with closing(consumer(kafka, "billing")) as orders:
        orders.subscribe(["orders"])
        assert len(orders.consume(1, PROCESSES_S)) == 1
        producer = Producer({**kafka.client_settings, "transactional.id": "billing"})
        producer.init_transactions(PROCESSES_S)
        producer.begin_transaction()
        producer.produce("bills", "1 €")
        read = orders.position(orders.assignment())
        producer.send_offsets_to_transaction(read, orders.consumer_group_metadata(), PROCESSES_S)
        producer.commit_transaction(PROCESSES_S)
        assert [fault.hits for fault in faults] == [1] * len(apis)
        assert kafka.records("bills") == ["1 €"]
        assert kafka.group("billing").lag == 0


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("then", ["request lost", "response lost"])
def test_consumers_survive_lost_requests_and_responses(
    kafka: Cluster, protocol: str, then: str
) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "three apples")
    of_members = {
        "classic": ["JoinGroup", "SyncGroup", "Heartbeat"],
        "consumer": ["ConsumerGroupHeartbeat"],
    }
    apis = ["Metadata", "FindCoordinator", "OffsetFetch", "ListOffsets", "Fetch"]
    faults = {api: kafka.fault(api, then=then) for api in (*apis, *of_members[protocol])}
    keys = {"heartbeat_interval_ms": 100} if protocol == "classic" else {}
    with closing(consumer(kafka, "shop", group_protocol=protocol, **keys)) as shop:
        shop.subscribe(["orders"])
        (record,) = shop.consume(1, PROCESSES_S)
        assert record.value() == b"three apples"
        kafka.until(lambda: shop.poll(0.05) or all(fault.hits for fault in faults.values()))
        assert {api: fault.hits for api, fault in faults.items()} == dict.fromkeys(faults, 1)


def test_a_topic_whose_creation_has_no_response(kafka: Cluster) -> None:
    fault = kafka.fault("CreateTopics", topic="orders", then="response lost")
    admin = AdminClient({**kafka.client_settings})
    admin.create_topics([NewTopic("orders", 1, 3)])
    fault.wait()
    assert "orders" in {topic.name for topic in kafka.topics()}


async def test_aiokafka(async_kafka: AsyncCluster) -> None:
    kafka = async_kafka
    await kafka.create_topic("orders")
    settings = {"bootstrap_servers": kafka.bootstrap_servers}
    lost = await kafka.fault("Produce", topic="orders", then="response lost")
    async with aiokafka.AIOKafkaProducer(**settings, enable_idempotence=True) as producer:
        await producer.send_and_wait("orders", b"three apples")
        assert lost.hits == 1
        async with await kafka.fault("Produce", topic="orders", then="response held") as held:
            sending = asyncio.create_task(producer.send_and_wait("orders", b"two pears"))
            await held.wait()
            assert await kafka.records("orders") == ["three apples", "two pears"]
            assert not sending.done()
        await sending


@pytest.mark.system
@needs_java
def test_java_clients(kafka: Cluster, tmp_path: Path) -> None:
    """They fetch in sessions, whose requests do not name all partitions."""
    kafka.create_topic("orders", partitions=2)
    at = "--bootstrap-server", kafka.bootstrap_servers
    faults = [kafka.fault(api, then="response lost") for api in ("InitProducerId", "Produce")]
    size = "--num-records", "50", "--record-size", "9", "--throughput", "-1"
    kafka_tool("ProducerPerformance", *at, "--topic", "orders", *size)
    assert [fault.hits for fault in faults] == [1, 1]
    partitions = kafka.records("orders", "partition")
    assert len(partitions) == 50
    config = tmp_path / "consumer.properties"
    config.write_text("auto.offset.reset=earliest\n")
    # One with records: the consumer may be done before it has fetched an empty partition.
    used = max(partitions)
    faults = [
        kafka.fault("Fetch", topic="orders", partition=used, then="NOT_LEADER_OR_FOLLOWER"),
        *(
            kafka.fault(api, group="shop", then="response lost")
            for api in ("JoinGroup", "OffsetCommit")
        ),
    ]
    options = "--topic", "orders", "--group", "shop", "--command-config", str(config)
    read = kafka_tool("consumer.ConsoleConsumer", *at, *options, "--max-messages", "50")
    assert len(read.splitlines()) == 50
    assert [fault.hits for fault in faults] == [1, 1, 1]
    assert kafka.group("shop").lag == 0


def test_looking_at_the_cluster_uses_up_no_fault(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "three apples")
    with closing(consumer(kafka, "shop")) as shop:
        shop.subscribe(["orders"])
        shop.poll(PROCESSES_S)
        shop.commit(asynchronous=False)
    fault = kafka.fault(then="request held")
    assert kafka.records("orders") == ["three apples"]
    assert kafka.group("shop").lag == 0
    assert kafka.coordinator("shop") in kafka.brokers
    assert fault.hits == 0


def test_a_late_request(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    began_s = time.monotonic()
    kafka.fault("Produce", topic="orders", then="request late", delay_ms=300)
    kafka.produce("orders", "three apples")
    assert time.monotonic() - began_s >= 0.3


def test_mistakes_are_errors_that_say_what_there_is(kafka: Cluster) -> None:
    kafka.create_topic("orders", partitions=2)
    for wrong, message in (
        (
            {"node": "broker-9"},
            "node: unknown value broker-9; choose from broker-1, broker-2, broker-3",
        ),
        ({"node": "controller-1"}, "node: unknown value controller-1"),
        ({"topic": "ordres"}, "topic: unknown value ordres; choose from .*orders"),
        ({"topic": "orders", "partition": 2}, "partition: unknown value 2; choose from 0, 1"),
        ({"then": "NOT_LEADER"}, "then: unknown value NOT_LEADER; .*NOT_LEADER_OR_FOLLOWER"),
    ):
        values: dict[str, Any] = {"then": "request lost", **wrong}
        with pytest.raises(ValueError, match=message):
            kafka.fault("Produce", **values)
    fault = kafka.fault("Produce", topic="orders", then="request lost")
    with pytest.raises(
        TimeoutError, match="fault was not triggered: Produce, topic orders: request"
    ):
        fault.wait(timeout=0.1)
