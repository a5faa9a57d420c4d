"""`kafka.records` returns all committed records, or says why it cannot."""

import pytest
from confluent_kafka import Producer

from klamm.common.errors import ApiError
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process

ORDERS = ["three apples", "two pears"]


def follower(kafka: Cluster, topic: str) -> str:
    (partition,) = kafka.topics(topic)[0].partitions
    return next(f"broker-{it}" for it in partition.replicas if it != partition.leader_id)


def begin_transaction(kafka: Cluster, topic: str, value: str) -> Producer:
    producer = Producer({**kafka.client_settings, "transactional.id": topic, "log_level": 0})
    producer.init_transactions(PROCESSES_S)
    producer.begin_transaction()
    producer.produce(topic, value)
    assert producer.flush(PROCESSES_S) == 0
    return producer


def test_uncommitted_records_cause_an_error_only_at_a_new_leader(kafka: Cluster) -> None:
    """After its restart, the leader cannot tell them from records that were acknowledged."""
    kafka.create_topic("orders", replicas=2, min_insync_replicas=2)
    kafka.produce("orders", ORDERS[0])
    leader = kafka.leader("orders")
    with kafka.stopped(follower(kafka, "orders")):
        kafka.produce("orders", ORDERS[1], acks="1", enable_idempotence="false")
        assert kafka.records("orders") == ORDERS[:1]
        kafka.restart(leader)
        says = "orders-0 .* does not know yet which records are committed.* min.insync.replicas"
        with pytest.raises(ApiError, match=says):
            kafka.records("orders")
    kafka.until(kafka.in_sync)
    assert kafka.records("orders") == ORDERS


def test_a_single_replica_has_all_records_after_a_crash(kafka: Cluster) -> None:
    kafka.create_topic("orders", replicas=1)
    kafka.produce("orders", *ORDERS)
    leader = kafka.leader("orders")
    kafka.kill(leader)
    kafka.start_node(leader)
    assert kafka.records("orders") == ORDERS


def test_a_transaction_without_its_marker_causes_an_error_only_once_it_has_ended(
    kafka: Cluster,
) -> None:
    kafka.create_topic("orders", min_insync_replicas=3)
    kafka.produce("orders", ORDERS[0])
    producer = begin_transaction(kafka, "orders", ORDERS[1])
    assert kafka.records("orders") == ORDERS[:1]
    with kafka.stopped(follower(kafka, "orders")):
        assert kafka.records("orders") == ORDERS[:1]
        producer.commit_transaction(PROCESSES_S)
        with pytest.raises(ApiError, match=r"orders-0 .* transaction at offset 1 .* marker"):
            kafka.records("orders")
    kafka.until(kafka.in_sync)
    assert kafka.records("orders") == ORDERS
