"""An unexpected error in the compaction or retention of a partition does not end the broker."""

import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, NoReturn

import pytest

from broker.replica import expiry, retention
from klamm.common.errors import StorageError
from klamm.common.ids import Epoch, Offset
from klamm.storage.cleaner import Cleaner
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm.storage.segment import Segment
from klamm.storage.segments import Segments
from klamm.telemetry import metrics
from tests.unit.broker.api.worlds import ME, Replicas, partition_image

SETTINGS = {
    "cleanup.policy": "compact,delete",
    "internal.segment.bytes": "200",
    "retention.bytes": "300",
}
Work = Callable[[Replicas], Awaitable[None]]


async def compact(replicas: Replicas) -> None:
    if replicas.partition().is_usable:
        await replicas.manager._compaction.compact(replicas.partition())


async def expire(replicas: Replicas) -> None:
    await expiry._expire(replicas.partition())


def produce(replicas: Replicas) -> None:
    batch = build_batch(
        [NewRecord(key=b"key", value=b"value")],
        base_offset=Offset(0),
        leader_epoch=Epoch(0),
        timestamp_ms=replicas.clock.wall_ms(),
    )
    replicas.partition().append_as_leader(memoryview(bytearray(batch)), requires_min_isr=True)


@pytest.fixture
def replicas(tmp_path: Path) -> Replicas:
    made = Replicas(tmp_path)
    made.publish(partition_image(replicas=(ME,)), configs=SETTINGS)
    for _ in range(10):
        produce(made)
    return made


def raising(error: Exception) -> Callable[..., NoReturn]:
    def fail(*_: object, **__: object) -> NoReturn:
        raise error

    return fail


def failing(replicas: Replicas) -> float:
    replicas.manager.update_gauges()
    return next(iter(metrics.BROKER_FAILED_UPKEEP.collect())).samples[0].value


def errors(caplog: pytest.LogCaptureFixture) -> int:
    return sum(record.levelno >= logging.ERROR for record in caplog.records)


@pytest.mark.parametrize(
    ("work", "owner", "name"), [(compact, Cleaner, "clean"), (expire, retention, "expired_before")]
)
async def test_an_unchanged_log_keeps_serving_and_is_tried_again(
    replicas: Replicas, work: Work, owner: Any, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    log = replicas.partition().log
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, raising(ValueError("a bug")))
        for _ in range(3):
            await work(replicas)
            produce(replicas)
    assert (errors(caplog), failing(replicas)) == (1, 1)
    assert not list(log.directory.glob("*.cleaned"))
    size_bytes = log.size_bytes
    await work(replicas)
    assert log.size_bytes < size_bytes
    assert failing(replicas) == 0


@pytest.mark.parametrize(
    ("work", "owner", "name"),
    [
        (compact, Segment, "swap_in"),
        (compact, Segments, "remove_replaced"),
        (expire, Segments, "detach"),
        (expire, Segment, "remove"),
    ],
)
async def test_a_log_that_was_being_changed_goes_offline(
    replicas: Replicas, work: Work, owner: Any, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, raising(ValueError("a bug")))
        for _ in range(2):
            await work(replicas)
    assert "a bug" in (replicas.partition().offline_reason or "")
    assert (errors(caplog), failing(replicas)) == (1, 1)
    replicas.partition().on_time_passed(replicas.clock.now_ms)
    assert replicas.losses.reported[-1] == (0, None, True), "so that another replica leads"


async def test_retention_goes_on_while_compaction_fails(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Cleaner, "clean", raising(ValueError("a bug")))
    await compact(replicas)
    await expire(replicas)
    assert replicas.partition().log.log_start_offset > 0
    assert failing(replicas) == 1


@pytest.mark.parametrize("error", [AssertionError(), MemoryError()])
@pytest.mark.parametrize(
    ("work", "owner", "name"),
    [
        (compact, Cleaner, "clean"),
        (compact, Segment, "swap_in"),
        (expire, retention, "expired_before"),
        (expire, Segment, "remove"),
    ],
)
async def test_a_failed_assertion_and_a_lack_of_memory_stop_the_node(
    replicas: Replicas, work: Work, owner: Any, name: str, error: Exception
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, raising(error))
        with pytest.raises(type(error)):
            await work(replicas)


async def test_an_error_of_the_disk_is_not_unexpected(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Segments, "detach", raising(StorageError("the disk has failed")))
    await expire(replicas)
    assert replicas.partition().offline_reason is not None
    assert failing(replicas) == 0
