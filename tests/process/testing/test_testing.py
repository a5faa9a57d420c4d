"""`klamm_tools.testing` and its pytest plugin, as other projects use them."""

import asyncio
import os
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from klamm.common.errors import ApiError, CommandError, StartError, UnreachableError
from klamm.common.not_ready import WaitReason
from klamm_tools.admin_client.controllers import PAGE_SIZE
from klamm_tools.admin_client.reachability import controllers_of
from klamm_tools.local_cluster.host.remote import Link
from klamm_tools.local_cluster.processes.health import NO_RESPONSE, not_ready
from klamm_tools.testing import AsyncCluster, Cluster
from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process


@pytest.mark.smoke
def test_orders_survive_a_dead_broker(kafka: Cluster) -> None:
    kafka.create_topic("orders", partitions=3)
    kafka.produce("orders", "three apples")
    with kafka.killed(kafka.leader("orders", 0)):
        assert kafka.records("orders") == ["three apples"]
        kafka.produce("orders", "two pears")
    assert kafka.records("orders") == ["three apples", "two pears"]


def test_the_next_test_gets_a_healthy_cluster_without_topics(kafka: Cluster) -> None:
    assert not [topic.name for topic in kafka.topics() if not topic.name.startswith("__")]
    kafka.create_topic("orders", min_insync_replicas=2)
    assert not kafka.in_sync("orders", "typo")
    kafka.until(lambda: kafka.in_sync("orders"), "all replicas in sync")
    kafka.produce("orders", "a plum", key="alice", compression_type="zstd")
    consumer = Consumer(
        {
            "bootstrap.servers": kafka.bootstrap_servers,
            "group.id": "shop",
            "auto.offset.reset": "earliest",
        }
    )
    with closing(consumer):
        consumer.subscribe(["orders"])
        (read,) = consumer.consume(1, PROCESSES_S)
        assert (read.key(), read.value()) == (b"alice", b"a plum")


def test_records_keep_the_order_of_their_partition(kafka: Cluster) -> None:
    kafka.create_topic("orders", partitions=2, retention_ms=-1)  # The timestamps are from 1970.
    producer = Producer({**kafka.client_settings})
    for partition, time_ms in ((0, 2_000), (0, 1_000), (0, 4_000), (1, 3_000)):
        producer.produce("orders", f"{time_ms}", partition=partition, timestamp=time_ms)
    producer.flush(PROCESSES_S)
    assert kafka.records("orders") == ["2000", "1000", "3000", "4000"]


def test_records_have_keys_headers_places_and_bytes(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    producer = Producer({**kafka.client_settings})
    producer.produce("orders", "a plum", "alice", headers=[("from", "web"), ("from", "shop")])
    producer.produce("orders", b"\xff", "bob")
    producer.produce("orders", None, "alice")
    producer.flush(PROCESSES_S)
    assert kafka.records("orders", "key") == ["alice", "bob", "alice"]
    assert kafka.records("orders", "partition", "offset") == [(0, 0), (0, 1), (0, 2)]
    assert kafka.records("orders", "headers")[:2] == [[("from", "web"), ("from", "shop")], []]
    assert kafka.records("orders", text=False) == [b"a plum", b"\xff", None]
    assert abs(kafka.records("orders", "timestamp")[0] / 1_000 - time.time()) < PROCESSES_S
    with pytest.raises(ValueError, match=r"a record in orders is not text .*: use text=False"):
        kafka.records("orders")
    with pytest.raises(
        ValueError, match="unknown record field colour; the fields are value, key, headers"
    ):
        kafka.records("orders", "colour")
    with pytest.raises(ApiError, match="topic bills does not exist"):
        kafka.records("bills")


async def test_produce_sets_all_fields(async_kafka: AsyncCluster) -> None:
    await async_kafka.create_topic("orders", partitions=3, retention_ms=-1)
    await async_kafka.produce("orders", "a plum", headers={"a": "b"}, partition=2, timestamp=5)
    await async_kafka.produce("orders", None, headers=[("a", None)], partition=1, timestamp=6)
    assert await async_kafka.records("orders", "value", "headers", "partition", "timestamp") == [
        ("a plum", [("a", "b")], 2, 5),
        (None, [("a", None)], 1, 6),
    ]


def test_errors_name_arguments_and_methods(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    with pytest.raises(ValueError, match="unknown argument num_partitions; use partitions=3"):
        kafka.create_topic("bills", num_partitions=3)
    with pytest.raises(ValueError, match="partitions must be between 1 and 2147483647"):
        kafka.create_topic("bills", partitions=0)
    with pytest.raises(ValueError, match="replicas must be between 1 and 2147483647"):
        kafka.create_topic("bills", replicas=0)
    with pytest.raises(ValueError, match="partition must be between 0 and 0, got 1"):
        kafka.leader("orders", 1)
    with pytest.raises(ValueError, match=r"invalid config: .*colour"):
        kafka.produce("orders", "a plum", colour="blue")
    with pytest.raises(TypeError, match="condition returns a coroutine"):
        kafka.until(AsyncCluster(kafka).in_sync)
    with kafka.paused("broker-1"), pytest.raises(StartError, match=r'`resume\("broker-1"\)`'):
        kafka.start_node("broker-1")
    with pytest.raises(StartError, match=r"^brokers must be between"):
        Cluster(brokers=0).start()


def test_the_addresses_of_the_controllers(kafka: Cluster) -> None:
    assert sorted(kafka.controller_addresses) == sorted(
        controllers_of(kafka.bootstrap_servers, PROCESSES_S)[0]
    )
    with pytest.raises(UnreachableError, match="is the address of a controller"):
        controllers_of(kafka.controller_addresses[0], 1.0)


def test_records_are_those_that_were_committed_a_moment_ago(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    producer = Producer({**kafka.client_settings, "transactional.id": "shop"})
    producer.init_transactions(PROCESSES_S)
    committed: list[str] = []
    for number in range(4):
        producer.begin_transaction()
        producer.produce("orders", str(number))
        producer.flush(PROCESSES_S)
        assert kafka.records("orders") == committed
        if number % 3:
            producer.commit_transaction(PROCESSES_S)
            committed.append(str(number))
        else:
            producer.abort_transaction(PROCESSES_S)
        assert kafka.records("orders") == committed


def test_records_of_several_responses(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    values = [str(number) * 600_000 for number in range(4)]
    kafka.produce("orders", *values)
    assert kafka.records("orders") == values


@pytest.mark.klamm(controllers=1, brokers=1)
def test_more_topics_than_fit_in_one_response(kafka: Cluster) -> None:
    names = [f"topic-{number:04}" for number in range(PAGE_SIZE)]
    admin = AdminClient({**kafka.client_settings})
    for created in admin.create_topics([NewTopic(name, 1) for name in names]).values():
        created.result(PROCESSES_S)
    kafka.create_topic("zzz")
    assert [topic.name for topic in kafka.topics()] == [*names, "zzz"]
    kafka.fault("Produce", topic="zzz", then="request lost")


def test_a_paused_broker_keeps_no_test_from_looking(kafka: Cluster) -> None:
    coordinators = ((name, kafka.coordinator(name)) for name in map(str, range(100)))
    group, coordinator = next(pair for pair in coordinators if pair[1] != "broker-1")
    with kafka.paused("broker-1"):
        assert kafka.coordinator(group) == coordinator


def test_nodes_can_be_paused_and_restarted(kafka: Cluster) -> None:
    began_s = time.time()
    former = kafka.active_controller()
    with kafka.paused(former):
        kafka.until(lambda: kafka.active_controller() != former, "another controller to lead")
        kafka.create_topic("while-it-hangs")
    kafka.restart("broker-2")
    told = kafka.timeline(began_s)
    assert "__consumer_offsets" not in told
    for line in (f"{former} paused", f"{former} resumed", "a client created while-it-hangs"):
        assert line in told
    assert told.index("broker-2 stopped") < told.rindex("broker-2 became ready")


def test_topics_are_changed_while_the_former_active_controller_is_cut_off(kafka: Cluster) -> None:
    """It takes itself for the leader for a while, and the test still reaches it."""
    former = kafka.active_controller()
    with kafka.cut(former):
        with kafka.cut(former):
            pass  # The outer block's cut remains.
        kafka.until(lambda: kafka.active_controller() != former, "another controller to lead")
        for name in ("first", "second", "third"):
            kafka.create_topic(name)
            kafka.delete_topics(name)


def test_heal_starts_all_nodes_after_all_were_killed(kafka: Cluster) -> None:
    for name in kafka.nodes:
        kafka.kill(name)
    kafka.heal()
    assert set(kafka.nodes.values()) == {"running"}


@pytest.mark.parametrize("fault", ["killed", "paused", "cut"])
def test_a_broker_can_come_back_before_the_majority(kafka: Cluster, fault: str) -> None:
    lose = getattr(kafka, fault)
    with lose("controller-1"), lose("controller-2"), kafka.killed("controller-3"):
        kafka.restart("broker-1")
    reasons = asyncio.run(not_ready("127.0.0.1", kafka.layout.brokers[0].http_port))
    # A busy machine may delay the response.
    assert reasons == NO_RESPONSE or all(why.waits_for is WaitReason.REPLICATION for why in reasons)


def test_a_node_comes_back_when_its_last_block_ends(kafka: Cluster) -> None:
    with kafka.paused("broker-1"):
        with ExitStack() as first:
            first.enter_context(kafka.killed("broker-1", "broker-2"))
            with kafka.stopped("broker-1"):
                first.close()
                assert (kafka.nodes["broker-1"], kafka.nodes["broker-2"]) == ("down", "running")
        with kafka.paused("broker-1"):
            pass
        assert kafka.nodes["broker-1"] == "paused"
    assert set(kafka.nodes.values()) == {"running"}


def test_a_request_fault_needs_no_majority(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "three apples")
    with kafka.killed(*kafka.controllers):
        fault = kafka.fault("Produce", topic="orders", then="request lost")
        kafka.produce("orders", "two pears")
    assert fault.hits == 1


def test_requests_can_be_refused_delayed_and_lost(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    kafka.refuse("Produce", "NOT_LEADER_OR_FOLLOWER", times=2)
    kafka.produce("orders", "tried again")
    leader = kafka.leader("orders")
    with kafka.slow(leader, ms=200):
        began_s = time.monotonic()
        kafka.produce("orders", "late")
        assert time.monotonic() - began_s >= 0.2
    (topic,) = kafka.topics("orders")
    others = [
        f"broker-{number}" for number in topic.partitions[0].isr if f"broker-{number}" != leader
    ]
    with kafka.cut(leader, others[0]):
        kafka.produce("orders", "without it")  # When it has left the ISR.
        assert not kafka.in_sync("orders")
    kafka.until(lambda: kafka.in_sync("orders"), "it to catch up")
    with kafka.cut(leader, "clients"), pytest.raises(RuntimeError, match="not acknowledged"):
        kafka.produce("orders", "lost", delivery_timeout_ms=500, request_timeout_ms=400)
    assert kafka.records("orders")[:3] == ["tried again", "late", "without it"]
    with pytest.raises(ValueError, match="api: unknown value Prodduce; choose from Produce"):
        kafka.refuse("Prodduce", "NOT_LEADER_OR_FOLLOWER")


def test_controllers_can_be_disconnected(kafka: Cluster) -> None:
    former = kafka.active_controller()
    with kafka.cut(former):
        kafka.until(lambda: kafka.active_controller() != former, "another controller to lead")
        kafka.create_topic("without-it")
    leader = kafka.leader("without-it")
    with kafka.cut(leader, *kafka.controllers):
        kafka.until(lambda: kafka.leader("without-it") != leader, "another broker to lead")
        kafka.produce("without-it", "three apples")
    kafka.until(lambda: kafka.in_sync("without-it"), "it to catch up")
    assert kafka.records("without-it") == ["three apples"]
    with (
        pytest.raises(ValueError, match="controller-1 has no clients"),
        kafka.cut("controller-1", "clients"),
    ):
        pass


def test_a_broker_that_is_cut_off_loses_its_partitions(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    former = kafka.leader("orders")
    with kafka.cut(former):
        kafka.produce("orders", "three apples")
        assert kafka.leader("orders") != former
        assert kafka.records("orders") == ["three apples"]
    kafka.until(lambda: kafka.in_sync("orders"), "it to catch up")
    assert kafka.records("orders") == ["three apples"]


def test_tests_can_wait_for_groups(kafka: Cluster) -> None:
    kafka.create_topic("orders", partitions=2)
    kafka.produce("orders", "three apples", "two pears")
    keys = {"bootstrap.servers": kafka.bootstrap_servers, "group.id": "shop"}
    consumer = Consumer({**keys, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    with closing(consumer):
        consumer.subscribe(["orders"])
        assert len(consumer.consume(2, PROCESSES_S)) == 2
        assert (kafka.group("shop").members, kafka.group("shop").lag) == (1, 2)
        consumer.commit(asynchronous=False)
        kafka.wait_for_group("shop")
        kafka.produce("orders", "four plums")
        assert kafka.group("shop").lag == 1
        everything = [TopicPartition("orders", number, OFFSET_END) for number in range(2)]
        admin = AdminClient({**kafka.client_settings})
        for deleted in admin.delete_records(everything).values():
            deleted.result(PROCESSES_S)
        assert kafka.group("shop").lag == 0
    kafka.until(lambda: kafka.group("shop").state == "empty", "it to leave")
    with pytest.raises(TimeoutError, match="group shop: empty, 0 members, lag 0"):
        kafka.until(lambda: kafka.group("shop").members, "the shop to be back", timeout=0.1)
    with pytest.raises(TimeoutError, match=r"baker: lag_max=0\. .*Group baker not found"):
        kafka.wait_for_group("baker", timeout=0.1)


@pytest.mark.parametrize("held", ["JoinGroup", "SyncGroup"])
async def test_a_joining_group_has_a_lag(async_kafka: AsyncCluster, held: str) -> None:
    await async_kafka.create_topic("orders", partitions=2)
    await async_kafka.produce("orders", "three apples", "two pears")
    # The first JoinGroup only gets a member id.
    after = int(held == "JoinGroup")
    joining = await async_kafka.fault(held, group="shop", then="request held", after=after)
    keys = {**async_kafka.client_settings, "group.id": "shop", "auto.offset.reset": "earliest"}
    with closing(Consumer(keys)) as consumer:
        consumer.subscribe(["orders"])
        await joining.wait()
        with suppress(ApiError):  # A group without members need not exist.
            assert (await async_kafka.group("shop")).lag == 2
        with pytest.raises(TimeoutError, match="group shop: members=1"):
            await async_kafka.wait_for_group("shop", members=1, timeout=0)
        await joining.release()
        await async_kafka.wait_for_group("shop", members=1)
        await async_kafka.create_topic("bills")
        await async_kafka.produce("bills", "not for the shop")
        assert len(consumer.consume(2, PROCESSES_S)) == 2
        consumer.commit()
        await async_kafka.wait_for_group("shop")


def test_the_coordinator_of_a_group_can_be_killed(kafka: Cluster) -> None:
    former = kafka.coordinator("shop")
    with kafka.killed(former):
        kafka.until(lambda: kafka.coordinator("shop") != former, "another coordinator")


async def test_the_asynchronous_fixture(async_kafka: AsyncCluster) -> None:
    kafka = async_kafka
    await kafka.create_topic("orders", partitions=2)
    async with kafka.killed(await kafka.leader("orders")):
        await kafka.produce("orders", "three apples")

    async def whole() -> bool:
        return await kafka.in_sync("orders")

    await kafka.until(whole, "all replicas in sync")
    assert await kafka.records("orders") == ["three apples"]
    with pytest.raises(TimeoutError, match="pigs to fly"):
        await kafka.until(lambda: False, "pigs to fly", timeout=0.1)


async def test_a_block_that_is_cancelled_just_as_it_is_entered_is_left(
    async_kafka: AsyncCluster,
) -> None:
    async def pause_for_ever() -> None:
        async with async_kafka.paused("broker-1"):
            await asyncio.Event().wait()

    pausing = asyncio.create_task(pause_for_ever())
    # Each check blocks this event loop, so the task has not seen the host's response yet.
    while async_kafka.nodes["broker-1"] != "paused":
        await asyncio.sleep(0)
    pausing.cancel()
    await asyncio.wait([pausing])
    assert async_kafka.nodes["broker-1"] == "running"


def test_a_start_that_is_interrupted_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    exchange = Link.exchange

    def interrupted_once_it_is_open(link: Link, *arguments: Any, **options: Any) -> Any:
        result = exchange(link, *arguments, **options)
        if (tmp_path / "cluster.json").exists():
            monkeypatch.undo()
            raise KeyboardInterrupt
        return result

    monkeypatch.setattr(Link, "exchange", interrupted_once_it_is_open)
    with pytest.raises(KeyboardInterrupt):
        Cluster(directory=tmp_path).start()
    Cluster(directory=tmp_path).start().close()


def test_the_messages_for_mistakes_list_valid_values(kafka: Cluster) -> None:
    with pytest.raises(
        CommandError, match="Unknown node broker-9; the nodes are controller-1"
    ) as no:
        kafka.kill("broker-9")
    assert not isinstance(no.value, StartError)
    with pytest.raises(ApiError, match="GROUP_ID_NOT_FOUND"):
        kafka.group("nobody")
    with pytest.raises(ApiError, match="retention"):
        kafka.create_topic("a", retention_ms="soon")
    kafka.create_topic("a", min_insync_replicas=3)
    kafka.stop("broker-3")
    with pytest.raises(RuntimeError, match="NOT_ENOUGH_REPLICAS, a-0 has 2 in sync"):
        kafka.produce("a", "three apples", delivery_timeout_ms=500, request_timeout_ms=400)
    with pytest.raises(
        TimeoutError, match=r"timed out after 0.1 s waiting for pigs to fly.\nbroker-3 is"
    ):
        kafka.until(lambda: False, "pigs to fly", timeout=0.1)


FAILING = """
import pytest
from klamm_tools.sweep import watch

watch.READ_S = 60.0  # A busy machine must not shorten the report.

@pytest.mark.klamm(controllers=1, brokers=1, config={"num.partitions": "2"})
def test_of_its_own(kafka):
    kafka.create_topic("orders", partitions=-1)
    assert len(kafka.topics("orders")[0].partitions) == 2
    kafka.restart("broker-1")
    kafka.fault("JoinGroup", group="shop", then="request lost")
    kafka.fault("Produce", then="response lost")
    kafka.produce("orders", "two pears")
    assert not "what I think"
"""


def test_a_failed_test_shows_the_clusters_events(tmp_path: Path) -> None:
    """In a project that has packages named `broker` and `controller`."""
    for name in ("broker", "controller"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise ImportError('not the one')")
    (tmp_path / "test_it.py").write_text(FAILING)
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "test_it.py"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    assert "1 failed" in done.stdout, done.stdout + done.stderr
    before, _, told = done.stdout.partition("what happened to the Kafka cluster")
    assert "what went wrong with the data" in before
    assert 'has duplicate records, "two pears"' in before
    assert "a client created orders" in told
    assert "broker-1 stopped" in told
    assert "fault was not triggered: JoinGroup, group shop: request lost" in told


def test_a_cluster_takes_its_directory_as_text_and_numbers_in_its_config(tmp_path: Path) -> None:
    with Cluster(directory=str(tmp_path), config={"num.partitions": 4}) as kafka:
        kafka.produce("orders", "three apples")
        assert len(kafka.topics("orders")[0].partitions) == 4
        assert (tmp_path / "cluster.json").exists()
