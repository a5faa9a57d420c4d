"""A TCP proxy that stands for a load balancer, or for a slow link."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, closing, suppress

from klamm.config.listeners import parse_address


@asynccontextmanager
async def tcp_proxy(backends: Iterable[str], round_trip_s: float = 0) -> AsyncIterator[str]:
    """The address of a proxy that gives each connection to the next backend.

    Data takes half of `round_trip_s` in each direction, and TCP's own handshake is imitated.
    """
    turns = itertools.cycle(backends)
    links: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    async def copy(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter, start_s: float
    ) -> None:
        def deliver(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        await asyncio.sleep(start_s)
        with closing(writer), suppress(OSError):
            while data := await reader.read(65_536):
                asyncio.get_running_loop().call_later(round_trip_s / 2, deliver, data)
            await asyncio.sleep(round_trip_s / 2 + 0.001)

    async def link(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await asyncio.sleep(round_trip_s)
            inner_reader, inner_writer = await asyncio.open_connection(*parse_address(next(turns)))
            with closing(inner_writer):
                await asyncio.gather(
                    copy(reader, inner_writer, 0), copy(inner_reader, writer, round_trip_s / 2)
                )

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        links[asyncio.create_task(link(reader, writer))] = writer

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task, writer in links.items():
            task.cancel()
            writer.close()  # A task that is cancelled before its first step closes nothing.
        await asyncio.gather(*links, return_exceptions=True)
