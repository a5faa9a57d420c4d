"""Serves the web console and the HTTP APIs with FastAPI and uvicorn."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from importlib import metadata, resources

import uvicorn
from fastapi import APIRouter, FastAPI, HTTPException, Request
from fastapi.encoders import jsonable_encoder
from fastapi.exceptions import RequestValidationError
from fastapi.responses import HTMLResponse, Response, StreamingResponse
from fastapi.staticfiles import StaticFiles
from starlette.types import Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from klamm.common.errors import IndefiniteError, KlammError
from klamm.net.unauthenticated import UnauthenticatedConnections
from klamm_tools.http import docs, rest
from klamm_tools.http.access import ON_ALLOWED, Access, AccessMiddleware, remember_token
from klamm_tools.http.history_api import history_routes
from klamm_tools.http.listening import HttpListener
from klamm_tools.http.paths import KeepSegments
from klamm_tools.http.view import View

PAGES_MAX = 50
"""Limit for open pages."""

EVENTS_PATH = "/events"
KEEP_ALIVE_S = 1.0
"""The longest pause between two events. A page that receives none for five seconds marks its
content as out of date; see `static/connection.js`."""

UNAUTHENTICATED_MAX = 128
UNAUTHENTICATED_S_MAX = 10.0
"""Limits for connections on which no request has been allowed yet."""

CONTENT_POLICY = "default-src 'self'; img-src data:; frame-ancestors 'none'"
"""Browsers run only this server's scripts, whatever the records contain. No other site may show the
page in a frame, where it could trick a user into clicking "kill"."""


def application(view: View, routes: APIRouter, listener: HttpListener) -> FastAPI:
    """Create the web application.

    Args:
        view: The content of the page.
        routes: The API.
        listener: The port, which decides who may do what; see `access`.
    """
    is_read_only = listener.is_read_only  # This needs the socket, which closes before the pages do.
    app = FastAPI(
        title="Klamm",
        version=metadata.version("klamm"),
        description="Inspect a Klamm cluster, control its nodes and inject faults.",
        docs_url=None,  # These pages need files from the internet.
        redoc_url=None,
    )
    app.include_router(routes)
    app.include_router(history_routes(view.controllers, view.directory))
    app.add_middleware(KeepSegments)
    access = Access(listener.token, is_read_only, listener.is_for_other_machines)
    app.add_middleware(AccessMiddleware, access=access)
    app.include_router(rest.routes)
    app.include_router(docs.routes)
    app.state.brokers = lambda: view.brokers
    app.mount("/static", StaticFiles(packages=[("klamm_tools.http", "static")]))
    page = resources.files("klamm_tools.http").joinpath("static/index.html").read_text()
    open_pages = set[object]()

    @app.get("/", include_in_schema=False)
    async def show(request: Request) -> HTMLResponse:
        response = HTMLResponse(page, headers={"content-security-policy": CONTENT_POLICY})
        remember_token(request, response)
        return response

    @app.get(EVENTS_PATH, include_in_schema=False)
    async def events() -> StreamingResponse:
        if len(open_pages) >= PAGES_MAX:
            raise HTTPException(503, f"too many web consoles are open; the limit is {PAGES_MAX}")
        return StreamingResponse(
            _events(view, open_pages, is_read_only=is_read_only), media_type="text/event-stream"
        )

    for kind in (KlammError, TimeoutError, ValueError):
        app.add_exception_handler(kind, _on_error)
    app.add_exception_handler(RequestValidationError, _on_invalid_request)
    return app


async def _on_invalid_request(request: Request, error: Exception) -> Response:
    """FastAPI does not parse other content types as JSON."""
    assert isinstance(error, RequestValidationError)
    if request.headers.get("content-type", "").partition(";")[0] != "application/json" and any(
        problem["loc"] == ("body",) for problem in error.errors()
    ):
        return _error(415, "the header `content-type: application/json` is required")
    return _error(422, jsonable_encoder(error.errors()))


async def _on_error(_: Request, error: Exception) -> Response:
    """Status 504 means that the change may have happened, and 409 and 422 that it did not."""
    if isinstance(error, (TimeoutError, IndefiniteError)):
        status = 504
    else:
        status = 422 if isinstance(error, ValueError) else 409
    return _error(status, str(error) or "the request to the cluster timed out")


def _error(status: int, detail: object) -> Response:
    # In ASCII: `detail` may quote a lone surrogate of the request, which UTF-8 cannot encode.
    return Response(json.dumps({"detail": detail}), status, media_type="application/json")


async def _events(view: View, open_pages: set[object], *, is_read_only: bool) -> AsyncIterator[str]:
    page_token = object()
    open_pages.add(page_token)
    version = -1
    began_s = time.monotonic()
    try:
        while True:
            try:
                async with asyncio.timeout(KEEP_ALIVE_S):
                    version = await view.wait_for_change(version)
            except TimeoutError:
                event = "event: keep-alive\ndata: {}"  # Scripts do not see an SSE comment.
            else:
                state = {**view.now, "is_read_only": is_read_only}
                event = f"data: {json.dumps(state)}"
            # The id is the time of sending, from which the page can tell that it falls behind.
            yield f"{event}\nid: {time.monotonic() - began_s:.3f}\n\n"
    finally:
        open_pages.discard(page_token)


def _limited_protocol(unauthenticated: UnauthenticatedConnections) -> type[asyncio.Protocol]:
    """uvicorn's protocol, changed so that a client counts as unauthenticated until one of its
    requests is allowed. uvicorn itself lets any number of connections wait forever for their first
    request."""

    class Limited(H11Protocol):
        def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
            super().connection_made(transport)
            unauthenticated.add(transport)
            deadline = asyncio.get_running_loop().call_later(UNAUTHENTICATED_S_MAX, transport.abort)
            self._deadline = deadline
            app = self.app

            def on_allowed() -> None:
                deadline.cancel()
                unauthenticated.remove(transport)

            async def app_with_callback(scope: Scope, receive: Receive, send: Send) -> None:
                await app({**scope, ON_ALLOWED: on_allowed}, receive, send)

            self.app = app_with_callback

        def connection_lost(self, exc: Exception | None) -> None:
            self._deadline.cancel()
            unauthenticated.on_closed(self.transport)
            super().connection_lost(exc)

        def shutdown(self) -> None:
            super().shutdown()
            # An event stream never ends, so uvicorn would wait for it and then log an error.
            if self.scope and self.scope["path"] == EVENTS_PATH:
                self.transport.abort()

    return Limited


async def serve(view: View, routes: APIRouter, listener: HttpListener) -> None:
    """Serve until cancelled or, in the main thread, until SIGINT or SIGTERM."""
    app = application(view, routes, listener)
    config = uvicorn.Config(
        app,
        http=_limited_protocol(UnauthenticatedConnections(UNAUTHENTICATED_MAX)),
        backlog=UNAUTHENTICATED_MAX,  # asyncio accepts this many before the first is counted.
        headers=[("x-frame-options", "DENY")],  # The page is also among the static files.
        log_level="warning",
        timeout_graceful_shutdown=1,
        lifespan="off",
    )
    async with asyncio.TaskGroup() as tasks:
        updates = tasks.create_task(view.run())
        await uvicorn.Server(config).serve(sockets=[listener.socket])
        updates.cancel()
