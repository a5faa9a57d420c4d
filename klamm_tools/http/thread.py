"""Runs the HTTP server in its own thread, so that it does not slow down the cluster's supervisor.

The web framework takes a second to import, so the thread does that too.
"""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import aclosing, contextmanager, suppress

from klamm.config.security import PLAIN_TEXT
from klamm.controller_client.current_client import CurrentClient
from klamm_tools.admin_client.same_cluster import Brokers
from klamm_tools.http.listening import HttpListener, listen
from klamm_tools.local_cluster.harness import Harness

STOP_S = 15.0
"""How long the thread gets to stop. It drops open requests, but cannot interrupt its imports."""


@contextmanager
def serving(listener: HttpListener, harness: Harness) -> Iterator[str]:
    """Serve the page and the API during the block, and yield the page's URL. The listener is closed
    afterwards.

    Close the cluster before leaving the block, or gRPC would call into the event loop of a thread
    that has ended.
    """
    if harness.security != PLAIN_TEXT:
        listener = listener.with_token()
    loop = asyncio.new_event_loop()
    task = loop.create_task(_serve(listener, harness))

    def run() -> None:
        with listener.socket, suppress(asyncio.CancelledError):
            loop.run_until_complete(task)
        loop.close()

    thread = threading.Thread(target=run, name="http", daemon=True)
    thread.start()
    try:
        yield listener.url
    finally:
        with suppress(RuntimeError):  # The loop is closed, because serving has failed.
            loop.call_soon_threadsafe(task.cancel)
        thread.join(STOP_S)


async def start_server(harness: Harness, port: int | None = None) -> str:
    """Serve the page and the API until the cluster is closed. Returns the page's address.

    Raises:
        StartError: The port cannot be used; see `listen`.
    """
    return harness.after_close.enter_context(serving(listen(port=port), harness))


async def _serve(listener: HttpListener, harness: Harness) -> None:
    from klamm_tools.http.cluster_api import cluster_routes
    from klamm_tools.http.server import serve
    from klamm_tools.http.view import View

    layout = harness.local.layout
    brokers = Brokers(layout.bootstrap_servers, harness.security)
    async with aclosing(CurrentClient(harness.new_client)) as client:
        view = View(client.get, brokers, layout.directory)
        await serve(view, cluster_routes(harness), listener)
