"""Invalid requests of some versions of librdkafka are read as they are meant."""

import pytest

from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.codec import decode_request, encode_request
from klamm.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from klamm.common.protocol.quirks import corrected

KEY = ApiKey.METADATA

# Metadata version 13 for all topics, as librdkafka 2.16.1 has sent it.
CAPTURED = bytes.fromhex("00000000010000")


@pytest.mark.parametrize("version", [11, 12, 13])
def test_a_null_array_with_a_length_of_four_bytes_is_accepted(version: int) -> None:
    read = decode_request(KEY, version, corrected(KEY, version, memoryview(CAPTURED)))
    assert read == MetadataRequest(topics=None, allow_auto_topic_creation=True)


@pytest.mark.parametrize("version", KEY.versions)
@pytest.mark.parametrize("create", [False, True])
@pytest.mark.parametrize(
    "topics", [None, [], [MetadataRequestTopic(name="")], [MetadataRequestTopic(name="abc")]]
)
def test_valid_requests_are_not_changed(
    version: int, create: bool, topics: list[MetadataRequestTopic] | None
) -> None:
    if version == 0 and topics is None:
        return
    request = MetadataRequest(topics=topics, allow_auto_topic_creation=create)
    body = memoryview(b"".join(encode_request(KEY, version, request)))
    assert corrected(KEY, version, body) is body


def test_other_apis_are_not_changed() -> None:
    body = memoryview(CAPTURED)
    assert corrected(ApiKey.API_VERSIONS, 13, body) is body
