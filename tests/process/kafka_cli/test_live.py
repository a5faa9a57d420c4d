"""Kafka's commands while groups have members, and transactions are open. Kafka's own have printed
the same for these cases, except for the ids."""

import re
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, ShareConsumer

from klamm_tools.kafka_cli import consumer_groups, share_groups, transactions
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S

pytestmark = [pytest.mark.process, pytest.mark.klamm(controllers=1, brokers=1)]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_with_a_member(
    protocol: str, kafka: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    def printed(*words: str) -> str:
        """The output with single spaces, without the member's id."""
        servers = ["--bootstrap-server", kafka.bootstrap_servers]
        assert consumer_groups.run([*servers, *words, "--group", "shop"]) == 0
        return re.sub(r"\S{22,}", "ID", re.sub(r" +", " ", capsys.readouterr().out))

    kafka.create_topic("orders", partitions=2)
    kafka.produce("orders", "an apple", "a plum", key="fruit")
    settings = {"group.id": "shop", "group.protocol": protocol, "auto.offset.reset": "earliest"}
    with closing(Consumer({**kafka.client_settings, **settings, "client.id": "till"})) as member:
        member.subscribe(["orders"])
        assert len(member.consume(2, PROCESSES_S)) == 2
        member.commit(asynchronous=False)
        lines = printed("--describe").splitlines()
        assert [line for line in lines if " 2 2 0 ID /127.0.0.1 till" in line]
        epochs = "2 orders:0,1 2 orders:0,1" if protocol == "consumer" else "- orders:0,1 - -"
        assert f"shop ID /127.0.0.1 till 2 {epochs}\n" in printed(
            "--describe", "--members", "--verbose"
        )
        assert re.search(r"\(1\) (range|uniform) Stable 1\n", printed("--describe", "--state"))
        assert "is inactive, but the current state is Stable." in printed(
            "--reset-offsets", "--all-topics", "--to-earliest", "--execute"
        )
        assert "The group is not empty." in printed("--delete")
        assert "Deleting offsets of a topic is forbidden" in printed(
            "--delete-offsets", "--topic", "orders"
        )
    printed("--reset-offsets", "--all-topics", "--to-earliest", "--execute")
    assert kafka.group("shop").lag == 2


def test_an_open_transaction(kafka: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    def table(*words: str) -> list[list[str]]:
        """The cells of the rows."""
        assert transactions.run(["--bootstrap-server", kafka.bootstrap_servers, *words]) == 0
        rows = capsys.readouterr().out.splitlines()[1:]
        return [[cell.strip() for cell in row.split("\t")[:-1]] for row in rows]

    kafka.create_topic("orders")
    of_orders = ("--topic", "orders", "--partition", "0")
    for name in ("till", "web"):
        producer = Producer({**kafka.client_settings, "transactional.id": name})
        producer.init_transactions(PROCESSES_S)
        producer.begin_transaction()
        producer.produce("orders", "an apple")
        producer.flush(PROCESSES_S)
    assert [row[::3] for row in table("list")] == [["till", "Ongoing"], ["web", "Ongoing"]]
    assert table("list", "--transactional-id-pattern", "w.*", "--duration-filter", "3600000") == []
    ((*_, began, lasts, places),) = table("describe", "--transactional-id", "till")
    assert int(began) > int(lasts) >= 0
    assert places == "orders-0"
    assert {row[-1] for row in table("describe-producers", *of_orders)} == {"0", "1"}
    table("abort", *of_orders, "--start-offset", "0")
    table("forceTerminateTransaction", "--transactionalId", "web")
    assert {row[-1] for row in table("describe-producers", *of_orders)} == {"None"}
    assert table("find-hanging", "--topic", "orders", "--max-transaction-timeout", "0") == []


def test_a_share_group_with_a_member(kafka: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    def printed(*words: str, status: int = 0) -> str:
        """The output with single spaces, without the member's id."""
        servers = ["--bootstrap-server", kafka.bootstrap_servers]
        assert share_groups.run([*servers, *words, "--group", "crew"]) == status
        return re.sub(r"\S{22,}", "ID", re.sub(r" +", " ", "".join(capsys.readouterr())))

    kafka.create_topic("orders", partitions=2)
    settings = {**kafka.client_settings, "group.id": "crew", "client.id": "till"}
    with ShareConsumer(settings) as member:
        member.subscribe(["orders"])
        kafka.until(
            lambda: not member.poll(0.1) and "Stable 1\n" in printed("--describe", "--state"),
            "the member",
        )
        members = printed("--describe", "--members", "--verbose")
        assert re.search(r"crew ID /127.0.0.1 till 2 \d+ orders:0,1\n", members)
        reset = ("--reset-offsets", "--all-topics", "--to-earliest", "--execute")
        assert printed(*reset, status=1) == "Share group 'crew' is not empty.\n"
        assert "Share group 'crew' is not EMPTY." in printed("--delete")
        assert "The group is not empty." in printed("--delete-offsets", "--topic", "orders")
    assert "('crew') was successful" in printed("--delete")
