"""What the gRPC server of a node offers in addition to its services."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2

from controller.server.grpc_server import GrpcServer
from klamm.common.errors import IndefiniteError, StartError, UnreachableError
from klamm.rpc.channel import open_channel
from klamm.rpc.status import from_call
from klamm.v1 import metadata_pb2
from klamm.v1.metadata_pb2_grpc import (
    MetadataServiceServicer,
    MetadataServiceStub,
    add_MetadataServiceServicer_to_server,
)
from tests.unit.klamm.rpc.echo import SERVICE, Echo, path
from tests.unit.klamm.rpc.raw_calls import unary_stream, unary_unary

DEADLINE_S = 20.0
BIG_BYTES = 12_000_000
METADATA = "klamm.v1.MetadataService"


class Servicer(MetadataServiceServicer):
    def __init__(self) -> None:
        self.asked = asyncio.Event()

    async def ListTopics(
        self, request: metadata_pb2.ListTopicsRequest, context: object
    ) -> metadata_pb2.ListTopicsResponse:
        self.asked.set()
        await asyncio.get_running_loop().create_future()
        raise AssertionError("never answers")

    async def Watch(
        self, request: metadata_pb2.WatchRequest, context: object
    ) -> AsyncIterator[metadata_pb2.WatchResponse]:
        yield metadata_pb2.WatchResponse(
            header=metadata_pb2.ResponseHeader(offset=request.from_offset)
        )


async def started(servicer: Servicer | None = None) -> GrpcServer:
    server = GrpcServer("127.0.0.1", 0)
    wanted = servicer or Servicer()  # type: ignore[abstract]  # the rest is UNIMPLEMENTED
    server.add(METADATA, lambda it: add_MetadataServiceServicer_to_server(wanted, it))
    await server.start()
    return server


async def serving_much() -> tuple[GrpcServer, asyncio.Event]:
    """A server that responds with BIG_BYTES, and an event that is set when it does."""
    answered = asyncio.Event()

    async def much(request: bytes, context: object) -> bytes:
        answered.set()
        return bytes(BIG_BYTES)

    handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(much)
    server = GrpcServer("127.0.0.1", 0)
    server.add(
        "test.Much",
        lambda it: it.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("test.Much", {"Much": handler}),)
        ),
    )
    await server.start()
    return server, answered


async def test_a_port_in_use_is_named() -> None:
    first = GrpcServer("127.0.0.1", 0)
    with pytest.raises(StartError, match=f"127.0.0.1:{first.port}.*in use"):
        GrpcServer("127.0.0.1", first.port)
    await first.stop(grace_ms=0)


async def test_each_service_has_its_own_health_which_is_not_serving_at_first() -> None:
    server = await started()
    statuses = health_pb2.HealthCheckResponse
    async with open_channel(f"127.0.0.1:{server.port}") as channel:
        stub: Any = health_pb2_grpc.HealthStub(channel)  # Its type has no methods.

        async def status(service: str) -> int:
            answer = await stub.Check(health_pb2.HealthCheckRequest(service=service))
            return int(answer.status)

        assert await status("") == statuses.NOT_SERVING
        assert await status(METADATA) == statuses.NOT_SERVING
        await server.set_serving(METADATA, serving=True)
        assert await status(METADATA) == statuses.SERVING
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await status("no.such.Service")
        assert caught.value.code() == grpc.StatusCode.NOT_FOUND
    await server.stop(grace_ms=0)


async def test_health_can_be_watched_until_the_server_stops() -> None:
    server = await started()
    statuses = health_pb2.HealthCheckResponse
    async with open_channel(f"127.0.0.1:{server.port}") as channel:
        stub: Any = health_pb2_grpc.HealthStub(channel)
        unknown = stub.Watch(health_pb2.HealthCheckRequest(service="no.such.Service"))
        assert (await unknown.read()).status == statuses.SERVICE_UNKNOWN
        watch = stub.Watch(health_pb2.HealthCheckRequest(service=METADATA))
        assert (await watch.read()).status == statuses.NOT_SERVING
        await server.set_serving("", serving=True)
        await server.set_serving(METADATA, serving=True)
        assert (await watch.read()).status == statuses.SERVING
        stopping = asyncio.create_task(server.stop())
        assert (await watch.read()).status == statuses.NOT_SERVING
    await stopping


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
async def test_reflection_lists_the_services(version: str) -> None:
    server = await started()
    async with open_channel(f"127.0.0.1:{server.port}") as channel:
        ask = channel.stream_stream(
            f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo",
            request_serializer=reflection_pb2.ServerReflectionRequest.SerializeToString,
            response_deserializer=reflection_pb2.ServerReflectionResponse.FromString,
        )
        call = ask()
        await call.write(reflection_pb2.ServerReflectionRequest(list_services=""))
        answer = await call.read()
        assert isinstance(answer, reflection_pb2.ServerReflectionResponse)
        names = {response.name for response in answer.list_services_response.service}
        assert {METADATA, "grpc.health.v1.Health"} <= names
        for symbol in (*names, f"{METADATA}.Watch", "google.rpc.ErrorInfo", "no.such.Service"):
            await call.write(reflection_pb2.ServerReflectionRequest(file_containing_symbol=symbol))
            answer = await call.read()
            assert isinstance(answer, reflection_pb2.ServerReflectionResponse)
            assert answer.HasField("error_response") == symbol.startswith("no."), symbol
        call.cancel()
    await server.stop(grace_ms=0)


@pytest.mark.parametrize("method", ["ListTopics", "Watch", "NoSuchMethod"])
async def test_invalid_bytes_return_an_error_of_the_caller(
    method: str, caplog: pytest.LogCaptureFixture
) -> None:
    server = await started()
    async with open_channel(f"127.0.0.1:{server.port}") as channel:
        call = unary_stream(channel, f"/{METADATA}/{method}")(b"\xff" * 40)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call.read()
        good = metadata_pb2.WatchRequest(from_offset=7).SerializeToString()
        answer = await unary_stream(channel, f"/{METADATA}/Watch")(good).read()
        assert isinstance(answer, bytes)
        assert metadata_pb2.WatchResponse.FromString(answer).header.offset == 7
    await server.stop(grace_ms=0)
    if method == "NoSuchMethod":
        assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
    else:
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert "request" in (caught.value.details() or "")
    assert caplog.records == []


async def test_a_running_call_may_finish_while_the_server_stops() -> None:
    may_respond = asyncio.Event()

    class Held(Servicer):
        async def ListTopics(
            self, request: metadata_pb2.ListTopicsRequest, context: object
        ) -> metadata_pb2.ListTopicsResponse:
            self.asked.set()
            await may_respond.wait()
            return metadata_pb2.ListTopicsResponse()

    servicer = Held()  # type: ignore[abstract]  # the rest is UNIMPLEMENTED
    server = await started(servicer)
    async with asyncio.timeout(DEADLINE_S), open_channel(f"127.0.0.1:{server.port}") as channel:
        call = MetadataServiceStub(channel).ListTopics(metadata_pb2.ListTopicsRequest())
        await servicer.asked.wait()
        stopping = asyncio.create_task(server.stop(grace_ms=round(DEADLINE_S * 1_000)))
        await channel.wait_for_state_change(grpc.ChannelConnectivity.READY)  # GOAWAY has arrived.
        with pytest.raises(grpc.aio.AioRpcError):
            await MetadataServiceStub(channel).Watch(metadata_pb2.WatchRequest()).read()
        may_respond.set()
        assert await call == metadata_pb2.ListTopicsResponse()
        await stopping


async def test_a_large_response_of_a_stopping_server_is_complete_or_indefinite() -> None:
    """gRPC closes the socket without waiting for the caller to read everything. The connection is
    then occasionally reset, which loses the end of the response (RFC 9112, section 9.6)."""
    server, answered = await serving_much()
    async with open_channel(f"127.0.0.1:{server.port}") as channel:
        call = asyncio.ensure_future(unary_unary(channel, "/test.Much/Much")(b""))
        await asyncio.wait_for(answered.wait(), DEADLINE_S)
        await server.stop(grace_ms=round(DEADLINE_S * 1_000))
        await asyncio.wait([call], timeout=DEADLINE_S)
        if isinstance(error := call.exception(), grpc.aio.AioRpcError):
            assert isinstance(from_call(error), IndefiniteError)
        else:
            assert len(call.result()) == BIG_BYTES


async def test_calls_without_a_handler_get_a_definite_error_when_the_server_stops() -> None:
    """grpc.aio takes calls from a queue, and drops them when it stops."""
    echo = Echo()
    server = GrpcServer("127.0.0.1", 0)
    server.add(SERVICE, echo.register)
    await server.start()
    with grpc.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        one: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path("One"))
        await asyncio.to_thread(one, b"connected", timeout=DEADLINE_S)
        calls = [one.future(b"5", timeout=DEADLINE_S) for _ in range(8)]
        await server.stop()
        errors: list[object] = [await asyncio.to_thread(call.exception) for call in calls]
    assert errors.count(None) == echo.answered
    failed = [from_call(_of_aio(error)) for error in errors if isinstance(error, grpc.Call)]
    assert any(isinstance(error, UnreachableError) for error in failed)


def _of_aio(error: grpc.Call) -> grpc.aio.AioRpcError:
    nothing = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(error.code(), nothing, nothing, details=error.details())


async def test_stopping_does_not_wait_for_a_caller_that_reads_nothing() -> None:
    server, answered = await serving_much()
    async with open_channel(f"127.0.0.1:{server.port}") as channel:
        call = unary_stream(channel, "/test.Much/Much")(b"")  # Reads only on request.
        await asyncio.wait_for(answered.wait(), DEADLINE_S)
        await asyncio.wait_for(server.stop(grace_ms=20), DEADLINE_S)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await asyncio.wait_for(call.read(), DEADLINE_S)
        assert isinstance(from_call(caught.value), IndefiniteError)


def test_a_call_that_is_cancelled_by_the_end_of_the_server_is_not_logged(
    caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    """In a separate event loop, because messages are logged when the loop ends."""

    async def serve_and_end() -> None:
        servicer = Servicer()  # type: ignore[abstract]  # the rest is UNIMPLEMENTED
        server = await started(servicer)
        stub = MetadataServiceStub(open_channel(f"127.0.0.1:{server.port}"))
        call = asyncio.ensure_future(stub.ListTopics(metadata_pb2.ListTopicsRequest()))
        await servicer.asked.wait()
        call.add_done_callback(lambda it: it.cancelled() or it.exception())
        await server.stop(grace_ms=0)

    asyncio.run(serve_and_end())
    assert caplog.records == []
    assert "Traceback" not in capfd.readouterr().err


async def test_a_lack_of_memory_in_a_call_reaches_the_event_loop() -> None:
    """The process must end, instead of returning an error to the caller."""

    class Poor(Servicer):
        async def ListTopics(
            self, request: metadata_pb2.ListTopicsRequest, context: object
        ) -> metadata_pb2.ListTopicsResponse:
            raise MemoryError

    server = await started(Poor())  # type: ignore[abstract]  # the rest is UNIMPLEMENTED
    told: asyncio.Future[object] = asyncio.get_running_loop().create_future()

    def tell(_: object, context: dict[str, object]) -> None:
        if not told.done():
            told.set_result(context["exception"])

    asyncio.get_running_loop().set_exception_handler(tell)
    channel = open_channel(f"127.0.0.1:{server.port}")
    call = MetadataServiceStub(channel).ListTopics(metadata_pb2.ListTopicsRequest())
    async with asyncio.timeout(DEADLINE_S):
        assert isinstance(await told, MemoryError)
    call.cancel()
    await channel.close()
    await server.stop(grace_ms=0)
