"""The topics that a broker creates for its coordinators."""

import pytest

from broker.api import auto_create
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import EMPTY


@pytest.mark.parametrize("name", ["__consumer_offsets", "__transaction_state"])
def test_segments_are_small_with_the_defaults_of_a_node(name: str) -> None:
    """The active segment is never compacted, and a new coordinator reads all of it: with Kafka's
    100 MiB that took six seconds."""
    topic = auto_create._new_topic(BrokerConfig.for_tests(), EMPTY, name)
    assert int(topic.configs["segment.bytes"]) <= 4 * 1024 * 1024
