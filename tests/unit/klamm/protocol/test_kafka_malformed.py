"""Invalid messages raise MalformedFrameError with the position, and take no memory."""

import tracemalloc
from functools import cache
from random import Random
from typing import Any

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import (
    CONTROL_BYTES_MAX,
    REQUEST,
    RESPONSE,
    decode_request,
    encode_request,
    encode_response,
    message_class,
    message_layout,
)
from klamm.protocol.errors import (
    MalformedFrameError,
    UnsupportedVersionError,
    UnwritableMessageError,
)
from klamm.protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from klamm.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from klamm.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseTopic,
)
from klamm.protocol.reader import ELEMENTS_MAX
from klamm.protocol.varint import write_uvarint
from tests.fuzz.kafka_codec import check, decode, encode, fuzz
from tests.unit.klamm.protocol.random_messages import (
    EVERY_MESSAGE,
    in_all_versions,
    random_message,
)

messages = in_all_versions(EVERY_MESSAGE)

TRUNCATIONS_MAX = 200
SPOILT_PLACES_MAX = 100
FUZZED_INPUTS = 2_000
MEMORY_BYTES_MAX = 100_000


@cache
def dozen(api_key: int, version: int, direction: str) -> list[bytes]:
    """Random messages, the smallest first."""
    random = Random(f"{api_key} {version} {direction}")
    messages = (random_message(api_key, version, direction, random) for _ in range(12))
    return sorted((encode(api_key, version, direction, message) for message in messages), key=len)


def one(api_key: int, version: int, direction: str, bytes_max: int = 5_000) -> bytes:
    """A random message: the largest of a dozen with at most `bytes_max`, or else the smallest."""
    bodies = dozen(api_key, version, direction)
    return next((body for body in reversed(bodies) if len(body) <= bytes_max), bodies[0])


@pytest.mark.slow
@messages
def test_incomplete_messages_are_refused(api_key: ApiKey, version: int, direction: str) -> None:
    body = one(api_key, version, direction, TRUNCATIONS_MAX)
    for end in range(len(body)):
        with pytest.raises(MalformedFrameError):
            decode(api_key, version, direction, body[:end])


@pytest.mark.slow
@messages
def test_bytes_after_the_end_are_ignored_only_in_requests(
    api_key: ApiKey, version: int, direction: str
) -> None:
    body = one(api_key, version, direction)
    for more in (b"\0", b"\0\0\0\0", b"\xff" * 9):
        if direction == REQUEST:
            message = decode(api_key, version, direction, body + more)
            assert message == decode(api_key, version, direction, body)
            continue
        with pytest.raises(MalformedFrameError, match=r"the end: \d trailing bytes"):
            decode(api_key, version, direction, body + more)


@pytest.mark.slow
def test_mutated_messages_are_decoded_or_refused() -> None:
    read, refused = fuzz(FUZZED_INPUTS, seed=1)
    assert read > FUZZED_INPUTS // 20, "almost no mutated message is valid"
    assert refused > FUZZED_INPUTS // 5, "almost every mutated message is valid"


@pytest.mark.slow
@messages
def test_large_counts_and_lengths_take_no_memory(
    api_key: ApiKey, version: int, direction: str
) -> None:
    """With the largest value at each position, the memory must be in proportion to the size of the
    message."""
    body = one(api_key, version, direction, 100)
    flexible = api_key.is_flexible(version)
    huge = b"\xff\xff\xff\xff\x0f" if flexible else b"\x7f\xff\xff\xff"
    places = range(0, len(body), len(body) // SPOILT_PLACES_MAX + 1)
    spoilt = [body[:at] + huge + body[at + 4 :] for at in places]
    for data in spoilt:  # Compiled readers and cached ids do not belong to the message.
        check(api_key, version, direction, data)
    tracemalloc.start()
    try:
        for data in spoilt:
            check(api_key, version, direction, data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < MEMORY_BYTES_MAX


@pytest.mark.slow
@messages
def test_unknown_tags_are_skipped(api_key: ApiKey, version: int, direction: str) -> None:
    if not api_key.is_flexible(version):
        return
    message = message_class(api_key, direction)()
    body = encode(api_key, version, direction, message)
    assert body[-1] == 0, "the message must have no tags yet"
    unknown = b"\x02\x6e\x03abc\xe4\x80\x01\x00"
    assert decode(api_key, version, direction, body[:-1] + unknown) == message
    many = write_uvarint(200) + b"".join(write_uvarint(110 + tag) + b"\0" for tag in range(200))
    assert decode(api_key, version, direction, body[:-1] + many) == message
    for unordered in (b"\x02\x6e\x00\x6e\x00", b"\x02\x6f\x00\x6e\x00"):
        assert check(api_key, version, direction, body[:-1] + unordered) == (direction == REQUEST)
    for bad in (
        b"\x01\x6e\x04abc",  # Longer than the rest of the message.
        b"\x05\x6e\x00",  # More tags than there are.
        b"\xff\xff\xff\xff\x1f",  # More than 32 bits.
        write_uvarint(ELEMENTS_MAX + 1) + bytes(2 * ELEMENTS_MAX + 2),  # Too many tags.
    ):
        with pytest.raises(MalformedFrameError):
            decode(api_key, version, direction, body[:-1] + bad)


def metadata(body: str) -> None:
    decode_request(ApiKey.METADATA, 12, memoryview(bytes.fromhex(body)))


TOPIC_ID = "00" * 16


@pytest.mark.parametrize(
    ("body", "says"),
    [
        # The number of topics.
        ("", "topics: index out of range"),
        (
            "ffffffff0f" + "00" * 40,
            "topics: 4294967294 elements cannot fit in the 40 remaining bytes",
        ),
        ("ffffffff7f" + "00" * 40, "topics: a varint is longer than 32 bits"),
        ("ffffffffff01", "topics: a varint is longer than 32 bits"),
        # A topic: id, name, tags.
        ("02" + "00" * 8, r"topics: 1 elements cannot fit in the 8 remaining bytes"),
        ("02" + TOPIC_ID + "09" + "61" * 4, r"topics\[\].name: length 8 exceeds the 4 remaining"),
        pytest.param(
            "02" + TOPIC_ID + "818001" + "ff" * 16_384,
            "name: the string is not UTF-8, and would exceed 32767 bytes",
            id="too long after its repair",
        ),
        (
            "02" + TOPIC_ID + "81800200" + "00" * 32768,
            r"name: length 32768 exceeds the limit of 32767",
        ),
        ("02" + TOPIC_ID + "00" + "01", r"topics\[\] tags: 1 tagged fields cannot fit in 0 bytes"),
        # After the topics.
        ("01" + "00", "include_topic_authorized_operations: index out of range|unpack"),
    ],
)
def test_the_error_names_the_field_and_what_is_wrong(body: str, says: str) -> None:
    with pytest.raises(MalformedFrameError, match=says) as raised:
        metadata(body)
    assert str(raised.value).startswith("MetadataRequest version 12: ")


def test_null_is_refused_if_the_version_does_not_allow_it() -> None:
    null = memoryview(b"\xff\xff\xff\xff")
    assert decode_request(ApiKey.METADATA, 1, null).topics is None
    with pytest.raises(MalformedFrameError, match="null is not allowed"):
        decode_request(ApiKey.METADATA, 0, null)


@pytest.mark.parametrize(
    ("version", "body", "topics"),
    [
        pytest.param(13, "00000000 01 00 00", None, id="all topics, from librdkafka 2.16"),
        pytest.param(1, "fffffffe", None, id="another negative length"),
        pytest.param(1, "00000001 0002 61e4", [MetadataRequestTopic(name="a\ufffd")], id="Latin-1"),
    ],
)
def test_requests_are_read_as_kafka_reads_them(version: int, body: str, topics: object) -> None:
    assert decode(ApiKey.METADATA, version, REQUEST, bytes.fromhex(body)).topics == topics


@pytest.mark.parametrize(
    ("api_key", "version", "body", "says"),
    [
        (ApiKey.SASL_AUTHENTICATE, 0, "0000 fffe 00000000", "invalid length -2"),
        (ApiKey.SASL_AUTHENTICATE, 0, "0000 0001 e4 00000000", "'utf-8' codec can't decode"),
        (ApiKey.API_VERSIONS, 3, "0000 01 00000000 01 03 02 0100", "match its declared length"),
        (ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, "00000000 01 fe 00", "invalid presence marker -2"),
    ],
)
def test_responses_are_read_strictly(api_key: ApiKey, version: int, body: str, says: str) -> None:
    with pytest.raises(MalformedFrameError, match=says):
        decode(api_key, version, RESPONSE, bytes.fromhex(body))


def test_messages_without_records_have_a_maximum_size() -> None:
    with pytest.raises(MalformedFrameError, match=f"exceed the limit of {CONTROL_BYTES_MAX}"):
        decode_request(ApiKey.METADATA, 12, memoryview(bytes(CONTROL_BYTES_MAX + 1)))


@pytest.mark.slow
def test_the_total_number_of_array_elements_is_limited() -> None:
    """Each of the two topics is within the limit."""
    topic = CreatePartitionsTopic(assignments=[CreatePartitionsAssignment()] * (ELEMENTS_MAX // 2))
    for topics, is_allowed in (([topic], True), ([topic, topic], False)):
        message = CreatePartitionsRequest(topics=topics)
        body = memoryview(b"".join(encode_request(ApiKey.CREATE_PARTITIONS, 2, message)))
        if is_allowed:
            decode_request(ApiKey.CREATE_PARTITIONS, 2, body)
            continue
        with pytest.raises(MalformedFrameError, match=r"assignments: more than \d+ elements"):
            decode_request(ApiKey.CREATE_PARTITIONS, 2, body)


@pytest.mark.parametrize(
    ("api_key", "version"), [(ApiKey.FETCH, 3), (ApiKey.FETCH, 19), (4, 0), (-1, 0), (99, 0)]
)
def test_unknown_versions_are_refused(api_key: int, version: int) -> None:
    with pytest.raises(
        UnsupportedVersionError, match=f"version {version} of API key {int(api_key)}"
    ):
        decode_request(api_key, version, memoryview(b""))


@pytest.mark.parametrize(
    "topics",
    [
        [MetadataRequestTopic(name="x" * 40_000)],
        [MetadataRequestTopic(name=None)],
        [MetadataRequestTopic(name="\ud800")],
        [None],
        7,
    ],
)
@pytest.mark.parametrize("version", [5, 9])
def test_fields_that_the_version_lacks_cannot_be_encoded(topics: Any, version: int) -> None:
    message = MetadataRequest(topics=topics)
    with pytest.raises(UnwritableMessageError, match=f"MetadataRequest version {version}"):
        encode_request(ApiKey.METADATA, version, message)


def test_numbers_out_of_range_cannot_be_encoded() -> None:
    topic = CreatableTopic(name="t", num_partitions=1 << 31)
    with pytest.raises(UnwritableMessageError):
        encode_request(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=[topic]))
    response = MetadataResponse(topics=[MetadataResponseTopic(name="t", error_code=1 << 15)])
    with pytest.raises(UnwritableMessageError):
        encode_response(ApiKey.METADATA, 12, response)


@pytest.mark.parametrize("api_key", list(ApiKey))
def test_array_elements_have_at_least_one_byte(api_key: ApiKey) -> None:
    """Otherwise, the size of a message would not limit their number."""
    for direction in (REQUEST, RESPONSE):
        for version in api_key.versions:
            pending = [message_layout(api_key, version, direction)]
            while pending:
                layout = pending.pop()
                for field in (*layout.fields, *layout.tagged):
                    element = field.element if field.is_array else field
                    assert element.min_bytes(layout.is_flexible) >= 1
                    if field.struct is not None:
                        pending.append(field.struct)
