"""Fake controllers that serve a metadata log over gRPC, and a broker that follows one of them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from broker.app import serve
from controller.server.grpc_server import GrpcServer
from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.config.broker import BrokerConfig
from klamm.config.sources import from_file
from klamm.directory import DataDirectory
from klamm.metadata.image import MetadataImage
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.records import NewRecord
from klamm.v1 import controller_pb2, metadata_pb2
from klamm.v1 import quorum_pb2 as pb
from klamm.v1.controller_pb2_grpc import (
    ControllerServiceServicer,
    add_ControllerServiceServicer_to_server,
)
from klamm.v1.metadata_pb2_grpc import (
    MetadataServiceServicer,
    add_MetadataServiceServicer_to_server,
)
from klamm.v1.quorum_pb2_grpc import QuorumServiceServicer, add_QuorumServiceServicer_to_server
from tests.deadline import wait_until
from tests.unit.controller.plan.views import cluster, with_topic
from tests.unit.klamm.metadata.files import snapshot_of

CLUSTER = "abc"

ME = NodeId(1)
_IMAGE = with_topic(cluster([ME]), ((ME,), (ME,), ME)).image
FORMER = replace(_IMAGE, features=_IMAGE.features.set(FORMAT_KEY, FORMAT))


class FakeLog:
    """The committed log, which all controllers share, and the latest election."""

    def __init__(self) -> None:
        self.batches: list[bytes] = []
        self.end = 0
        self.changed = asyncio.Event()
        self.leader = 1
        self.epoch = 4

    def elect(self, leader: int) -> None:
        self.leader = leader
        self.epoch += 1

    def commit(self, records: int = 1) -> None:
        new = [NewRecord(value=b"%d" % self.end)] * records
        self.batches.append(
            build_batch(new, base_offset=Offset(self.end), leader_epoch=Epoch(1), timestamp_ms=0)
        )
        self.end += records
        self.changed.set()
        self.changed = asyncio.Event()


class FakeController(QuorumServiceServicer, MetadataServiceServicer):  # type: ignore[misc]  # both have DescribeQuorum
    def __init__(self, node_id: int, log: FakeLog) -> None:
        self.node_id = node_id
        self.log = log
        self.peers: list[FakeController] = []
        self.cluster_id = CLUSTER
        self.server = GrpcServer("127.0.0.1", 0)
        self.address = f"127.0.0.1:{self.server.port}"
        self.server.add("Q", lambda server: add_QuorumServiceServicer_to_server(self, server))
        self.server.add("M", lambda server: add_MetadataServiceServicer_to_server(self, server))
        self.requests: list[pb.FetchRequest] = []
        self.error = pb.QUORUM_ERROR_UNSPECIFIED
        self.silent = False
        self.is_cut_off = False
        """Whether this controller believes that it still leads epoch 4, and has no news."""
        self.another = False
        """Whether this controller's log differs from offset 0 on."""
        self.snapshot = b""
        """The snapshot for followers whose log ends before `snapshot_end`."""
        self.snapshot_end = 0
        self.chunks: list[pb.FetchSnapshotRequest] = []
        self.breaks_at: int | None = None

    async def FindController(self, request: Any, context: Any) -> Any:
        header = metadata_pb2.ResponseHeader(
            cluster_id=self.cluster_id,
            responder_id=self.node_id,
            leader_id=NO_NODE if self.is_cut_off or self.silent else self.log.leader,
            epoch=self.log.epoch,
        )
        response = metadata_pb2.FindControllerResponse(header=header)
        for peer in self.peers:
            response.controllers.add(node_id=peer.node_id, grpc=peer.address)
        return response

    async def FetchSnapshot(self, requests: Any, context: Any) -> Any:
        async for request in requests:
            self.chunks.append(request)
            if self.breaks_at is not None and request.position >= self.breaks_at:
                self.breaks_at = None
                return
            end = request.position + min(request.max_bytes, 1_000)
            yield pb.FetchSnapshotResponse(
                position=request.position,
                size_bytes=len(self.snapshot),
                chunk=self.snapshot[request.position : end],
            )

    async def Fetch(self, requests: Any, context: Any) -> Any:
        async for request in requests:
            self.requests.append(request)
            if self.cluster_id != CLUSTER:
                yield pb.FetchResponse(error=pb.QUORUM_ERROR_INCONSISTENT_CLUSTER_ID)
                continue
            if self.is_cut_off:
                yield pb.FetchResponse(epoch=4, leader_id=self.node_id)
                continue
            if self.another and request.log_end.offset > 0:
                told = pb.OffsetAndEpoch(offset=0, epoch=0)
                yield pb.FetchResponse(
                    epoch=self.log.epoch, leader_id=self.log.leader, diverging=told
                )
                continue
            if request.log_end.offset < self.snapshot_end:
                told = pb.OffsetAndEpoch(offset=self.snapshot_end, epoch=1)
                yield pb.FetchResponse(epoch=4, leader_id=1, snapshot_id=told)
                continue
            while self.silent or request.log_end.offset >= self.log.end:
                changed = self.log.changed
                await changed.wait()
            data = b"".join(
                batch
                for batch in self.log.batches
                for header, _ in iter_batches(batch)
                if header.base_offset >= request.log_end.offset
            )
            yield pb.FetchResponse(
                error=self.error,
                epoch=self.log.epoch,
                leader_id=self.log.leader,
                high_watermark=self.log.end,
                batches=b"" if self.error else data,
            )


class Controller(FakeController, ControllerServiceServicer):  # type: ignore[misc]
    """Serves `FORMER` at first, and accepts the registration. It never responds to heartbeats."""

    def __init__(self) -> None:
        super().__init__(1, FakeLog())
        self.server.add("C", partial(add_ControllerServiceServicer_to_server, self))
        self.has_begun_anew = False
        self.offer(FORMER)

    def offer(self, image: MetadataImage) -> None:
        """Give this snapshot to the broker's next fetch."""
        self.snapshot = snapshot_of(image)
        self.snapshot_end = image.provenance.offset
        self.log.end = self.snapshot_end

    async def RegisterBroker(self, request: Any, context: Any) -> Any:
        if self.has_begun_anew:
            return controller_pb2.RegisterBrokerResponse(strays=request.stored)
        return controller_pb2.RegisterBrokerResponse(broker_epoch=FORMER.brokers[ME].broker_epoch)

    async def ReportLostReplicas(self, request: Any, context: Any) -> Any:
        return controller_pb2.ReportLostReplicasResponse()

    async def Session(self, requests: Any, context: Any) -> Any:
        yield await asyncio.Event().wait()


@asynccontextmanager
async def running_broker(controller: Controller, path: Path) -> AsyncIterator[asyncio.Task[None]]:
    """A broker that has created orders-0 in `path`."""
    DataDirectory.open(path, CLUSTER, ME, FORMER.brokers[ME].log_dirs[0]).close()
    keys = {
        "process.roles": "broker",
        "node.id": str(ME),
        "cluster.id": CLUSTER,
        "listeners": "PLAINTEXT://127.0.0.1:0",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.bootstrap.servers": controller.address,
        "log.dirs": str(path),
    }
    text = "".join(f"{key}={value}\n" for key, value in keys.items())
    config = BrokerConfig.from_sources(from_file("server.properties", text))
    running = asyncio.create_task(serve(config, asyncio.Event()))
    try:
        await wait_until(lambda: (path / "orders-0").exists() or running.done())
        yield running
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
