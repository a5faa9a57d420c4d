"""Which partitions a replication throttle applies to, and what it costs to find that out."""

import time

import pytest

from broker.replica.throttles import FollowerThrottle
from klamm.common.ids import NodeId, TopicPartition
from klamm.config.throttles import Side
from klamm.metadata.records import ConfigRecord, ResourceType
from tests.clock import FakeClock
from tests.deadline import wait_until
from tests.unit.controller.plan.views import cluster, replayed


def configure(throttle: FollowerThrottle, lists: dict[str, str]) -> None:
    side = Side.FOLLOWER
    records = [ConfigRecord(ResourceType.BROKER, "", side.rate_key, "1000\x1f")]
    records += [
        ConfigRecord(ResourceType.TOPIC, topic, side.replicas_key, text)
        for topic, text in lists.items()
    ]
    throttle.image = replayed(cluster(), records).image
    throttle.on_configs_changed()


def throttled(throttle: FollowerThrottle, topic: str) -> list[int]:
    return [index for index in range(3) if throttle.applies_to(TopicPartition(topic, index))]


@pytest.mark.parametrize(
    ("text", "partitions"),
    [
        ("", []),
        ("*,", [0, 1, 2]),
        ("0:1,1:2,2:1", [0, 2]),
        ("\x1f01:1\x1f,,\u0662:\u0661,99999999999:1", [1, 2]),
    ],
)
def test_a_list_means_what_validation_took_it_for(text: str, partitions: list[int]) -> None:
    throttle = FollowerThrottle(NodeId(1), FakeClock())
    configure(throttle, {"orders": "1:1"})
    assert throttled(throttle, "orders") == [1]
    configure(throttle, {"orders": text})
    assert throttled(throttle, "orders") == partitions


@pytest.mark.slow
async def test_long_lists_are_parsed_outside_of_the_fetch_and_only_once() -> None:
    long_list = ",".join(f"{partition}:1" for partition in range(1, 4_500))
    lists = {f"topic-{number}": long_list for number in range(100)}
    throttle = FollowerThrottle(NodeId(1), FakeClock())
    configure(throttle, lists)
    changes = throttle.change_count

    before_s = time.thread_time()
    assert all({1, 2} <= set(throttled(throttle, topic)) for topic in lists)
    assert time.thread_time() - before_s < 0.1

    await wait_until(lambda: throttle.change_count > changes)  # This makes fetchers ask again.
    configure(throttle, lists | {"other": "*"})
    assert all(throttled(throttle, topic) == [1, 2] for topic in lists)
