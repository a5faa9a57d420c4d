"""The HTTP endpoint for health and metrics, over real connections."""

import asyncio
import json
import socket
import ssl
import threading
from collections.abc import AsyncIterator

import pytest

from klamm.common.errors import StartError
from klamm.common.not_ready import NotReady
from klamm.config.broker import BrokerConfig
from klamm.net import health
from klamm.net.health import HealthServer, Pages
from klamm.security import tls
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_S, wait_until


class Node:
    """What the node reports."""

    def __init__(self) -> None:
        self.not_alive: list[str] = []
        self.not_ready: list[str] = []


@pytest.fixture
def node() -> Node:
    return Node()


@pytest.fixture
async def port(node: Node) -> AsyncIterator[int]:
    server = HealthServer(
        Pages(
            not_alive=lambda: [NotReady(text) for text in node.not_alive],
            not_ready=lambda: [NotReady(text) for text in node.not_ready],
            metrics=lambda: lambda: b"up 1\n",
            metrics_content_type="text/plain",
        )
    )
    yield await server.start("127.0.0.1", 0)
    await server.close()


async def exchange(port: int, request: bytes) -> tuple[int, dict[str, str], bytes]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    line, *headers = head.decode().split("\r\n")
    return int(line.split()[1]), dict(header.split(": ", 1) for header in headers), body


async def get(port: int, target: str, headers: str = "") -> tuple[int, bytes]:
    status, _, body = await exchange(port, f"GET {target} HTTP/1.1\r\n{headers}\r\n".encode())
    return status, body


async def test_readiness_with_reasons(port: int, node: Node) -> None:
    assert await get(port, "/readyz") == (200, b"ok\n")
    node.not_ready = ["fenced", "no active controller is known"]
    assert await get(port, "/readyz") == (503, b"fenced\nno active controller is known\n")
    assert await get(port, "/livez") == (200, b"ok\n")
    node.not_alive = ["the log cannot be written"]
    assert await get(port, "/livez") == (503, b"the log cannot be written\n")


async def test_readiness_as_json(port: int, node: Node) -> None:
    node.not_ready = ["fenced"]
    for target, headers in (
        ("/readyz?format=json", ""),
        ("/readyz", "Accept: application/json\r\n"),
    ):
        status, body = await get(port, target, headers)
        assert status == 503
        assert json.loads(body) == {"ok": False, "reasons": ["fenced"], "waits_for": ["other"]}


async def test_metrics(port: int) -> None:
    assert await get(port, "/metrics") == (200, b"up 1\n")


async def test_responses_to_head_have_no_body(port: int) -> None:
    status, headers, body = await exchange(port, b"HEAD /metrics HTTP/1.1\r\n\r\n")
    assert (status, headers["Content-Length"], body) == (200, "5", b"")


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET /nowhere HTTP/1.1\r\n\r\n", 404),
        (b"POST /metrics HTTP/1.1\r\n\r\n", 405),
        (b"\x16\x03\x01 hello\r\n\r\n", 400),
        (b"GET /metrics\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nX: " + b"y" * health.REQUEST_BYTES_MAX + b"\r\n\r\n", 431),
    ],
)
async def test_invalid_requests_are_refused(port: int, request_: bytes, status: int) -> None:
    assert (await exchange(port, request_))[0] == status


async def test_a_client_can_disconnect_early(port: int) -> None:
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /met")
    writer.close()
    assert (await get(port, "/livez"))[0] == 200


async def test_a_port_in_use_is_reported() -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        taken = other.getsockname()[1]
        pages = Pages(
            not_alive=list, not_ready=list, metrics=lambda: bytes, metrics_content_type="text/plain"
        )
        with pytest.raises(StartError, match=f"klamm.http.port={taken}: cannot listen"):
            await HealthServer(pages).start("127.0.0.1", taken)


def test_a_request_when_the_node_ends_leaves_no_traceback(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        pages = Pages(
            not_alive=list, not_ready=list, metrics=lambda: bytes, metrics_content_type="text/plain"
        )
        server = HealthServer(pages)
        port = await server.start("127.0.0.1", 0)
        client.connect(("127.0.0.1", port))
        client.sendall(b"GET /readyz")
        await wait_until(lambda: server._connections._hosts)
        await server.close()

    with socket.socket() as client:
        asyncio.run(main())
    assert [record for record in caplog.records if record.levelname == "ERROR"] == []


async def test_tls() -> None:
    """With `klamm.http.tls`, which requires no client certificate."""
    authority = Authority.new("tests")
    issued = authority.issue("CN=broker-1", ["localhost"])
    config = BrokerConfig.for_tests(
        klamm_http_tls="true",
        ssl_keystore_key=issued.key.decode(),
        ssl_keystore_certificate_chain=issued.certificate.decode(),
    ).http_tls
    assert config is not None
    pages = Pages(
        not_alive=tuple, not_ready=tuple, metrics=lambda: lambda: b"", metrics_content_type=""
    )
    server = HealthServer(pages)
    port = await server.start("127.0.0.1", 0, tls.server_context(config, tls.load(config)))
    trusting = ssl.create_default_context(cadata=authority.pem.certificate.decode())
    try:
        async with asyncio.timeout(DEADLINE_S):
            reader, writer = await asyncio.open_connection("localhost", port, ssl=trusting)
            writer.write(b"GET /readyz HTTP/1.1\r\n\r\n")
            assert (await reader.read()).endswith(b"\r\n\r\nok\n")
            writer.close()
    finally:
        await server.close()


async def test_the_port_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    """By default a node picks a free one, which nobody could find otherwise."""
    server = HealthServer(
        Pages(not_alive=tuple, not_ready=tuple, metrics=lambda: bytes, metrics_content_type="")
    )
    with caplog.at_level("INFO"):
        port = await server.start("127.0.0.1", 0)
    await server.close()
    assert [vars(record)["fields"] for record in caplog.records] == [{"port": port}]


async def test_only_a_limited_number_of_requests_wait_for_metrics(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(health, "SCRAPES_MAX", 1)
    monkeypatch.setattr(health, "REQUEST_TIMEOUT_S", DEADLINE_S)
    has_begun = threading.Event()
    may_end = threading.Event()

    def page() -> bytes:
        has_begun.set()
        may_end.wait(DEADLINE_S)
        return b"up 1\n"

    pages = Pages(not_alive=list, not_ready=list, metrics=lambda: page, metrics_content_type="a/b")
    server = HealthServer(pages)
    port = await server.start("127.0.0.1", 0)
    first = asyncio.create_task(get(port, "/metrics"))
    await wait_until(has_begun.is_set)
    assert [(await get(port, target))[0] for target in ("/metrics", "/livez")] == [503, 200]
    may_end.set()
    assert await first == (200, b"up 1\n")
    await server.close()
