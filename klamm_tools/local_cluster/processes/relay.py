"""A proxy between nodes and controllers, with which tests simulate network partitions.

    broker-2 ── CONNECT address of controller-1, by "broker-2" ──▶ relay ──▶ controller-1

gRPC supports HTTP proxies, and its proxy requests name both ends (gRPC proposal A1). During a
partition the relay holds the affected connections' data, as if TCP had to retransmit lost packets.

It runs in its own process, so that neither a busy test nor a debugger delays the nodes. The process
runs this file as a script, which imports nothing from Klamm. It reads commands from standard input
as lines of JSON, and confirms each with a line:

    {"names": {"127.0.0.1:9093": "controller-1"}}     the names of the controllers' addresses
    {"cut": [["broker-2", "controller-1"]]}           all pairs that are cut off from now on

The relay's first line of output contains its port and a random password. It requires that password,
because otherwise any user on the machine could open connections as the cluster's owner.
"""

import asyncio
import base64
import json
import os
import secrets
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

REQUEST_TIMEOUT_S = 10.0
"""For a CONNECT request, and for the relay's confirmation."""

UNAUTHENTICATED_MAX = 128
"""The most connections that may not have sent their request yet. Beyond that, the oldest is
closed."""

CHUNK_BYTES = 64 * 1024
"""How much data the relay holds for a connection that is cut off. The kernel buffers some, too."""

Pairs = Iterable[tuple[str, str]]


class Relay:
    """Starts and controls the relay's process."""

    def __init__(self, process: asyncio.subprocess.Process, port: int, password: str) -> None:
        self._process = process
        self._port = port
        self._password = password

    @classmethod
    async def start(cls) -> "Relay":
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-I", "-S", __file__),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
        assert process.stdout is not None
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                port, password = (await process.stdout.readline()).decode().split()
        except BaseException:
            await cls(process, 0, "").close()
            raise
        return cls(process, int(port), password)

    @property
    def has_ended(self) -> bool:
        return self._process.returncode is not None

    def environment(self, node: str) -> Mapping[str, str]:
        """The environment variables with which a node connects to controllers through the relay."""
        return {
            "KLAMM_GRPC_PROXY": f"http://{node}:{self._password}@127.0.0.1:{self._port}",
            "no_grpc_proxy": "none.invalid",  # Overrides `no_proxy`, which often has localhost.
        }

    async def set_names(self, names: Mapping[str, str]) -> None:
        """Set the names of addresses."""
        await self._send({"names": dict(names)})

    async def cut(self, pairs: Pairs) -> None:
        """Cut off these pairs, and no others. Returns when it is done."""
        await self._send({"cut": sorted(pairs)})

    async def _send(self, update: Mapping[str, object]) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(update).encode() + b"\n")
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            await self._process.stdout.readline()

    async def close(self) -> None:
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()


class _Network:
    """The connections in the relay's process."""

    def __init__(self) -> None:
        self.password = secrets.token_hex(16)
        self._names: dict[str, str] = {}
        self._cut: set[frozenset[str]] = set()
        self._changed = asyncio.Event()
        self._unauthenticated: dict[asyncio.StreamWriter, None] = {}

    def update(self, update: Mapping[str, Any]) -> None:
        self._names = update.get("names", self._names)
        if "cut" in update:
            self._cut = {frozenset(pair) for pair in update["cut"]}
        self._changed.set()
        self._changed = asyncio.Event()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve a connection until either end closes it."""
        ends = [writer]
        try:
            caller, address = _parse_connect(await self._request(reader, writer), self.password)
            host, _, port = address.rpartition(":")
            main_port, _, caller = caller.rpartition("~")  # For a connection to the liveness port.
            pair = frozenset((caller, self._names.get(f"{host}:{main_port or port}", address)))
            await self._wait_connected(pair)
            far_reader, far_writer = await asyncio.open_connection(host.strip("[]"), int(port))
            ends.append(far_writer)
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            upstream = asyncio.create_task(self._forward(pair, reader, far_writer))
            downstream = asyncio.create_task(self._forward(pair, far_reader, writer))
            _, pending = await asyncio.wait(
                (upstream, downstream), return_when=asyncio.FIRST_COMPLETED
            )
            for task in pending:
                task.cancel()
        except (OSError, ValueError, EOFError, TimeoutError, asyncio.LimitOverrunError):
            pass  # The client sees that its connection is closed.
        except asyncio.CancelledError:
            pass  # The process ends. Python 3.11 would print a traceback for each connection.
        finally:
            for end in ends:
                end.close()

    async def _request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        if len(self._unauthenticated) >= UNAUTHENTICATED_MAX:
            oldest = next(iter(self._unauthenticated))
            del self._unauthenticated[oldest]
            oldest.close()
        self._unauthenticated[writer] = None
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                return await reader.readuntil(b"\r\n\r\n")
        finally:
            self._unauthenticated.pop(writer, None)

    async def _forward(
        self, pair: frozenset[str], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                await self._wait_connected(pair)
                writer.write(chunk)
                await writer.drain()

    async def _wait_connected(self, pair: frozenset[str]) -> None:
        while pair in self._cut:
            await self._changed.wait()


def _parse_connect(request: bytes, password: str) -> tuple[str, str]:
    """The name of the client, and the address that it requests.

    Raises:
        ValueError: The request is not a CONNECT, or lacks the password.
    """
    first, *headers = request.decode().split("\r\n")
    method, address, _ = first.split(" ")
    fields = (header.partition(":") for header in headers)
    header_values = {key.lower(): value.strip() for key, _, value in fields}
    if method != "CONNECT":
        raise ValueError(method)
    kind, _, credentials = header_values.get("proxy-authorization", "").partition(" ")
    if kind != "Basic":
        raise ValueError(kind)
    caller, _, sent = base64.b64decode(credentials).partition(b":")
    if not secrets.compare_digest(sent, password.encode()):
        raise ValueError("wrong password")
    return caller.decode(), address


def _print_line(what: object) -> None:
    with suppress(BrokenPipeError):  # The parent has ended, and so has the input.
        os.write(sys.stdout.fileno(), f"{what}\n".encode())


async def _main() -> None:
    """Run until standard input ends, which means that the parent process has ended."""
    network = _Network()
    loop = asyncio.get_running_loop()
    server = await asyncio.start_server(network.serve, "127.0.0.1", 0)
    _print_line(f"{server.sockets[0].getsockname()[1]} {network.password}")
    updates = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(updates), sys.stdin)
    while line := await updates.readline():
        network.update(json.loads(line))
        _print_line("done")


if __name__ == "__main__":
    asyncio.run(_main())
