"""Corrects encoding errors of common clients that Apache Kafka tolerates.

To request all topics, librdkafka (2.16, Metadata 13) sends a null array of four bytes, although a
compact one has one byte (KIP-482):

    sent     00 00 00 00 │ allow_auto_topic_creation │ include_topic_authorized_operations │ 00
    correct  00          │ allow_auto_topic_creation │ include_topic_authorized_operations │ 00

Kafka reads the second to fourth byte as the rest of the message, and ignores the remaining bytes.
Klamm does not accept remaining bytes, so the message is corrected first. The flags then also have
the values that the client intended.

librdkafka also adds a byte to AlterUserScramCredentials 0.
"""

from typing import Any

from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.codec import decode_request
from klamm.common.protocol.errors import MalformedFrameError
from klamm.common.protocol.reader import ELEMENTS_MAX

_NULL_OF_FOUR_BYTES = b"\0\0\0\0"
_TWO_FLAGS_VERSION = 11
_ALL_TOPICS_BYTES = 7
"""The request as sent, with two flags: from version 11 on."""


def read_request(
    api_key: int, api_version: int, body: memoryview, elements_max: int = ELEMENTS_MAX
) -> Any:
    """As `decode_request`, after correcting the body."""
    body = corrected(api_key, api_version, body)
    try:
        return decode_request(api_key, api_version, body, elements_max)
    except MalformedFrameError:
        if api_key != ApiKey.ALTER_USER_SCRAM_CREDENTIALS or not body or body[-1] != 0:
            raise
        return decode_request(api_key, api_version, body[:-1], elements_max)


def corrected(api_key: int, api_version: int, body: memoryview) -> memoryview:
    """The corrected body."""
    if (
        api_key == ApiKey.METADATA
        and api_version >= _TWO_FLAGS_VERSION
        and len(body) == _ALL_TOPICS_BYTES
        and body[:4] == _NULL_OF_FOUR_BYTES
    ):
        return memoryview(bytes(body[:1]) + bytes(body[4:]))
    return body
