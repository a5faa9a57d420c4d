"""What a `Broker` tells its session. The brokers' simulator tests the rest of the wiring."""

from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock
from uuid import UUID

import pytest

from broker.wiring import Broker
from klamm.common.clock import RunningClock
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.config.broker import BrokerConfig
from klamm.directory import DataDirectory
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY
from klamm.metadata.records import MetadataRecord, RegisterBrokerRecord, UnregisterBrokerRecord
from klamm.storage.files import SystemFiles
from tests.clock import FakeClock

ME = NodeId(1)
OTHER = NodeId(2)
EPOCHS = {ME: Offset(0), OTHER: Offset(1)}


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[Broker]:
    config = BrokerConfig.for_tests(node_id=str(ME))
    with closing(DataDirectory.open(tmp_path, config.cluster_id, ME)) as directory:
        broker = Broker(
            config,
            directory,
            files=SystemFiles(),
            clock=RunningClock(FakeClock()),
            boot_id="",
            client=Mock(),
            new_follower=Mock(),
        )
        await broker.load()
        yield broker
        await broker.close()


async def test_a_new_broker_has_neither_a_session_nor_a_lease(broker: Broker) -> None:
    session = broker.replicas.session
    assert session.fenced
    assert (session.in_session, session.has_lease, session.use_lease()) == (False, False, False)


@pytest.mark.parametrize("removed", [(ME,), (OTHER,), (ME, OTHER), (OTHER, ME)])
async def test_only_its_own_removal_unregisters_a_broker(
    broker: Broker, removed: tuple[NodeId, ...]
) -> None:
    records: list[MetadataRecord] = [
        RegisterBrokerRecord(
            broker_id=node_id,
            incarnation_id=UUID(int=node_id),
            history_id=UUID(int=0),
            endpoints=(),
        )
        for node_id in EPOCHS
    ]
    records += [
        UnregisterBrokerRecord(broker_id=node_id, broker_epoch=EPOCHS[node_id])
        for node_id in removed
    ]
    delta = MetadataDelta(EMPTY)
    for offset, record in enumerate(records):
        delta.replay(record, Offset(offset))
    broker.session.broker_epoch = EPOCHS[ME]
    broker.publish(delta, delta.apply(OffsetAndEpoch(Epoch(1), Offset(len(records)))))
    assert broker.session.is_unregistered == (ME in removed)
