"""The proxy of the tests leaks no socket, whenever it is stopped.

A client that keeps reconnecting may arrive at any step of the proxy's shutdown. A leaked socket
fails the last test in the file, which had nothing to do with it.
"""

import asyncio
import gc
import socket

import pytest

from klamm.config.listeners import parse_address
from tests.tcp_proxy import tcp_proxy


@pytest.mark.parametrize("iterations", range(10))
async def test_a_connection_that_arrives_while_the_proxy_stops_is_closed(iterations: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as backend, socket.socket() as client:
        async with tcp_proxy([f"127.0.0.1:{backend.getsockname()[1]}"]) as address:
            client.connect(parse_address(address))
            for _ in range(iterations):
                await asyncio.sleep(0)
    gc.collect()
