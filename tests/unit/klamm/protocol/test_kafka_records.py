"""Records are encoded and decoded without copying them, and tagged fields must have the stated
size."""

from uuid import UUID

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import (
    decode_request,
    decode_response,
    encode_request,
    encode_response,
)
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionData,
    ReplicaState,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.protocol.schema import RecordsOut
from klamm.protocol.writer import RECORDS_COPIED_MAX
from tests.unit.klamm.protocol.random_messages import joined

LARGE = bytes(range(256)) * 64
SMALL = b"r" * RECORDS_COPIED_MAX


def fetch_response(*records: RecordsOut | None) -> FetchResponse:
    partitions = [
        PartitionData(partition_index=index, records=data) for index, data in enumerate(records)
    ]
    topic = FetchableTopicResponse(topic="t", topic_id=UUID(int=1), partitions=partitions)
    return FetchResponse(responses=[topic])


@pytest.mark.parametrize("version", [4, 11, 12, 17])
def test_large_records_are_encoded_without_a_copy(version: int) -> None:
    views = (memoryview(LARGE), LARGE + b"2")
    message = fetch_response(LARGE, SMALL, views, b"", None)
    buffers = encode_response(ApiKey.FETCH, version, message)
    assert [buffer for buffer in buffers if not isinstance(buffer, bytearray)] == [LARGE, *views]
    assert any(buffer is LARGE for buffer in buffers)
    assert any(buffer is views[0] for buffer in buffers)

    (topic,) = decode_response(ApiKey.FETCH, version, memoryview(joined(buffers))).responses
    read = [partition.records for partition in topic.partitions]
    assert read == [LARGE, SMALL, LARGE + LARGE + b"2", b"", None]


@pytest.mark.parametrize("version", [3, 9, 11])
def test_records_are_decoded_without_a_copy(version: int) -> None:
    partition = PartitionProduceData(index=3, records=LARGE)
    topic = TopicProduceData(name="t", partition_data=[partition])
    message = ProduceRequest(acks=-1, timeout_ms=1, topic_data=[topic])
    frame = bytearray(b"".join(encode_request(ApiKey.PRODUCE, version, message)))
    read = decode_request(ApiKey.PRODUCE, version, memoryview(frame))
    records = read.topic_data[0].partition_data[0].records
    assert isinstance(records, memoryview)
    assert records == LARGE
    start = frame.index(LARGE)
    frame[start] = 0xEE
    assert records[0] == 0xEE, "the records were copied"


def test_an_error_does_not_refer_to_the_frame() -> None:
    """A receive buffer cannot be resized while there is a view of it."""
    frame = bytearray(b"\0" * 40)
    view = memoryview(frame)
    try:
        decode_request(ApiKey.PRODUCE, 9, view)
    except MalformedFrameError:
        pass
    view.release()
    frame.extend(b"more")


def test_tags_of_fetch_requests_are_encoded_only_if_they_are_set() -> None:
    plain = FetchRequest(max_wait_ms=1)
    follower = FetchRequest(
        max_wait_ms=1,
        cluster_id="c",
        replica_state=ReplicaState(replica_id=2, replica_epoch=9),
    )
    assert b"".join(encode_request(ApiKey.FETCH, 17, plain))[-1] == 0
    body = b"".join(encode_request(ApiKey.FETCH, 17, follower))
    assert body.endswith(bytes.fromhex("02 00 02 0263 01 0d 00000002 0000000000000009 00"))
    assert decode_request(ApiKey.FETCH, 17, memoryview(body)) == follower


def test_tags_of_fetch_responses_name_the_leader() -> None:
    response = fetch_response(b"")
    response.responses[0].topic = ""  # By id, from version 13 on.
    response.responses[0].partitions[0].current_leader = LeaderIdAndEpoch(
        leader_id=2, leader_epoch=7
    )
    response.node_endpoints = [NodeEndpoint(node_id=2, host="h", port=9092)]
    body = memoryview(joined(encode_response(ApiKey.FETCH, 16, response)))
    assert decode_response(ApiKey.FETCH, 16, body) == response
    older = memoryview(joined(encode_response(ApiKey.FETCH, 15, response)))
    assert decode_response(ApiKey.FETCH, 15, older).node_endpoints == []


@pytest.mark.parametrize(
    ("tags", "says"),
    [
        # The field cluster_id is tag 0: the size, the length of the string, the string.
        ("01 00 03 0263", "tag 0 is longer than the remaining bytes"),
        ("01 00 02 0463", "cluster_id: length 3 exceeds the 1 remaining bytes"),
        # An unknown tag that is too long.
        ("01 07 05 aabb", "tag 7 is longer than the remaining bytes"),
        ("7f 07 00", "127 tagged fields cannot fit in 2 bytes"),
    ],
)
def test_a_tagged_field_with_a_wrong_size_is_refused(tags: str, says: str) -> None:
    body = b"".join(encode_request(ApiKey.FETCH, 12, FetchRequest()))[:-1] + bytes.fromhex(tags)
    with pytest.raises(MalformedFrameError, match=says):
        decode_request(ApiKey.FETCH, 12, memoryview(body))


@pytest.mark.parametrize(
    "tags", ["01 00 01 0263", "02 07 00 00 02 0263", "02 00 02 0262 00 02 0263"]
)
def test_the_order_and_declared_length_of_known_tags_do_not_matter_in_requests(tags: str) -> None:
    body = b"".join(encode_request(ApiKey.FETCH, 12, FetchRequest()))[:-1] + bytes.fromhex(tags)
    assert decode_request(ApiKey.FETCH, 12, memoryview(body)).cluster_id == "c"
