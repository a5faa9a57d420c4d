"""The `klamm console` command, which serves the web console."""

import asyncio
import time
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.common.errors import HandshakeError, UnreachableError
from klamm.config.security import PLAIN_TEXT
from klamm.controller_client.current_client import CurrentClient
from klamm_tools.cli import target
from klamm_tools.cli.network import Network, network_of
from klamm_tools.cli.options import (
    TIMEOUT_S,
    CommandConfigOption,
    ControllerOption,
    DirOption,
    TimeoutOption,
)
from klamm_tools.local_cluster.processes import cluster_file

if TYPE_CHECKING:  # These imports take a second.
    from pathlib import Path

    from fastapi import APIRouter

    from klamm_tools.admin_client.same_cluster import Brokers

RETRY_INTERVAL_S = 1.0


def add_to(app: typer.Typer) -> None:
    app.command("console")(console)


def console(
    context: typer.Context,
    host: Annotated[str, typer.Option("--host", help="The address to listen on.")] = "127.0.0.1",
    port: Annotated[
        int | None,
        typer.Option(
            "--port",
            min=0,
            max=65_535,
            help="The port; 0 picks a free port. [default: 9099 if it is free]",
        ),
    ] = None,
    directory: DirOption = None,
    controller: ControllerOption = None,
    command_config: CommandConfigOption = None,
    timeout: TimeoutOption = TIMEOUT_S,
) -> None:
    """Serve the web console, a live view of the cluster, until Ctrl-C.

    In the console, you can kill, pause and start the nodes of a local cluster. `klamm up --http`
    serves the same console, together with the HTTP API for fault injection. Only such a cluster
    can be cut.

    \b
    klamm console
    klamm console --controller localhost:19193 --port 8080
    """
    from klamm.controller_client.client import ControllerClient
    from klamm.rpc.transport import Transport
    from klamm_tools.http import listening

    cluster = target.find(directory, controller, None, command_config)
    brokers = _find_brokers(network_of(context), cluster, timeout)
    listener = listening.listen(host, port, allow_read_only=cluster.directory is None)
    if cluster.security != PLAIN_TEXT or brokers.are_secured:
        listener = listener.with_token()

    def connect() -> ControllerClient:
        transport = Transport(cluster.security.tls)
        return ControllerClient(
            cluster.controllers, transport=transport, expected=cluster.identity()
        )

    async def show() -> None:
        from klamm_tools.http import server
        from klamm_tools.http.view import View

        async with aclosing(CurrentClient(connect)) as client:
            view = View(client.get, brokers, cluster.directory)
            typer.echo(f"The web console is at {listener.url}")
            await server.serve(view, _routes(cluster.directory), listener)

    network_of(context).run(show())


def _find_brokers(network: Network, cluster: target.Target, timeout_s: float) -> "Brokers":
    """Find the cluster's brokers. If the cluster comes from a container's configuration, wait for
    its controllers, because containers start in any order.

    Raises:
        UnreachableError: The cluster was selected in another way, and is down.
        HandshakeError: TLS failed, which waiting would not fix.
    """
    while True:
        try:
            return target.brokers(network, cluster, timeout_s, may_be_empty=True)
        except UnreachableError as error:
            if isinstance(error, HandshakeError) or not cluster.is_in_container:
                raise
            typer.echo(f"Waiting for the controllers. {error}")
            # Nothing announces a controller's start, so poll. There is no deadline, because the
            # container must stay up for `docker exec` however long the controllers are down.
            time.sleep(RETRY_INTERVAL_S)


def _routes(directory: "Path | None") -> "APIRouter":
    """Routes for the nodes of a local cluster, which another process runs."""
    from fastapi import APIRouter

    from klamm_tools.http.cluster_api import cut_routes, node_routes
    from klamm_tools.local_cluster import lifecycle

    routes = APIRouter()
    if directory is None:
        return routes
    for_nodes = node_routes(
        lambda: {node.name: node.state for node in cluster_file.read(directory).nodes},
        lambda node, action: asyncio.to_thread(lifecycle.change_node, directory, action, node),
    )
    for_cuts = cut_routes(
        lambda: lifecycle.current_cuts(directory),
        lambda side, others: asyncio.to_thread(lifecycle.disconnect, directory, side, others),
        lambda cut_id: asyncio.to_thread(lifecycle.reconnect, directory, cut_id),
    )
    routes.include_router(for_nodes)
    routes.include_router(for_cuts)
    return routes
