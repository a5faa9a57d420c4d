"""Clients leave a broker that only they can reach, but stay while the controllers are down."""

import time
from collections.abc import Iterator
from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from broker.replica.producer_state import ProducerEpoch
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.end_txn import EndTxnRequest
from klamm.protocol.messages.find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm.rpc.liveness import SESSION_GRACE_MS
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S, until
from tests.process.raw_broker import RawBroker, produce_request

pytestmark = pytest.mark.process

TOPIC = "orders"
ID = "shop"
FIND = FindCoordinatorRequest(key=ID, key_type=1)
RETRIABLE = ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE


@pytest.fixture
def kafka() -> Iterator[Cluster]:
    # The timeout is longer than any test, so that no request between brokers ends by itself.
    config = {"replica.socket.timeout.ms": "600000"}
    with Cluster(controllers=1, brokers=3, config=config) as started:
        started.create_topic(TOPIC, partitions=3, min_insync_replicas=2)
        yield started
        assert not [node for node in started.nodes if "Traceback" in started.log(node)]


def address_of(kafka: Cluster, broker: str) -> str:
    return kafka.bootstrap_servers.split(",")[kafka.brokers.index(broker)]


def find_coordinator(kafka: Cluster, asked: str) -> str | None:
    with RawBroker(address_of(kafka, asked)) as connection:
        response: FindCoordinatorResponse = connection.ask(ApiKey.FIND_COORDINATOR, 3, FIND)
    return None if response.error_code else f"broker-{response.node_id}"


def begin(kafka: Cluster) -> tuple[str, ProducerEpoch]:
    """Start a producer. Returns its coordinator, id and epoch."""
    request = InitProducerIdRequest(transactional_id=ID, transaction_timeout_ms=600_000)
    begun: list[tuple[str, ProducerEpoch]] = []

    def has_begun() -> bool:
        if coordinator := find_coordinator(kafka, kafka.brokers[0]):
            with RawBroker(address_of(kafka, coordinator)) as connection:
                response = connection.ask(ApiKey.INIT_PRODUCER_ID, 4, request)
            if not response.error_code:
                producer = ProducerEpoch(response.producer_id, response.producer_epoch)
                begun.append((coordinator, producer))
        return bool(begun)

    until(has_begun, "a producer id")
    kafka.until(kafka.in_sync, "full ISRs")
    return begun[0]


def commit(kafka: Cluster, broker: str, producer: ProducerEpoch) -> ErrorCode:
    request = EndTxnRequest(
        transactional_id=ID,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        committed=True,
    )
    with RawBroker(address_of(kafka, broker)) as connection:
        return ErrorCode(connection.ask(ApiKey.END_TXN, 5, request).error_code)


def write(connection: RawBroker, partition: int, producer: ProducerEpoch) -> ErrorCode:
    """Write the first record of a transaction, with transaction version 2."""
    batch = build_batch(
        [NewRecord(b"a")],
        base_offset=Offset(0),
        leader_epoch=Epoch(0),
        timestamp_ms=0,
        transactional=True,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        base_sequence=0,
    )
    request = produce_request(TOPIC, batch, partition, -1)
    request.transactional_id = ID
    response = connection.ask(ApiKey.PRODUCE, 12, request)
    return ErrorCode(response.responses[0].partition_responses[0].error_code)


def partition_apart_from(kafka: Cluster, broker: str) -> tuple[str, int]:
    """Return the leader and number of a partition that another broker leads."""
    leaders = ((kafka.leader(TOPIC, index), index) for index in range(3))
    return next((leader, index) for leader, index in leaders if leader and leader != broker)


def test_a_replaced_coordinator_sends_its_producers_away(kafka: Cluster) -> None:
    old, producer = begin(kafka)
    leader, index = partition_apart_from(kafka, old)
    with kafka.cut(old, *kafka.controllers):
        until(lambda: find_coordinator(kafka, leader) not in (None, old), "a new coordinator")
        with RawBroker(address_of(kafka, leader)) as connection:
            until(lambda: write(connection, index, producer) is ErrorCode.NONE, "a transaction")
        assert commit(kafka, old, producer) in RETRIABLE
        until(lambda: find_coordinator(kafka, old) is None, "it no longer names itself")
        with RawBroker(address_of(kafka, old)) as connection:
            assert connection.ask(ApiKey.FIND_COORDINATOR, 3, FIND).error_code in RETRIABLE
            assert connection.is_closed()


def test_producers_and_consumers_leave_a_leader_that_reaches_no_other_node(kafka: Cluster) -> None:
    coordinator, producer = begin(kafka)
    old, index = partition_apart_from(kafka, coordinator)
    settings = {**kafka.client_settings, "group.id": "readers", "enable.auto.commit": "false"}
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(TOPIC, index, OFFSET_BEGINNING)])

        def read() -> bytes | None:
            message = consumer.poll(PROCESSES_S)
            return None if message is None else message.value()

        kafka.produce(TOPIC, b"before", partition=index)
        assert read() == b"before"
        with kafka.cut(old, *(node for node in kafka.nodes if node != old)):
            with RawBroker(address_of(kafka, old)) as connection:
                assert write(connection, index, producer) is ErrorCode.NOT_LEADER_OR_FOLLOWER
                assert connection.is_closed()
            kafka.produce(TOPIC, b"after", partition=index)
            assert read() == b"after"


def test_a_zombie_is_fenced_while_the_controllers_are_down(kafka: Cluster) -> None:
    _, zombie = begin(kafka)
    coordinator, _ = begin(kafka)
    kafka.kill(kafka.controllers[0])
    session_end_s = time.monotonic() + 4 * SESSION_GRACE_MS / 1_000

    def is_fenced_without_a_session() -> bool:
        is_late = time.monotonic() > session_end_s
        return commit(kafka, coordinator, zombie) is ErrorCode.PRODUCER_FENCED and is_late

    until(is_fenced_without_a_session, "PRODUCER_FENCED")
    assert find_coordinator(kafka, coordinator) == coordinator
