"""The gRPC server of a node, with the health and reflection services.

`grpc.health.v1` has a status for each service. It is NOT_SERVING until the owner of the service
changes it.
"""

import asyncio
from collections.abc import Callable

import grpc
import grpc.aio

from controller.server.interceptor import CallInterceptor
from controller.server.standard_services import HEALTH, Health, reflection_handlers
from klamm.common.errors import StartError
from klamm.config.listeners import format_address
from klamm.net import descriptors
from klamm.rpc.channel import CONNECTIONS_MAX, SERVER_OPTIONS, Options

STOP_GRACE_MS = 500
"""How long running calls may continue when the server stops."""

_CALL_COROUTINES = frozenset({"_schedule_rpc_coro", "_handle_exceptions"})
"""Names of the coroutines that grpc.aio runs for each call."""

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
        """Bind the port immediately, so that a conflict is detected before anything else starts.

        grpcio does not report why binding failed, and it succeeds if just one of a host name's
        addresses works. For a user-configured address, call `klamm.net.listening.check`
        first.

        Args:
            host: A local IP address or host name.
            port: The port, or 0 for any free port.
            credentials: The TLS credentials, or None for plaintext.
            more_options: gRPC options that extend or override SERVER_OPTIONS.

        Raises:
            StartError: The address cannot be used.
        """
        self.interceptor = CallInterceptor()
        self.connections_max = descriptors.connections_max(CONNECTIONS_MAX)
        self._server = grpc.aio.server(
            interceptors=(self.interceptor,),
            options=(
                *{**dict(SERVER_OPTIONS), **dict(more_options)}.items(),
                ("grpc.max_allowed_incoming_connections", self.connections_max),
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
        self._health = Health()
        self._services: list[str] = []

    def add(self, name: str, register: AddService) -> None:
        """Add a service, which starts out as NOT_SERVING. Call this before `start`."""
        register(self._server)
        self._services.append(name)

    async def start(self) -> None:
        reflection = reflection_handlers((HEALTH, *self._services))
        self._server.add_generic_rpc_handlers((self._health.handler(), *reflection))
        for name in ("", *self._services):
            await self.set_serving(name, serving=False)
        await self._server.start()

    async def set_serving(self, service: str, *, serving: bool) -> None:
        """Set the status of a service in `grpc.health.v1`; "" stands for the whole process."""
        self._health.set(service, serving=serving)

    async def stop(self, grace_ms: int = STOP_GRACE_MS) -> None:
        """Stop accepting calls, and cancel any that are still running after `grace_ms`."""
        self._health.end()
        await self._server.stop(grace_ms / 1_000)
        await _wait_for_handlers()


async def _wait_for_handlers() -> None:
    """Wait for the tasks of cancelled calls, because grpc.aio does not.

    Otherwise they are cancelled when the event loop closes, which logs misleading tracebacks.
    """
    tasks = [task for task in asyncio.all_tasks() if _coroutine_name(task) in _CALL_COROUTINES]
    if tasks:
        await asyncio.wait(tasks, timeout=STOP_GRACE_MS / 1_000)


def _coroutine_name(task: "asyncio.Task[object]") -> str:
    return str(getattr(task.get_coro(), "__name__", ""))
