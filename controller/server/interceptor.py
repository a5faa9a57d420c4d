"""Checks all calls of a server before their handlers run.

    call ─▶ first request ─▶ check ─▶ handler
                 │             ├ UNAVAILABLE: the caller is a broker of another cluster
                 │             ├ PERMISSION_DENIED
                 │             └ UNAUTHENTICATED
                 └ INVALID_ARGUMENT

A stream ends with UNAUTHENTICATED when its caller's token expires.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.common.rpc.status import BadRequestError, abort

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
    Context = grpc.aio.ServicerContext[Any, Any]

Check = Callable[[str, "Context", Any], Awaitable[float | None]]
"""Checks method, context and first request of a call. Returns for how many seconds the caller's
authentication is valid, or None if it does not expire. Raises ApiError if the call is not
allowed, and UnreachableError if it is meant for another server."""


async def _allow_all(_method: str, _context: "Context", _request: Any) -> None:
    pass


_EXPIRED = ApiError(
    ErrorCode.SASL_AUTHENTICATION_FAILED, "the token that opened the stream has expired"
)


class CallInterceptor(grpc.aio.ServerInterceptor):
    """Runs `check` before the handler of each call."""

    def __init__(self) -> None:
        self.check: Check = _allow_all
        """Decides whether a call is allowed. Set it before the server starts."""

    async def intercept_service(
        self,
        continuation: "Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]]",
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
        handler = await continuation(handler_call_details)
        if handler is None:
            return None  # UNIMPLEMENTED
        return _check(handler, partial(self.check, handler_call_details.method))


def _check(
    handler: "Handler", check: "Callable[[Context, Any], Awaitable[float | None]]"
) -> "Handler":
    """Wrap a handler so that `check` runs first. Only streaming responses have streaming
    requests."""
    handle: Any = handler.unary_unary or handler.unary_stream or handler.stream_stream
    deserialize = handler.request_deserializer or bytes

    def read(data: bytes) -> Any:
        """Parse a request, or return the DecodeError. If that was raised, grpc.aio would log it
        with a traceback, and respond with UNKNOWN."""
        try:
            return deserialize(data)
        except DecodeError as error:
            return error

    async def authorize(context: "Context", request: Any) -> float | None:
        try:
            return await check(context, await _valid(context, request))
        except (ApiError, UnreachableError) as error:
            await abort(context, error)

    async def respond(request: Any, context: "Context") -> Any:
        await authorize(context, request)
        return await _run(handle(request, context))

    async def stream(_: object, context: "Context") -> None:
        """Authorize and handle a call with a stream of responses, and one request or many."""
        if (first := await context.read()) is grpc.aio.EOF:
            return
        valid_s = await authorize(context, first)
        if valid_s is not None:
            # Otherwise the first response takes the headers along. If the timeout cancelled that
            # write, grpc.aio would send them again with the status, fail, and leave the call open.
            await context.send_initial_metadata(())
        request = _requests(first, context) if handler.request_streaming else first
        try:
            async with asyncio.timeout(valid_s) as end:
                await _run(_write_all(handle(request, context), context))
        except TimeoutError:
            if not end.expired():
                raise
            await abort(context, _EXPIRED)

    if handler.response_streaming:
        return grpc.stream_stream_rpc_method_handler(stream, read, handler.response_serializer)
    return grpc.unary_unary_rpc_method_handler(respond, read, handler.response_serializer)


async def _valid(context: "Context", request: Any) -> Any:
    if isinstance(request, DecodeError):
        await abort(context, BadRequestError({"request": f"is invalid: {request}"}))
    return request


async def _requests(first: Any, context: "Context") -> AsyncIterator[Any]:
    request = first
    while request is not grpc.aio.EOF:
        yield await _valid(context, request)
        request = await context.read()


async def _write_all(responses: Any, context: "Context") -> None:
    if inspect.isawaitable(responses):
        await responses  # The handler writes its responses itself.
        return
    async with aclosing(responses):
        async for response in responses:
            await context.write(response)


async def _run(handled: Awaitable[Any]) -> Any:
    """Await a handler. A MemoryError stops the whole process (klamm/common/node.py)."""
    try:
        return await handled
    except MemoryError as error:
        asyncio.get_running_loop().call_exception_handler({"exception": error})
        raise
