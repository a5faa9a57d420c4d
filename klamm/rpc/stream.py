"""The client's end of a bidirectional stream, which raises a KlammError when it fails."""

import asyncio
from collections.abc import Awaitable
from typing import Generic, Protocol, TypeVar

import grpc.aio

from klamm.rpc.status import ConnectionLostError, from_call

Req = TypeVar("Req")
Res = TypeVar("Res")
Req_contra = TypeVar("Req_contra", contravariant=True)


class Call(Protocol[Req_contra]):
    """The methods of `grpc.aio.StreamStreamCall` that are used here."""

    def write(self, request: Req_contra, /) -> Awaitable[None]: ...
    def read(self) -> Awaitable[object]: ...
    def cancel(self) -> bool: ...


class MessageStream(Generic[Req, Res]):
    """The client's end of a stream. Only one task may send and only one may receive at a time."""

    def __init__(self, call: Call[Req], address: str) -> None:
        self._call = call
        self.address = address
        """`host:port` of the server."""

    async def send(self, request: Req) -> None:
        """Send a request. The server may not have read it yet when this returns.

        Raises:
            ConnectionLostError: The connection was lost.
            KlammError: The server ended the stream with this error.
        """
        try:
            await self._call.write(request)
        except grpc.aio.AioRpcError as error:
            raise from_call(error) from None
        except asyncio.InvalidStateError as error:
            await self._raise_final_error(error)

    async def receive(self) -> Res:
        """The next response.

        Raises:
            ConnectionLostError: The connection was lost.
            KlammError: The server ended the stream with this error.
        """
        try:
            response = await self._call.read()
        except grpc.aio.AioRpcError as error:
            raise from_call(error) from None
        except asyncio.InvalidStateError as error:
            raise ConnectionLostError(f"the stream to {self.address} is closed") from error
        if response is grpc.aio.EOF:
            raise ConnectionLostError(f"{self.address} closed the stream")
        return response  # type: ignore[return-value]

    def close(self) -> None:
        """Cancel the stream at both ends. Idempotent."""
        self._call.cancel()

    async def _raise_final_error(self, error: asyncio.InvalidStateError) -> None:
        """Raise the error with which the stream has ended; only reading reports it."""
        await self.receive()
        raise ConnectionLostError(f"the stream to {self.address} is closed") from error
