"""A producer that may still retry is never evicted. New ones wait while those fill a broker."""

from pathlib import Path

import pytest

from broker.replica import expiry
from broker.replica.producer_state import RECENT_MS
from klamm.common.errors import ApiError, ErrorCode
from tests.unit.broker.api.worlds import ME, Replicas, batch, partition_image

DAY_MS = 24 * 3_600_000
LIMIT = 10


@pytest.fixture
def replicas(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Replicas:
    monkeypatch.setattr(expiry, "ALL_PRODUCERS_MAX", 3 * LIMIT)
    made = Replicas(tmp_path)
    made.publish(*(partition_image(index, replicas=(ME,)) for index in range(2)))
    return made


def write(replicas: Replicas, producer_id: int, sequence: int = 0, index: int = 0) -> int:
    records = batch(b"a", producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
    return replicas.partition(index).append_as_leader(records, False).base_offset


async def apply_limits(replicas: Replicas) -> None:
    limits = await expiry.expire_producers(
        replicas.manager, replicas.clock.now_ms, DAY_MS, LIMIT, all_partitions=False
    )
    replicas.manager._context.producer_limits = limits._replace(per_partition=LIMIT)


async def test_only_producers_that_no_longer_retry_are_evicted(replicas: Replicas) -> None:
    for producer_id in range(LIMIT):
        write(replicas, producer_id)
    replicas.clock.now_ms += RECENT_MS
    recent = range(LIMIT, 3 * LIMIT - 1)
    offsets = [write(replicas, producer_id) for producer_id in recent]
    await apply_limits(replicas)
    assert sorted(replicas.partition().producers.table) == list(recent)
    assert [write(replicas, producer_id) for producer_id in recent] == offsets, "duplicates"
    assert write(replicas, 999) == offsets[-1] + 1, "the broker is not full"


async def test_a_full_broker_refuses_new_producers_for_a_while(replicas: Replicas) -> None:
    for producer_id in range(3 * LIMIT):
        write(replicas, producer_id)
    await apply_limits(replicas)
    with pytest.raises(ApiError, match="accepts no new producer") as refused:
        write(replicas, 999)
    assert refused.value.code is ErrorCode.NOT_ENOUGH_REPLICAS
    assert write(replicas, 0, sequence=1) == 3 * LIMIT, "a known producer continues"
    assert write(replicas, 999, index=1) == 0, "this partition is within its limit"
    replicas.clock.now_ms += RECENT_MS
    await apply_limits(replicas)
    assert write(replicas, 999) == 3 * LIMIT + 1
