"""The host's side of a call: runs the function, and responds with its result or its error."""

import asyncio
import inspect
import socket
import traceback
from contextlib import closing, suppress
from itertools import count

from klamm.common.errors import KlammError
from klamm_tools.local_cluster.host import error_messages, messages
from klamm_tools.local_cluster.host.messages import SIZE, Call, Response

CANCEL_TIMEOUT_S = 5.0
"""How long the server waits for cancelled calls when it shuts down."""


class Server:
    """Serves the calls that arrive on a control socket, and holds the objects that they refer
    to."""

    def __init__(self, control: socket.socket, root: object) -> None:
        """
        Args:
            control: The control socket, which `serve` closes.
            root: The object with the number `ROOT`.
        """
        self._control = control
        self._objects = {messages.ROOT: root}
        self._numbers = count(messages.ROOT + 1)
        self._calls: set[asyncio.Task[None]] = set()
        self._closed = asyncio.Event()

    async def serve(self) -> None:
        """Serve calls until the other end of the control socket is closed, or until this coroutine
        is cancelled. Then cancel the calls that are still running."""
        loop = asyncio.get_running_loop()
        with self._control:
            loop.add_reader(self._control, self._accept)
            try:
                await self._closed.wait()
            finally:
                loop.remove_reader(self._control)
                for task in self._calls:
                    task.cancel()
                if self._calls:
                    await asyncio.wait(self._calls, timeout=CANCEL_TIMEOUT_S)

    def _accept(self) -> None:
        data, files, _, _ = socket.recv_fds(self._control, len(messages.NEW_CALL), 1)
        if not data:
            self._closed.set()
        for file in files:
            task = asyncio.create_task(self._serve_call(socket.socket(fileno=file)), name="call")
            self._calls.add(task)
            task.add_done_callback(self._calls.discard)

    async def _serve_call(self, connection: socket.socket) -> None:
        reader, writer = await asyncio.open_unix_connection(sock=connection)
        # After these errors, the caller was interrupted.
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            (size,) = SIZE.unpack(await reader.readexactly(SIZE.size))
            request = await reader.readexactly(size)
            responding = asyncio.create_task(self._respond(request, writer), name="operation")
            try:
                await reader.read()  # Until the caller has its response, or gives up.
            finally:
                writer.close()
                responding.cancel()  # An interrupted reset would delete the next test's topics.
                await asyncio.wait([responding])

    async def _respond(self, request: bytes, writer: asyncio.StreamWriter) -> None:
        try:
            response = messages.encode(Response(await self._run(messages.decode(request))))
        except (Exception, asyncio.CancelledError) as error:
            # gRPC also cancels a task whose channel is closed. Then the caller is still waiting.
            response = _encode_error(error)
        if not writer.is_closing():
            writer.write(response)

    async def _run(self, call: Call) -> object:
        for number in call.released:
            del self._objects[number]
        try:
            result = call.function(self._objects[call.target], *call.arguments, **call.keywords)
            if inspect.isawaitable(result):
                result = await result
        except TimeoutError as error:
            if str(error):
                raise
            raise TimeoutError(f"a step of {call.function.__name__} timed out") from error
        if not call.keeps_result:
            return result
        number = next(self._numbers)
        self._objects[number] = result
        return number


def _encode_error(error: BaseException) -> bytes:
    """Build a response with this error. An error that Klamm does not document includes its
    traceback, and becomes a RuntimeError unless it is one of Python's own."""
    trace = f"In the cluster's process:\n{''.join(traceback.format_exception(error))}"
    if not isinstance(error, KlammError | TimeoutError | ValueError):
        error.add_note(trace)
    elif len(error.args) == 1 and isinstance(error.args[0], str):
        error.args = (error_messages.for_tests(error.args[0]),)
    if isinstance(error, KlammError) or type(error).__module__ == "builtins":
        with suppress(TypeError):
            return messages.encode(Response(error=error))
    return messages.encode(Response(error=RuntimeError(trace)))
