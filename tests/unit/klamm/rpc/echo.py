"""A gRPC service with each kind of call. Requests and responses are bytes."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import grpc
import grpc.aio

from controller.server.grpc_server import GrpcServer
from controller.server.interceptor import Check

SERVICE = "test.Echo"


class Echo:
    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.left = asyncio.Event()
        self.waiting = 0
        """Calls that get no response until they are cancelled."""
        self.answered = 0
        """The number of responses to requests that were numbers."""

    async def one(self, request: bytes, context: Any) -> bytes:
        """Returns the request backwards. Some words cause errors, and a number is the size of the
        response."""
        match request:
            case b"abort":
                context.set_trailing_metadata((("why-bin", b"\x00\xff"), ("note", "so")))
                await context.abort(grpc.StatusCode.NOT_FOUND, "no % ünter")
            case b"bug":
                raise ZeroDivisionError
            case b"metadata":
                said = dict(context.invocation_metadata())
                return repr((said["plain"], said["raw-bin"])).encode()
            case _ if request.startswith(b"wait"):
                await self._hold()
            case _ if request.isdigit():
                self.answered += 1
                return bytes(int(request))
        return request[::-1]

    async def many(self, request: bytes, context: Any) -> AsyncIterator[bytes]:
        for number in range(int(request)):
            self.answered += 1
            yield b"%d" % number

    async def talk(self, requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    async def by_hand(self, request: bytes, context: Any) -> None:
        """As `many`, but writes the responses itself, like the health service."""
        async for data in self.many(request, context):
            await context.write(data)

    def register(self, server: grpc.aio.Server, service: str = SERVICE) -> None:
        handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
            "One": grpc.unary_unary_rpc_method_handler(self.one),
            "Many": grpc.unary_stream_rpc_method_handler(self.many),
            "Talk": grpc.stream_stream_rpc_method_handler(self.talk),
            "ByHand": grpc.unary_stream_rpc_method_handler(self.by_hand),
        }
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, handlers),))

    async def _hold(self) -> None:
        self.waiting += 1
        self.asked.set()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self.waiting -= 1
            self.left.set()


@contextlib.asynccontextmanager
async def serving(
    echo: Echo,
    *services: str,
    host: str = "127.0.0.1",
    credentials: grpc.ServerCredentials | None = None,
    check: Check | None = None,
) -> AsyncIterator[int]:
    """Returns the port. Further services can have the same methods."""
    server = GrpcServer(host, 0, credentials)
    if check is not None:
        server.interceptor.check = check
    for service in (SERVICE, *services):
        server.add(service, partial(echo.register, service=service))
    await server.start()
    try:
        yield server.port
    finally:
        await server.stop(grace_ms=0)


def path(name: str, service: str = SERVICE) -> str:
    return f"/{service}/{name}"
