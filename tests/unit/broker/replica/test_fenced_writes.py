"""A partition refuses what a coordinator writes for a producer that has been replaced."""

from collections.abc import Callable

import pytest

from broker.replica.partition import Partition
from broker.replica.producer_state import Marker, last_marker_offset
from klamm.common.errors import ApiError, ErrorCode
from tests.unit.broker.api.worlds import ME, Replicas, batch, partition_image

PRODUCER_ID = 7


def commit_offsets(partition: Partition, epoch: int, *, is_verified: bool = True) -> None:
    """As the group coordinator does for TxnOffsetCommit."""
    offsets = batch(b"5", producer_id=PRODUCER_ID, producer_epoch=epoch, transactional=True)
    verification_guard = (
        last_marker_offset(partition.producers.table, PRODUCER_ID) if is_verified else None
    )
    partition.append_from_coordinator(offsets, verification_guard)


@pytest.mark.parametrize(
    ("write", "code"),
    [
        pytest.param(
            lambda partition: commit_offsets(partition, epoch=1),
            ErrorCode.INVALID_PRODUCER_EPOCH,
            id="offsets of a former producer",
        ),
        pytest.param(
            lambda partition: commit_offsets(partition, epoch=2, is_verified=False),
            ErrorCode.INVALID_TXN_STATE,
            id="offsets after the end of the transaction",
        ),
        pytest.param(
            lambda partition: partition.end_transaction(Marker(PRODUCER_ID, 1, True, 5)),
            ErrorCode.INVALID_PRODUCER_EPOCH,
            id="a marker of a former producer",
        ),
        pytest.param(
            lambda partition: partition.end_transaction(Marker(PRODUCER_ID, 2, True, 4)),
            ErrorCode.TRANSACTION_COORDINATOR_FENCED,
            id="a marker of a former coordinator",
        ),
    ],
)
def test_a_late_write_is_not_appended(
    replicas: Replicas, write: Callable[[Partition], None], code: ErrorCode
) -> None:
    replicas.publish(partition_image(replicas=(ME,)))
    partition = replicas.partition()
    commit_offsets(partition, epoch=2)
    partition.end_transaction(Marker(PRODUCER_ID, 2, is_commit=False, coordinator_epoch=5))
    with pytest.raises(ApiError) as caught:
        write(partition)
    assert (caught.value.code, partition.log.end_offset) == (code, 2)
