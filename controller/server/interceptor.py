"""Authorizes every gRPC call before its handler runs.

    call ─▶ first request ─▶ check ─▶ handler
                 │             ├ UNAVAILABLE: the caller is a broker of another cluster, or the
                 │             │   controller's ACLs are missing or out of date
                 │             ├ FAILED_PRECONDITION: a client names another cluster
                 │             ├ PERMISSION_DENIED
                 │             └ UNAUTHENTICATED
                 └ INVALID_ARGUMENT

A stream ends with UNAUTHENTICATED when its caller's token expires, and with PERMISSION_DENIED when
the caller's permission is revoked.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from controller.active import caller_rights
from klamm.common.errors import ApiError, ErrorCode, KlammError, UnreachableError, WrongClusterError
from klamm.rpc.status import BadRequestError, abort

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
    Context = grpc.aio.ServicerContext[Any, Any]

RENEW_S = 1.0
"""How often a stream is reauthorized, in addition to before each request and response."""


class Permit(NamedTuple):
    """The terms on which an authorized call may continue."""

    valid_s: float | None = None
    """Seconds until a stream's authentication expires, or None if it never does."""
    renew: Callable[[], Awaitable[None]] | None = None
    """Reauthorizes a stream, raising the same errors as a `Check`. None if it cannot be revoked."""
    on_end: Callable[[], object] = lambda: None
    """Called when a stream has ended."""
    check_rights: caller_rights.CheckRights | None = None
    """Reauthorizes a unary call against the metadata that it uses. None if it cannot be revoked."""


Check = Callable[[str, "Context", Any], Awaitable[Permit | None]]
"""A function that authorizes a call, given its method, context and first request. It returns a
`Permit`, or None for unlimited access. It raises ApiError to deny the call, BadRequestError if the
request is too large to check, and UnreachableError or WrongClusterError if the caller should try
another server."""


def user_agent(context: "Context") -> str:
    """The first word of the caller's user agent."""
    return str(dict(context.invocation_metadata() or ()).get("user-agent")).partition(" ")[0]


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
        return _with_check(handler, partial(self.check, handler_call_details.method))


def _with_check(
    handler: "Handler", check: "Callable[[Context, Any], Awaitable[Permit | None]]"
) -> "Handler":
    """Wrap a handler so that `check` runs first. Client-only streaming is not supported."""
    handle: Any = handler.unary_unary or handler.unary_stream or handler.stream_stream
    deserialize = handler.request_deserializer or bytes

    def read(data: bytes) -> Any:
        """Parse a request, returning any DecodeError instead of raising it.

        If it were raised, grpc.aio would log a traceback and respond with UNKNOWN.
        """
        try:
            return deserialize(data)
        except DecodeError as error:
            return error

    async def authorize(context: "Context", request: Any) -> Permit:
        try:
            return await check(context, await _valid(context, request)) or Permit()
        except (ApiError, BadRequestError, UnreachableError, WrongClusterError) as error:
            await abort(context, error)

    async def respond(request: Any, context: "Context") -> Any:
        permit = await authorize(context, request)
        with caller_rights.checked_by(permit.check_rights):
            return await _run(handle(request, context))

    async def stream(_: object, context: "Context") -> None:
        """Authorize and handle a server-streaming or bidirectional call."""
        if (first := await context.read()) is grpc.aio.EOF:
            return
        permit = await authorize(context, first)
        try:
            guarded_stream = _Stream(context, permit)
            request = guarded_stream.requests(first) if handler.request_streaming else first
            await guarded_stream.send(handle(request, context))
        finally:
            permit.on_end()

    if handler.response_streaming:
        return grpc.stream_stream_rpc_method_handler(stream, read, handler.response_serializer)
    return grpc.unary_unary_rpc_method_handler(respond, read, handler.response_serializer)


async def _valid(context: "Context", request: Any) -> Any:
    if isinstance(request, DecodeError):
        await abort(context, BadRequestError({"request": f"is invalid: {request}"}))
    return request


class _Stream:
    """Relays a stream's messages for as long as its permit is valid."""

    def __init__(self, context: "Context", permit: Permit) -> None:
        self._context = context
        self._permit = permit
        self._end = asyncio.timeout(permit.valid_s)
        """Cancels the handler when the permit expires or is revoked."""
        self._refusal: KlammError = _EXPIRED
        """The error to report if `_end` cancels the handler."""

    async def requests(self, first: Any) -> AsyncIterator[Any]:
        """Yield the caller's requests to the handler, starting with `first`."""
        await self._renew()  # The ACLs may have changed while the headers were sent.
        yield first
        while (request := await self._context.read()) is not grpc.aio.EOF:
            await self._renew()
            yield await _valid(self._context, request)

    async def send(self, responses: Any) -> None:
        """Send the handler's responses, and abort the call if its permit expires or is revoked."""
        permit = self._permit
        if permit.valid_s is not None or permit.renew is not None:
            # Send the headers now rather than with the first response. If the timeout cancelled
            # that write, grpc.aio would try to send them again with the status, fail, and leave the
            # call open.
            await self._context.send_initial_metadata(())
        try:
            async with self._end:
                renewing = asyncio.create_task(self._keep_renewing()) if permit.renew else None
                try:
                    await _run(self._write_all(responses))
                finally:
                    if renewing is not None:
                        renewing.cancel()
        except TimeoutError:
            if not self._end.expired():
                raise
            await abort(self._context, self._refusal)

    async def _write_all(self, responses: Any) -> None:
        if inspect.isawaitable(responses):
            await responses  # The handler writes its responses itself.
            return
        async with aclosing(responses):
            async for response in responses:
                await self._renew()
                await self._context.write(response)

    async def _keep_renewing(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            await self._renew()

    async def _renew(self) -> None:
        """Reauthorize the call. If that fails, cancel the handler instead of returning."""
        if self._permit.renew is None:
            return
        try:
            await self._permit.renew()
        except (ApiError, UnreachableError) as error:
            if not self._end.expired():
                self._refusal = error
                self._end.reschedule(0)
            await asyncio.get_running_loop().create_future()


async def _run(handling: Awaitable[Any]) -> Any:
    """Await a handler. A MemoryError stops the whole process (klamm/node.py)."""
    try:
        return await handling
    except MemoryError as error:
        asyncio.get_running_loop().call_exception_handler({"exception": error})
        raise
