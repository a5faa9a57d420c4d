"""`klamm up`, `klamm down` and `klamm status`."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.admin_client.controllers import Controllers
from klamm.cli import output, target
from klamm.cli.brokers import broker_json
from klamm.cli.connection import Connection, pass_connection
from klamm.cli.options import DirOption, Output, OutputOption, key_values
from klamm.common.errors import UnreachableError
from klamm.local_cluster.processes import cluster_file, state
from klamm.local_cluster.processes.layout import BROKERS_MAX, CONTROLLERS_MAX

if TYPE_CHECKING:
    from klamm.local_cluster.lifecycle import ServeHttp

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
    bool,
    typer.Option("--http", help="Serve the web console and the HTTP API for fault injection."),
]
HttpListenOption = Annotated[
    str | None,
    typer.Option(
        "--http-listen",
        metavar="HOST:PORT",
        help="Like --http, but listen on this address. [default: 127.0.0.1:9099 if it is free]",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Add the commands to the top level."""
    app.command("up")(up)
    app.command("down")(down)
    app.command("status")(status)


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
    http: HttpOption = False,
    http_listen: HttpListenOption = None,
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
    klamm up --detach --dir /tmp/one && klamm status && klamm down
    """
    from klamm.local_cluster import lifecycle

    where = (directory or state.default_directory(secure=secure)).absolute()
    request = lifecycle.Request(
        directory=where,
        controllers=controllers,
        brokers=brokers,
        base_port=base_port,
        overrides=key_values(override or [], "--override"),
        topics=topics,
        secure=secure,
        advertised_host=advertised_host,
    )
    opens_port = (http or http_listen) and (lifecycle.FORKS_ARE_SAFE or not detach)
    serve_http = _http(http_listen) if opens_port else None
    if detach:
        lifecycle.start_detached(request, typer.echo, serve_http)
    else:
        lifecycle.run(request, typer.echo, serve_http)


def _http(address: str | None) -> "ServeHttp":
    """Open the port, and return what serves it once the cluster is up."""
    from klamm.common.config.listeners import parse_address
    from klamm.http.listening import listen
    from klamm.http.thread import serving

    try:
        return partial(serving, listen(*parse_address(address)) if address else listen())
    except ValueError as error:
        raise typer.BadParameter(f"--http-listen {error}") from error


def down(directory: DirOption = None) -> None:
    """Shut down the cluster gracefully: brokers first, then controllers. Its data is kept.

    \b
    klamm down
    klamm down --dir /tmp/one
    """
    from klamm.local_cluster import lifecycle

    where = target.find_to_change(directory)
    if lifecycle.stop(where):
        typer.echo(f"The cluster in {where} is down.")
    else:
        typer.echo(f"No cluster was running in {where}.")


@pass_connection
def status(
    connection: Connection,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show a cluster's leaders, nodes and problems.

    \b
    klamm status
    klamm status --bootstrap-server localhost:9092 -o json
    """
    where = connection.target

    async def question(controllers: Controllers) -> dict[str, Any]:
        return await _status(controllers, connection.timeout_ms)

    try:
        state = connection.ask(question)
    except UnreachableError:
        if where.directory is not None and format_ is Output.TABLE:
            _write_processes(where.directory)  # The error message follows.
        raise
    if where.directory is not None:
        state = _with_processes(state, where.directory)
    if format_ is Output.JSON:
        output.write_json(state)
    else:
        _write_status(state)


async def _status(controllers: Controllers, timeout_ms: int) -> dict[str, Any]:
    from klamm.cli.quorum.describe import offline_voters, records_behind
    from klamm.v1 import metadata_pb2 as pb

    answer = await controllers.describe_cluster(pb.DescribeClusterRequest(), timeout_ms=timeout_ms)
    quorum = (await controllers.describe_quorum(timeout_ms=timeout_ms)).quorum
    offline = offline_voters(quorum)
    voters_behind = records_behind(quorum, quorum.current_voters)
    # A broker that got a new disk is listed with both; the one that has fetched last counts.
    observers = sorted(quorum.observers, key=lambda observer: observer.last_fetch_timestamp_ms)
    latest_observers = {observer.node_id: observer for observer in observers}
    brokers_behind = records_behind(quorum, latest_observers.values())
    return {
        "cluster_id": answer.header.cluster_id,
        "leader_id": answer.header.leader_id,
        "epoch": answer.header.epoch,
        "offset": answer.header.offset,
        "controllers": [
            {
                "id": controller.node_id,
                "grpc": controller.grpc,
                "active": controller.active,
                "offline": controller.node_id in offline,
                "records_behind": voters_behind.get(controller.node_id, 0),
            }
            for controller in answer.controllers
        ],
        "brokers": [
            broker_json(broker) | {"records_behind": brokers_behind.get(broker.broker_id, 0)}
            for broker in answer.brokers
        ],
        "topics": answer.topic_count,
        "partitions": answer.partition_count,
        "offline_partitions": answer.offline_partition_count,
        "under_replicated_partitions": answer.under_replicated_partition_count,
    }


def _with_processes(state: dict[str, Any], directory: Path) -> dict[str, Any]:
    """Add the name and pid of each local node. The pid is null if the node is down. Nodes of other
    machines have neither."""
    nodes = cluster_file.read(directory)
    for kind, rows in (("controllers", nodes.controllers), ("brokers", nodes.brokers)):
        known = {row.node_id: row for row in rows}
        for node in state[kind]:
            if node["id"] in known:
                row = known[node["id"]]
                node |= {"name": row.name, "pid": row.pid}
    return {**state, "dir": str(directory)}


def _write_processes(directory: Path) -> None:
    """What is known without the controllers."""
    rows = [
        (node.name, "down" if node.pid is None else "running", node.address, node.pid)
        for node in cluster_file.read(directory).nodes
    ]
    output.write_table(["NODE", "PROCESS", "ADDRESS", "PID"], rows)


def _write_status(cluster: dict[str, Any]) -> None:
    local = "dir" in cluster
    usual = {str(state.default_directory(secure=secure)) for secure in (False, True)}
    where = f" in {cluster['dir']}" if local and cluster["dir"] not in usual else ""
    leader = cluster_file.controller_label(
        cluster["leader_id"], Path(cluster["dir"]) if local else None
    )
    typer.echo(
        f"Cluster {cluster['cluster_id']}{where}: {leader} is the leader in epoch "
        f"{cluster['epoch']}, metadata up to offset {cluster['offset']}."
    )
    typer.echo(
        f"{cluster['topics']} topics, {cluster['partitions']} partitions, "
        f"{cluster['offline_partitions']} offline, "
        f"{cluster['under_replicated_partitions']} under-replicated."
    )
    if cluster["offline_partitions"]:
        typer.echo(
            "Run `klamm topics describe --unavailable-partitions` to see why, and what to do."
        )
    if cluster["under_replicated_partitions"]:
        typer.echo(
            "Run `klamm topics describe --at-min-isr-partitions` to see where one more failure "
            "would stop writes."
        )
    if any(controller["offline"] for controller in cluster["controllers"]):
        typer.echo(f"Controllers: {_tolerance(cluster['controllers'])}.")
    rows: list[tuple[object, ...]] = []
    for controller in cluster["controllers"]:
        standing = (
            "active" if controller["active"] else "offline" if controller["offline"] else "standby"
        )
        rows.append(
            _status_row(controller, "controller", standing, controller["grpc"], None, local)
        )
    for broker in cluster["brokers"]:
        address = ",".join(broker["listeners"].values())
        leads = f"{broker['leaders']} of {broker['replicas']}"
        rows.append(_status_row(broker, "broker", broker["state"], address, leads, local))
    columns = ["NODE", "STATE", "ADDRESS", "LEADS"]
    output.write_table(["NODE", "ID", *columns[1:], "PID"] if local else columns, rows)


def _tolerance(controllers: list[dict[str, Any]]) -> str:
    """How many more controllers may fail."""
    from klamm.cli.quorum.voters import tolerance_text
    from klamm.v1 import admin_pb2 as admin

    voters = len(controllers)
    healthy = sum(not controller["offline"] for controller in controllers)
    can_lose = healthy - (voters // 2 + 1)
    return tolerance_text(admin.FaultTolerance(voters=voters, healthy=healthy, can_lose=can_lose))


def _status_row(
    node: dict[str, Any], kind: str, standing: str, address: str, leads: str | None, local: bool
) -> tuple[object, ...]:
    if local and node.get("pid", 0) is None:
        standing = "down"
    elif node["records_behind"] and standing not in ("offline", "fenced"):
        standing += f", metadata {node['records_behind']} records behind"
    if not local:
        return f"{kind}-{node['id']}", standing, address, leads
    name = node.get("name", f"{kind} {node['id']}")
    return name, node["id"], standing, address, leads, node.get("pid")
