"""A broker for the tests of transactions."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from broker.transactions import transaction_partition
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.asking import ask
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.transactions.steps import loaded


@pytest.fixture
async def one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[OneBroker]:
    """A broker with a topic `t` of two partitions, and loaded coordinators."""
    monkeypatch.setattr(transaction_partition, "CHANGEABLE_TIMEOUT_S", DEADLINE_S)
    made = OneBroker(tmp_path, transaction_abort_timed_out_transaction_cleanup_interval_ms="1")
    async with made.serving():
        topic = pb.NewTopic(name="t", num_partitions=2, replication_factor=1)
        await made.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
        for kind in (0, 1):
            find = FindCoordinatorRequest(key="g", key_type=kind)
            await ask(made, ApiKey.FIND_COORDINATOR, find, 1)
        await loaded(made)
        yield made
