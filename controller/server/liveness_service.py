"""LivenessService: nodes connect to a port where the controller sends frequent pings.

gRPC's ping settings apply to a whole server, so this port needs a separate server. See
`klamm/rpc/liveness.py`.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from controller.active.controller import ActiveController
from klamm.common.ids import NodeId, Offset
from klamm.v1 import controller_pb2 as pb
from klamm.v1.controller_pb2_grpc import LivenessServiceServicer

if TYPE_CHECKING:
    import grpc.aio

    Context = grpc.aio.ServicerContext[Any, Any]

NAME = "klamm.v1.LivenessService"

REGISTRATION_WAIT_MS = 5_000
"""How long a standby waits to replay the calling broker's registration."""


class LivenessService(LivenessServiceServicer):
    def __init__(self, controller: ActiveController, port: int) -> None:
        self._controller = controller
        self._port = port
        self._incarnation_id = uuid4()

    async def Locate(self, request: pb.LocateRequest, context: "Context") -> pb.LocateResponse:
        return pb.LocateResponse(port=self._port, incarnation_id=self._incarnation_id.bytes)

    async def Hold(
        self, request: pb.HoldRequest, context: "Context"
    ) -> AsyncIterator[pb.HoldResponse]:
        """Respond once, and keep the stream open until its connection closes.

        The stream ends without a response if the broker is not registered with this epoch.
        """
        metadata = self._controller.metadata
        await metadata.wait_applied(Offset(request.broker_epoch + 1), REGISTRATION_WAIT_MS)
        broker = metadata.image.brokers.get(NodeId(request.broker_id))
        if broker is not None and broker.broker_epoch == request.broker_epoch:
            with self._controller.responding_to_pings(broker):
                yield pb.HoldResponse()
                await asyncio.get_running_loop().create_future()
