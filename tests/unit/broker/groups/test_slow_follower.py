"""Requests that arrive while a group's earlier records are waiting for the follower."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from tests.clock import FakeClock
from tests.sim.offsets.broker import PARTITIONS, Broker
from tests.sim.offsets.model import Topic
from tests.sim.partition.node import SteppedLoop
from tests.unit.broker.api.asking import message

TOPICS = [Topic("t", 1)]
METADATA_VERSION = 1


class Coordinator:
    """The coordinator of the group `g`, whose follower fetches only in `replicate`."""

    def __init__(self, loop: SteppedLoop) -> None:
        self._loop = loop
        self._broker = Broker(loop, FakeClock())
        self.fail_over()

    def fail_over(self) -> None:
        async def load() -> None:
            self._broker.begin_leader_epoch(METADATA_VERSION, TOPICS)
            self._broker.publish(METADATA_VERSION, TOPICS)

        self._loop.run(load())
        self.replicate()

    def replicate(self) -> None:
        async def fetch() -> None:
            self._broker.follow_to(self._broker.partition.log.end_offset)
            await self._broker.settle()

        self._loop.run(fetch())

    def pass_time(self, ms: int) -> None:
        self._broker.clock.now_ms += ms
        self._loop.run(asyncio.sleep(ms / 1_000))

    def send(self, key: ApiKey, version: int, **fields: Any) -> "asyncio.Task[Any]":
        """Start a request, without waiting for its response."""
        request = self._loop.create_task(self._broker.ask(key, version, message(key, fields)))
        self._loop.run(self._broker.settle())
        return request

    def ask(self, key: ApiKey, version: int, **fields: Any) -> Any:
        request = self.send(key, version, **fields)
        self.replicate()
        return request.result()

    def send_start_offset(self, offset: int) -> None:
        topics = [{"topic_name": "t", "partitions": [{"start_offset": offset}]}]
        self.send(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, group_id="g", topics=topics)

    def start_offsets(self) -> list[int]:
        groups = [{"group_id": "g", "topics": None}]
        (group,) = self.ask(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 0, groups=groups).groups
        return [row.start_offset for topic in group.topics for row in topic.partitions]


@pytest.fixture
def coordinator() -> Iterator[Coordinator]:
    loop = SteppedLoop()
    yield Coordinator(loop)
    loop.discard()


def test_a_member_that_joins_during_a_deletion_starts_a_new_share_group(
    coordinator: Coordinator,
) -> None:
    coordinator.send_start_offset(7)
    coordinator.send(ApiKey.DELETE_GROUPS, 2, groups_names=["g"])
    joined = coordinator.ask(
        ApiKey.SHARE_GROUP_HEARTBEAT, 1, group_id="g", member_id="m", subscribed_topic_names=["t"]
    )
    assert joined.error_code == ErrorCode.NONE
    assert coordinator.start_offsets() == [-1] * PARTITIONS
    coordinator.fail_over()
    assert coordinator.start_offsets() == [-1] * PARTITIONS


def test_a_start_offset_that_is_set_during_a_deletion_stays(coordinator: Coordinator) -> None:
    coordinator.send_start_offset(7)
    coordinator.send(ApiKey.DELETE_GROUPS, 2, groups_names=["g"])
    coordinator.send_start_offset(8)
    coordinator.replicate()
    assert coordinator.start_offsets() == [8]
    coordinator.fail_over()
    assert coordinator.start_offsets() == [8]


def test_a_restarted_static_member_gets_its_id_only_once_that_is_committed(
    coordinator: Coordinator,
) -> None:
    """A coordinator that lacks the record would fence the member, which is fatal for it."""
    join = {
        "group_id": "g",
        "group_instance_id": "i",
        "session_timeout_ms": 10_000,
        "protocol_type": "consumer",
        "protocols": [{"name": "range"}],
    }
    joining = coordinator.send(ApiKey.JOIN_GROUP, 9, **join)
    coordinator.pass_time(3_000)  # The initial rebalance delay.
    first = joining.result()
    coordinator.ask(ApiKey.SYNC_GROUP, 3, group_id="g", member_id=first.member_id, generation_id=1)
    restarted = coordinator.send(ApiKey.JOIN_GROUP, 9, **join)
    assert not restarted.done()
    coordinator.replicate()
    assert restarted.result().generation_id == 1
    assert restarted.result().member_id != first.member_id
