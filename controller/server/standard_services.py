"""The services that gRPC's tools expect of any server: health checks and reflection.

`proto/standard` defines their messages and links to their specifications.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Any

import grpc
import grpc.aio
from google.protobuf import descriptor_pool
from google.protobuf.descriptor import FileDescriptor

from klamm.rpc.standard_messages import POOL, message_class

HEALTH = "grpc.health.v1.Health"
REFLECTION = ("grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection")

_HealthRequest = message_class("grpc.health.v1.HealthCheckRequest")
_HealthResponse = message_class("grpc.health.v1.HealthCheckResponse")
_ReflectionRequest = message_class("grpc.reflection.v1.ServerReflectionRequest")
_ReflectionResponse = message_class("grpc.reflection.v1.ServerReflectionResponse")


class Health:
    """The health service, which says whether each service is ready; "" is the whole process."""

    def __init__(self) -> None:
        self._statuses: dict[str, int] = {}
        self._changed = asyncio.Event()
        self._has_ended = False

    def set(self, service: str, *, serving: bool) -> None:
        is_ready = serving and not self._has_ended
        self._statuses[service] = (
            _HealthResponse.SERVING if is_ready else _HealthResponse.NOT_SERVING
        )
        self._changed.set()
        self._changed = asyncio.Event()

    def end(self) -> None:
        """Permanently report all services as not ready."""
        self._has_ended = True
        for service in self._statuses:
            self.set(service, serving=False)

    def handler(self) -> grpc.GenericRpcHandler:
        codec = (_HealthRequest.FromString, _HealthResponse.SerializeToString)
        methods = {
            "Check": grpc.unary_unary_rpc_method_handler(self._check, *codec),
            "Watch": grpc.unary_stream_rpc_method_handler(self._watch, *codec),
        }
        return grpc.method_handlers_generic_handler(HEALTH, methods)

    async def _check(self, request: Any, context: "grpc.aio.ServicerContext[Any, Any]") -> Any:
        if request.service not in self._statuses:
            await context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
        return _HealthResponse(status=self._statuses[request.service])

    async def _watch(self, request: Any, _: object) -> AsyncIterator[Any]:
        sent = None
        while True:
            status = self._statuses.get(request.service, _HealthResponse.SERVICE_UNKNOWN)
            if status == sent:
                await self._changed.wait()
            else:
                sent = status
                yield _HealthResponse(status=status)


def reflection_handlers(services: Sequence[str]) -> list[grpc.GenericRpcHandler]:
    """Return reflection handlers that describe `services` and the reflection service itself."""

    async def respond(requests: AsyncIterator[Any], _: object) -> AsyncIterator[Any]:
        async for request in requests:
            yield _reflect(request, sorted((*services, *REFLECTION)))

    method = grpc.stream_stream_rpc_method_handler(
        respond, _ReflectionRequest.FromString, _ReflectionResponse.SerializeToString
    )
    methods = {"ServerReflectionInfo": method}
    return [grpc.method_handlers_generic_handler(name, methods) for name in REFLECTION]


def _reflect(request: Any, services: Sequence[str]) -> Any:
    response = _ReflectionResponse(valid_host=request.host, original_request=request)
    if request.HasField("list_services"):
        for name in services:
            response.list_services_response.service.add(name=name)
    elif file := _file_of(request):
        compiled = (one.serialized_pb for one in _with_imports(file).values())
        response.file_descriptor_response.file_descriptor_proto.extend(compiled)
    else:
        code, message = grpc.StatusCode.NOT_FOUND.value
        response.error_response.error_code = code
        response.error_response.error_message = message
    return response


def _file_of(request: Any) -> FileDescriptor | None:
    """Find the proto file that a reflection request asks for, by file name or by symbol."""
    symbol = request.file_containing_symbol
    pools: tuple[Any, ...] = (POOL, descriptor_pool.Default())
    for pool in pools:
        for find, name in (
            (pool.FindFileByName, request.file_by_filename),
            (pool.FindFileContainingSymbol, symbol),
            # Pools do not index methods, so also look up the method's service.
            (pool.FindFileContainingSymbol, symbol.rpartition(".")[0]),
        ):
            with suppress(KeyError):
                found: FileDescriptor = find(name)
                return found
    return None


def _with_imports(file: FileDescriptor) -> dict[str, FileDescriptor]:
    """Return a proto file and its transitive imports, keyed by file name."""
    files = {file.name: file}
    for imported in file.dependencies:
        files |= _with_imports(imported)
    return files
