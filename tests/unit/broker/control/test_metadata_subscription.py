"""A broker fetches the metadata log from the active controller, over real gRPC connections.

tests/sim/driver/lasting.py has the same with a real quorum, and with faults that last.
"""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from uuid import UUID

import pytest

from broker.control import metadata_subscription as subject
from broker.control.metadata_subscription import MetadataFollower
from klamm.common.errors import StartError
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.controller_client.controllers import Controllers
from klamm.metadata.image import MetadataImage
from klamm.metadata.snapshot_batches import SnapshotReader
from klamm.rpc.transport import Transport
from klamm.storage.record_batch import iter_batches
from klamm.v1 import quorum_pb2 as pb
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.broker.control.fakes import CLUSTER, FakeController, FakeLog
from tests.unit.klamm.metadata.files import snapshot_of
from tests.unit.klamm.metadata.histories import history


class Loader:
    def __init__(self) -> None:
        self.end = OffsetAndEpoch(Epoch(0), Offset(0))
        self.loaded: list[int] = []
        self.images: list[MetadataImage] = []
        self.changed = asyncio.Event()

    def load(self, batches: bytes, high_watermark: Offset) -> None:
        for header, _ in iter_batches(batches):
            assert header.base_offset == self.end.offset, (
                "batches are missing, repeated or out of order"
            )
            assert header.next_offset <= high_watermark
            self.loaded.append(header.base_offset)
            self.end = OffsetAndEpoch(Epoch(header.leader_epoch), header.next_offset)
        self.changed.set()
        self.changed = asyncio.Event()

    async def adopt(self, reader: SnapshotReader) -> None:
        self.images.append(reader.finish())
        self.end = self.images[-1].provenance
        self.changed.set()
        self.changed = asyncio.Event()

    async def reached(self, offset: int) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while self.end.offset < offset:
                await self.changed.wait()


class FollowingBroker:
    def __init__(self, controllers: list[FakeController], log: FakeLog) -> None:
        self.controllers = controllers
        self.log = log
        self.loader = Loader()
        addresses = [controller.address for controller in controllers]
        self.client = Controllers(addresses, Transport(None, CLUSTER))
        self.follower = MetadataFollower(
            self.client,
            self.loader,
            cluster_id=CLUSTER,
            node_id=NodeId(7),
            directory_id=UUID(int=7),
        )
        self.task = asyncio.create_task(self.follower.run())


@asynccontextmanager
async def world(controllers: int = 2) -> AsyncIterator[FollowingBroker]:
    log = FakeLog()
    fakes = [FakeController(number + 1, log) for number in range(controllers)]  # type: ignore[abstract]  # the rest is UNIMPLEMENTED
    for fake in fakes:
        fake.peers = fakes
        await fake.server.start()
    world = FollowingBroker(fakes, log)
    try:
        yield world
    finally:
        world.task.cancel()
        await asyncio.gather(world.task, return_exceptions=True)
        await world.client.close()
        for fake in fakes:
            await fake.server.stop(grace_ms=0)


async def test_committed_records_are_loaded_once_and_in_order() -> None:
    async with world() as it:
        for _ in range(5):
            it.log.commit(3)
        await it.loader.reached(15)
        it.log.commit()
        await it.loader.reached(16)
        assert it.loader.loaded == [0, 3, 6, 9, 12, 15]
        assert it.follower.lag == 0
        request = it.controllers[0].requests[-1]
        assert request.observer
        assert (request.caller.cluster_id, request.caller.node_id) == (CLUSTER, 7)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["killed", "frozen", "cut off", "resigned"])
async def test_the_follower_changes_to_the_next_leader(
    fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if the former leader keeps responding, or its stream stays open."""
    monkeypatch.setattr(subject, "RESPONSE_TIMEOUT_MS", 600_000)
    async with world() as it:
        former, successor = it.controllers
        it.log.commit()
        await it.loader.reached(1)
        match fault:
            case "killed":
                await former.server.stop(grace_ms=0)
            case "frozen":
                former.silent = True
            case "cut off":
                former.is_cut_off = True
            case "resigned":
                former.error = pb.QUORUM_ERROR_NOT_LEADER_OR_FOLLOWER
        it.log.elect(successor.node_id)
        it.log.commit()  # A fetch that waits already may still get this one.
        await wait_until(lambda: successor.requests)
        it.log.commit()
        await it.loader.reached(3)
        assert it.loader.loaded == [0, 1, 2]


async def test_the_follower_leaves_a_leader_that_has_died_before_the_first_fetch() -> None:
    """Its port refuses the connection, so there is no stream that could break."""
    async with world() as it:
        former, successor = it.controllers
        it.task.cancel()
        leader = await it.client.find(DEADLINE_MS)
        await former.server.stop(grace_ms=0)
        await wait_until(lambda: not it.client.connections.node(leader.address).is_connected)
        it.log.elect(successor.node_id)
        it.log.commit()
        it.task = asyncio.create_task(it.follower.run())
        await it.loader.reached(1)


@pytest.mark.slow
async def test_no_records_are_taken_while_no_controller_is_active() -> None:
    async with world() as it:
        it.log.elect(NO_NODE)
        it.log.commit()
        await wait_until(lambda: all(controller.requests for controller in it.controllers))
        assert it.loader.loaded == []
        it.log.elect(2)
        await it.loader.reached(1)


async def test_the_follower_tries_again_if_the_leader_is_overloaded() -> None:
    async with world() as it:
        leader = it.controllers[0]
        leader.error = pb.QUORUM_ERROR_OVERLOADED
        it.log.commit()
        await wait_until(lambda: len(leader.requests) > 2)
        leader.error = pb.QUORUM_ERROR_UNSPECIFIED
        await it.loader.reached(1)
        assert leader.requests[-1].epoch == it.log.epoch


async def test_a_restored_metadata_log_ends_the_broker_with_an_explanation() -> None:
    async with world() as it:
        it.log.commit(2)
        await it.loader.reached(2)
        assert it.follower.divergence == ""
        for controller in it.controllers:
            controller.another = True
        it.log.commit()
        await wait_until(lambda: it.follower.divergence)
        assert "to offset 2" in it.follower.divergence
        assert "restart the broker" in it.follower.divergence
        assert it.loader.end.offset == 2, "a part of the response was applied"
        it.log.elect(2)  # Only one controller was wrong.
        it.controllers[1].another = False
        await it.loader.reached(3)
        assert it.follower.divergence == ""


@pytest.mark.slow
async def test_controllers_that_count_their_epochs_anew_are_noticed() -> None:
    async with world() as it:
        it.log.commit(2)
        await it.loader.reached(2)
        await it.controllers[0].server.stop(grace_ms=0)
        it.controllers[1].another = True
        it.log.leader = 2
        it.log.epoch = 1
        await wait_until(lambda: it.follower.divergence)


@pytest.mark.slow
async def test_controllers_of_another_cluster_end_the_broker() -> None:
    async with world() as it:
        for controller in it.controllers:
            controller.cluster_id = "another"
        with pytest.raises(StartError, match="a different cluster than 'abc'"):
            await it.task


@pytest.mark.slow
async def test_one_address_at_which_another_cluster_responds_is_ignored() -> None:
    async with world() as it:
        ours, foreign = it.controllers
        foreign.cluster_id = "another"
        it.log.elect(NO_NODE)
        it.log.commit()
        await wait_until(lambda: len(foreign.requests) > 1)
        it.log.elect(ours.node_id)
        await it.loader.reached(1)


@pytest.mark.parametrize("trouble", ["", "breaks", "damaged", "cut"])
async def test_the_follower_downloads_a_snapshot_if_the_log_begins_later(trouble: str) -> None:
    """In chunks, and again from the beginning if the connection breaks."""
    _, image = history(random.Random(1), 300)
    whole = snapshot_of(image)
    async with world(controllers=2) as it:
        it.log.commit(int(image.provenance.offset))
        del it.log.batches[:]
        for controller in it.controllers:
            controller.snapshot = whole
            controller.snapshot_end = image.provenance.offset
        first = it.controllers[0]
        match trouble:
            case "breaks":
                first.breaks_at = 2_000
            case "damaged":
                first.snapshot = whole[:2_500] + bytes([whole[2_500] ^ 8]) + whole[2_501:]
            case "cut":
                first.snapshot = whole[:-70]
        if trouble in ("damaged", "cut"):
            await wait_until(lambda: sum(not chunk.position for chunk in first.chunks) > 1)
            assert it.loader.images == []
            first.snapshot = whole
        await it.loader.reached(image.provenance.offset)
        it.log.commit(2)
        await it.loader.reached(image.provenance.offset + 2)
        assert it.loader.images == [image]
        assert it.loader.loaded == [image.provenance.offset]
        assert sum(len(controller.chunks) for controller in it.controllers) >= len(whole) // 1_000
        assert it.follower.snapshot_progress_bytes == len(whole), "only new bytes are progress"
