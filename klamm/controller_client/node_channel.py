"""The connection to a controller: its address, a channel, and the stubs of its services."""

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

import grpc.aio

from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm.v1.controller_pb2_grpc import ControllerServiceStub
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from klamm.v1.quorum_pb2_grpc import QuorumServiceStub

if TYPE_CHECKING:
    from klamm.v1.admin_pb2_grpc import AdminServiceAsyncStub
    from klamm.v1.controller_pb2_grpc import ControllerServiceAsyncStub
    from klamm.v1.metadata_pb2_grpc import MetadataServiceAsyncStub
    from klamm.v1.quorum_pb2_grpc import QuorumServiceAsyncStub

Headers = tuple[tuple[str, str], ...]


class Node:
    """Connects at the first call."""

    def __init__(
        self, address: str, channel: grpc.aio.Channel, headers: Callable[[], Headers] | None = None
    ) -> None:
        """`headers` returns the request headers for each call."""
        self.address = address
        self.channel = channel
        self.opened_s = time.monotonic()
        if headers is not None:
            channel = cast("grpc.aio.Channel", _WithHeaders(channel, headers))
        self.admin: AdminServiceAsyncStub = AdminServiceStub(channel)
        self.controller: ControllerServiceAsyncStub = ControllerServiceStub(channel)
        self.metadata: MetadataServiceAsyncStub = MetadataServiceStub(channel)
        self.quorum: QuorumServiceAsyncStub = QuorumServiceStub(channel)

    @property
    def is_connected(self) -> bool:
        return self.channel.get_state() is grpc.ChannelConnectivity.READY

    async def close(self) -> None:
        await self.channel.close()


class _WithHeaders:
    """Stands in for a channel while stubs are created, and adds headers to all their calls. A
    grpcio interceptor could do the same, but costs an extra task per call."""

    def __init__(self, channel: grpc.aio.Channel, headers: Callable[[], Headers]) -> None:
        self._channel = channel
        self._headers = headers

    def __getattr__(self, kind: str) -> Callable[..., Any]:
        """`kind` is a method of a channel, such as `unary_unary`."""

        def create(path: str, **options: Any) -> Callable[..., Any]:
            method = getattr(self._channel, kind)(path, **options)

            def call(*request: Any, metadata: Headers = (), **settings: Any) -> Any:
                return method(*request, metadata=(*metadata, *self._headers()), **settings)

            return call

        return create
