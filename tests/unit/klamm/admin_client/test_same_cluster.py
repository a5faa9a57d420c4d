"""What tells the broker of another cluster from one that only lags behind."""

import socket

import pytest

from klamm.admin_client.same_cluster import Brokers, Traits, difference
from klamm.common.config.security import PLAIN_TEXT
from klamm.common.errors import UnreachableError


def traits(cluster_id: str, topic_ids: str, voters: str) -> Traits:
    topics = frozenset(("orders", letter.encode()) for letter in topic_ids)
    return Traits(cluster_id, topics, frozenset(map(str.encode, voters)))


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (traits("b", "t", "123"), "its cluster id is b, not a"),
        (traits("a", "", "456"), "it has the same cluster id, but other controllers"),
        (traits("a", "u", ""), "it has the same cluster id, but its topics have other ids"),
        pytest.param(traits("a", "t", ""), "", id="a shared topic"),
        pytest.param(traits("a", "u", "123"), "", id="the topic was created again"),
        pytest.param(traits("a", "", "124"), "", id="a voter was replaced"),
        pytest.param(traits("a", "", ""), "", id="it is cut off, and lags"),
    ],
)
def test_difference(found: Traits, expected: str) -> None:
    assert difference(traits("a", "t", "123"), found) == expected


async def test_brokers_that_are_too_slow_for_the_check_are_not_used_unchecked() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        brokers = Brokers(f"127.0.0.1:{silent.getsockname()[1]}", PLAIN_TEXT, timeout_s=0.05)
        with pytest.raises(UnreachableError, match="not responding"):
            await brokers.for_librdkafka("orders")
