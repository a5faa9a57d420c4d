"""Controllers that run on an old copy of their disk give out leader epochs a second time."""

import pytest

from klamm.common.ids import EPOCH_JUMP, NO_NODE, NodeId
from tests.unit.broker.api.worlds import ME, TOPIC, TWO, Replicas, partition_image
from tests.unit.broker.replica.brokers import append, directories, register, restarted

LAST_EPOCH = 6


async def with_a_record(replicas: Replicas) -> Replicas:
    """The broker, started again with a record of LAST_EPOCH."""
    replicas.publish(partition_image(leader_epoch=LAST_EPOCH, isr=(ME,)))
    append(replicas, b"acknowledged")
    return await restarted(replicas)


@pytest.mark.parametrize("is_noticed", [True, False])
@pytest.mark.parametrize("leader", [ME, TWO, NO_NODE])
async def test_a_log_with_a_later_epoch_waits_for_a_restore(
    replicas: Replicas, leader: NodeId, is_noticed: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """As a leader, it appended records with a lower epoch, which a start takes for damage."""
    replicas = await with_a_record(replicas)
    if is_noticed:
        register(replicas, replicas.session.broker_epoch)
    replicas.publish(partition_image(leader=leader, leader_epoch=2))
    assert replicas.manager.partition(TOPIC, 0) is None
    assert directories(replicas) == ["orders-0"]
    assert "partition offline" in caplog.messages
    register(replicas, replicas.session.broker_epoch, history_id=6)
    replicas.publish(partition_image(leader_epoch=EPOCH_JUMP))
    append(replicas, b"more")
    assert replicas.partition().log.epochs.entries == ((LAST_EPOCH, 0), (EPOCH_JUMP, 1))


async def test_a_leader_does_not_continue_an_epoch_of_another_history(replicas: Replicas) -> None:
    """A follower may have other records with that epoch at the same offsets."""
    replicas = await with_a_record(replicas)
    register(replicas, replicas.session.broker_epoch)
    replicas.publish(partition_image(leader_epoch=LAST_EPOCH))
    assert replicas.manager.partition(TOPIC, 0) is None
    replicas.publish(partition_image(leader_epoch=LAST_EPOCH + 1))
    assert replicas.partition().leader is not None
