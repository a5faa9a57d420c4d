"""Holds the table "Without a majority" of docs/explanation/guarantees.md, with real clients.

Each row has a function here. `WORKS` and `FAILS_SOON` run in each kind of outage. A function in
`WAITS` begins something that needs the quorum, and returns a check of whether that has succeeded.
"""

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

from controller.plan.producer_ids import BLOCK_IDS
from klamm.common.errors import ErrorCode, NoMajorityError
from klamm_tools.local_cluster import cuts
from klamm_tools.local_cluster.harness import TIMEOUT_S
from klamm_tools.testing import Cluster
from tests.deadline import DEADLINE_S, until
from tests.process.commands import klamm
from tests.process.doc_pages import ROOT
from tests.process.producer_ids import request_producer_ids

pytestmark = pytest.mark.process

TOPIC = "orders"
FEW_PARTITIONS = {"offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3}
ATTEMPT_S = 1.0
"""The timeout of a client's attempt that is expected to fail."""

Check = Callable[[], object]


def producer(kafka: Cluster, settings: dict[str, Any]) -> Producer:
    return Producer({**kafka.client_settings, "log_level": 0, **settings})


@contextmanager
def consumer(kafka: Cluster, group: str) -> Iterator[Consumer]:
    settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    client = Consumer({**kafka.client_settings, "log_level": 0, **settings})
    try:
        yield client
    finally:
        client.close()


def next_value(client: Consumer) -> object:
    message = client.poll(DEADLINE_S)
    assert message is not None
    assert message.error() is None
    return message.value()


def local(kafka: Cluster) -> tuple[str, str]:
    return "--dir", str(kafka.layout.directory)


def remote(kafka: Cluster) -> tuple[str, str]:
    """Selects the cluster by its controllers; by its brokers if no controller runs."""
    if all(kafka.nodes[name] != "running" for name in kafka.controllers):
        return "--bootstrap-server", kafka.bootstrap_servers
    return "--controller", ",".join(node.address for node in kafka.layout.controllers)


# What works.


def produce_with_any_acks(kafka: Cluster) -> None:
    for acks in ("0", "1", "all"):
        kafka.produce(TOPIC, f"acks={acks}", acks=acks)
    kafka.until(lambda: {"acks=0", "acks=1", "acks=all"} <= set(kafka.records(TOPIC)))


def produce_idempotently(kafka: Cluster) -> None:
    for broker in kafka.layout.brokers:
        assert request_producer_ids(broker.address, 1) == [ErrorCode.NONE]
    kafka.produce(TOPIC, "idempotent", enable_idempotence=True)


def consume(kafka: Cluster) -> None:
    with consumer(kafka, "unused") as client:
        client.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
        assert next_value(client) == b"first"


def consume_in_group(kafka: Cluster, group: str = "during") -> None:
    with consumer(kafka, group) as client:
        client.subscribe([TOPIC])
        assert next_value(client) == b"first"
        client.commit(asynchronous=False)
        assert client.committed([TopicPartition(TOPIC, 0)], DEADLINE_S)[0].offset == 1


def commit_transaction(kafka: Cluster, transactional_id: str = "during") -> None:
    client = producer(kafka, {"transactional.id": transactional_id})
    client.init_transactions(DEADLINE_S)
    client.begin_transaction()
    client.produce(TOPIC, transactional_id)
    client.commit_transaction(DEADLINE_S)
    assert transactional_id in kafka.records(TOPIC)


def use_kafkas_commands(kafka: Cluster) -> None:
    def run(name: str, *words: str) -> bytes:
        program = Path(sys.executable).with_name(name)
        where = ("--bootstrap-server", kafka.bootstrap_servers, "--topic", TOPIC)
        return subprocess.check_output(
            [program, *where, *words], input=b"typed\n", timeout=DEADLINE_S
        )

    run("kafka-console-producer")
    assert "typed" in kafka.records(TOPIC)
    assert run("kafka-console-consumer", "--from-beginning", "--max-messages", "1") == b"first\n"


def use_klamms_commands(kafka: Cluster) -> None:
    for where in (local(kafka), remote(kafka)):
        assert klamm("produce", TOPIC, *where, typed="x\n") == (
            0,
            "",
            "1 acknowledged, 0 failed.\n",
        )
        assert klamm("consume", TOPIC, "--from-beginning", "-n", "1", *where) == (0, "first\n", "")
        assert TOPIC in klamm("topics", "list", *where)[1]


def use_the_fixture(kafka: Cluster) -> None:
    before = kafka.records(TOPIC)
    kafka.produce(TOPIC, "last")
    assert kafka.records(TOPIC) == [*before, "last"]
    assert kafka.group("before").lag > 0


WORKS: dict[str, Callable[[Cluster], None]] = {
    "producing, with any `acks`": produce_with_any_acks,
    "a new idempotent producer": produce_idempotently,
    "consuming": consume,
    "a new consumer group, with its offset commits": consume_in_group,
    "a new transactional producer": commit_transaction,
    "`kafka-console-producer` and `kafka-console-consumer`": use_kafkas_commands,
    "`klamm produce`, `klamm consume` and `klamm topics list`": use_klamms_commands,
    "the fixture's `produce`, `records` and `group`": use_the_fixture,
}


# What says that the majority is missing.


def check_refusal(*words: str) -> None:
    status, _, complaint = klamm(*words)
    assert status == 3, complaint
    assert "majority" in complaint
    assert "within 10 s" not in complaint


def change_metadata(kafka: Cluster) -> None:
    check_refusal("topics", "create", "refused", *local(kafka))
    check_refusal("topics", "delete", TOPIC, *remote(kafka))
    with pytest.raises(NoMajorityError):
        kafka.create_topic("refused")


def query_with_command(kafka: Cluster) -> None:
    check_refusal("topics", "describe", TOPIC, *local(kafka))


def query_with_fixture(kafka: Cluster) -> None:
    began_s = time.monotonic()
    for query in (
        kafka.topics,
        kafka.in_sync,
        kafka.active_controller,
        lambda: kafka.leader(TOPIC),
    ):
        with pytest.raises(NoMajorityError, match=r"2 of 3 voters are needed, but .*controller-"):
            query()
    assert time.monotonic() - began_s < TIMEOUT_S


FAILS_SOON: dict[str, Callable[[Cluster], None]] = {
    "creating or deleting a topic, and every other change of the metadata": change_metadata,
    "`klamm topics describe`, and other linearizable queries": query_with_command,
    "the fixture's `topics`, `leader`, `in_sync` and `active_controller`": query_with_fixture,
}


# What waits for the quorum.


def begin_first_group(kafka: Cluster) -> Check:
    def has_coordinator() -> bool:
        try:
            return bool(kafka.coordinator("first"))
        except NoMajorityError:
            return False

    return has_coordinator


def begin_first_transaction(kafka: Cluster) -> Check:
    client = producer(kafka, {"transactional.id": "first"})

    def is_initialized() -> bool:
        try:
            client.init_transactions(ATTEMPT_S)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            return False
        return True

    return is_initialized


def use_up_producer_ids(kafka: Cluster) -> Check:
    address = kafka.layout.brokers[0].address
    assert set(request_producer_ids(address, BLOCK_IDS)) == {ErrorCode.NONE}

    def gets_id() -> bool:
        (code,) = request_producer_ids(address, 1)
        assert code in (ErrorCode.NONE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        return code == ErrorCode.NONE

    return gets_id


def lose_replica(kafka: Cluster) -> Check:
    kafka.kill("broker-3")
    with pytest.raises(NoMajorityError, match="cannot tell who leads orders"):
        kafka.records(TOPIC)
    consumed = klamm("consume", TOPIC, "--from-beginning", "-n", "1", *local(kafka))
    assert consumed == (0, "first\n", "")
    errors: list[object] = []
    client = producer(kafka, {})
    client.produce(TOPIC, "waiting", on_delivery=lambda error, _: errors.append(error))
    return lambda: client.flush(ATTEMPT_S) == 0 and errors == [None]


def start_broker(kafka: Cluster) -> Check:
    kafka.start_node("broker-3")
    where = ("--bootstrap-server", kafka.layout.brokers[2].address)
    return lambda: klamm("topics", "list", "--timeout", str(ATTEMPT_S), *where)[0] == 0


WAITS: dict[str, Callable[[Cluster], Check]] = {
    "a cluster's first group, which creates `__consumer_offsets`": begin_first_group,
    "a cluster's first transaction, which creates `__transaction_state`": begin_first_transaction,
    "a new idempotent producer at a broker that has used up its block of 1,000 producer ids": (
        use_up_producer_ids
    ),
    "replacing a leader that has failed, or removing a follower from the ISR": lose_replica,
    "starting a broker": start_broker,
}


def test_each_row_of_the_guarantees_is_tested() -> None:
    page = (ROOT / "docs" / "explanation" / "guarantees.md").read_text()
    assert re.findall(r"^\| (.*) \| works \|$", page, re.MULTILINE) == [*WORKS]
    needs_quorum = re.findall(r"^\| (.*) \| needs the quorum \|$", page, re.MULTILINE)
    assert needs_quorum == [*FAILS_SOON, *WAITS]


@contextmanager
def new_cluster() -> Iterator[Cluster]:
    with Cluster(controllers=3, brokers=3, config=FEW_PARTITIONS) as kafka:
        kafka.create_topic(TOPIC)
        kafka.produce(TOPIC, "first")
        yield kafka


FAULTS: dict[str, Callable[[Cluster, str], object]] = {
    "killed": Cluster.kill,
    "paused": Cluster.pause,
    "cut off": lambda kafka, name: kafka.remote.run(cuts.disconnect, [name]),
}
VICTIMS = {"leader and standby": slice(0, 2), "standbys": slice(1, 3), "all": slice(0, 3)}
"""Parts of a list of the controllers that begins with the active one."""

USUAL_OUTAGES = {("leader and standby", "killed"), ("all", "paused"), ("standbys", "cut off")}
OUTAGES = [
    pytest.param(
        victims, fault, marks=() if (victims, fault) in USUAL_OUTAGES else pytest.mark.long
    )
    for victims in VICTIMS
    for fault in FAULTS
]


@pytest.mark.parametrize(("victims", "fault"), OUTAGES)
def test_records_flow_and_changes_are_refused(victims: str, fault: str) -> None:
    with new_cluster() as kafka:
        consume_in_group(kafka, "before")
        commit_transaction(kafka, "before")
        active = kafka.active_controller()
        for name in sorted(kafka.controllers, key=lambda name: name != active)[VICTIMS[victims]]:
            FAULTS[fault](kafka, name)

        # The refusals come first, so that the brokers' leases have expired afterwards.
        for row in (*FAILS_SOON.values(), *WORKS.values()):
            row(kafka)

        records = kafka.records(TOPIC)
        kafka.heal()
        assert kafka.topics("refused") == []
        assert kafka.records(TOPIC) == records


def test_the_rest_succeeds_when_the_majority_returns() -> None:
    with new_cluster() as kafka:
        kafka.kill("controller-1")
        kafka.kill("controller-2")
        checks = {}
        for what, begin in WAITS.items():
            checks[what] = begin(kafka)
            assert not checks[what](), what
        kafka.start_node("controller-2")
        for what, has_succeeded in checks.items():
            until(has_succeeded, what)


def test_records_do_not_come_from_a_former_leader() -> None:
    with new_cluster() as kafka:
        former = kafka.leader(TOPIC)
        others = [node for node in kafka.layout.brokers if node.name != former]
        with kafka.cut(former, *kafka.controllers, *(node.name for node in others)):
            kafka.until(lambda: kafka.leader(TOPIC) != former)
            kafka.produce(TOPIC, "second", bootstrap_servers=others[0].address)
            for name in kafka.controllers:
                kafka.kill(name)
            assert kafka.records(TOPIC) == ["first", "second"]
            for node in others:
                kafka.kill(node.name)
            with pytest.raises(NoMajorityError):
                kafka.records(TOPIC)
