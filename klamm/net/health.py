"""An HTTP server for monitoring: /metrics, /livez, /readyz.

    GET /livez    200 ok | 503 and the reasons, one in each line     whether the process works
    GET /readyz   200 ok | 503 and the reasons, one in each line     whether it can handle requests
    GET /metrics  200 metrics in Prometheus' text format

Each connection serves one request. With `Accept: application/json` or `?format=json`, the response
is JSON, with a code for each reason: `{"ok": false, "reasons": ["no active controller is known"],
"waits_for": ["other"]}`.
"""

import asyncio
import json
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from klamm.common.errors import StartError
from klamm.common.not_ready import NotReady
from klamm.net.connection_scheduler import ConnectionScheduler
from klamm.net.unauthenticated import (
    TlsServerProtocol,
    UnauthenticatedConnections,
    UnauthenticatedStream,
)
from klamm.telemetry.logs import logger

REQUEST_BYTES_MAX = 8_192
REQUEST_TIMEOUT_S = 5.0
CONNECTIONS_MAX = 128
"""Nobody logs in here, so all connections count as unauthenticated."""
SCRAPES_MAX = 64
"""The most scrapes that may wait for their turn. They keep waiting even if their client has
left."""
BACKLOG = 100
"""Connections that the kernel queues until they are accepted."""

_log = logger(__name__)

Reasons = Callable[[], Sequence[NotReady]]
"""Returns why a check fails; an empty sequence if it succeeds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pages:
    """The content of the pages, which is computed for each request."""

    not_alive: Reasons
    not_ready: Reasons
    metrics: Callable[[], Callable[[], bytes]]
    """Reads the current values, and returns a function that formats them. The function runs in a
    thread, because the page may be long."""
    metrics_content_type: str


@dataclass(frozen=True, slots=True)
class _Response:
    status: str
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


class HealthServer:
    """Serves `Pages` until closed."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._server: asyncio.Server | None = None
        self._connections = UnauthenticatedConnections(CONNECTIONS_MAX)
        self._scrapes = asyncio.Semaphore(SCRAPES_MAX)
        self._format_lock = asyncio.Lock()

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Start listening, and return the port. Without `tls`, the server uses plain text.

        Raises:
            StartError: The address cannot be used.
        """
        loop = asyncio.get_running_loop()
        try:
            self._server = await loop.create_server(
                partial(self._protocol, tls, ConnectionScheduler(loop)),
                host or None,
                port,
                backlog=1,  # See ListeningSocket in klamm/net/descriptors.py.
            )
        except OSError as error:
            reason = error.strerror or str(error)
            raise StartError(
                f"klamm.http.port={port}: cannot listen on {host or '*'}:{port}: {reason}. Choose "
                "another port, or 0 to pick a free one."
            ) from error
        for socket in self._server.sockets:
            with socket.dup() as listening:
                listening.listen(BACKLOG)
        bound: int = self._server.sockets[0].getsockname()[1]
        _log.info("serving metrics and health checks", port=bound)
        return bound

    async def close(self) -> None:
        """Stop listening. Running requests are dropped."""
        if self._server is not None:
            self._server.close()
            self._server = None

    def _protocol(
        self, tls: ssl.SSLContext | None, scheduler: ConnectionScheduler
    ) -> asyncio.BaseProtocol:
        plain = UnauthenticatedStream(self._connections, self._serve, REQUEST_BYTES_MAX)
        if tls is None:
            return plain
        return TlsServerProtocol(
            plain, tls, REQUEST_TIMEOUT_S, plain.on_accepted, plain.on_socket_closed, scheduler.run
        )

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Make `drain` wait until everything is sent, so that no connection outlasts its deadline.
        writer.transport.set_write_buffer_limits(high=1, low=0)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                head_only, response = await self._respond(reader)
                writer.write(_encode(response, head_only=head_only))
                await writer.drain()
        except (OSError, TimeoutError, asyncio.IncompleteReadError):
            writer.transport.abort()
            _log.debug("an HTTP client closed the connection or was too slow")
        except asyncio.CancelledError:
            # The node is stopping. In Python 3.11 asyncio.streams would log a traceback.
            _log.debug("dropped an HTTP request")
        finally:
            writer.close()

    async def _respond(self, reader: asyncio.StreamReader) -> tuple[bool, _Response]:
        try:
            request = await reader.readuntil(b"\r\n\r\n")
        except asyncio.LimitOverrunError:
            too_large = f"a request must be at most {REQUEST_BYTES_MAX} bytes\n".encode()
            return False, _Response("431 Request Header Fields Too Large", too_large)
        line, _, headers = request.decode("latin-1").partition("\r\n")
        words = line.split(" ")
        if len(words) != 3 or not words[2].startswith("HTTP/"):
            return False, _Response("400 Bad Request", b"not an HTTP request\n")
        method, target, _version = words
        if method not in {"GET", "HEAD"}:
            return False, _Response("405 Method Not Allowed", b"GET or HEAD\n")
        return method == "HEAD", await self._page(target, headers.lower())

    async def _page(self, target: str, headers: str) -> _Response:
        path, _, query = target.partition("?")
        as_json = "format=json" in query or "accept: application/json" in headers
        match path:
            case "/metrics":
                return await self._metrics()
            case "/livez" | "/healthz":
                return _health(self._pages.not_alive(), as_json=as_json)
            case "/readyz":
                return _health(self._pages.not_ready(), as_json=as_json)
        return _Response("404 Not Found", b"/metrics, /livez or /readyz\n")

    async def _metrics(self) -> _Response:
        if self._scrapes.locked():
            return _Response("503 Service Unavailable", b"too many requests for metrics\n")
        # Use one thread at a time, because the others flush the log.
        async with self._scrapes, self._format_lock:
            text = await asyncio.to_thread(self._pages.metrics())
        return _Response("200 OK", text, self._pages.metrics_content_type)


def _health(reasons: Sequence[NotReady], *, as_json: bool) -> _Response:
    status = "503 Service Unavailable" if reasons else "200 OK"
    texts = [reason.text for reason in reasons]
    if as_json:
        waits_for = [reason.waits_for for reason in reasons]
        body = json.dumps({"ok": not reasons, "reasons": texts, "waits_for": waits_for}) + "\n"
        return _Response(status, body.encode(), "application/json")
    return _Response(status, "".join(f"{text}\n" for text in texts or ("ok",)).encode())


def _encode(response: _Response, *, head_only: bool) -> bytes:
    head = (
        f"HTTP/1.1 {response.status}\r\n"
        f"Content-Type: {response.content_type}\r\n"
        f"Content-Length: {len(response.body)}\r\n"
        "Connection: close\r\n\r\n"
    )
    return head.encode("latin-1") + (b"" if head_only else response.body)
