"""MetadataService.Backup returns everything that was committed when the call began."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import grpc.aio
import pytest

from controller.server import backup as backup_module
from controller.server.backup import BACKUPS_MAX, Backups
from controller.server.freshness import Freshness
from controller.server.metadata_service import NAME, MetadataService
from klamm.common.clock import SystemClock
from klamm.common.errors import KlammError, OverloadedError, UnreachableError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.metadata import snapshot_batches
from klamm.metadata.backup import Backup, read
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.rpc.status import BadRequestError, from_call
from klamm.storage.files import SystemFiles
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub, add_MetadataServiceServicer_to_server
from tests.deadline import DEADLINE_S
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata, serving
from tests.unit.klamm.metadata.histories import history

if TYPE_CHECKING:
    from klamm.v1.metadata_pb2_grpc import MetadataServiceAsyncStub

LOCAL = pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL)


class BackupSource:
    def __init__(self) -> None:
        self.quorum = FakeQuorum()
        self.data = FakeMetadata()
        self.service = MetadataService(self.quorum, self.data, SystemClock())

    def commit(self, image: MetadataImage) -> None:
        self.data.set_image(image)
        self.quorum.index = image.provenance.offset

    @asynccontextmanager
    async def served(self) -> AsyncIterator["MetadataServiceAsyncStub"]:
        async with serving(
            NAME, lambda server: add_MetadataServiceServicer_to_server(self.service, server)
        ) as channel:
            yield MetadataServiceStub(channel)


@pytest.fixture
def world() -> BackupSource:
    return BackupSource()


def an_image(seed: int = 3, length: int = 400) -> MetadataImage:
    return history(random.Random(seed), length)[1]


async def taken(
    stub: "MetadataServiceAsyncStub", path: Path
) -> tuple[Backup, list[pb.BackupResponse]]:
    answers = [response async for response in stub.Backup(pb.BackupRequest())]
    return _read(path, b"".join(answer.chunk for answer in answers)), answers


def _read(path: Path, data: bytes) -> Backup:
    path.write_bytes(data)
    return read(SystemFiles(), path)


async def test_the_backup_has_the_image_and_describes_its_origin(
    world: BackupSource, tmp_path: Path
) -> None:
    image = an_image()
    world.commit(image)
    async with world.served() as stub:
        backup, answers = await taken(stub, tmp_path / "any.name")
    assert backup.image == image
    assert backup.origin is not None
    assert (backup.origin.cluster_id, backup.origin.taken_by) == ("abc", 1)
    assert backup.end == image.provenance == backup.origin.end
    assert backup.last_timestamp_ms == 77
    assert [answer.last for answer in answers] == [False] * (len(answers) - 1) + [True]
    assert answers[-1].record_count == backup.record_count
    assert {answer.header.offset for answer in answers} == {image.provenance.offset}


async def test_chunks_have_consecutive_positions(
    world: BackupSource, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_batches, "BATCH_RECORDS_MAX", 5)
    monkeypatch.setattr(backup_module, "CHUNK_BYTES", 500)
    world.commit(an_image())
    async with world.served() as stub:
        _, answers = await taken(stub, tmp_path / "chunks")
    assert len(answers) > 4
    ends = [answer.position + len(answer.chunk) for answer in answers]
    assert [answer.position for answer in answers] == [0, *ends[:-1]]


async def test_everything_committed_before_the_call_is_included(
    world: BackupSource, tmp_path: Path
) -> None:
    """It is linearizable, even if this controller is behind."""
    _, before = history(random.Random(1), 50)
    _, after = history(random.Random(2), 50, before)
    world.data.set_image(before)
    world.quorum.index = after.provenance.offset
    async with world.served() as stub:
        asked = asyncio.ensure_future(taken(stub, tmp_path / "later"))
        await stub.ListBrokers(pb.ListBrokersRequest(consistency=LOCAL))
        assert not asked.done()
        world.data.set_image(after)
        backup, _ = await asked
    assert backup.image == after


async def refusal(stub: "MetadataServiceAsyncStub") -> KlammError:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await stub.Backup(pb.BackupRequest()).read()
    return from_call(caught.value)


async def test_without_a_leader_backups_are_refused(world: BackupSource) -> None:
    world.data.set_image(an_image())
    async with world.served() as stub:
        assert isinstance(await refusal(stub), UnreachableError)


def backups(world: BackupSource, stall_ms: int = 60_000) -> Backups:
    clock = SystemClock()
    fresh = Freshness(world.quorum, world.data, clock)
    return Backups(world.quorum, world.data, fresh, clock, stall_ms=stall_ms)


async def test_a_backup_of_an_earlier_state_is_refused(world: BackupSource) -> None:
    world.commit(an_image())
    asked = pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT)
    with pytest.raises(BadRequestError, match="only contain the latest"):
        await anext(backups(world).run(asked))


async def test_the_number_of_concurrent_backups_is_limited(world: BackupSource) -> None:
    world.commit(an_image())
    them = backups(world)
    running = [them.run(LOCAL) for _ in range(BACKUPS_MAX)]
    for stream in running:
        await anext(stream)
    with pytest.raises(OverloadedError, match="is already sending"):
        await anext(them.run(LOCAL))
    await running.pop().aclose()
    one = them.run(LOCAL)
    assert (await anext(one)).data
    for stream in (*running, one):
        await stream.aclose()


async def test_a_backup_ends_if_its_caller_stops_reading(world: BackupSource) -> None:
    """Its memory is released, although the call is still open for the caller."""
    world.commit(an_image())
    them = backups(world, stall_ms=20)
    took = asyncio.Event()

    async def stalls() -> None:
        async for _ in them.run(LOCAL):
            took.set()
            await asyncio.Event().wait()  # Like a write whose data is not read.

    callers = [asyncio.create_task(stalls()) for _ in range(BACKUPS_MAX)]
    await took.wait()
    done, _ = await asyncio.wait(callers, timeout=DEADLINE_S)
    assert len(done) == BACKUPS_MAX
    assert all(task.cancelled() for task in done)


async def test_a_backup_over_a_real_connection_ends_if_its_caller_stops_reading(
    world: BackupSource,
) -> None:
    delta = MetadataDelta(EMPTY)
    for at in range(400):
        record = ConfigRecord(
            resource_type=ResourceType.BROKER, resource_name="1", key=f"k{at}", value="v" * 30_000
        )
        delta.replay(record, Offset(at))
    world.commit(delta.apply(OffsetAndEpoch(epoch=Epoch(1), offset=Offset(400))))
    world.service._backups = backups(world, stall_ms=50)
    async with world.served() as stub:
        stalled = [stub.Backup(pb.BackupRequest()) for _ in range(BACKUPS_MAX)]
        for call in stalled:
            assert isinstance(await call.read(), pb.BackupResponse)
        async with asyncio.timeout(DEADLINE_S):
            while not await _is_taken(stub):
                pass
        for call in stalled:
            call.cancel()


async def _is_taken(stub: "MetadataServiceAsyncStub") -> bool:
    """Whether another backup is accepted."""
    call = stub.Backup(pb.BackupRequest())
    try:
        return isinstance(await call.read(), pb.BackupResponse)
    except grpc.aio.AioRpcError as error:
        if not isinstance(from_call(error), OverloadedError):
            raise
        return False
    finally:
        call.cancel()
