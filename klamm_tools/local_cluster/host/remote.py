"""The test's side of a call to the host.

    harness.run(nodes.kill, "broker-1")         runs nodes.kill(the harness, "broker-1") in the host
    fault = harness.keep(faults.refuse, …)      likewise, but the result stays in the host
    fault.read("hits")

This code must work no matter what a test has patched. It therefore uses no event loop, never sleeps
and reads no clock, relying only on system call timeouts. It uses `_socket` directly, because mocks,
pytest-socket and gevent all patch `socket`.
"""

import _socket
import asyncio
import os
import selectors
import socket
import struct
import sys
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from klamm.common.errors import CommandError
from klamm_tools.local_cluster.harness import OPERATION_TIMEOUT_S
from klamm_tools.local_cluster.host import messages
from klamm_tools.local_cluster.host.messages import SIZE, Call, Response

Target = TypeVar("Target", covariant=True)
Result = TypeVar("Result")
P = ParamSpec("P")

SOCKET_TIMEOUT = "timed out"
"""The text of the error that a socket raises after its timeout."""

__tracebackhide__ = True  # pytest omits this module from the traceback of a failed test.


class HostEndedError(CommandError):
    """The host has ended, and so have its clusters."""


class Link:
    """A host's control socket. This process's threads and forks can use it concurrently."""

    def __init__(self, control: _socket.socket, last_output: Callable[[], str] = str) -> None:
        """
        Args:
            control: The control socket, which the caller closes.
            last_output: Returns what the host has printed, for the error raised after it exits."""
        self._control = control
        self._last_output = last_output
        self._pid = os.getpid()
        self._released = deque[int]()

    def release(self, number: int) -> None:
        """Let the host forget an object. The next call tells the host."""
        self._released.append(number)

    def take_released(self) -> list[int]:
        """The numbers that were released since the last call. A fork has none, because its parent
        may still need the objects."""
        numbers = []
        with suppress(IndexError):
            while os.getpid() == self._pid:
                numbers.append(self._released.popleft())
        return numbers

    @contextmanager
    def connect(self) -> Iterator[_socket.socket]:
        """A connection for one call. If the call is still running after the block, it is cancelled.

        Raises:
            HostEndedError: The host has ended.
        """
        ours, theirs = _socket.socketpair()
        with closing(ours), closing(theirs):
            try:
                self._control.sendmsg([messages.NEW_CALL], [_ancillary_data(theirs)])
            except OSError:
                raise self._ended_error() from None
            if sys.platform != "darwin":  # macOS may discard a socket that is closed in transit.
                theirs.close()
            try:
                yield ours
            finally:
                _hang_up(ours)

    def exchange(self, connection: _socket.socket, call: Call, *, may_switch: bool = True) -> Any:
        """Send a call, and wait for its result. Raises what the function has raised. `may_switch`
        says whether other greenlets may run meanwhile.

        Raises:
            HostEndedError: The host has ended.
            TimeoutError: There is no response within `OPERATION_TIMEOUT_S`.
            TypeError: An argument cannot be sent to another process.
        """
        request = messages.encode(call)
        try:
            connection.settimeout(OPERATION_TIMEOUT_S)
            connection.sendall(request)
            if may_switch:
                _wait_for_response(connection)
            (size,) = SIZE.unpack(_receive(connection, SIZE.size))
            response: Response = messages.decode(_receive(connection, size))
        except TimeoutError as error:
            if error.args != (SOCKET_TIMEOUT,):
                raise  # It comes from one of the test's signal handlers.
            raise TimeoutError(
                f"timed out after {OPERATION_TIMEOUT_S:g} s waiting for the cluster's process to "
                f"finish {call.function.__name__}"
            ) from None
        except ConnectionError:
            raise self._ended_error() from None
        if response.error is not None:
            raise response.error
        return response.result

    def _ended_error(self) -> HostEndedError:
        return HostEndedError(
            f"The process that runs the cluster has ended. {self._last_output()}".strip()
        )


class Remote(Generic[Target]):
    """An object in the host, which keeps it for as long as this handle exists.

    A function that is run with the object must be defined in one of Klamm's modules, and may be a
    method of the object's class. All methods raise what the function raises, and the errors of
    `Link.exchange`. If the caller is interrupted or cancelled, the function is cancelled, too.
    """

    def __init__(self, link: Link, number: int) -> None:
        self._link = link
        self._number = number
        if number != messages.ROOT:
            weakref.finalize(self, link.release, number)

    def read(self, attribute: str) -> Any:
        """The value of one of the object's attributes. A signal handler can call this, too."""
        call = self._call(getattr, (attribute,), {})
        with self._link.connect() as connection:
            return self._link.exchange(connection, call, may_switch=False)

    def run(
        self,
        function: Callable[Concatenate[Target, P], Awaitable[Result]],
        /,
        *arguments: P.args,
        **keywords: P.kwargs,
    ) -> Result:
        """Run a function with the object as its first argument, and return its result."""
        result: Result = self._run_blocking(self._call(function, arguments, keywords))
        return result

    def keep(
        self,
        function: Callable[Concatenate[Target, P], Awaitable[Result]],
        /,
        *arguments: P.args,
        **keywords: P.kwargs,
    ) -> "Remote[Result]":
        """Like `run`, but the result stays in the host."""
        call = self._call(function, arguments, keywords, keeps_result=True)
        return Remote(self._link, self._run_blocking(call))

    async def run_async(
        self,
        function: Callable[Concatenate[Target, P], Awaitable[Result]],
        /,
        *arguments: P.args,
        **keywords: P.kwargs,
    ) -> Result:
        """`run` for a coroutine in any asyncio event loop."""
        result: Result = await self._await(self._call(function, arguments, keywords))
        return result

    async def keep_async(
        self,
        function: Callable[Concatenate[Target, P], Awaitable[Result]],
        /,
        *arguments: P.args,
        **keywords: P.kwargs,
    ) -> "Remote[Result]":
        """`keep` for a coroutine in any asyncio event loop."""
        call = self._call(function, arguments, keywords, keeps_result=True)
        return Remote(self._link, await self._await(call))

    def _call(
        self,
        function: Callable[..., Any],
        arguments: Sequence[object],
        keywords: Mapping[str, object],
        *,
        keeps_result: bool = False,
    ) -> Call:
        released = self._link.take_released()
        return Call(self._number, function, arguments, keywords, keeps_result, released)

    def _run_blocking(self, call: Call) -> Any:
        with self._link.connect() as connection:
            return self._link.exchange(connection, call)

    async def _await(self, call: Call) -> Any:
        """Wait in a thread, because the timers of the test's event loop may be frozen. Use a new
        thread, so that long calls do not use up the event loop's own."""
        require_asyncio()
        with self._link.connect() as connection:
            thread = ThreadPoolExecutor(1, "klamm")
            exchange = thread.submit(self._link.exchange, connection, call)
            try:
                return await asyncio.wrap_future(exchange)
            finally:
                _hang_up(connection)
                thread.shutdown(wait=not exchange.done())  # It must not use a closed socket.


def require_asyncio() -> None:
    """Check that the calling coroutine runs under asyncio.

    Raises:
        RuntimeError: It does not.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(
            "async_kafka and AsyncCluster require asyncio, and do not support trio. Under trio, "
            "call the methods of `kafka` with `trio.to_thread.run_sync`. With AnyIO, let the "
            'fixture `anyio_backend` return "asyncio".'
        ) from None


def _ancillary_data(passed: _socket.socket) -> tuple[int, int, bytes]:
    """The ancillary data that passes a socket to another process; see unix(7)."""
    return socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", passed.fileno())


def _wait_for_response(connection: _socket.socket) -> None:
    """Wait in a selector, which gevent replaces with one that lets other greenlets run.

    Raises:
        TimeoutError: There is no response within `OPERATION_TIMEOUT_S`.
    """
    with selectors.DefaultSelector() as selector:
        selector.register(connection, selectors.EVENT_READ)
        if not selector.select(OPERATION_TIMEOUT_S):
            raise TimeoutError(SOCKET_TIMEOUT)


def _receive(connection: _socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (chunk := connection.recv(min(size - len(data), messages.CHUNK_BYTES))):
            raise ConnectionResetError
        data += chunk
    return bytes(data)


def _hang_up(connection: _socket.socket) -> None:
    """End the call. Merely closing the socket would not wake a thread that is reading it, and would
    not reach the host while a fork has a copy."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
