"""Random messages of each API, version and direction, compared with kafka-python and kio.

The other implementation decodes our bytes and encodes them again. The result must be the same.
`test_kafka_tables` checks the names of the fields.
"""

import importlib
from functools import cache
from io import BytesIO
from random import Random
from typing import Any
from uuid import UUID

import kio.index
import pytest
from kio.serial import entity_reader, entity_writer

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import (
    REQUEST,
    RESPONSE,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
)
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.delete_groups import DeletableGroupResult, DeleteGroupsResponse
from klamm.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from tests.unit.klamm.protocol.random_messages import (
    EVERY_MESSAGE,
    LATER,
    NOT_IN_KAFKA_PYTHON,
    in_all_versions,
    random_message,
)

MESSAGES = 5

TXN_OFFSET_COMMIT_6 = (
    "0278026700000000000000050006"  # transactional_id, group_id, producer
    "00000003026d00"  # generation_id, member_id, group_instance_id
    "0200000000000000010000000000000002"  # one topic
    "0200000004000000000000000900000008026e000000"  # one partition
)

_SOFTWARE: dict[str, Any] = {"client_software_name": "a", "client_software_version": "1"}

KAFKA_PYTHON = [
    importlib.import_module(f"kafka.protocol.{name}")
    for name in ("admin", "consumer", "metadata", "producer", "sasl")
]

OF_KAFKA_4 = [
    (api_key, version, direction)
    for api_key, version, direction in EVERY_MESSAGE
    if not (api_key is ApiKey.PRODUCE and version < 3) and (api_key, version) not in LATER
]
"""Versions that kafka-python and kio know. They have Kafka 4's definitions, without Produce 0-2."""

REWRITTEN_BY_KAFKA_PYTHON = [
    (api_key, version, direction)
    for api_key, version, direction in OF_KAFKA_4
    if not (api_key is ApiKey.DELETE_TOPICS and direction == REQUEST)
    and api_key not in NOT_IN_KAFKA_PYTHON
]
"""kafka-python cannot encode a DeleteTopics request that it has decoded."""

messages = in_all_versions(EVERY_MESSAGE)
known_to_kio = in_all_versions(OF_KAFKA_4)
known_to_kafka_python = in_all_versions(REWRITTEN_BY_KAFKA_PYTHON)


def encode(api_key: int, version: int, direction: str, message: object) -> bytes:
    write = encode_request if direction == REQUEST else encode_response
    return b"".join(map(bytes, write(api_key, version, message)))


def decode(api_key: int, version: int, direction: str, body: bytes) -> Any:
    read = decode_request if direction == REQUEST else decode_response
    return read(api_key, version, memoryview(body))


def samples(api_key: int, version: int, direction: str) -> list[Any]:
    random = Random(f"{api_key} {version} {direction}")
    return [random_message(api_key, version, direction, random) for _ in range(MESSAGES)]


@pytest.mark.slow
@messages
def test_encoded_messages_can_be_decoded(api_key: ApiKey, version: int, direction: str) -> None:
    for message in samples(api_key, version, direction):
        body = encode(api_key, version, direction, message)
        again = decode(api_key, version, direction, body)
        assert again == message
        assert encode(api_key, version, direction, again) == body


@pytest.mark.slow
@known_to_kafka_python
def test_kafka_python_writes_the_same_bytes(api_key: ApiKey, version: int, direction: str) -> None:
    theirs = kafka_python_class(api_key.title + direction)
    for message in samples(api_key, version, direction):
        if api_key is ApiKey.API_VERSIONS and direction != REQUEST:
            message.error_code = 0  # kafka-python reads all others as version 0.
        body = encode(api_key, version, direction, message)
        assert theirs.decode(body, version=version).encode() == body


@pytest.mark.slow
@known_to_kio
def test_kio_writes_the_same_bytes(api_key: ApiKey, version: int, direction: str) -> None:
    request = direction == REQUEST
    load = kio.index.load_request_schema if request else kio.index.load_response_schema
    theirs: Any = load(api_key, version)
    for message in samples(api_key, version, direction):
        body = encode(api_key, version, direction, message)
        value, length = entity_reader(theirs)(body, 0)
        assert length == len(body)
        again = BytesIO()
        entity_writer(theirs)(again, value)
        assert again.getvalue() == body


@pytest.mark.parametrize(
    ("message", "version", "body"),
    [
        (ApiVersionsRequest(**_SOFTWARE, cluster_id="c", node_id=7), 5, "0261023102630000000700"),
        (ApiVersionsRequest(**_SOFTWARE), 5, "0261023100ffffffff00"),
        (
            DeleteGroupsResponse(
                results=[
                    DeletableGroupResult(group_id="g", error_code=68, error_message="why"),
                    DeletableGroupResult(group_id="h"),
                ]
            ),
            3,
            "000000000302670044047768790002680000000000",
        ),
        (
            TxnOffsetCommitRequest(
                transactional_id="x",
                group_id="g",
                producer_id=5,
                producer_epoch=6,
                generation_id=3,
                member_id="m",
                topics=[
                    TxnOffsetCommitRequestTopic(
                        topic_id=UUID(int=(1 << 64) + 2),
                        partitions=[
                            TxnOffsetCommitRequestPartition(
                                partition_index=4,
                                committed_offset=9,
                                committed_leader_epoch=8,
                                committed_metadata="n",
                            )
                        ],
                    )
                ],
            ),
            6,
            TXN_OFFSET_COMMIT_6,
        ),
        (
            TxnOffsetCommitResponse(
                topics=[
                    TxnOffsetCommitResponseTopic(
                        topic_id=UUID(int=(1 << 64) + 2),
                        partitions=[
                            TxnOffsetCommitResponsePartition(partition_index=4, error_code=100)
                        ],
                    )
                ]
            ),
            6,
            "00000000020000000000000001000000000000000202000000040064000000",
        ),
    ],
)
def test_messages_have_the_same_bytes_as_in_kafka(message: object, version: int, body: str) -> None:
    """With examples from Kafka 4.4, because the libraries lack these versions."""
    name = type(message).__name__
    direction = REQUEST if name.endswith(REQUEST) else RESPONSE
    (api_key,) = (key for key in ApiKey if key.title + direction == name)
    assert encode(api_key, version, direction, message).hex() == body
    assert decode(api_key, version, direction, bytes.fromhex(body)) == message


@cache
def kafka_python_class(name: str) -> Any:
    (found,) = {getattr(module, name) for module in KAFKA_PYTHON if hasattr(module, name)}
    return found


# Written by hand, because none of the libraries knows these versions any more.
PRODUCE_0_REQUEST = bytes.fromhex(
    "0001"  # acks
    "000003e8"  # timeout_ms
    "00000001000174"  # one topic, t
    "0000000100000002"  # one partition, 2
    "00000003aabbcc"  # records
)
PRODUCE_2_RESPONSE = bytes.fromhex(
    "00000001000174"
    "00000001000000020023"  # one partition, 2; UNSUPPORTED_VERSION
    "ffffffffffffffffffffffffffffffff"  # base_offset, log_append_time_ms
    "00000000"  # throttle_time_ms
)


def test_old_versions_of_produce_can_be_read_and_refused() -> None:
    request = decode_request(ApiKey.PRODUCE, 0, memoryview(PRODUCE_0_REQUEST))
    assert (request.acks, request.timeout_ms, request.transactional_id) == (1, 1_000, None)
    (topic,) = request.topic_data
    assert (topic.name, topic.partition_data[0].index) == ("t", 2)
    response = decode_response(ApiKey.PRODUCE, 2, memoryview(PRODUCE_2_RESPONSE))
    assert response.responses[0].partition_responses[0].error_code == 35
    assert encode(ApiKey.PRODUCE, 2, "Response", response) == PRODUCE_2_RESPONSE
