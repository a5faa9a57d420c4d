"""`kafka.advance`: what is due after days is done at once, as clients see it."""

from contextlib import closing
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer

from klamm.common.errors import ApiError
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process


def consumer(kafka: Cluster, **keys: Any) -> Consumer:
    settings = {name.replace("_", "."): value for name, value in keys.items()}
    first = {"group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    made = Consumer({**kafka.client_settings, **first, **settings})
    made.subscribe(["orders"])
    return made


def read(reader: Consumer) -> str:
    message = reader.poll(PROCESSES_S)
    assert message is not None
    assert message.error() is None
    return bytes(message.value() or b"").decode()


@pytest.mark.smoke
def test_records_are_deleted_and_later_ones_are_new(kafka: Cluster) -> None:
    kafka.create_topic("orders", partitions=2)
    kafka.produce("orders", "one", "two")
    before = kafka.records("orders", "timestamp")
    kafka.advance(days=4)
    assert kafka.records("orders", "timestamp") == before
    kafka.restart(kafka.leader("orders"))
    kafka.produce("orders", "three")
    kafka.advance(days=3, hours=1)
    assert kafka.records("orders") == ["three"]
    kafka.advance(days=3, hours=23)
    assert kafka.records("orders") == []
    with pytest.raises(ValueError, match="the time must be between 1 ms and 36,500 days, got 0 s"):
        kafka.advance()


def test_only_the_last_values_are_left(kafka: Cluster) -> None:
    kafka.create_topic("prices", cleanup_policy="compact", min_compaction_lag_ms=60_000)
    kafka.produce("prices", "1", "2", key="apple")
    producer = Producer({**kafka.client_settings})
    producer.produce("prices", None, "pear")
    producer.flush(PROCESSES_S)
    kafka.advance(seconds=30)
    assert kafka.records("prices") == ["1", "2", None]
    kafka.advance(seconds=30)
    assert kafka.records("prices") == ["2", None]
    kafka.advance(days=1)
    assert kafka.records("prices") == ["2"]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_silent_member_is_removed_and_then_its_offsets_expire(
    kafka: Cluster, protocol: str
) -> None:
    kafka.create_topic("orders", retention_ms=-1)
    kafka.produce("orders", "one")
    with closing(consumer(kafka, group_protocol=protocol)) as silent:
        assert read(silent) == "one"
        silent.commit(asynchronous=False)
        kafka.advance(days=8)
        assert (kafka.group("shop").members, kafka.group("shop").lag) == (1, 0)
        with kafka.fault(client_id="rdkafka", then="request held", times=None):
            kafka.advance(days=8, clients=True)
            with pytest.raises(ApiError, match="shop"):
                kafka.group("shop")


def test_offsets_of_an_empty_group_expire_by_and_by(kafka: Cluster) -> None:
    kafka.create_topic("orders", retention_ms=-1)
    kafka.produce("orders", "one", "two")
    for value in ("one", "two", "one"):
        with closing(consumer(kafka)) as reader:
            assert read(reader) == value
            reader.commit(asynchronous=False)
        kafka.advance(days=4 if value == "one" else 7)


def test_a_consumer_goes_on_after_deleted_records(kafka: Cluster) -> None:
    """`auto.offset.reset` decides where, if its offset is not in the log any more."""
    kafka.create_topic("orders", retention_ms=3_600_000)
    kafka.produce("orders", "one", "two")
    with closing(consumer(kafka)) as reader:
        assert read(reader) == "one"
        reader.commit(asynchronous=False)
    kafka.advance(hours=2)
    kafka.produce("orders", "three")
    with closing(consumer(kafka)) as reader:
        assert read(reader) == "three"


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_member_that_is_alive_joins_again(kafka: Cluster, protocol: str) -> None:
    kafka.create_topic("orders")
    kafka.produce("orders", "one")
    often = {"heartbeat_interval_ms": 100} if protocol == "classic" else {}
    with closing(consumer(kafka, group_protocol=protocol, **often)) as reader:
        assert read(reader) == "one"
        reader.commit(asynchronous=False)
        kafka.advance(minutes=1, clients=True)
        kafka.produce("orders", "two")
        assert read(reader) == "two"

        def is_member() -> bool:
            reader.poll(0)  # librdkafka joins within this call.
            return kafka.group("shop").members == 1

        kafka.until(is_member, "it to join again")


def test_a_hung_transaction_is_aborted(kafka: Cluster) -> None:
    kafka.create_topic("orders")
    producer = Producer({**kafka.client_settings, "transactional.id": "shop"})
    producer.init_transactions(PROCESSES_S)
    for value in ("one", "two"):
        producer.begin_transaction()
        producer.produce("orders", value)
        producer.flush(PROCESSES_S)
        if value == "one":
            kafka.advance(days=1)  # Only for what is stored.
            producer.commit_transaction(PROCESSES_S)
    kafka.advance(minutes=1, clients=True)
    with pytest.raises(KafkaException) as raised:
        producer.commit_transaction(PROCESSES_S)
    assert raised.value.args[0].code() == KafkaError._FENCED
    kafka.produce("orders", "three")
    assert kafka.records("orders") == ["one", "three"]
