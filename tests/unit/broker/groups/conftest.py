"""A broker that coordinates groups."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.v1 import admin_pb2 as pb
from tests.unit.broker.api.asking import ask
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.groups.coordinator import loaded


@pytest.fixture
async def one(tmp_path: Path) -> AsyncIterator[OneBroker]:
    """A broker with a topic `t` of three partitions, and a loaded coordinator."""
    made = OneBroker(tmp_path, offsets_retention_check_interval_ms="1")
    async with made.serving():
        topic = pb.NewTopic(name="t", num_partitions=3, replication_factor=1)
        await made.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
        await ask(made, ApiKey.FIND_COORDINATOR, FindCoordinatorRequest(key="g"), 1)
        await loaded(made)
        yield made
