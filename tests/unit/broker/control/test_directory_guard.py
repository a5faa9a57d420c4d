"""A whole broker keeps its partition when its metadata are continued by those of controllers that
have begun anew. With real controllers, the refused registration nearly always comes first:
tests/process/failures/test_unknown_brokers.py."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from broker.replica.disk.strays import HISTORY_ID
from klamm.common.errors import StartError, UnknownRecordError
from klamm.common.ids import DirectoryId, Offset
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.storage.checkpoint import read_whole
from klamm.storage.files import SystemFiles
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.control.fakes import (
    FORMER,
    ME,
    Controller,
    running_broker,
)

UNKNOWN = r"do not recognize its directory .* or any of its topics: orders \(1 partition\)\."


@pytest.fixture
async def controller() -> AsyncIterator[Controller]:
    it = Controller()  # type: ignore[abstract]
    await it.server.start()
    yield it
    await it.server.stop(grace_ms=0)


@pytest.fixture
async def broker(controller: Controller, tmp_path: Path) -> AsyncIterator[asyncio.Task[None]]:
    async with running_broker(controller, tmp_path) as running:
        yield running


@pytest.mark.slow
async def test_a_snapshot_without_the_brokers_directory_deletes_nothing(
    controller: Controller, broker: asyncio.Task[None], tmp_path: Path
) -> None:
    controller.offer(replace(EMPTY, provenance=replace(FORMER.provenance, offset=Offset(1_000))))
    await wait_until(lambda: broker.done() or not (tmp_path / "orders-0").exists())
    assert (tmp_path / "orders-0").exists()
    with pytest.raises(StartError, match=UNKNOWN):
        await broker


@pytest.mark.parametrize("has_begun_anew", [True, False])
async def test_a_record_that_does_not_fit_is_explained_if_the_controllers_have_begun_anew(
    controller: Controller, broker: asyncio.Task[None], has_begun_anew: bool
) -> None:
    controller.has_begun_anew = has_begun_anew
    controller.log.commit()
    expected, words = (StartError, UNKNOWN) if has_begun_anew else (UnknownRecordError, "offset")
    with pytest.raises(expected, match=words):
        await asyncio.wait_for(broker, DEADLINE_S)


def registered_with_another_directory(broker_epoch: int, offset: int) -> MetadataImage:
    other = replace(
        FORMER.brokers[ME],
        broker_epoch=Offset(broker_epoch),
        log_dirs=(DirectoryId(UUID(int=77)),),
        history_id=UUID(int=78),
    )
    provenance = replace(FORMER.provenance, offset=Offset(offset))
    return replace(FORMER, brokers=FORMER.brokers.set(ME, other), provenance=provenance)


@pytest.mark.slow
async def test_a_broker_that_was_replaced_while_it_was_cut_off_stops(
    controller: Controller, broker: asyncio.Task[None], tmp_path: Path
) -> None:
    """If it adopted the history of its replacement, it would delete its records once the empty
    partition of that one is moved."""
    followed = (tmp_path / HISTORY_ID).read_bytes()
    controller.offer(registered_with_another_directory(broker_epoch=900, offset=1_000))
    await wait_until(lambda: broker.done() or history_in(tmp_path) != followed)
    assert history_in(tmp_path) == followed
    with pytest.raises(StartError, match="another process has registered as broker 1"):
        await broker


@pytest.mark.slow
async def test_a_backup_from_before_the_disk_was_replaced_does_not_stop_the_broker(
    controller: Controller, broker: asyncio.Task[None], caplog: pytest.LogCaptureFixture
) -> None:
    earlier = FORMER.brokers[ME].broker_epoch - 1
    controller.offer(registered_with_another_directory(broker_epoch=earlier, offset=1_000))
    await wait_until(lambda: broker.done() or "will be checked again" in caplog.text)
    assert not broker.done()


def history_in(directory: Path) -> bytes | None:
    return read_whole(SystemFiles(), directory / HISTORY_ID)
