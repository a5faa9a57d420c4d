"""Records from lines of text, errors of clients, and how the tour checks its records."""

import pytest
import typer
from confluent_kafka import KafkaError

from klamm.admin_client import producer_consumer
from klamm.cli.records import LINE_BYTES_MAX, _records
from klamm.cli.tour_traffic import DeliveryRecord
from klamm.common.errors import CommandError, UnreachableError


@pytest.mark.parametrize(
    ("line", "separator", "record"),
    [
        (b"a:b\n", None, (None, b"a:b")),
        (b"a:b:c\r\n", ":", (b"a", b"b:c")),
        (b"a=>b", "=>", (b"a", b"b")),
        (b"no key\n", ":", (None, b"no key")),
        (b":b\n", ":", (b"", b"b")),
        (b"\n", None, (None, b"")),
        ("é:ü\n".encode(), ":", ("é".encode(), "ü".encode())),
    ],
)
def test_a_line_becomes_a_record(
    line: bytes, separator: str | None, record: tuple[bytes | None, bytes]
) -> None:
    assert list(_records([line], separator)) == [record]


def test_the_error_for_a_too_long_line_has_its_number() -> None:
    with pytest.raises(typer.BadParameter, match="line 2 exceeds"):
        list(_records([b"a\n", b"x" * (LINE_BYTES_MAX + 1)], None))


def test_the_messages_for_errors_of_clients() -> None:
    gone = producer_consumer.failure(KafkaError(KafkaError._ALL_BROKERS_DOWN))
    assert isinstance(gone, UnreachableError)
    refused = producer_consumer.failure(KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED))
    assert isinstance(refused, CommandError)
    assert "(TOPIC_AUTHORIZATION_FAILED)" in str(refused)


def delivery_record(acknowledged: list[int], consumed: list[int]) -> DeliveryRecord:
    kept = DeliveryRecord()
    kept.acknowledged[0].update(acknowledged)
    kept.consumed[0].extend(consumed)
    return kept


@pytest.mark.parametrize(
    ("acknowledged", "consumed", "wrong"),
    [
        ([0, 1, 2], [0, 1, 2], []),
        # The record was not acknowledged, but may have been stored.
        ([0, 1], [0, 1, 2], []),
        ([0, 1, 2], [0, 2], ["orders-0: 1 acknowledged records lost, such as 1"]),
        ([0, 1, 2], [0, 2, 1], ["orders-0: out of order"]),
        ([0, 1], [0, 1, 1], ["orders-0: duplicates: 1"]),
    ],
)
def test_lost_repeated_and_reordered_records_are_found(
    acknowledged: list[int], consumed: list[int], wrong: list[str]
) -> None:
    kept = delivery_record(acknowledged, consumed)
    assert kept.errors() == wrong
    assert (kept.acknowledged_count, kept.consumed_count) == (len(acknowledged), len(consumed))


def test_a_refused_record_is_an_error() -> None:
    kept = delivery_record([0], [0])
    kept.failed.append("not enough replicas")
    assert kept.errors() == ["a record was rejected: not enough replicas"]
