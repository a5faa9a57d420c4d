"""A whole controller, as `controller/app.py` builds it, with simulated time, disk and sockets.

It is the only voter, and whatever it connects to refuses the connection. Calls reach it as bytes,
in the place where grpc.aio would hand them over.
"""

import asyncio
import logging
import socket
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, NoReturn, TypeVar, cast
from unittest.mock import patch
from uuid import UUID

import grpc
import grpc.aio

from controller import app
from controller.server import connection_count, gauges
from klamm import node
from klamm.config.controller import ControllerConfig
from klamm.directory import DataDirectory
from klamm.metadata import snapshot
from klamm.metadata.codec import from_proto, to_proto
from klamm.metadata.delta import replay
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.net import dns_watch
from klamm.net.health import HealthServer
from klamm.rpc.liveness import LEASE_MS
from tests.sim.disk import SimFiles
from tests.sim.driver.network import Network
from tests.sim.driver.transport import SimulatedTransport
from tests.sim.loop import SimulatedLoop

T = TypeVar("T")

CLUSTER_ID = "fuzzed"
NODE_ID = 100
HOST = "127.0.0.1"
"""The address from which calls come by default."""
DIRECTORY = Path("/metadata")
DIRECTORY_ID = UUID(int=NODE_ID)
CALL_S = 2 * LEASE_MS / 1_000
"""After this simulated time, the caller cancels a call. A decision may wait for a lease."""

CONFIG = ControllerConfig.for_tests(
    node_id=str(NODE_ID),
    cluster_id=CLUSTER_ID,
    listeners="CONTROLLER://127.0.0.1:9093",
    controller_quorum_voters=f"{NODE_ID}@127.0.0.1:9093",
    metadata_log_dir=str(DIRECTORY),
    authorizer_class_name="org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    allow_everyone_if_no_acl_found="true",
)


class Call:
    """The server's context of one call. Afterwards, it has what the caller has received."""

    def __init__(self, handler: Any, requests: Sequence[bytes], host: str) -> None:
        self.responses: list[bytes] = []
        self.code = grpc.StatusCode.OK
        self._handler = handler
        self._host = host
        self._requests = deque(requests)

    async def run(self) -> None:
        with suppress(grpc.aio.AbortError):
            if self._handler.response_streaming:
                await self._handler.stream_stream(None, self)
            else:
                await self.write(await self._handler.unary_unary(await self.read(), self))

    async def read(self) -> Any:
        if not self._requests:
            return grpc.aio.EOF
        return self._handler.request_deserializer(self._requests.popleft())

    async def write(self, response: Any) -> None:
        self.responses.append(self._handler.response_serializer(response))

    async def abort(self, code: grpc.StatusCode, details: str, _: object = ()) -> NoReturn:
        assert code is not grpc.StatusCode.INTERNAL, details
        self.code = code
        raise grpc.aio.AbortError

    async def send_initial_metadata(self, _: object) -> None:
        pass

    def invocation_metadata(self) -> tuple[()]:
        return ()

    def auth_context(self) -> dict[str, list[bytes]]:
        return {}

    def peer(self) -> str:
        return f"ipv4:{self._host}:4711"


class Server:
    """Stands for `grpc.aio.Server`."""

    def __init__(self, interceptors: Sequence[Any], options: object) -> None:
        (self._interceptor,) = interceptors
        self._services: list[grpc.GenericRpcHandler] = []

    def add_insecure_port(self, address: str) -> int:
        return 9093

    def add_generic_rpc_handlers(self, services: Sequence[grpc.GenericRpcHandler]) -> None:
        self._services += services

    async def start(self) -> None:
        pass

    async def handler(self, path: str) -> Any:
        async def find(details: Any) -> Any:
            (found,) = filter(None, (service.service(details) for service in self._services))
            return found

        return await self._interceptor.intercept_service(find, SimpleNamespace(method=path))


class WholeController:
    """Use it through `run`."""

    def __init__(self, files: SimFiles) -> None:
        directory = SimpleNamespace(directory_id=DIRECTORY_ID, initial_users=(), path=DIRECTORY)
        files.make_directory(DIRECTORY)
        self._app = app.Controller(CONFIG, cast("DataDirectory", directory))

    @property
    def image(self) -> MetadataImage:
        return self._app._active.metadata.image

    @property
    def is_ready(self) -> bool:
        return not self._app._not_ready()

    def metrics(self) -> list[str]:
        """Return the lines of the metrics page."""
        return self._app._gauges.page()().decode().splitlines()

    async def start(self) -> None:
        await self._app.start()
        while not self.is_ready or not self._app._active.metadata.active:
            self._check_tasks()
            await asyncio.sleep(0.01)

    async def call(self, method: Any, *requests: bytes, host: str = HOST) -> Call:
        """Make the call with this descriptor. Raises whatever its handler raises."""
        server = cast("Server", self._app._server._server)
        call = Call(await server.handler(path_of(method)), requests, host)
        running = asyncio.create_task(call.run())
        await asyncio.wait((running,), timeout=CALL_S)
        if not running.cancel():
            running.result()
        return call

    async def write_snapshot(self) -> None:
        await self._app._snapshots.write()

    def check(self) -> None:
        """Check that the controller still runs, and that other nodes would have its metadata."""
        self._check_tasks()
        image = self.image
        end = image.provenance.offset
        loader = MetadataLoader()
        while loader.end.offset < end:
            loader.load(self._app._quorum.read_committed(loader.end.offset, 1 << 20), end)
        assert loader.image == image, "a standby would replay the log to another image"
        stored = tuple(from_proto(to_proto(record)) for record in snapshot.records(image))
        assert replay(EMPTY, stored, image.provenance) == image, "a snapshot would differ"

    def _check_tasks(self) -> None:
        for task in self._app.tasks:
            assert not task.done(), f"the task {task.get_name()} has ended: {task.result()}"


def path_of(method: Any) -> str:
    return f"/{method.containing_service.full_name}/{method.name}"


def run(files: SimFiles, use: Callable[[WholeController], Awaitable[T]]) -> T:
    """Start a controller on this disk, and call `use` once it is active. Always the same run.

    Raises:
        Exception: Something has failed in the controller, or it has logged an exception.
    """
    loop = SimulatedLoop(Random(0))
    errors: list[BaseException] = []
    loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))

    async def main() -> T:
        controller = WholeController(files)
        await controller.start()
        result = await use(controller)
        await asyncio.sleep(0.02)  # For the work that follows a decision, such as a failover.
        controller.check()
        errors.extend(filter(None, map(_bug_of, loop._kept)))
        return result

    with _simulated(loop, files, errors.append), _logged_exceptions(errors.append):
        result = loop.run_world(main())
    if errors:
        raise errors[0]
    return result


def _bug_of(task: asyncio.Task[Any]) -> BaseException | None:
    """The exception of a task that nobody has awaited."""
    return task.exception() if task._log_traceback else None


class _Unreachable(SimulatedTransport):
    def open_channel(self, address: str) -> grpc.aio.Channel:
        return super().open_channel("host0")


@contextmanager
def _simulated(
    loop: SimulatedLoop, files: SimFiles, found: Callable[[BaseException], None]
) -> Iterator[None]:
    def now_ms() -> int:
        return int(loop.time() * 1_000)

    async def nothing(*_: object) -> None:
        pass

    async def forever(*_: object) -> None:
        await loop.create_future()

    async def refuse(_: object, host: str, port: int) -> None:
        socket.inet_pton(socket.AF_INET, host)  # As asyncio does; a null character is no OSError.
        raise ConnectionRefusedError

    transport = _Unreachable(Network(loop, Random(0), found), NODE_ID, "world")
    replacements = (
        (grpc.aio, "server", Server),
        (app, "SystemFiles", lambda: files),
        (app, "SystemClock", lambda: SimpleNamespace(monotonic_ms=now_ms, wall_ms=now_ms)),
        (app, "Transport", lambda _: transport),
        (app, "random", SimpleNamespace(Random=lambda: Random(len(files.snapshot())))),
        (gauges, "time", SimpleNamespace(time=loop.time)),
        (HealthServer, "start", nothing),
        (connection_count, "warn_near_limit", forever),
        (node, "on_started", lambda: None),
        (dns_watch, "is_host_name", lambda _: False),
        (loop, "create_connection", refuse),
    )
    with ExitStack() as stack:
        for owner, name, replacement in replacements:
            stack.enter_context(patch.object(owner, name, replacement))
        yield


@contextmanager
def _logged_exceptions(found: Callable[[BaseException], None]) -> Iterator[None]:
    """Report the exceptions that are logged, and print nothing."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.exc_info and record.exc_info[1]:
                found(record.exc_info[1])

    with patch.object(logging.root, "handlers", [Handler()]):
        yield
