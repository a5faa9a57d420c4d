"""Headers of requests and responses, compared with kafka-python, and those of unknown versions."""

import pytest
from kafka.protocol.api_header import RequestHeader as TheirRequestHeader
from kafka.protocol.api_header import ResponseHeader as TheirResponseHeader

from klamm.protocol.api import ApiKey
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.header import (
    has_response_tags,
    read_request_header,
    read_response_header,
    request_frame,
    response_frame,
)
from tests.unit.klamm.protocol.random_messages import joined

BODY = b"body"


def versions(api_key: ApiKey) -> range:
    return api_key.versions


@pytest.mark.parametrize("api_key", list(ApiKey))
def test_request_headers_are_the_same_as_in_kafka_python(api_key: ApiKey) -> None:
    for version in versions(api_key):
        flexible = api_key.is_flexible(version)
        theirs = TheirRequestHeader(
            request_api_key=api_key,
            request_api_version=version,
            correlation_id=7,
            client_id="käfer",
        ).encode(flexible=flexible)
        frame = joined(request_frame(api_key, version, 7, "käfer", [BODY]))
        assert frame == len(theirs + BODY).to_bytes(4, "big") + theirs + BODY, version

        header = read_request_header(memoryview(frame)[4:])
        assert (header.api_key, header.api_version, header.correlation_id) == (api_key, version, 7)
        assert header.client_id == "käfer"
        assert header.body == BODY


@pytest.mark.parametrize("api_key", list(ApiKey))
def test_response_headers_are_the_same_as_in_kafka_python(api_key: ApiKey) -> None:
    for version in versions(api_key):
        flexible = api_key.is_flexible(version) and api_key is not ApiKey.API_VERSIONS
        assert has_response_tags(api_key, version) is flexible
        theirs = TheirResponseHeader(correlation_id=-1).encode(flexible=flexible)
        frame = joined(response_frame(api_key, version, -1, [BODY]))
        assert frame == len(theirs + BODY).to_bytes(4, "big") + theirs + BODY, version
        correlation_id, body = read_response_header(api_key, version, memoryview(frame)[4:])
        assert (correlation_id, bytes(body)) == (-1, BODY), version


@pytest.mark.parametrize(
    ("frame", "api_version", "client_id", "body"),
    [
        # A null client id, and an empty one.
        ("0003 0001 00000007 ffff", 1, None, ""),
        ("0003 0001 00000007 0000", 1, "", ""),
        # Unknown tags in the header are skipped: one with 2 bytes, and an empty one.
        ("0003 0009 00000007 0000 02 05 02 aabb 06 00 ff", 9, "", "ff"),
        # As in Kafka: any negative length, a client id in Latin-1, and tags out of order.
        ("0003 0001 00000007 fffe", 1, None, ""),
        ("0003 0001 00000007 0002 61e4", 1, "a\ufffd", ""),
        ("0003 0009 00000007 0000 02 06 00 05 00", 9, "", ""),
        # Unknown versions of ApiVersions are read up to the client id (KIP-511).
        ("0012 0063 00000007 0001 61 00 ff ff", 99, "a", "00 ff ff"),
        # So are unknown APIs.
        ("03e7 0000 00000007 0001 61 80", 0, "a", "80"),
    ],
)
def test_headers_of_unknown_versions_are_read_as_far_as_possible(
    frame: str, api_version: int, client_id: str | None, body: str
) -> None:
    header = read_request_header(memoryview(bytes.fromhex(frame)))
    assert (header.api_version, header.correlation_id) == (api_version, 7)
    assert header.client_id == client_id
    assert header.body == bytes.fromhex(body)


@pytest.mark.parametrize(
    "frame",
    [
        # Incomplete, at each field.
        "",
        "0003",
        "0003 0009 000000",
        "0003 0009 00000007 00",
        "0003 0009 00000007 0004 616263",
        # The tags are missing, incomplete, or too long.
        "0003 0009 00000007 0000",
        "0003 0009 00000007 0000 01",
        "0003 0009 00000007 0000 01 05 03 aabb",
        "0003 0009 00000007 0000 ffffffffff",
        "0003 0009 00000007 0000 ffffffff0f",
        "0003 0009 00000007 0000 e907"
        + "".join(f"{tag:02x}00" for tag in range(100))
        + "00" * 2000,
    ],
)
def test_invalid_request_headers_are_refused(frame: str) -> None:
    with pytest.raises(MalformedFrameError, match="request header"):
        read_request_header(memoryview(bytes.fromhex(frame)))


@pytest.mark.parametrize("frame", ["", "000000", "00000007", "00000007 01", "00000007 01 00 01"])
def test_invalid_response_headers_are_refused(frame: str) -> None:
    with pytest.raises(MalformedFrameError, match="response header"):
        read_response_header(ApiKey.FETCH, 12, memoryview(bytes.fromhex(frame)))
