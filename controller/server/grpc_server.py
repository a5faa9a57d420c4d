"""The gRPC server of a node, with the health and reflection services.

`grpc.health.v1` has a status for each service. It is NOT_SERVING until the owner of the service
changes it. Reflection is available as v1 and v1alpha, which have the same messages
(https://github.com/grpc/grpc-proto/blob/master/grpc/reflection/v1/reflection.proto).
"""

import asyncio
from collections.abc import Callable, Sequence

import grpc
import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from controller.server.interceptor import CallInterceptor
from klamm.common.config.listeners import format_address
from klamm.common.errors import StartError
from klamm.common.net import descriptors
from klamm.common.rpc.channel import CONNECTIONS_MAX, SERVER_OPTIONS, Options

STOP_GRACE_MS = 500
"""Running calls are cancelled after this time."""

_CALL_COROUTINES = frozenset({"_schedule_rpc_coro", "_handle_exceptions"})
"""Names of the coroutines that grpc.aio runs for each call."""

_REFLECTION = "grpc.reflection.v1.ServerReflection"

AddService = Callable[[grpc.aio.Server], None]


class GrpcServer:
    """A gRPC server. Add services, then call `start`."""

    def __init__(
        self,
        host: str,
        port: int,
        credentials: grpc.ServerCredentials | None = None,
        more_options: Options = (),
    ) -> None:
        """Open the port at once, so that a port in use is known before anything else starts.

        grpcio does not report why it cannot open a port. If a name has several addresses, one that
        works is enough for it. So call `klamm.common.net.listening.check` first if a user has
        configured the address.

        Args:
            host: A local address, or a name of one.
            port: 0 stands for any free port.
            credentials: For TLS; None stands for plain text.
            more_options: They replace those of SERVER_OPTIONS with the same names.

        Raises:
            StartError: The address cannot be used.
        """
        self.interceptor = CallInterceptor()
        connections_max = descriptors.connections_max(CONNECTIONS_MAX)
        self._server = grpc.aio.server(
            interceptors=(self.interceptor,),
            options=(
                *{**dict(SERVER_OPTIONS), **dict(more_options)}.items(),
                ("grpc.max_allowed_incoming_connections", connections_max),
            ),
        )
        address = format_address(host, port)
        try:
            if credentials is None:
                self.port = self._server.add_insecure_port(address)
            else:
                self.port = self._server.add_secure_port(address, credentials)
        except RuntimeError as error:
            raise StartError(f"Cannot listen on {address}: the port is in use.") from error
        self._health = health.aio.HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        self._services: list[str] = [health.SERVICE_NAME]

    def add(self, name: str, register: AddService) -> None:
        """Add a service before `start`. Its health status is NOT_SERVING."""
        register(self._server)
        self._services.append(name)

    async def start(self) -> None:
        _add_reflection(self._server, self._services)
        for name in ("", *self._services[1:]):
            await self.set_serving(name, serving=False)
        await self._server.start()

    async def set_serving(self, service: str, *, serving: bool) -> None:
        """Set the status of a service in `grpc.health.v1`; "" stands for the whole process."""
        answer = health_pb2.HealthCheckResponse
        await self._health.set(service, answer.SERVING if serving else answer.NOT_SERVING)

    async def stop(self, grace_ms: int = STOP_GRACE_MS) -> None:
        """Refuse new calls, and cancel running ones after `grace_ms`."""
        await self._health.enter_graceful_shutdown()
        await self._server.stop(grace_ms / 1_000)
        await _wait_for_handlers()


async def _wait_for_handlers() -> None:
    """Wait for the tasks of cancelled calls, because grpc.aio does not.

    Otherwise the end of the event loop cancels them, and they are logged with a traceback, as if
    there were a bug.
    """
    tasks = [task for task in asyncio.all_tasks() if _coroutine_name(task) in _CALL_COROUTINES]
    if tasks:
        await asyncio.wait(tasks, timeout=STOP_GRACE_MS / 1_000)


def _coroutine_name(task: "asyncio.Task[object]") -> str:
    return str(getattr(task.get_coro(), "__name__", ""))


def _add_reflection(server: grpc.aio.Server, services: Sequence[str]) -> None:
    from grpc_reflection.v1alpha import reflection, reflection_pb2

    names = (*services, _REFLECTION, reflection.SERVICE_NAME)
    servicer = reflection.aio.ReflectionServicer(names)
    reflection.enable_server_reflection(names, server)
    handler = grpc.stream_stream_rpc_method_handler(
        servicer.ServerReflectionInfo,
        request_deserializer=reflection_pb2.ServerReflectionRequest.FromString,
        response_serializer=reflection_pb2.ServerReflectionResponse.SerializeToString,
    )
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(_REFLECTION, {"ServerReflectionInfo": handler}),)
    )
