"""The `klamm up` and `klamm down` commands, which start and stop a local cluster."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.common.errors import StartError
from klamm_tools.cli import target
from klamm_tools.cli.options import DirOption, key_values
from klamm_tools.local_cluster.processes import state
from klamm_tools.local_cluster.processes.layout import BROKERS_MAX, CONTROLLERS_MAX

if TYPE_CHECKING:
    from klamm_tools.local_cluster.lifecycle import ServeHttp

ControllersOption = Annotated[
    int | None,
    typer.Option(
        "--controllers",
        min=1,
        max=CONTROLLERS_MAX,
        help="The number of controllers. [default: 3]",
    ),
]
BrokersOption = Annotated[
    int | None,
    typer.Option("--brokers", min=1, max=BROKERS_MAX, help="The number of brokers. [default: 3]"),
]
BasePortOption = Annotated[
    int | None,
    typer.Option(
        "--base-port",
        min=0,
        max=60_000,
        help="The first port; 0 picks free ports. [default: 9092 if it is free]",
    ),
]
OverrideOption = Annotated[
    list[str] | None,
    typer.Option(
        "--override",
        metavar="KEY=VALUE",
        help="Set a configuration key on all nodes. `KEY=` removes the key.",
    ),
]
SecureOption = Annotated[
    bool,
    typer.Option(
        "--secure", help="Enable TLS and ACLs, and write configuration files for clients."
    ),
]
TopicsOption = Annotated[
    str,
    typer.Option(
        "--topics",
        metavar="NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY],…",
        help="Create these topics if they do not exist.",
    ),
]
AdvertisedHostOption = Annotated[
    str | None,
    typer.Option(
        "--advertised-host",
        metavar="HOST",
        help=(
            "Advertise the brokers under this host name, so that clients on other machines can "
            "connect."
        ),
    ),
]
HttpOption = Annotated[
    bool | None,
    typer.Option(
        "--http/--no-http",
        help=(
            "Serve the web console and the HTTP API for fault injection. [default: the cluster's "
            "previous setting, or --no-http]"
        ),
    ),
]
HttpListenOption = Annotated[
    str | None,
    typer.Option(
        "--http-listen",
        metavar="HOST:PORT",
        help="Like --http, but listen on this address. [default: 127.0.0.1:9099 if it is free]",
    ),
]
AnnounceBrokersOption = Annotated[
    bool,
    typer.Option(
        "--announce-brokers",
        help="Print `Kafka Server started` for each broker, for tools that wait for this text.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Add the commands to the top level."""
    app.command("up")(up)
    app.command("down")(down)


def up(
    controllers: ControllersOption = None,
    brokers: BrokersOption = None,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            help="The directory for the cluster's data and logs. It is kept after the cluster "
            "stops.",
        ),
    ] = None,
    base_port: BasePortOption = None,
    override: OverrideOption = None,
    topics: TopicsOption = "",
    advertised_host: AdvertisedHostOption = None,
    secure: SecureOption = False,
    http: HttpOption = None,
    http_listen: HttpListenOption = None,
    announce_brokers: AnnounceBrokersOption = False,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Run the cluster in the background.")
    ] = False,
) -> None:
    """Start a cluster on this machine and keep it running until Ctrl-C.

    \b
    klamm up
    klamm up --http
    klamm up --secure
    klamm up --topics orders:6:3,events:1:1:compact
    klamm up --controllers 5 --brokers 4 --base-port 0
    klamm up --detach --dir /tmp/one && klamm status --dir /tmp/one
    """
    from klamm_tools.local_cluster import lifecycle

    cluster_dir = (directory or state.default_directory(secure=secure)).absolute()
    is_remembered = http is None and http_listen is None
    address = state.http_address(cluster_dir) if is_remembered else _http_address(http, http_listen)
    request = lifecycle.Request(
        directory=cluster_dir,
        controllers=controllers,
        brokers=brokers,
        base_port=base_port,
        overrides=key_values(override or [], "--override"),
        topics=topics,
        secure=secure,
        advertised_host=advertised_host,
        http_address=address,
        announces_brokers=announce_brokers,
    )
    serve_http = None
    if address is not None and (lifecycle.FORKS_ARE_SAFE or not detach):
        if state.is_running(cluster_dir):  # Otherwise the error would be about its HTTP port.
            raise state.already_running(cluster_dir)
        serve_http = _listen_http(address, is_remembered=is_remembered)
    if detach:
        lifecycle.start_detached(request, typer.echo, serve_http)
    else:
        lifecycle.run(request, typer.echo, serve_http)


def _http_address(http: bool | None, http_listen: str | None) -> str | None:
    """The address that these options ask for, as in `state.http_address`."""
    if http is False and http_listen is not None:
        raise typer.BadParameter("--no-http and --http-listen are mutually exclusive")
    return None if http is False else http_listen or state.DEFAULT_HTTP_ADDRESS


def _listen_http(address: str, *, is_remembered: bool) -> "ServeHttp":
    """Open the port, and return what serves it once the cluster is up."""
    from klamm.config.listeners import parse_address
    from klamm_tools.http.listening import listen
    from klamm_tools.http.thread import serving

    try:
        is_default = address == state.DEFAULT_HTTP_ADDRESS
        return partial(serving, listen() if is_default else listen(*parse_address(address)))
    except ValueError as error:
        raise typer.BadParameter(f"--http-listen {error}") from error
    except StartError as error:
        if not is_remembered:
            raise
        raise StartError(
            f"{error} This address is from the cluster's last start; to change it, use --http, "
            "--http-listen or --no-http."
        ) from error


def down(directory: DirOption = None) -> None:
    """Shut down the cluster gracefully: brokers first, then controllers. Its data is kept.

    \b
    klamm down
    klamm down --dir /tmp/one
    """
    from klamm_tools.local_cluster import lifecycle

    cluster_dir = target.find_directory(directory)
    if lifecycle.stop(cluster_dir):
        typer.echo(f"The cluster in {cluster_dir} is down.")
    else:
        typer.echo(f"No cluster was running in {cluster_dir}.")
