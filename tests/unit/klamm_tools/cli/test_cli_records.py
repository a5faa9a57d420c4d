"""Records from lines of text, and errors of clients."""

from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, Message

from klamm.common.errors import CommandError, UnreachableError
from klamm_tools.admin_client import producer_consumer
from klamm_tools.cli.records import _message_json, _records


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


def test_the_messages_for_errors_of_clients() -> None:
    gone = producer_consumer.failure(KafkaError(KafkaError._ALL_BROKERS_DOWN))
    assert isinstance(gone, UnreachableError)
    refused = producer_consumer.failure(KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED))
    assert isinstance(refused, CommandError)
    assert "(TOPIC_AUTHORIZATION_FAILED)" in str(refused)


def test_unreadable_headers_are_null_with_a_note(capsys: pytest.CaptureFixture[str]) -> None:
    message = Mock(Message, headers=Mock(side_effect=SystemError))
    message.timestamp.return_value = (1, 0)
    message.value.return_value = b"second"
    shown = _message_json(message)
    assert (shown["value"], shown["headers"]) == ("second", None)
    assert "not UTF-8" in capsys.readouterr().err
