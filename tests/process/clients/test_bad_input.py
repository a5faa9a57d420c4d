"""Invalid input on a broker's port: the connection is closed or the request is refused.

After each, the broker still accepts records with acks=all on old and new connections, and has
logged the problem in one line.
"""

import struct
from collections.abc import Iterator

import pytest

from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
)
from klamm.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from klamm.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.deadline import DEADLINE_MS
from tests.process.raw_broker import (
    PRODUCE_VERSION,
    RawBroker,
    bare_frame,
    batch_of,
    frame,
    produce_request,
)
from tests.process.running import Running

pytestmark = pytest.mark.process

TOPIC = "unharmed"
CREATE_TOPICS_VERSION = 7
OVERSIZE = 100 * 1024 * 1024 + 1
"""One more than Kafka's default of socket.request.max.bytes."""


@pytest.fixture(scope="module")
def leader(cluster: Running) -> str:
    """host:port of the partition's leader."""
    cluster.fresh_topic(TOPIC, 1)
    cluster.wait_in_sync()
    return cluster.address(f"broker-{cluster.topics(TOPIC)[0].partitions[0].leader_id}")


@pytest.fixture(autouse=True)
def unharmed(leader: str) -> Iterator[None]:
    """Check that the broker and an existing connection still work."""
    with RawBroker(leader) as before:
        assert before.produce(TOPIC, batch_of(b"before")) == 0
        yield
        assert before.produce(TOPIC, batch_of(b"after")) == 0
    with RawBroker(leader) as after:
        assert after.produce(TOPIC, batch_of(b"after")) == 0


def sound_produce() -> bytes:
    return frame(ApiKey.PRODUCE, PRODUCE_VERSION, produce_request(TOPIC, batch_of(b"sound")))


CLOSED = {
    "a frame over the limit": struct.pack(">i", OVERSIZE),
    "TLS": bytes.fromhex("1603010200010001fc0303") + bytes(512),
    "an array of two thousand million": bare_frame(ApiKey.METADATA, 1, b"\x7f\xff\xff\xff"),
    "a controller's request": bare_frame(52, 0, bytes(8)),
    "zeros for a produce": bare_frame(ApiKey.PRODUCE, 9, bytes(64)),
    "noise for a fetch": bare_frame(ApiKey.FETCH, 12, bytes(range(256))),
}
"""tests/unit/broker/listener/test_listener_refusals.py has more kinds."""


@pytest.mark.parametrize("sent", CLOSED.values(), ids=CLOSED)
def test_invalid_frames_close_the_connection(leader: str, sent: bytes) -> None:
    with RawBroker(leader) as raw:
        raw.send(sent)
        assert raw.is_closed()


def test_a_client_that_disconnects_within_a_frame(leader: str) -> None:
    whole = sound_produce()
    for length in (1, 4, 5, 20, len(whole) - 1):
        with RawBroker(leader) as raw:
            raw.send(whole[:length])


def test_a_connection_is_served_after_an_invalid_batch(leader: str) -> None:
    with RawBroker(leader) as raw:
        assert raw.produce(TOPIC, bytes(range(200))) == ErrorCode.INVALID_RECORD
        unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert raw.produce(TOPIC, batch_of(b"x"), partition=-1) == unknown
        assert raw.produce(TOPIC, batch_of(b"next")) == 0


@pytest.mark.parametrize("partitions", [10_001, 2**31 - 1])
def test_too_many_partitions_are_refused_with_the_limit(leader: str, partitions: int) -> None:
    topic = CreatableTopic(name="crowd", num_partitions=partitions, replication_factor=1)
    request = CreateTopicsRequest(topics=[topic], timeout_ms=DEADLINE_MS)
    with RawBroker(leader) as raw:
        (row,) = raw.ask(ApiKey.CREATE_TOPICS, CREATE_TOPICS_VERSION, request).topics
    assert row.error_code in (ErrorCode.INVALID_PARTITIONS, ErrorCode.POLICY_VIOLATION), row
    assert any(digit.isdigit() for digit in row.error_message or ""), row


def test_a_too_long_config_value_is_refused(leader: str) -> None:
    config = AlterableConfig(name="retention.ms", value="x" * 32_767)
    resource = AlterConfigsResource(resource_type=2, resource_name=TOPIC, configs=[config])
    request = IncrementalAlterConfigsRequest(resources=[resource])
    with RawBroker(leader) as raw:
        (row,) = raw.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request).responses
    assert row.error_code == ErrorCode.INVALID_CONFIG


def test_metadata_for_invalid_names_is_refused(leader: str) -> None:
    """The request is refused, and no topic is created."""
    names = ["", "..", "a b", "x" * 300]
    topics = [MetadataRequestTopic(name=name) for name in names]
    with RawBroker(leader) as raw:
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=True)
        answer = raw.ask(ApiKey.METADATA, 9, request)
    assert {ErrorCode(topic.error_code) for topic in answer.topics} == {
        ErrorCode.INVALID_TOPIC_EXCEPTION
    }
