"""Fake controllers behind real gRPC servers.

All `FakeController`s share a `Leadership`, which determines the leader and its epoch.
FindController waits for a new leader as the real one does. The other calls depend on whether the
controller leads.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import grpc.aio

from controller.server.grpc_server import GrpcServer
from klamm.common.errors import ApiError, ErrorCode, KlammError, NoMetadataError, NotControllerError
from klamm.common.identity import HEADER, Identity, IdentityMismatchError
from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.rpc import status
from klamm.v1 import admin_pb2, controller_pb2, metadata_pb2
from klamm.v1.admin_pb2_grpc import AdminServiceServicer, add_AdminServiceServicer_to_server
from klamm.v1.controller_pb2_grpc import (
    ControllerServiceServicer,
    add_ControllerServiceServicer_to_server,
)
from klamm.v1.metadata_pb2_grpc import (
    MetadataServiceServicer,
    add_MetadataServiceServicer_to_server,
)
from tests.grpc_calls import calls_of


class Leadership:
    def __init__(self) -> None:
        self.leader = NO_NODE
        self.epoch = Epoch(0)
        self.controllers: dict[NodeId, FakeController] = {}
        self.broker_epochs: dict[int, int] = {}
        self.identity = Identity()
        self.may_stop = False
        self._changed = asyncio.Event()

    def elect(self, leader: int) -> None:
        self.leader = NodeId(leader)
        self.epoch = Epoch(self.epoch + 1)
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_leader(self, after: int, wait_ms: int) -> None:
        try:
            async with asyncio.timeout(wait_ms / 1_000):
                while self.leader == NO_NODE or self.epoch <= after:
                    await self._changed.wait()
        except TimeoutError:
            pass

    def address(self, node: int) -> str:
        controller = self.controllers.get(NodeId(node))
        return "" if controller is None else controller.address


class FakeController(MetadataServiceServicer, AdminServiceServicer, ControllerServiceServicer):
    def __init__(self, quorum: Leadership, node_id: int) -> None:
        self.quorum = quorum
        self.node_id = NodeId(node_id)
        self.server = GrpcServer("127.0.0.1", 0)
        self.address = f"127.0.0.1:{self.server.port}"
        self.calls: list[str] = []
        self.lease_offset = 0
        self.heartbeats: list[controller_pb2.SessionRequest] = []
        self.registrations: list[controller_pb2.RegisterBrokerRequest] = []
        self.failures: list[KlammError] = []
        """Errors for the next calls to the active controller, in order."""
        self.cut_short = False
        """The stream of a backup ends without an error before its last chunk."""
        self.hang = asyncio.Event()
        """While this is cleared, changes get no response."""
        self.hang.set()
        self.is_frozen = False
        self.has_metadata = True
        """Queries get no response."""
        for call in calls_of("AdminService"):
            if call.name not in vars(FakeController):
                setattr(self, call.name, self._change)
        add: dict[str, Callable[[FakeController, grpc.aio.Server], None]] = {
            "klamm.v1.MetadataService": add_MetadataServiceServicer_to_server,
            "klamm.v1.AdminService": add_AdminServiceServicer_to_server,
            "klamm.v1.ControllerService": add_ControllerServiceServicer_to_server,
        }
        for name, register in add.items():
            self.server.add(name, partial(register, self))
        self.server.interceptor.check = self._check
        quorum.controllers[self.node_id] = self

    async def _check(self, _method: str, context: Any, _request: Any) -> None:
        named = Identity.from_header(dict(context.invocation_metadata()).get(HEADER, ""))
        if not self.quorum.identity.matches(named):
            raise IdentityMismatchError(self.quorum.identity)

    async def FindController(self, request: Any, context: Any) -> Any:
        self.calls.append("FindController")
        await self.quorum.wait_leader(request.after_epoch, request.max_wait_ms)
        return metadata_pb2.FindControllerResponse(
            header=self._header(),
            controllers=[
                metadata_pb2.Controller(node_id=controller.node_id, grpc=controller.address)
                for controller in self.quorum.controllers.values()
            ],
        )

    async def CreateTopics(self, request: Any, context: Any) -> Any:
        await self._lead("CreateTopics", context)
        return admin_pb2.CreateTopicsResponse(committed_offset=7)

    async def _change(self, request: Any, context: Any) -> Any:
        """Any call of AdminService that has no method of its own."""
        await self._lead(type(request).__name__.removesuffix("Request"), context)
        return getattr(admin_pb2, type(request).__name__.replace("Request", "Response"))()

    async def AllocateProducerIds(self, request: Any, context: Any) -> Any:
        await self._lead("AllocateProducerIds", context)
        return controller_pb2.AllocateProducerIdsResponse(first_producer_id=1_000, count=1_000)

    async def RegisterBroker(self, request: Any, context: Any) -> Any:
        await self._lead("RegisterBroker", context)
        epoch = 10 * (1 + len(self.calls))
        self.quorum.broker_epochs[request.broker_id] = epoch
        self.registrations.append(request)
        return controller_pb2.RegisterBrokerResponse(broker_epoch=epoch)

    async def DescribeCluster(self, request: Any, context: Any) -> Any:
        self.calls.append("DescribeCluster")
        if self.is_frozen:
            await asyncio.get_running_loop().create_future()
        if not self.has_metadata:
            await status.abort(context, NoMetadataError("it has applied no metadata"))
        return metadata_pb2.DescribeClusterResponse(header=self._header())

    async def Session(self, requests: Any, context: Any) -> Any:
        async for request in requests:
            await self._lead("Session", context)
            self.heartbeats.append(request)
            if self.quorum.broker_epochs.get(request.broker_id) != request.broker_epoch:
                stale = ApiError(ErrorCode.STALE_BROKER_EPOCH, "another uptime")
                if request.broker_id not in self.quorum.broker_epochs:
                    stale = ApiError(ErrorCode.BROKER_ID_NOT_REGISTERED, "no such broker")
                await status.abort(context, stale)
            caught_up = request.applied_offset > request.broker_epoch
            yield controller_pb2.SessionResponse(
                is_caught_up=caught_up,
                is_fenced=request.want_fence or not caught_up,
                should_shut_down=request.want_shut_down and self.quorum.may_stop,
                controller_epoch=self.quorum.epoch,
                lease_offset=self.lease_offset if request.wants_lease else None,
            )

    async def Watch(self, request: Any, context: Any) -> Any:
        """Returns five responses with one event each, of which those that end at an odd offset are
        fragments. Then it breaks the stream or falls silent."""
        self.calls.append(f"Watch {request.from_offset}")
        if self.failures:
            await status.abort(context, self.failures.pop(0))
        for end in range(request.from_offset + 1, request.from_offset + 6):
            header = self._header()
            header.offset = end
            yield metadata_pb2.WatchResponse(
                header=header,
                events=[metadata_pb2.WatchEvent(offset=end - 1)],
                fragment=end % 2 == 1,
            )
        if self.is_frozen:
            await asyncio.get_running_loop().create_future()
        await context.abort(*_UNAVAILABLE)

    async def Backup(self, request: Any, context: Any) -> Any:
        """Returns two chunks. A failure can take the place of the second one."""
        self.calls.append("Backup")
        yield metadata_pb2.BackupResponse(chunk=b"one")
        if self.failures:
            await status.abort(context, self.failures.pop(0))
        if not self.cut_short:
            yield metadata_pb2.BackupResponse(position=3, chunk=b"two", last=True)

    async def _lead(self, call: str, context: Any) -> None:
        self.calls.append(call)
        if self.quorum.leader != self.node_id:
            error = NotControllerError(self.quorum.leader, self.quorum.epoch)
            await status.abort(context, error, self.quorum.address(self.quorum.leader))
        if self.failures:
            await status.abort(context, self.failures.pop(0))
        await self.hang.wait()

    def _header(self) -> Any:
        return metadata_pb2.ResponseHeader(
            leader_id=self.quorum.leader,
            epoch=self.quorum.epoch,
            responder_id=self.node_id,
            cluster_id=self.quorum.identity.cluster_id,
            cluster_uid=self.quorum.identity.cluster_uid,
        )


def _unavailable() -> tuple[Any, str]:
    import grpc

    return grpc.StatusCode.UNAVAILABLE, "going away"


_UNAVAILABLE = _unavailable()


@asynccontextmanager
async def three_controllers() -> AsyncIterator[tuple[Leadership, dict[int, FakeController]]]:
    quorum = Leadership()
    controllers = {node: FakeController(quorum, node) for node in (1, 2, 3)}  # type: ignore[abstract]  # the rest is UNIMPLEMENTED
    for controller in controllers.values():
        await controller.server.start()
    try:
        yield quorum, controllers
    finally:
        for controller in controllers.values():
            await controller.server.stop(grace_ms=0)
