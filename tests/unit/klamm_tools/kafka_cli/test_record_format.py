"""`kafka-console-consumer` prints numbers as Java does."""

import struct
from unittest.mock import Mock

import pytest
from confluent_kafka import Message

from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.record_format import formatter

KAFKAS = "org.apache.kafka.common.serialization."


def text(deserializer: str, value: bytes | None) -> str:
    properties = {"value.deserializer": f"{KAFKAS}{deserializer}Deserializer"}
    message = Mock(Message, value=Mock(return_value=value))
    return formatter("DefaultMessageFormatter", properties)(message).decode()


@pytest.mark.parametrize(
    ("number", "expected"),
    [
        (0.0, "0.0"),
        (-1.5, "-1.5"),
        (1e7, "1.0E7"),
        (9_999_999.0, "9999999.0"),
        (0.001, "0.001"),
        (0.00012, "1.2E-4"),
        (1.7976931348623157e308, "1.7976931348623157E308"),
        (float("nan"), "NaN"),
        (float("-inf"), "-Infinity"),
    ],
)
def test_doubles(number: float, expected: str) -> None:
    assert text("Double", struct.pack(">d", number)) == f"{expected}\n"


@pytest.mark.parametrize(
    ("number", "expected"),
    [(0.1, "0.1"), (3.4028234663852886e38, "3.4028235E38"), (16_777_216.0, "1.6777216E7")],
)
def test_floats_have_no_digits_of_doubles(number: float, expected: str) -> None:
    assert text("Float", struct.pack(">f", number)) == f"{expected}\n"


def test_other_types() -> None:
    assert text("Long", b"\xff" * 8) == "-1\n"
    assert text("Short", b"\x01\x00") == "256\n"
    assert text("Boolean", b"\x01") == "true\n"
    assert text("Long", None) == "null\n"


def test_other_java_classes_are_named() -> None:
    with pytest.raises(ToolError, match=r"com\.example\.Avro is not supported"):
        formatter("DefaultMessageFormatter", {"value.deserializer": "com.example.Avro"})
    with pytest.raises(ToolError, match=r"com\.example\.Formatter is not supported"):
        formatter("com.example.Formatter", {})


def test_a_commit_of_apache_kafka_4_is_formatted() -> None:
    """Its values are flexible, and have the topic's id as a tagged field."""
    key = b"\0\1" + b"\0\1g" + b"\0\1t" + struct.pack(">i", 2)
    value = struct.pack(">hqi", 4, 7, 3) + b"\2m" + struct.pack(">q", 9) + b"\1\0\x10" + b"\1" * 16

    def line(key: bytes, value: bytes | None) -> bytes:
        message = Mock(Message, key=Mock(return_value=key), value=Mock(return_value=value))
        return formatter("OffsetsMessageFormatter", {})(message)

    head = b'{"key":{"type":1,"data":{"group":"g","topic":"t","partition":2}},"value":'
    assert line(key, value) == head + (
        b'{"version":4,"data":{"offset":7,"leaderEpoch":3,"metadata":"m","commitTimestamp":9,'
        b'"topicId":"AQEBAQEBAQEBAQEBAQEBAQ"}}}\n'
    )
    assert line(key, None) == head + b"null}\n"
    assert line(b"\0\2\0\1g", b"members") == b""
    with pytest.raises(ToolError, match="Could not read record"):
        line(key, value[:9])


def test_a_header_name_that_is_not_utf8_does_not_stop_the_consumer() -> None:
    message = Mock(Message, value=Mock(return_value=b"v"), headers=Mock(side_effect=SystemError))
    line = formatter("DefaultMessageFormatter", {"print.headers": "true"})(message)
    assert line == b"UNREADABLE_HEADERS\tv\n"
