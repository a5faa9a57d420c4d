"""Each kind of port that Python serves, with a real server in this process."""

import asyncio
import base64
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

from fastapi import APIRouter

from klamm.config.broker import BrokerConfig
from klamm.config.security import tls_config
from klamm.net import health
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.metadata import MetadataRequest
from klamm.security import tls
from klamm_tools.container import zookeeper_server
from klamm_tools.container.ensemble import Ensemble, Member
from klamm_tools.container.plan import ZooKeeperPlan
from klamm_tools.http import server
from klamm_tools.http.listening import HttpListener
from klamm_tools.local_cluster.processes import relay
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_S
from tests.process.running import free_port
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import OneBroker, RawClient, write_topic
from tests.unit.broker.api.worlds import batch
from tests.unit.broker.listener.live import SASL_KEYS, log_in

AUTHORITY = Authority.new("tests")


class Port(NamedTuple):
    number: int
    check: Callable[[], Awaitable[None]]
    """Asserts that real clients are served."""


def keystore(directory: Path) -> str:
    issued = AUTHORITY.issue("CN=node", ("127.0.0.1",))
    (directory / "node.pem").write_bytes(issued.key + issued.certificate)
    return str(directory / "node.pem")


async def connect(port: int, *, has_tls: bool = False) -> RawClient:
    trusted = AUTHORITY.pem.certificate.decode()
    context = ssl.create_default_context(cadata=trusted) if has_tls else None
    return RawClient(*await asyncio.open_connection("127.0.0.1", port, ssl=context))


async def expect(client: RawClient, request: bytes, response: bytes) -> None:
    client.writer.write(request)
    await asyncio.wait_for(client.reader.readuntil(response), DEADLINE_S)


@asynccontextmanager
async def kafka(protocol: str, directory: Path, **more: str) -> AsyncIterator[Port]:
    keys = {**SASL_KEYS, "listeners": f"{protocol}://127.0.0.1:0", **more}
    (directory / "data").mkdir()
    made = OneBroker(directory / "data", ssl_keystore_location=keystore(directory), **keys)
    async with made.serving() as broker:
        write_topic(broker, "orders")
        port = broker.listeners.ports[protocol]

        async def logged_in() -> RawClient:
            client = await connect(port, has_tls=protocol.endswith("SSL"))
            if protocol.startswith("SASL"):
                assert await log_in(client, b"secret") == 0
            assert (await client.ask(ApiKey.METADATA, 9, MetadataRequest(topics=[]))).brokers
            return client

        earlier = await logged_in()

        async def check() -> None:
            rows = [{"index": 0, "records": batch(bytes(600_000))}]
            fields = {"acks": 1, "topic_data": [{"name": "orders", "partition_data": rows}]}
            later = await logged_in()
            for client in (earlier, later):
                response = await client.ask(ApiKey.PRODUCE, 8, message(ApiKey.PRODUCE, fields))
                assert response.responses[0].partition_responses[0].error_code == 0
            await later.close()

        yield Port(port, check)
        await earlier.close()


@asynccontextmanager
async def health_port(directory: Path, *, has_tls: bool) -> AsyncIterator[Port]:
    settings = BrokerConfig.for_tests(ssl_keystore_location=keystore(directory)).settings
    config = tls_config(settings, "HTTP")
    context = tls.server_context(config, tls.load(config)) if has_tls else None
    pages = health.Pages(
        not_alive=list, not_ready=list, metrics=lambda: bytes, metrics_content_type="text/plain"
    )
    serving = health.HealthServer(pages)
    port = await serving.start("127.0.0.1", 0, context)

    async def check() -> None:
        client = await connect(port, has_tls=has_tls)
        await expect(client, b"GET /livez HTTP/1.1\r\n\r\n", b"ok\n")
        await client.close()

    yield Port(port, check)
    await serving.close()


@asynccontextmanager
async def zookeeper(directory: Path) -> AsyncIterator[Port]:
    port = free_port()
    me = Member(3001, "127.0.0.1", free_port())
    ensemble = Ensemble(
        local_member=me,
        members=(me,),
        client_port=port,
        directory=str(directory),
        is_confluents=False,
    )

    async def check() -> None:
        await expect(await connect(port), b"conf", b"is not supported")

    plan = ZooKeeperPlan(ensemble=ensemble, settings=())
    async with zookeeper_server.ZooKeeperServer(plan, lambda: False).listening():
        yield Port(port, check)


@asynccontextmanager
async def console(_: Path) -> AsyncIterator[Port]:
    listener = HttpListener(socket.create_server(("127.0.0.1", 0)), "secret")
    port = listener.socket.getsockname()[1]
    view: Any = SimpleNamespace(
        controllers=None, directory=None, brokers=None, run=asyncio.Event().wait
    )
    serving = asyncio.create_task(server.serve(view, APIRouter(), listener))
    earlier = await connect(port)
    page = b"HEAD /static/index.html HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer secret\r\n\r\n"
    await expect(earlier, page, b"x-frame-options: DENY")
    earlier.writer.write(page[:10])  # Otherwise uvicorn closes it after five idle seconds.

    async def check() -> None:
        await expect(earlier, page[10:], b"200 OK")
        await expect(await connect(port), page, b"200 OK")

    yield Port(port, check)
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)
    asyncio.get_running_loop().remove_reader(listener.socket)
    listener.socket.close()


@asynccontextmanager
async def proxy(_: Path) -> AsyncIterator[Port]:
    network = relay._Network()
    # Not `async with`: from Python 3.12 on, that waits until all clients have disconnected.
    with closing(await asyncio.start_server(network.serve, "127.0.0.1", 0)) as serving:
        port = serving.sockets[0].getsockname()[1]
        login = base64.b64encode(f"me:{network.password}".encode()).decode()
        request = f"CONNECT 127.0.0.1:{port} HTTP/1.1\r\nProxy-Authorization: Basic {login}\r\n\r\n"

        async def check() -> None:
            client = await connect(port)
            await expect(client, request.encode(), b"200 OK")
            await client.close()

        yield Port(port, check)


Serving = Callable[[Path], AbstractAsyncContextManager[Port]]
