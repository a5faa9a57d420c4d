"""What members of a group send each other is read as leniently as Kafka's coordinator reads it."""

import pytest

from klamm.protocol import consumer_protocol
from klamm.protocol.consumer_protocol import Subscription, TopicPartitions

SUBSCRIPTION = Subscription(topics=["t"], rack_id="r")
PARTITIONS = [TopicPartitions(topic="t", partitions=[1])]


@pytest.mark.parametrize("version", [3, 4])
def test_later_versions_and_their_fields_are_ignored(version: int) -> None:
    def extended(data: bytes) -> bytes:
        return version.to_bytes(2) + data[2:] + b"more"

    metadata = consumer_protocol.encode_subscription(SUBSCRIPTION)
    assert consumer_protocol.subscription(extended(metadata)) == SUBSCRIPTION
    assignment = consumer_protocol.encode_assignment(PARTITIONS)
    assert consumer_protocol.assignment(extended(assignment)) == PARTITIONS


@pytest.mark.parametrize(
    ("metadata", "topics"),
    [
        pytest.param("0001 00000001 000174 00000000", ["t"], id="version 1 without its field"),
        pytest.param("ffff 00000001 000174 00000000", None, id="a negative version"),
        pytest.param("0000 00000001", None, id="truncated"),
    ],
)
def test_the_topics_need_only_version_0(metadata: str, topics: list[str] | None) -> None:
    assert consumer_protocol.subscribed_topics(bytes.fromhex(metadata)) == topics
